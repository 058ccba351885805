//! Tests of the repository itself: its architecture, its manual, and compatibility with its releases.

pub(crate) mod architecture;
mod docs;
mod format_version_1;
mod quick_start;
mod released;
mod setting_names;
mod warnings;
