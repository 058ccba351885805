//! Presents the results of a run: the HTML reports, the PNG plots, and the remarks and number formats that they share
//! with the console. The crate `scoring` computes the figures.

mod advice;
pub mod assessment;
pub mod duplicates;
pub mod facts;
mod flips;
mod folds;
pub mod gpu;
pub mod html;
pub mod leaderboard;
mod operating_point;
mod phases;
pub mod plots;
pub mod remarks;
pub mod review;
pub mod rounds;
pub mod scores;
pub mod survey;
pub mod timing;
pub mod trade_off;
pub mod trials;
pub mod verdict;
pub mod wording;
pub mod words;

#[cfg(test)]
#[path = "../../tests/fixture/run_directory.rs"]
mod fixture;
