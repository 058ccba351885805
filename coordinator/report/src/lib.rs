//! Presents the results of a run: the HTML reports, the PNG plots, per-class metrics, and the number formats that they
//! share with the console.

pub mod accuracy;
mod advice;
pub mod assessment;
pub mod duplicates;
pub mod facts;
pub mod figures;
pub mod html;
pub mod outputs;
pub mod plots;
pub mod scores;
pub mod survey;
pub mod timing;
pub mod trials;
pub mod words;

#[cfg(test)]
#[path = "../../tests/fixture/run_directory.rs"]
mod fixture;
