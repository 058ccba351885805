//! The settings that say how to read a data set whose layout is ambiguous. Each is declared once, as a field of
//! [`Layout`], and cannot change on a resume.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use declaration::{OnResume, Settings, display_as_word};
pub use protocol::Objective;

#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Settings)]
#[command(next_help_heading = "Data")]
#[setting(on_resume = OnResume::SAMPLES, decides_split, is_of_teacher)]
pub struct Layout {
    /// What is predicted: one class, several labels, or numbers [default: single-label]
    #[arg(long, value_name = "TASK", value_parser = PossibleValuesParser::new(Objective::ALL.map(Objective::name))
        .map(|name| Objective::named(&name).unwrap_or_default()))]
    pub task: Option<Objective>,

    /// Where the classes come from [default: detected]
    #[arg(long, value_name = "SOURCE")]
    pub classes_from: Option<ClassesFrom>,

    /// The list's column of image paths, by name or number from 1 [default: detected]
    #[arg(long, value_name = "NAME")]
    pub path_column: Option<String>,

    /// The list's column of labels, by name or number from 1. Several, separated by commas, are one-hot columns, the
    /// labels of --task multi-label, or the targets of --task regression [default: detected]
    #[arg(long, value_name = "NAME")]
    pub label_column: Option<String>,

    /// The list's column that says whether a row's label is present, such as a 0/1 confidence. `none` counts every row
    /// as present [default: detected]
    #[arg(long, value_name = "NAME")]
    pub presence_column: Option<String>,

    /// What an empty cell means for --task multi-label [default: detected]
    ///
    /// By default, it is negative in a column of tick marks or of label names, and otherwise unknown
    #[arg(long, value_name = "MEANING")]
    pub empty_cells: Option<EmptyCells>,

    /// What a label's -1 means for --task multi-label [default: detected]
    ///
    /// It is required unless all cells are -1 or 1, which makes -1 negative
    #[arg(long, value_name = "MEANING")]
    pub minus_one: Option<MinusOne>,

    /// The list's column of groups, such as patients or videos. The split keeps a group in one set. `none` ignores the
    /// data's groups and folds [default: detected]
    #[arg(long, value_name = "NAME")]
    pub group_column: Option<String>,

    /// Regular expression that finds each image's group in its file name or path, such as '^(patient\d+)_'.
    /// The group is the text in parentheses, or else the whole match [default: none]
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true)]
    #[setting(is_private)]
    pub group_pattern: Option<String>,

    /// Leave out files, folders and labels that match these comma-separated patterns, such as '*_mask.png,thumbnails'
    /// [default: none]
    #[arg(long, value_name = "GLOB", allow_negative_numbers = true)]
    #[setting(is_private)]
    pub exclude: Option<String>,
}

display_as_word!(EmptyCells, MinusOne, ClassesFrom);

impl Layout {
    /// Whether the images are to be split as if the data had no groups and no folds.
    pub fn ignores_groups(&self) -> bool {
        self.group_column.as_deref() == Some("none")
    }

    pub fn objective(&self) -> Objective {
        self.task.unwrap_or_default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EmptyCells {
    /// The loss and the metrics leave the cell out
    Unknown,
    /// The image does not have the label
    Negative,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MinusOne {
    /// The loss and the metrics leave the cell out
    Unknown,
    /// The image does not have the label
    Negative,
    /// The image has the label
    Positive,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClassesFrom {
    /// The top folders of the data, or of each split
    Folders,
    /// The folders that directly hold the images, at any depth
    LeafFolders,
    /// The same folders, named by their paths, so that `Greek/1` and `Latin/1` are two classes
    LeafPaths,
    /// The list in the data folder
    List,
}
