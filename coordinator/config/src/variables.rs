//! Reads the settings in environment variables. A command does so once, and then treats them as further flags.

use std::collections::BTreeMap;
use std::ffi::OsString;

use declaration::{Declaration, Values};

use super::sources::{Origin, Origins, check_setting, names, nearest};
use super::{Asked, ConfigError};

const PREFIX: &str = "FINETUNE_";
/// The `FINETUNE_` variables that are not run settings: those of the worker, of `fetch` and of the container
/// images, and those that select which settings to load.
pub const OTHER_VARIABLES: [&str; 20] = [
    "FINETUNE_TLS_SERVER_NAME",
    "FINETUNE_COORDINATOR",
    super::CACHE_VARIABLE,
    "FINETUNE_DOWNLOAD_LIMIT",
    "FINETUNE_ADVERTISE",
    "FINETUNE_GPU",
    "FINETUNE_NPROC_PER_NODE",
    "FINETUNE_HEALTH_FILE",
    "FINETUNE_PREEMPTION_FILE",
    "FINETUNE_LOCAL_RANK",
    dataset::machine_cache::VARIABLE,
    bucket::data::VARIABLE,
    "FINETUNE_CONFIG",
    "FINETUNE_PYTHON",
    "FINETUNE_RESUME_IF_EXISTS",
    "FINETUNE_DATA_DIR",
    "FINETUNE_FETCH_CALTECH101_URL",
    "FINETUNE_FETCH_CALTECH101_SHA256",
    "FINETUNE_FETCH_WEIGHTS_URL",
    "FINETUNE_FETCH_WEIGHTS_SHA256",
];

impl Asked {
    /// Adds the settings of the `environment` that these flags leave open.
    pub fn read_variables(
        &mut self,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<(), ConfigError> {
        let (names, mut found) = (names(), BTreeMap::new());
        for (name, value) in environment {
            let Some((name, value)) = readable(&name, &value)? else {
                continue;
            };
            let meant = name[PREFIX.len()..].to_lowercase().replace('_', "-");
            let Some(key) = names.get(&meant) else {
                let note = unknown(name, value, nearest(&meant, &names));
                self.ignored_variables.extend(note);
                continue;
            };
            if found
                .insert(key, (name.to_owned(), value.to_owned()))
                .is_some()
            {
                return Err(ConfigError::Source(format!(
                    "two variables set {key}, one of them {name}; unset one"
                )));
            }
        }
        for (key, (name, value)) in found {
            if self.text(key).is_some() || self.undoes(key) {
                continue;
            }
            let mut origins = Origins::default();
            origins.add(key, Origin::Variable(name.clone()));
            let set = check_setting(key, &value).and_then(|()| self.set(key, &value));
            set.map_err(|error| origins.explain(error))?;
            let canonical = self.text(key).unwrap_or(value);
            self.variables.insert(key.clone(), (name, canonical));
        }
        Ok(())
    }

    /// Returns the name of the variable that has given the setting `key` its present value.
    pub(super) fn variable(&self, key: &str) -> Option<&str> {
        let (name, value) = self.variables.get(key)?;
        (self.text(key).as_ref() == Some(value)).then_some(name)
    }

    /// Returns the values of the command line alone.
    #[must_use]
    pub fn without_variables(&self) -> Self {
        self.only(|setting: &Declaration| self.variable(setting.name).is_none())
    }

    /// Returns the values of the environment alone.
    #[must_use]
    pub fn of_variables(&self) -> Self {
        self.only(|setting: &Declaration| self.variable(setting.name).is_some())
    }
}

/// Returns the name and value of a variable that may be a setting. An empty variable counts as unset, because
/// Compose files pass unset variables on as empty ones.
fn readable<'a>(
    name: &'a OsString,
    value: &'a OsString,
) -> Result<Option<(&'a str, &'a str)>, ConfigError> {
    let ours = name.as_encoded_bytes().starts_with(PREFIX.as_bytes());
    let reserved = OTHER_VARIABLES.iter().any(|reserved| name == *reserved);
    if !ours || reserved || value.is_empty() {
        return Ok(None);
    }
    match (name.to_str(), value.to_str()) {
        (Some(name), Some(value)) => Ok(Some((name, value))),
        _ => Err(ConfigError::Source(format!(
            "the variable {} is not valid UTF-8; correct or unset it",
            name.display()
        ))),
    }
}

/// Returns the warning for a variable that matches no setting. Those that Kubernetes creates for each
/// Service, such as `FINETUNE_UI_PORT_80_TCP`, are ignored silently.
fn unknown(name: &str, value: &str, nearest: Option<String>) -> Option<String> {
    let of_service = name.contains("_SERVICE_")
        || name.contains("_PORT_")
        || name.ends_with("_PORT") && value.contains("://");
    match nearest {
        Some(nearest) => Some(format!(
            "ignoring the variable {name}; did you mean {PREFIX}{}?",
            nearest.to_uppercase().replace('-', "_")
        )),
        None if of_service => None,
        None => Some(format!(
            "ignoring the variable {name}: there is no such setting"
        )),
    }
}
