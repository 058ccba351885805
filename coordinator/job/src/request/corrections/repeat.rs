//! How the settings of a round of labelling differ from those of the reviewed run, and the command that repeats those.

use std::path::Path;

use coordinator_config::{Asked, DataSource, RunConfig, Sources, changes};
use coordinator_core::warning::{Warning, WarningKind};
use dataset::manifest::exists;
use input::text::{printable, quoted};
use report::rounds::describe_settings;
use rundir::{CONFIG, StoreError, StoredRun};

use crate::exit::Failure;

/// Returns the settings of a run, with its paths as they hold here, and with the defaults of any that it has not stored.
pub fn effective(run: &StoredRun) -> Result<Asked, StoreError> {
    match RunConfig::of_file(run.path.join(CONFIG)) {
        Ok(loaded) => Ok(loaded.config.saved()),
        Err(_) => report::facts::settings(run),
    }
}

/// Returns the command that trains with the settings of `run`, to which `--corrections` is still to be added. `data` is
/// where its images are, which the command names unless the settings do.
pub fn command(run: &StoredRun, data: &Path) -> Result<String, StoreError> {
    let word = |path: &Path| quoted(&path.to_string_lossy());
    let config = bucket::cache::origin(&run.path).join(CONFIG);
    let mut command = format!("coordinator train --config {}", word(&config));
    if !names_its_data(&effective(run)?) {
        command += &format!(" --data {}", word(data));
    }
    Ok(command)
}

/// Returns whether `settings` name data that `--corrections` can read, which is neither the demo set nor gone.
fn names_its_data(settings: &Asked) -> bool {
    let data = settings.data.as_ref().and_then(DataSource::path);
    data.is_some_and(|data| bucket::is_url(data) || exists(data))
}

/// Warns if `config`, which `sources` have led to, has other settings than the `reviewed` run. `files` is a value of
/// `--corrections` with the same decisions.
pub(super) fn warning(
    reviewed: &StoredRun,
    config: &RunConfig,
    sources: &Sources,
    files: &str,
) -> Result<Option<Warning>, Failure> {
    let mut before = effective(reviewed)?;
    if !names_its_data(&before) {
        before.data = Some(config.data.clone());
    }
    let changed = changes::since_review(&before, config, &sources.merged()?);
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

    let mut command = command(reviewed, config.data.to_string().as_ref())?;
    // A variable overrides the file of `--config`, and only a flag overrides a variable.
    let variables = sources.flags.of_variables();
    let overridden = before
        .unlike(&variables)
        .only(|setting| variables.has(setting) && changed.contains_key(setting.name));
    for (key, stored) in overridden.texts() {
        command += &format!(" --{key}={}", quoted(&stored));
    }
    if let Some(images) = &sources.flags.without_variables().unlabelled {
        command += &format!(" --unlabelled {}", quoted(&images.to_string_lossy()));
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
