//! Merges the configuration file and the flags, which include the environment's, and records the origin of each value. This
//! module handles precedence and aliases; it resolves no defaults.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use common::cache_dirs;
use config::{Config, File, FileFormat, Source};
use coordinator_core::search::Choice;
use dataset::manifest::annotations::{self, Annotations};
use declaration::Values;
use models::Pretrained;

use super::asked::{self, FLAGS, table_texts};
use super::{Asked, BrokenRule, ConfigError, Preset, auto_weights, check_path, key, run_file};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    Flag,
    File(PathBuf),
    Variable(String),
    /// The value comes from `--recipe`, because the user did not set it.
    Recipe(Preset),
}

/// The origin of each setting that does not have its default value.
#[derive(Debug, Clone, Default)]
pub(super) struct Origins(BTreeMap<String, Origin>);

impl Origins {
    /// Returns the origin of the setting `key`, or `None` if it has its default value.
    pub(super) fn of(&self, key: &str) -> Option<&Origin> {
        self.0.get(key)
    }

    pub(super) fn add(&mut self, key: &str, origin: Origin) {
        self.0.insert(key.to_owned(), origin);
    }

    /// Appends to each broken rule in `error` where the settings involved were set.
    pub(super) fn explain(&self, mut error: ConfigError) -> ConfigError {
        if let ConfigError::Invalid(broken) = &mut error {
            for rule in broken {
                let named = rule.settings.iter().filter_map(|key| match self.of(key)? {
                    // The user can see the flags on the command line.
                    Origin::Flag => None,
                    Origin::File(path) => Some(format!("{key} is set in {}", path.display())),
                    Origin::Variable(name) => Some(format!("{key} is set by {name}")),
                    Origin::Recipe(recipe) => Some(format!("{key} is set by --recipe {recipe}")),
                });
                let named: Vec<_> = named.collect();
                if !named.is_empty() {
                    rule.sentence = format!("{} ({})", rule.sentence, named.join(", "));
                }
            }
        }
        error
    }
}

#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The file of `--config`.
    pub file: Option<PathBuf>,
    /// The flags, with the [variables](Asked::read_variables).
    pub flags: Asked,
    /// The directory in which the default data and weights are looked for. Empty means the working directory.
    pub root: PathBuf,
    /// The per-user cache directory for downloaded weights. It is `None` for stored settings, which name their weights.
    pub shared_weights: Option<PathBuf>,
    /// Returns the paths at which other programs may have cached these weights.
    pub other_caches: Option<fn(&Pretrained) -> Vec<PathBuf>>,
    /// What `--recipe auto` has just chosen. It supplies the settings that no other source sets.
    pub choice: Option<Choice>,
    /// What `--corrections` changes in the data of a new run. A stored run has its own beside its `file`.
    pub annotations: Option<Arc<Annotations>>,
    /// Counts the GPUs for the local workers, which can take seconds. It is `None` for settings that are only read.
    pub count_gpus: Option<fn() -> usize>,
}

impl Sources {
    /// Returns the sources of a run on this machine, with its caches and its GPUs.
    pub fn new(file: Option<PathBuf>, flags: Asked) -> Self {
        Self {
            file,
            flags,
            root: PathBuf::new(),
            shared_weights: Some(cache_dirs::weights(cache_dirs::own_variable)),
            other_caches: Some(|weights| {
                auto_weights::in_other_caches(weights, |name| std::env::var(name).ok())
            }),
            choice: None,
            annotations: None,
            count_gpus: Some(|| processes::gpus::detect().len()),
        }
    }

    /// Returns the annotations of the run whose settings are in `file`, if it has any.
    pub fn stored_annotations(&self) -> Result<Option<Arc<Annotations>>, ConfigError> {
        let path = self
            .file
            .as_ref()
            .map(|file| file.with_file_name(annotations::FILE_NAME));
        let Some(path) = path.filter(|path| path.exists()) else {
            return Ok(None);
        };
        let read = std::fs::read(&path).and_then(|json| Ok(Annotations::from_json(&json)?));
        let stored = read.map_err(|error| {
            ConfigError::Source(format!("cannot read {}: {error}", path.display()))
        })?;
        Ok(Some(Arc::new(stored)))
    }

    /// Returns the settings that the sources give, without defaults.
    pub fn merged(&self) -> Result<Asked, ConfigError> {
        merge(self).map(|merged| merged.asked)
    }
}

impl crate::RunConfig {
    /// Loads the settings of a run from a configuration file alone.
    pub fn of_file(file: PathBuf) -> Result<super::Loaded, ConfigError> {
        Self::load(&Sources {
            file: Some(file),
            ..Sources::default()
        })
    }

    /// Loads the settings of a run from command-line flags that are written as TOML. The tests of several crates
    /// build their settings this way.
    pub fn with(flags: &str) -> Result<super::Loaded, Box<dyn std::error::Error>> {
        Ok(Self::load(&Sources {
            flags: toml::from_str(flags)?,
            ..Sources::default()
        })?)
    }
}

pub(super) struct Merged {
    pub(super) asked: Asked,
    pub(super) origins: Origins,
    /// The notes about inherited settings and ignored variables.
    pub(super) notes: Vec<String>,
    /// The settings of the file alone, if a run has written it.
    pub(super) of_run: Option<Asked>,
}

pub(super) fn merge(sources: &Sources) -> Result<Merged, ConfigError> {
    let mut origins = BTreeMap::new();
    let mut notes = Vec::new();
    let mut builder = Config::builder();

    let names = names();
    let mut of_run = None;
    if let Some(path) = &sources.file {
        let (text, mut table) = read(path, &names)?;
        if let Some(mut stored) = run_file::settings(&text, table_texts(&table), path) {
            let earlier = of_run.insert(Asked::from_valid_texts(&stored));
            if sources.flags.inherits_from.as_ref() == Some(path) {
                notes.extend(sources.flags.inheritance_notes(path, earlier));
                stored.retain(|key, _| sources.flags.inherits(key));
            }
            table = stored
                .into_iter()
                .map(|(key, text)| (key, text.into()))
                .collect();
        }
        for key in table.keys() {
            origins.insert(key.clone(), Origin::File(path.clone()));
        }
        builder = builder.add_source(File::from_str(&table.to_string(), FileFormat::Toml));
    }

    for (key, value) in sources.flags.texts() {
        builder = builder.set_override(&key, value).map_err(value_error)?;
        let variable = sources.flags.variable(&key).map(str::to_owned);
        origins.insert(key, variable.map_or(Origin::Flag, Origin::Variable));
    }
    notes.extend_from_slice(&sources.flags.ignored_variables);
    let origins = Origins(origins);
    let mut asked = Asked {
        is_of_sweep: sources.flags.is_of_sweep,
        compares_networks: sources.flags.compares_networks,
        ..Asked::default()
    };
    let merged = builder.build().and_then(|merged| merged.collect());
    for (key, value) in merged.map_err(value_error)? {
        let wrong = match value.into_string() {
            Ok(text) if !text.is_empty() => {
                let set = check_setting(&key, &text).and_then(|()| asked.set(&key, &text));
                set.map_err(|error| origins.explain(error))?;
                continue;
            }
            Ok(_) => "is empty; leave it out for its default",
            Err(_) => "must be one value",
        };
        let error = BrokenRule::new(&[&key], format!("{key} {wrong}")).into();
        return Err(origins.explain(error));
    }
    asked.copy(&Asked::default(), &mut |name| sources.flags.undoes(name));
    asked.undone.extend(&sources.flags.undone);
    Ok(Merged {
        asked,
        origins,
        notes,
        of_run,
    })
}

/// Refuses a setting that is meant as a URL, but would be used as a local path.
pub(super) fn check_setting(key: &str, text: &str) -> Result<(), ConfigError> {
    let checked = asked::flag(key).map_or(Ok(()), |flag| check_path(flag, text.as_ref()));
    checked.map_err(|error| BrokenRule::new(&[key], format!("{key}: {error}")).into())
}

/// Returns the text of a configuration file, and its values with the main key names in place of aliases. An unknown key is an error.
fn read(path: &Path, names: &Names) -> Result<(String, toml::Table), ConfigError> {
    let file = path.display();
    let unreadable = |reason: &str| {
        ConfigError::Source(format!(
            "cannot read the configuration file {file}: {reason}"
        ))
    };
    // A job reads its file more than once, and a pipe would then be empty.
    if path.metadata().is_ok_and(|file| file.file_type().is_fifo()) {
        return Err(unreadable("it is a pipe; write the settings to a file"));
    }
    let bytes = std::fs::read(path).map_err(|error| unreadable(&error.to_string()))?;
    let text = String::from_utf8(input::text::utf8(bytes));
    let text = text.map_err(|_| unreadable("save it as UTF-8"))?;
    let table: toml::Table = toml::from_str(&text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start.min(text.len()));
        let before = text.as_bytes()[..offset].iter();
        let line = before.filter(|byte| **byte == b'\n').count();
        // Typographic quotes and no-break spaces, as pasted from word processors and web pages.
        let typeset = |character: &char| "“”„‘’\u{a0}".contains(*character);
        let characters = text.lines().nth(line).unwrap_or_default();
        let message = match characters.chars().find(typeset) {
            Some(character) => format!("replace {character:?} by a plain quote or space"),
            // The TOML parser may report an unquoted word as a misspelt `true` or `false`.
            None if error.message().starts_with("invalid boolean") => {
                "a string must be in quotes".to_owned()
            }
            None => error.message().replace('\n', ", "),
        };
        let line = line + 1;
        ConfigError::Source(format!("{file}, line {line}: not valid TOML: {message}"))
    })?;
    let mut renamed = toml::Table::new();
    for (name, value) in table {
        let Some(key) = names.get(&name) else {
            let advice = match nearest(&name.to_lowercase().replace('_', "-"), names) {
                Some(key) => format!("did you mean `{key}`?"),
                None => "`coordinator train --help` lists the known ones".to_owned(),
            };
            let message = format!("{file}: unknown key `{name}`; {advice}");
            return Err(ConfigError::Source(message));
        };
        let value = match key.as_str() {
            key::MEAN | key::STD | key::IMAGE_SIZE | key::BANDS | key::INTENSITY_RANGE
                if value.is_array() =>
            {
                value.to_string().into()
            }
            _ => value,
        };
        if renamed.insert(key.clone(), value).is_some() {
            return Err(ConfigError::Source(format!(
                "{file}: two keys set {key}; leave one out"
            )));
        }
    }
    Ok((text, renamed))
}

/// Maps every name and alias of a setting to its main key.
pub(super) type Names = BTreeMap<String, String>;

pub(super) fn names() -> Names {
    let mut names = Names::new();
    for argument in FLAGS.get_arguments() {
        let (long, others) = (argument.get_long(), argument.get_all_aliases());
        for name in others.into_iter().flatten().chain(long) {
            names.insert(name.to_owned(), long.unwrap_or(name).to_owned());
        }
    }
    names
}

/// Returns the main key of the setting with this name or alias, or else advice on the name.
pub(super) fn key_of(name: &str) -> Result<String, String> {
    let (names, meant) = (
        names(),
        name.trim_start_matches('-')
            .to_lowercase()
            .replace('_', "-"),
    );
    names
        .get(&meant)
        .cloned()
        .ok_or_else(|| match nearest(&meant, &names) {
            Some(key) => format!("did you mean `{key}`?"),
            None => "`coordinator train --help` lists the known ones".to_owned(),
        })
}

pub(super) fn nearest(key: &str, names: &Names) -> Option<String> {
    names
        .keys()
        .map(|candidate| (strsim::jaro_winkler(key, candidate), candidate))
        .filter(|(likeness, _)| *likeness > 0.85)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, candidate)| candidate.clone())
}

fn value_error(error: config::ConfigError) -> ConfigError {
    ConfigError::Source(error.to_string().replace('\n', " "))
}
