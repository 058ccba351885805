//! How the settings of a round of labelling differ from those of the reviewed run, and the command that repeats those.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use coordinator_config::{Given, PATH_SETTINGS, RunConfig, Sources, divide_settings, key};
use coordinator_core::warning::{Warning, WarningKind};
use dataset::manifest::exists;
use input::text::{printable, quoted};
use report::rounds::{ChangedSettings, describe_settings};
use rundir::{CONFIG, StoreError, StoredRun};

use crate::exit::Failure;

pub type Settings = BTreeMap<String, String>;

/// The settings that results depend on although a resume may change them freely.
const FURTHER_SETTINGS: [&str; 6] = [
    key::DATA,
    key::VALIDATION,
    key::UNLABELLED,
    key::TEACHER,
    key::WORKERS,
    key::DEVICE,
];

/// The settings that a round may change without a warning. They say where it runs and where the added images are, or
/// have no effect because the images keep their sets.
const HARMLESS_SETTINGS: [&str; 6] = [
    key::WORKERS,
    key::DEVICE,
    key::UNLABELLED,
    key::VALIDATION_FRACTION,
    key::TEST_FRACTION,
    key::SPLIT,
];

/// Returns the settings of a run, with the defaults of any settings that its version did not have.
pub fn effective(run: &StoredRun) -> Result<Settings, StoreError> {
    match RunConfig::of_file(run.path.join(CONFIG)) {
        Ok(loaded) => Ok(loaded.config.saved.texts().collect()),
        Err(_) => report::facts::settings(run),
    }
}

/// Returns both values of each setting that differs, and on which results depend.
pub(crate) fn changed_settings(before: &Settings, after: &Settings) -> ChangedSettings {
    let all: Given = before.clone().into_iter().chain(after.clone()).collect();
    let (of_training, _) = divide_settings(&all);
    let keys = of_training.texts().map(|(key, _)| key);
    let keys: BTreeSet<String> = keys.chain(FURTHER_SETTINGS.map(str::to_owned)).collect();
    let changed = keys.into_iter().filter_map(|key| {
        let [before, after] = [before, after].map(|settings| settings.get(&key).cloned());
        let is_same_place = PATH_SETTINGS.contains(&key.as_str())
            && place(&key, before.as_deref())
                .is_some_and(|before| Some(before) == place(&key, after.as_deref()));
        (before != after && !is_same_place).then_some((key, [before, after]))
    });
    changed.collect()
}

/// Returns the file or folder that the `value` of a setting names, if it exists.
fn place(key: &str, value: Option<&str>) -> Option<PathBuf> {
    if key == key::DATA && is_demo(value) {
        return RunConfig::demo_set(None).data.canonicalize().ok();
    }
    Path::new(value?).canonicalize().ok()
}

fn is_demo(data: Option<&str>) -> bool {
    data.is_none_or(|data| data == "demo")
}

/// Returns the command that trains with the settings of `run`, to which `--corrections` is still to be added. `data` is
/// where its images are, which the command names unless the settings do.
pub fn command(run: &StoredRun, data: &Path) -> Result<String, StoreError> {
    let word = |path: &Path| quoted(&path.to_string_lossy());
    let config = bucket::cache::origin(&run.path).join(CONFIG);
    let mut command = format!("coordinator --config {}", word(&config));
    if !names_its_data(&effective(run)?) {
        command += &format!(" --data {}", word(data));
    }
    Ok(command)
}

/// Returns whether `settings` name data that `--corrections` can read, which is neither the demo set nor gone.
fn names_its_data(settings: &Settings) -> bool {
    let data = settings.get(key::DATA).map(String::as_str);
    !is_demo(data) && data.is_some_and(|data| bucket::is_url(data) || exists(data.as_ref()))
}

/// Warns if `config`, which `sources` have led to, has other settings than the `reviewed` run. `files` is a value of
/// `--corrections` with the same decisions.
pub(super) fn warning(
    reviewed: &StoredRun,
    config: &RunConfig,
    sources: &Sources,
    files: &str,
) -> Result<Option<Warning>, Failure> {
    let before = effective(reviewed)?;
    let asked = sources.merged()?;
    let mut changed = changed_settings(&before, &config.saved.texts().collect());
    if config.selection.is_some() {
        // The search has yet to choose whatever the user has left open.
        changed.retain(|key, _| key != key::MODEL && asked.has(key));
        let model = [
            before.get(key::MODEL).cloned(),
            Some(config.model_name().to_owned()),
        ];
        if model[0] != model[1] {
            changed.insert(key::MODEL.to_owned(), model);
        }
    }
    changed.retain(|key, _| !HARMLESS_SETTINGS.contains(&key.as_str()));
    if !names_its_data(&before) {
        changed.remove(key::DATA);
    }
    let cause = match (changed.is_empty(), &config.selection) {
        (true, None) => return Ok(None),
        (true, Some(_)) => {
            "the settings are chosen anew, and may differ from the reviewed run's".to_owned()
        }
        (false, _) => format!(
            "the settings differ from the reviewed run's ({})",
            describe_settings(&changed)
        ),
    };

    let mut command = command(reviewed, config.data.describe().as_ref())?;
    // A variable overrides the file of `--config`, and only a flag overrides a variable.
    let variables = Sources {
        environment: sources.environment.clone(),
        ..Sources::default()
    };
    for (key, value) in variables.merged()?.texts() {
        let stored = before.get(&key).filter(|stored| **stored != value);
        if let Some(stored) = stored.filter(|_| changed.contains_key(&key)) {
            command += &format!(" --{key}={}", quoted(stored));
        }
    }
    if let Some(images) = sources.flags.text(key::UNLABELLED) {
        command += &format!(" --unlabelled {}", quoted(&images));
    }
    let warning = Warning::new(
        WarningKind::OtherSettings,
        format!("{cause}, so a comparison of the two runs does not measure the labels alone"),
        format!(
            "to repeat its settings, run `{command} --corrections {}`",
            quoted(files)
        ),
    );
    Ok(Some(warning.map_text(printable)))
}
