//! What a user has asked for: each setting as an optional value. This file converts those from and to text.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::iter::zip;
use std::sync::LazyLock;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use declaration::{Declaration, Open, Settings, Values};
use models::{ImageSize, Model};
use serde::{Deserialize, Deserializer};
use settings::augment::FlipChance;
use settings::model::ModelParser;
use settings::training::Head;

use super::{
    Asked, BrokenRule, ConfigError, RequiredScores, RunConfig, Weights, Workers, key, recipe, undo,
};

/// Settings as stored files have them: the text of each value, by the name of its flag.
pub type Texts = BTreeMap<String, String>;

/// The clap command that declares all settings of a run, in the order of the help.
pub(super) static FLAGS: LazyLock<Command> = LazyLock::new(settings::command::<RunConfig>);

pub(super) fn flag(key: &str) -> Option<&'static Arg> {
    static BY_NAME: LazyLock<BTreeMap<&str, &Arg>> = LazyLock::new(|| {
        let flags = FLAGS.get_arguments();
        flags
            .filter_map(|flag| Some((flag.get_long()?, flag)))
            .collect()
    });
    BY_NAME.get(key).copied()
}

pub(super) fn declared(key: &str) -> Option<&'static Declaration> {
    Asked::declarations()
        .iter()
        .find(|setting| setting.name == key)
}

/// Returns whether the flag `--NAME` takes `word` as a keyword, as `--recipe` takes `auto`.
pub fn is_keyword(name: &str, word: &str) -> bool {
    flag(name).is_some_and(|flag| {
        let mut forms = flag.get_value_names().into_iter().flatten();
        ["auto", "none"].contains(&word)
            || forms.any(|form| form.split('|').any(|keyword| keyword == word))
            || flag
                .get_possible_values()
                .iter()
                .any(|value| value.matches(word, false))
    })
}

impl Asked {
    pub fn from_texts(
        texts: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Result<Self, ConfigError> {
        let mut asked = Self::default();
        for (name, text) in texts {
            let name = name.as_ref();
            let has_alias = |flag: &&Arg| {
                flag.get_all_aliases()
                    .is_some_and(|all| all.contains(&name))
            };
            let main = FLAGS
                .get_arguments()
                .find(has_alias)
                .and_then(Arg::get_long);
            asked.set(main.unwrap_or(name), text.as_ref())?;
        }
        Ok(asked)
    }

    /// Like [`Self::from_texts`], but leaves out what is no valid setting.
    pub fn from_valid_texts(texts: &Texts) -> Self {
        // A stored run has every setting, and mostly its default, which is far quicker to copy than to parse.
        static DEFAULTS: LazyLock<(Asked, Texts)> = LazyLock::new(|| {
            let defaults = RunConfig::defaults().to_asked();
            let texts = defaults.texts();
            (defaults, texts)
        });
        let is_default = |key: &str| texts.get(key) == DEFAULTS.1.get(key);
        let mut asked = DEFAULTS.0.only(|setting| is_default(setting.name));
        for (key, text) in texts.iter().filter(|(key, _)| !is_default(key)) {
            asked.set(key, text).ok();
        }
        asked
    }

    pub fn texts(&self) -> Texts {
        self.pairs().into_iter().collect()
    }

    /// Returns each setting that has a value, with the text of that value, in the order of the help.
    pub fn entries(&self) -> impl Iterator<Item = (&'static Declaration, String)> + use<> {
        let all = zip(Self::declarations(), self.optional_texts());
        all.filter_map(|(setting, text)| Some((setting, text?)))
    }

    /// Returns the text of each setting, in the order of their declarations.
    fn optional_texts(&self) -> Vec<Option<String>> {
        let mut texts = Vec::new();
        self.each(&mut |_, text| texts.push(text.map(|text| text())));
        texts
    }

    /// Takes the values of `other` for the settings that are `wanted`, in the order of their declarations.
    fn take_from(mut self, other: &Self, mut wanted: impl Iterator<Item = bool>) -> Self {
        self.copy(other, &mut |_| wanted.next() == Some(true));
        self
    }

    pub fn is_empty(&self) -> bool {
        self.entries().next().is_none()
    }

    pub fn has(&self, setting: &Declaration) -> bool {
        self.text(setting.name).is_some()
    }

    /// Returns the values of the settings that are `wanted`.
    #[must_use]
    pub fn only(&self, wanted: impl Fn(&Declaration) -> bool) -> Self {
        let undone = self
            .undone
            .iter()
            .copied()
            .filter(|setting| wanted(setting));
        let part = Self {
            undone: undone.collect(),
            ..Self::default()
        };
        part.take_from(self, Self::declarations().iter().map(wanted))
    }

    /// Adds the values of `defaults` for the settings that have none, and that are not undone.
    #[must_use]
    pub fn or(self, defaults: &Self) -> Self {
        let is_open = |(setting, text): (&Declaration, Option<String>)| {
            text.is_none() && !self.undoes(setting.name)
        };
        let open = Vec::from_iter(zip(Self::declarations(), self.optional_texts()).map(is_open));
        self.take_from(defaults, open.into_iter())
    }

    /// Returns the values that `other` lacks, or has otherwise.
    #[must_use]
    pub fn unlike(&self, other: &Self) -> Self {
        let both = zip(self.optional_texts(), other.optional_texts());
        Self::default().take_from(self, both.map(|(own, other)| own != other))
    }

    /// Marks these as the settings that a job has derived for one of its runs. Unlike the user's, they may have no effect.
    #[must_use]
    pub fn derived(self) -> Self {
        Self {
            is_derived: true,
            ..self
        }
    }

    /// Returns the model, unless it is left open or still has to be imported.
    pub fn model(&self) -> Option<Model> {
        self.training.model.as_ref()?.settled()
    }

    /// Returns the file or the run that `--pretrained` names.
    pub fn weights(&self) -> Option<&std::path::Path> {
        match &self.pretrained {
            Some(Weights::Named(path)) => Some(path),
            _ => None,
        }
    }

    pub fn has_multilayer_head(&self) -> bool {
        self.training.head == Some(Head::Multilayer)
    }

    /// Whether the first epoch is a linear probe of any kind.
    pub fn probes_first(&self) -> bool {
        self.training.head.is_some_and(Head::is_probe)
    }

    pub fn has_limits(&self) -> bool {
        self.max_model_size.or(self.max_latency).is_some()
    }

    pub(super) fn set(&mut self, key: &str, text: &str) -> Result<(), ConfigError> {
        if flag(key).is_some_and(|flag| undo::is_asked(flag, text)) {
            self.copy(&Self::default(), &mut |name| name == key);
            self.undone.extend(declared(key));
            return Ok(());
        }
        let sentence = match self.parse(key, &value_text(&toml_value(key, text))) {
            Ok(true) => {
                self.undone.retain(|setting| setting.name != key);
                return Ok(());
            }
            Ok(false) => format!("{key} is not a setting"),
            Err(refused) => refused.to_string(),
        };
        Err(BrokenRule::new(&[key], sentence).into())
    }

    /// Formats the values as a TOML file for `--config`, without the header comment.
    pub(super) fn to_toml(&self) -> String {
        let line = |(setting, text): (&Declaration, String)| {
            format!("{} = {}\n", setting.name, toml_value(setting.name, &text))
        };
        self.entries().map(line).collect()
    }
}

/// Converts `text` to a boolean or a number if the setting `key` takes one.
pub(super) fn toml_value(key: &str, text: &str) -> toml::Value {
    let numbers = [
        TypeId::of::<f64>(),
        TypeId::of::<u32>(),
        TypeId::of::<u64>(),
        TypeId::of::<usize>(),
        TypeId::of::<Duration>(),
        TypeId::of::<FlipChance>(),
        TypeId::of::<ImageSize>(),
        TypeId::of::<RequiredScores>(),
    ];
    let typed = match flag(key).map(|flag| flag.get_value_parser().type_id()) {
        Some(id) if id == TypeId::of::<bool>() => truth(text),
        Some(id) if numbers.iter().any(|number| id == *number) => number(text),
        _ => None,
    };
    typed.unwrap_or_else(|| text.into())
}

/// Parses a number. A whole one may be written as `5.0` or `1e3`.
fn number(text: &str) -> Option<toml::Value> {
    if let Ok(whole) = text.parse::<i64>() {
        return Some(whole.into());
    }
    let number: f64 = text.parse().ok()?;
    if number.fract() != 0.0 {
        return number.is_finite().then(|| number.into());
    }
    (number.abs() < 1e15).then(|| (number as i64).into())
}

/// Parses a boolean, including the spellings common in environment variables, such as `1` and `yes`.
fn truth(text: &str) -> Option<toml::Value> {
    match text.to_lowercase().as_str() {
        "true" | "1" | "on" | "yes" => Some(true.into()),
        "false" | "0" | "off" | "no" => Some(false.into()),
        _ => None,
    }
}

/// Formats a TOML value as text, without quotes around a string.
pub fn value_text(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

pub(super) fn table_texts(table: &toml::Table) -> Texts {
    let text = |(key, value): (&String, _)| (key.clone(), value_text(value));
    table.iter().map(text).collect()
}

impl<'de> Deserialize<'de> for Asked {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let table = toml::Table::deserialize(deserializer)?;
        Self::from_texts(table_texts(&table)).map_err(serde::de::Error::custom)
    }
}

/// Collects only the flags that appear on the command line, without the defaults of the others.
impl Args for Asked {
    fn augment_args(command: Command) -> Command {
        // These flags also take values that are still open.
        RunConfig::augment_args(command)
            .mut_args(undo::accept)
            .mut_args(|flag| match flag.get_long() {
                Some(key::MODEL) => flag.value_parser(ModelParser {
                    accepts_sources: true,
                }),
                Some(key::WORKERS) => flag.value_parser(str::parse::<Workers>),
                // The help shows the recipes, which need the defaults of this declaration.
                Some(key::RECIPE) => flag.long_help(recipe::HELP.as_str()),
                // These collect all their values, like argparse's action="append". Other flags keep only the last.
                Some(key::CORRECTIONS) => flag.action(ArgAction::Append).num_args(1..),
                Some(key::EXCLUDE | key::MIN_RECALL) => flag.action(ArgAction::Append),
                _ => flag,
            })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Asked {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut asked = Self::default();
        for argument in FLAGS.get_arguments() {
            let id = argument.get_id().as_str();
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let mut values = Vec::from_iter(matches.get_raw(id).into_iter().flatten());
            // Among values that add up, `none` takes back those before it.
            let undoes = |value: &&OsStr| undo::is_asked(argument, &value.to_string_lossy());
            if let Some(at) = values.iter().rposition(undoes) {
                values.drain(..(at + 1).min(values.len() - 1));
            }
            let (Some(name), [earlier @ .., _]) = (argument.get_long(), values.as_slice()) else {
                continue;
            };
            // The values are joined by commas, and in a glob, a backslash would escape the comma after it.
            let escapes_comma = |value: &&&OsStr| value.as_encoded_bytes().ends_with(b"\\");
            if let Some(value) = earlier.iter().find(escapes_comma) {
                let wrong = format!(
                    "--{name} {} must not end with a backslash\n",
                    value.display()
                );
                return Err(clap::Error::raw(ErrorKind::InvalidValue, wrong));
            }
            let value = values.join(OsStr::new(","));
            let text = value.to_str().ok_or_else(|| {
                let wrong = format!("--{name} {} is not valid UTF-8\n", value.display());
                clap::Error::raw(ErrorKind::InvalidUtf8, wrong)
            })?;
            let invalid = |error| clap::Error::raw(ErrorKind::InvalidValue, format!("{error}\n"));
            asked.set(name, text).map_err(invalid)?;
        }
        Ok(asked)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?.or(self);
        Ok(())
    }
}
