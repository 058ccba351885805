//! Lets users type the documented default of a setting that has no value by default, as in `--limit-per-class all`. That
//! undoes a value from a file, a variable or an earlier run.

use std::any::TypeId;
use std::path::PathBuf;

use clap::Arg;
use clap::builder::{PossibleValue, PossibleValuesParser};
use declaration::Values;

use crate::{Asked, key};

/// What the help says of such a default, and the word for it.
const WORDS: [(&str, &str); 3] = [
    ("[default: none", "none"),
    ("[default: no limit]", "none"),
    ("[default: all]", "all"),
];

fn word(flag: &Arg) -> Option<&'static str> {
    // Many data sets have a class named `none`.
    if flag.get_long() == Some(key::EXCLUDE) {
        return None;
    }
    let help = flag
        .get_help()
        .filter(|_| flag.get_default_values().is_empty())?;
    let help = help.ansi().to_string();
    let (_, word) = WORDS.iter().find(|(said, _)| help.contains(said))?;
    Some(word)
}

/// Returns whether `text` undoes the setting of this `flag`.
pub(crate) fn is_asked(flag: &Arg, text: &str) -> bool {
    WORDS.iter().any(|(_, word)| *word == text) && word(flag) == Some(text)
}

impl Asked {
    /// Returns whether these values take back any other value of the setting `key`.
    pub fn undoes(&self, key: &str) -> bool {
        self.undone.iter().any(|setting| setting.name == key)
    }
}

/// Makes the parser of `flag` accept its word too.
pub(crate) fn accept(flag: Arg) -> Arg {
    let parsed = flag.get_value_parser().type_id();
    let takes_any = parsed == TypeId::of::<String>() || parsed == TypeId::of::<PathBuf>();
    let Some((word, name)) = word(&flag).filter(|_| !takes_any).zip(flag.get_long()) else {
        return flag;
    };
    let (name, mut values) = (name.to_owned(), flag.get_possible_values());
    if !values.is_empty() {
        values.push(PossibleValue::new(word).hide(true));
        return flag.value_parser(PossibleValuesParser::new(values));
    }
    flag.value_parser(
        move |text: &str| match Asked::default().parse(&name, text) {
            Err(refused) if text != word => {
                Err(refused.reason.replace(&format!(", not {text}"), ""))
            }
            _ => Ok(text.to_owned()),
        },
    )
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;
    use crate::Sources;

    #[test]
    fn each_word_undoes_the_value_of_a_variable() {
        for (key, value, word) in [
            ("limit-per-class", "5", "all"),
            ("min-recall", "a=0.9", "none"),
            ("required-score", "0.9", "none"),
            ("metric", "accuracy", "none"),
            ("max-latency", "20", "none"),
            ("group-pattern", "^p", "none"),
            ("mlflow-uri", "http://127.0.0.1:1", "none"),
        ] {
            let merged = |flags: &[String]| {
                let command = Asked::augment_args(Command::new("train").no_binary_name(true));
                let name = format!("FINETUNE_{}", key.to_uppercase().replace('-', "_"));
                let mut flags = Asked::from_arg_matches(&command.get_matches_from(flags)).unwrap();
                flags.read_variables([(name.into(), value.into())]).unwrap();
                let sources = Sources {
                    flags,
                    ..Sources::default()
                };
                sources.merged().unwrap().text(key)
            };
            assert_eq!(merged(&[]).as_deref(), Some(value));
            assert_eq!(merged(&[format!("--{key}={word}")]), None, "{key}");
        }
    }

    #[test]
    fn a_varied_value_overrides_a_variable_that_undoes_its_setting() {
        let mut sources = Sources::default();
        let variable = ("FINETUNE_MIN_RECALL".into(), "none".into());
        sources.flags.read_variables([variable]).unwrap();
        let sweep = crate::Sweep {
            varied: vec!["min-recall=a=0.8;a=0.9".parse().unwrap()],
            folds: 1,
        };
        sources.flags = sweep.points(sources.clone()).unwrap().remove(0).flags;
        let found = sources.merged().unwrap().text("min-recall");
        assert_eq!(found.as_deref(), Some("a=0.8"));
    }
}
