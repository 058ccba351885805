//! The errors of an invalid configuration.

/// A configuration that cannot be used. Each message is one line and says how to fix the problem.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file, a model file or a variable is unreadable or malformed.
    #[error("{0}")]
    Source(String),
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
