//! The parsers of `--model`.

use std::ffi::OsStr;
use std::path::Path;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, Error};
use models::Model;

/// Accepts the name of a known model, or `auto`.
#[derive(Debug, Clone, Copy)]
pub struct ModelParser {
    /// Whether to accept files and `LIBRARY:NAME` too, which the coordinator resolves before it parses the settings.
    pub accepts_sources: bool,
}

/// Returns whether a value of `--model` says where to get a model, rather than being a misspelt name.
pub fn is_source(value: &str) -> bool {
    value != Model::AUTO
        && Model::named(value).is_none()
        && (value.contains(['/', '.', ':', '@']) || Path::new(value).exists())
}

/// Adds a tip on `timm:NAME` to the error for an unknown model, which is often one of timm's that is not built in.
fn with_tip_on_libraries(mut error: Error) -> Error {
    let tip = "for any other model of timm, use timm:NAME";
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.into()]),
    );
    error
}

impl TypedValueParser for ModelParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        flag: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, Error> {
        match value.to_str() {
            Some(name)
                if Model::named(name).is_some() || self.accepts_sources && is_source(name) =>
            {
                Ok(name.to_owned())
            }
            _ => Model::names_or_auto()
                .parse_ref(command, flag, value)
                .map_err(with_tip_on_libraries),
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let names = Vec::from_iter(Model::names_or_auto().possible_values()?);
        Some(Box::new(names.into_iter()))
    }
}
