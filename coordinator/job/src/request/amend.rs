//! Applies the settings that a resume changes to the run's study.

use std::path::Path;

use coordinator_config::{Declaration, RunConfig, Sources, Sweep};
use coordinator_core::warning::{Warning, WarningKind};
use rundir::study::StudyRecord;
use rundir::{CANDIDATES, CONFIG, Checkpoints, StoredRun};

use crate::exit::Failure;
use crate::request::continuation::ended;
use crate::stored::location::named_run;

/// Returns whether `sweep` has other values of `--vary` than the one in the run to resume. One without `--vary` and
/// `--folds` fits any.
pub(crate) fn has_other_values(
    sweep: &Sweep,
    stored: Option<&StudyRecord>,
) -> Result<bool, Failure> {
    let Some(stored) = stored.filter(|stored| stored.is_sweep()) else {
        return Err(Failure::usage(
            "the run to resume is not a sweep; name another --run-dir".to_owned(),
        ));
    };
    if !sweep.is_empty() && sweep.folds != stored.folds {
        let folds = match stored.folds {
            1 => "no --folds".to_owned(),
            folds => format!("--folds {folds}"),
        };
        return Err(Failure::usage(format!(
            "the sweep to resume has {folds}, and that cannot change; repeat that, or start a new sweep"
        )));
    }
    Ok(!sweep.is_empty() && sweep.arguments() != stored.varied)
}

/// Makes the `study` in `directory` undecided again. Fails if its winner has trained on, because a candidate would replace
/// that model.
pub(crate) fn reopen(study: &mut StudyRecord, directory: &Path) -> Result<(), Failure> {
    study.winner_epochs = None;
    let winner = study
        .winner
        .take()
        .and_then(|number| study.candidates.get(number.checked_sub(1)?));
    let Some(winner) = winner else {
        return Ok(());
    };
    let now = RunConfig::of_file(directory.join(CONFIG))?.config;
    let changed = now.changed(&now.with_candidate(&winner.settings, None)?);
    if changed.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the sweep's winner was resumed with other settings or has got other thresholds ({}), and a further candidate could \
         replace that model; start a new sweep",
        changed.join(", ")
    )))
}

/// Gives the candidates of an undecided `study` the settings that the flags or the environment of a resume have `asked`
/// for. One that has ended gets them only if they let it continue, and the warning names the others. `now` and `saved`
/// are the settings of the job.
pub(crate) fn apply(
    study: &mut StudyRecord,
    now: &RunConfig,
    saved: &RunConfig,
    asked: &Sources,
) -> Result<Option<Warning>, Failure> {
    if now.max_time != saved.max_time {
        study.seconds_per_candidate = share_of_time(study, now, saved);
    }
    if study.winner.is_some() {
        study
            .winner_epochs
            .take_if(|_| !now.changed(saved).is_empty());
        return Ok(None);
    }
    let is_varied = |key: &str| {
        study
            .varied
            .iter()
            .any(|varied| varied.starts_with(&format!("{key}=")))
    };
    if let Some((key, _)) = asked
        .flags
        .without_variables()
        .texts()
        .into_iter()
        .find(|(key, _)| is_varied(key))
    {
        return Err(Failure::usage(format!(
            "the sweep to resume varies {key}; leave it out, or start a new sweep"
        )));
    }
    // Repeating an unchanged `auto` must not override the values that the recipe chose for each candidate.
    let is_meant = |(setting, value): &(&Declaration, String)| {
        setting.is_amendable()
            && !is_varied(setting.name)
            && (value != "auto" || now.change_of(setting, saved).is_some())
    };
    let values = asked.merged()?.entries().filter(is_meant);
    let values = Vec::from_iter(values.map(|(setting, value)| (setting.name.to_owned(), value)));
    if study.is_sweep() {
        study.fixed.extend(values.iter().cloned());
    }
    let mut unchanged = Vec::new();
    let mut missed = Vec::new();
    for (index, candidate) in study.candidates.iter_mut().enumerate() {
        let mut settings = candidate.settings.clone();
        settings.extend(values.iter().cloned());
        if settings == candidate.settings {
            continue;
        }
        let unsuited = |error| Failure::usage(format!("candidate {}: {error}", candidate.name));
        let before = now
            .with_candidate(&candidate.settings, None)
            .map_err(unsuited)?;
        let after = now.with_candidate(&settings, None).map_err(unsuited)?;
        after.check_continues(&before).map_err(unsuited)?;
        let changed = after.changed(&before);
        if changed.is_empty() {
            continue;
        }
        let run = stored_candidate(&now.run_dir, index)?;
        let continues = |run: StoredRun| {
            ended(&run, &after, &before).is_none()
                && Checkpoints::open(&run.path).check_not_removed().is_ok()
        };
        if run.is_none_or(continues) {
            candidate.settings = settings;
            candidate.result = None;
        } else {
            unchanged.push((index + 1).to_string());
            missed = changed;
        }
    }
    Ok((!unchanged.is_empty()).then(|| mixed_settings(&unchanged, &missed)))
}

/// Returns a warning if the winner of `study` only awaits its evaluation, and the settings `now` do not let it continue.
/// The job must then keep the `saved` ones, which have trained it.
pub(crate) fn missed_by_winner(
    study: &StudyRecord,
    now: &RunConfig,
    saved: &RunConfig,
) -> Result<Option<Warning>, Failure> {
    let changed = now.changed(saved);
    let winner = study.winner.filter(|_| !changed.is_empty());
    let Some((number, candidate)) =
        winner.and_then(|number| Some((number, study.candidates.get(number.checked_sub(1)?)?)))
    else {
        return Ok(None);
    };
    let has_trained_on = !saved
        .changed(&saved.with_candidate(&candidate.settings, None)?)
        .is_empty();
    if has_trained_on || StoredRun::read(&now.run_dir)?.record.end().is_some() {
        return Ok(None);
    }
    let run = stored_candidate(&now.run_dir, number - 1)?;
    let has_ended = run.is_some_and(|run| ended(&run, now, saved).is_some());
    Ok(has_ended.then(|| mixed_settings(&[number.to_string()], &changed)))
}

/// Reads the run of the candidate with this `index`, unless it has not started or has been removed.
fn stored_candidate(job: &Path, index: usize) -> Result<Option<StoredRun>, Failure> {
    let name = bucket::cache::origin(job).join(format!("{CANDIDATES}/{}", index + 1));
    named_run(&name)
}

/// Returns the warning about the candidates with these `numbers`, which have `missed` some changes.
fn mixed_settings(numbers: &[String], missed: &[String]) -> Warning {
    let subject = match numbers {
        [only] => format!("candidate {only} had ended, and keeps its"),
        _ => format!(
            "candidates {} had ended, and keep their",
            numbers.join(", ")
        ),
    };
    Warning::new(
        WarningKind::MixedSettings,
        format!(
            "{subject} settings despite the resume's change ({})",
            missed.join(", ")
        ),
        "for a comparison with equal settings, start a new job",
    )
    .with_count(numbers.len())
}

/// Returns each candidate's part of a changed time limit of `--recipe auto`. A winner gets all of it.
fn share_of_time(study: &StudyRecord, now: &RunConfig, saved: &RunConfig) -> Option<u64> {
    let total = now
        .max_time
        .filter(|_| study.winner.is_none() && !study.is_sweep())?
        .as_secs();
    let rounds = study
        .candidates
        .len()
        .div_ceil((now.workers / study.workers_per_candidate).max(1));
    Some(match study.seconds_per_candidate.zip(saved.max_time) {
        Some((share, before)) => share * total / before.as_secs().max(1),
        None => total / rounds as u64,
    })
}
