//! Adds the further values of `--vary` to a sweep that is resumed. Its candidates keep their numbers and results.

use coordinator_config::{Asked, RunConfig, Sweep, Texts, TrainArgs};
use coordinator_server::observe::console::Progress;
use rundir::study::{CandidateRecord, StudyRecord};

use super::sweep;
use crate::exit::Failure;
use crate::request::JobRequest;

/// Plans the wider `sweep` as if it were new, and gives the study of `request` the candidates that it lacks.
pub(crate) fn add_candidates(
    request: &mut JobRequest,
    sweep: &Sweep,
    arguments: &TrainArgs,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let Some(study) = &mut request.study else {
        return Ok(());
    };
    let asked = arguments.sources().merged()?;
    let mut of_job = request.config.saved().of_job();
    if let Some(files) = &mut of_job.corrections {
        *files = request
            .config
            .run_dir
            .join(rundir::ANNOTATIONS)
            .to_string_lossy()
            .into_owned();
    }
    let stored = study.candidates.iter().map(|candidate| &candidate.settings);
    let fixed = (asked.of_training().or(&Asked::from_texts(&study.fixed)?))
        .or(&Asked::like_candidates(stored, &sweep.first_values()));
    let fixed = fixed.only(|setting| !sweep.varies(setting));
    let mut plan = |fixed: Asked| {
        let anew = TrainArgs {
            config: None,
            settings: fixed.or(&of_job).derived(),
            ..arguments.clone()
        };
        let planned = sweep::plan(sweep, &anew, progress)?;
        let study = planned.study.map(|study| (study, planned.warnings));
        study.ok_or_else(|| Failure::internal("a sweep has no study"))
    };
    let (mut planned, mut warnings) = plan(fixed.clone())?;
    let former = former_defaults(study, &planned, &request.config)?
        .only(|setting| !sweep.varies(setting) && !fixed.has(setting));
    if former != Asked::default() {
        (planned, warnings) = plan(fixed.or(&former))?;
    }
    request.warnings.extend(warnings);
    let kept = study.candidates.len();
    merge(study, planned, &request.config)?;
    let count = study.candidates.len();
    request
        .changes
        .push(format!("the sweep grows from {kept} to {count} candidates"));
    Ok(())
}

/// Returns the values that all candidates of `study` have, and no `planned` one. They were defaults in an earlier release.
fn former_defaults(
    study: &StudyRecord,
    planned: &StudyRecord,
    job: &RunConfig,
) -> Result<Asked, Failure> {
    let resolved = |study: &StudyRecord| {
        let candidates = study.candidates.iter();
        candidates
            .map(|candidate| {
                Ok(job
                    .with_candidate(&candidate.settings, None)?
                    .candidate_settings())
            })
            .collect::<Result<Vec<_>, Failure>>()
    };
    let (stored, planned) = (resolved(study)?, resolved(planned)?);
    let mut former = stored.first().cloned().unwrap_or_default();
    former.retain(|key, value| {
        let has_it = |settings: &Texts| settings.get(key) == Some(value);
        stored.iter().all(has_it) && !planned.iter().any(has_it)
    });
    Ok(Asked::from_texts(former)?)
}

/// Appends the candidates that only the `planned` study has. Fails unless it has all of `study` too.
fn merge(study: &mut StudyRecord, planned: StudyRecord, job: &RunConfig) -> Result<(), Failure> {
    // A resume stores the settings that it changes as they were typed, and only in the candidates that can continue.
    let fixed = planned.fixed.clone();
    let resolved = |candidate: &CandidateRecord| {
        let config = job.with_candidate(&candidate.settings, None)?;
        let settings = Asked::from_texts(config.candidate_settings())?;
        Ok::<_, Failure>(
            settings
                .only(|setting| !(setting.is_amendable() && fixed.contains_key(setting.name)))
                .texts(),
        )
    };
    let mut left = Vec::new();
    for candidate in planned.candidates {
        left.push((resolved(&candidate)?, candidate));
    }
    for candidate in &mut study.candidates {
        let own = resolved(candidate)?;
        let differences = left.iter().map(|(other, _)| differences(&own, other));
        let nearest = differences.enumerate().min_by_key(|(_, all)| all.len());
        match nearest {
            Some((at, differences)) if differences.is_empty() => {
                candidate.name = left.remove(at).1.name;
            }
            nearest => {
                let flags = nearest.map(|(_, all)| all.join(" ")).unwrap_or_default();
                return Err(Failure::usage(format!(
                    "the sweep to resume has the candidate {}, which these flags leave out, as it has {flags}; repeat \
                     the sweep's flags and values beside the new ones, or start a new sweep",
                    candidate.name
                )));
            }
        }
    }
    study
        .candidates
        .extend(left.into_iter().map(|(_, candidate)| candidate));
    study.varied = planned.varied;
    study.fixed = planned.fixed;
    Ok(())
}

/// Returns the settings of `own` that `other` does not share, as flags.
fn differences(own: &Texts, other: &Texts) -> Vec<String> {
    let different = own
        .iter()
        .filter(|(key, value)| other.get(*key) != Some(value));
    let lacking = other.keys().filter(|key| !own.contains_key(*key));
    let different = different.map(|(key, value)| format!("--{key} {value}"));
    different
        .chain(lacking.map(|key| format!("no --{key}")))
        .collect()
}
