//! Renders a run's images: the training curves, the predictions grid, the confusion matrix, the comparison of
//! several runs, and the `--lr-finder` plot. All functions are pure: they perform no I/O, and equal input
//! gives equal bytes.

pub mod comparison;
pub mod confusion;
pub mod curves;
pub mod grid;
pub mod sweep;

mod panel;
mod sheet;

pub use grid::Tile;
pub(crate) use panel::range_of;
pub use sheet::legible;
