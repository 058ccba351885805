//! Declares each setting once, as a field of a struct that derives [`Settings`] and clap's `Args`.
//!
//! The field's doc comment is its help, `#[arg]` has its default and its allowed values, and `#[setting]` has the fields
//! of its [`Declaration`]. A `#[setting]` on the struct applies to all its fields.

mod parse;

use std::fmt::Display;
use std::str::FromStr;

pub use declaration_derive::Settings;
pub use parse::*;

/// A group of settings in which each has its final value.
pub trait Settings: Clone + 'static {
    /// The same fields, each as an `Option`: what a user has asked for. That of `Training` is named `AskedTraining`.
    type Asked: Values;

    fn defaults() -> &'static Self;

    /// Takes over the values that `asked` has, except those that are still [open](Open).
    fn apply(&mut self, asked: &Self::Asked);

    /// Returns the values that ask for exactly these settings.
    fn to_asked(&self) -> Self::Asked;

    /// Returns the defaults, changed as `asked`.
    fn with_defaults(asked: &Self::Asked) -> Self {
        let mut settings = Self::defaults().clone();
        settings.apply(asked);
        settings
    }

    /// Returns the name and the text of each setting, from which another process can [`read`] them.
    fn texts(&self) -> Vec<(String, String)> {
        self.to_asked().pairs()
    }
}

/// Returns the text of a value.
pub type Format<'a> = &'a dyn Fn() -> String;

/// Access by name, for the edges at which settings are text: the command line, files and messages.
pub trait Values: Default {
    /// Returns the settings in the order of their fields.
    fn declarations() -> &'static [Declaration];

    /// Calls `visit` for each setting in that order, with its name and, if it has a value, a way to format that.
    fn each(&self, visit: &mut dyn FnMut(&'static str, Option<Format<'_>>));

    /// Parses `text` into the setting `name`, and returns whether there is such a setting.
    fn parse(&mut self, name: &str, text: &str) -> Result<bool, Refused>;

    /// Gives each setting the value that it has in `other`, which may be none, if `wanted` says so. That is asked once
    /// for each setting, in order.
    fn copy(&mut self, other: &Self, wanted: &mut dyn FnMut(&'static str) -> bool);

    fn text(&self, name: &str) -> Option<String> {
        let mut found = None;
        self.each(&mut |own, text| {
            if let Some(text) = text
                && own == name
            {
                found = Some(text());
            }
        });
        found
    }

    /// Returns the name and the text of each setting that has a value.
    fn pairs(&self) -> Vec<(String, String)> {
        let mut pairs = Vec::new();
        self.each(&mut |name, text| pairs.extend(text.map(|text| (name.to_owned(), text()))));
        pairs
    }
}

/// A value that a user can ask for, and that may leave the final `T` open, as `auto` does. A field names such a type with
/// `#[setting(asked = TYPE)]`.
pub trait Open<T>: From<T> + FromStr<Err: Display> + Display {
    fn settled(&self) -> Option<T>;
}

/// Whether a resume may change a setting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnResume {
    /// It must not change. The text gives the reason.
    Fixed(&'static str),
    /// It may change, and decides when the run ends.
    Limit,
    /// It may change, and affects training from the next epoch on.
    Training,
    /// It may change, because only the first epoch starts from it.
    Initial,
    /// It may change, and no result depends on it.
    #[default]
    Free,
}

impl OnResume {
    pub const SAMPLES: Self = Self::Fixed("it determines the images in each batch");
    pub const INPUT: Self = Self::Fixed("the weights were trained with it");
}

/// When a run that starts from the weights of an earlier one takes a setting over.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Inherited {
    /// If it [decides the model](Declaration::decides_model), and so not if it only says where and how fast a run trains.
    #[default]
    WithModel,
    /// If the data still has the earlier images, to which it belongs.
    WithImages,
    /// Unless the new run has its own metric, of which it is a value.
    WithMetric,
}

/// What holds for a setting, whatever its value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Declaration {
    /// The flag without its dashes, which is also the key in `config.toml`.
    pub name: &'static str,
    pub on_resume: OnResume,
    /// Whether only steps of the optimizer read it, so that it has no effect on a linear probe.
    pub is_of_steps: bool,
    /// Whether it decides which images a study has, and how they are split.
    pub decides_split: bool,
    /// Whether it names images or labels. A resume compares those files, and not their paths.
    pub is_input: bool,
    /// Whether its value is a path, which is relative to the directory in which the run started.
    pub is_path: bool,
    /// Whether its value may name files or groups, which a published document must not show.
    pub is_private: bool,
    pub inherited: Inherited,
    /// Whether it decides what the images and their labels are, so that a student takes it from its teacher.
    pub is_of_teacher: bool,
    /// Whether it applies to both runs of a job that trains a teacher and then its student.
    pub is_shared: bool,
    /// Whether the time of a step depends on it.
    pub affects_speed: bool,
}

impl Declaration {
    /// Whether each candidate of a study has its own value. The other settings belong to the job.
    pub fn is_of_candidate(&self) -> bool {
        self.on_resume != OnResume::Free
    }

    /// Whether the results of a resumed run depend on it.
    pub fn affects_results(&self) -> bool {
        !matches!(self.on_resume, OnResume::Free | OnResume::Initial)
    }

    /// Whether results depend on it, and a resume may change it nevertheless.
    pub fn is_amendable(&self) -> bool {
        matches!(self.on_resume, OnResume::Limit | OnResume::Training)
    }

    pub fn is_limit(&self) -> bool {
        self.on_resume == OnResume::Limit
    }

    /// Whether the trained model depends on it, or on the files that it names.
    pub fn decides_model(&self) -> bool {
        self.is_input || self.is_of_candidate()
    }
}

/// Implements `Display` for enums of clap, as the word that a user types.
#[macro_export]
macro_rules! display_as_word {
    ($($choice:ty),*) => {
        $(impl std::fmt::Display for $choice {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.pad(&$crate::word(self))
            }
        })*
    };
}
