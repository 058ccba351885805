//! The settings that say how to read a data set whose layout is ambiguous. Each is declared once, as a field of
//! [`Layout`], and cannot change on a resume.

use clap::Args;

#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Data")]
pub struct Layout {
    /// Column of the list that holds the image paths [default: detected]
    #[arg(long, value_name = "NAME")]
    pub path_column: Option<String>,

    /// Column of the list that holds the labels [default: detected]
    #[arg(long, value_name = "NAME")]
    pub label_column: Option<String>,
}
