//! Prepares the initial weights before a run starts: downloads the default pretrained weights, and validates
//! the weights file that the settings name.

pub mod backbone;
pub mod weight_check;

pub(super) mod head;

use std::path::{Path, PathBuf};

use coordinator_config::{
    AutoWeights, DEFAULT_WEIGHTS, LogFormat, RunConfig, Selection, TrainArgs, fetch_command,
};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_server::observe::console::Progress;
use models::Model;
use rundir::Checkpoints;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::output::Output;
use crate::request::JobRequest;
use crate::weights::weight_check::FileHead;

/// Downloads the default pretrained weights if they are needed, and validates the initial weights. `request` is rebuilt
/// from `arguments` if they arrive under another name. This call blocks, as nothing else is running yet. Returns the head
/// of the initial weights.
pub(super) fn prepare(
    request: &mut JobRequest,
    arguments: TrainArgs,
    progress: &mut Progress,
) -> Result<Option<FileHead>, Failure> {
    let output = &Output::new(request.config.log_format);
    if let Some(selection) = &mut request.config.selection {
        prepare_candidates(selection, output, progress)?;
        let available = selection
            .candidates
            .iter()
            .filter(|candidate| candidate.pretrained.is_some());
        request
            .warnings
            .extend(available.filter_map(random_weights).take(1));
        return Ok(None);
    }
    // A resumed run takes its weights from its checkpoint.
    if request.resume.is_some() {
        return Ok(None);
    }
    let config = &request.config;
    if let (AutoWeights::Download, Some(file)) = (config.auto_weights, &config.pretrained) {
        let model = config.training.model;
        let fetched = download(model, file, output, progress);
        if fetched.map_err(|error| unavailable(model, &error))? == *file {
            request.config.auto_weights = AutoWeights::Settled;
        } else {
            // The fallback has another file name, which `--pretrained auto` now finds.
            *request = JobRequest::load(arguments.config, None, arguments.settings)?;
        }
    }
    request.warnings.extend(random_weights(&request.config));
    let config = &request.config;
    let Some(file) = &config.pretrained else {
        return Ok(None);
    };
    let check = || weight_check::look(config, None);
    Ok(weight_check::with_repair(config.training.model, file, output, check)?.head)
}

/// Returns a warning if the run starts from random weights although the user has not asked for that.
fn random_weights(config: &RunConfig) -> Option<Warning> {
    let pretrained = config.pretrained.as_deref();
    let remedy = if config.auto_weights == AutoWeights::Lacking {
        format!("`{}` downloads them", fetch_command(config.training.model))
    } else if pretrained.is_some_and(weight_files::is_untrained) {
        "if they are pretrained, export with pretrained=True".to_owned()
    } else {
        return None;
    };
    let cause = "the run began with random weights, and pretrained ones are usually better";
    Some(Warning::new(WarningKind::RandomWeights, cause, remedy))
}

/// Downloads the default weights again if they have been removed, or the run has moved to this machine. It needs them
/// only if it has no checkpoint, so a failure is left to the workers to report.
pub(super) fn replace_missing(config: &RunConfig, progress: &mut Progress) {
    let model = config.training.model;
    if let (Some(file), Some(default), None) =
        (&config.pretrained, model.pretrained(), &config.selection)
        && file.ends_with(default.file_name())
        && !file.exists()
        && Checkpoints::open(&config.run_dir).bytes() == 0
    {
        progress.say(&format!("weights: downloaded once to {}", file.display()));
        let folder = file.parent().unwrap_or(Path::new(""));
        if let Err(error) = fetch::weights(model, folder, config.log_format == LogFormat::Json) {
            progress.say(&format!("weights: {error}"));
        }
    }
}

/// Downloads and checks the weights of the candidates of `--model auto` or `--recipe auto`. A candidate without
/// weights is left out.
fn prepare_candidates(
    selection: &mut Selection,
    output: &Output,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let option = selection.option();
    for candidate in &mut selection.candidates {
        let model = candidate.training.model;
        if let (AutoWeights::Download, Some(file)) = (candidate.auto_weights, &candidate.pretrained)
        {
            candidate.pretrained = download(model, file, output, progress)
                .inspect_err(|error| progress.say(&format!("weights: {error}")))
                .ok();
        }
        match &candidate.pretrained {
            Some(file) => weight_check::check_backbone(model, file, output)?,
            None => progress.say(&format!(
                "{option}: {} is left out, as its weights are not here",
                model.name()
            )),
        }
    }
    let fetch = match &selection.candidates[..] {
        all if all.iter().any(|candidate| candidate.pretrained.is_some()) => return Ok(()),
        [only] if selection.constraints.is_some() => fetch_command(only.training.model),
        _ => "coordinator fetch weights --model auto".to_owned(),
    };
    let line = format!("{option} needs pretrained weights: `{fetch}` downloads them");
    Err(Failure::new(ExitCode::Weights, line))
}

/// Downloads the weights of `model` to `file`. The download prints a line of its own, except in a JSON log.
fn download(
    model: Model,
    file: &Path,
    output: &Output,
    progress: &mut Progress,
) -> anyhow::Result<PathBuf> {
    if output.is_json() {
        progress.say(&format!("weights: downloaded once to {}", file.display()));
    }
    fetch::weights(
        model,
        file.parent().unwrap_or(Path::new("")),
        output.is_json(),
    )
}

/// Returns the failure of a run whose pretrained weights cannot be downloaded.
fn unavailable(model: Model, error: &anyhow::Error) -> Failure {
    Failure::fetch(error).advising(format!(
        "without a connection, run `{} --data-dir data` on another machine and copy {DEFAULT_WEIGHTS} here; \
         --pretrained none trains from random weights",
        fetch_command(model)
    ))
}
