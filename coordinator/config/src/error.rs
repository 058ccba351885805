//! The errors of an invalid configuration.

use std::path::PathBuf;

/// A configuration that cannot be used. Each message is one line and says how to fix the problem.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the configuration file {path}: {source}")]
    Unreadable {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{path}, line {line}: not valid TOML: {message}")]
    Syntax {
        path: PathBuf,
        /// The line number, counted from 1.
        line: usize,
        message: String,
    },
    #[error("{path}: unknown key `{key}`{}", suggestion(.nearest))]
    UnknownKey {
        path: PathBuf,
        key: String,
        nearest: Option<String>,
    },
    #[error("{path}: {reason}")]
    ModelFile { path: PathBuf, reason: String },
    /// A value in the configuration file or the environment is malformed.
    #[error("{0}")]
    Value(String),
    /// Values that are well formed but not allowed, or not allowed together.
    #[error("{}", sentences(.0))]
    Invalid(Vec<BrokenRule>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokenRule {
    pub settings: Vec<String>,
    pub sentence: String,
}

impl BrokenRule {
    pub(super) fn new(settings: &[&str], sentence: String) -> Self {
        let settings = settings.iter().map(|key| (*key).to_owned()).collect();
        Self { settings, sentence }
    }
}

impl From<BrokenRule> for ConfigError {
    fn from(broken: BrokenRule) -> Self {
        Self::Invalid(vec![broken])
    }
}

fn sentences(broken: &[BrokenRule]) -> String {
    let sentences = broken.iter().map(|rule| rule.sentence.as_str());
    sentences.collect::<Vec<_>>().join("; ")
}

fn suggestion(nearest: &Option<String>) -> String {
    match nearest {
        Some(key) => format!("; did you mean `{key}`?"),
        None => "; `coordinator train --help` lists the known ones".to_owned(),
    }
}
