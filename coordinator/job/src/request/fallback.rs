//! Migrates a run of an older version that stopped before `--recipe auto` had settled on fine-tuning or on its
//! fallback, the linear probe in `fallback.toml`. What is left to train becomes a study.

use std::path::Path;

use coordinator_config::{RunConfig, Sources};
use coordinator_core::search::{Choice, Reason};
use rundir::study::{CandidateRecord, StudyRecord};
use rundir::{CONFIG, FALLBACK, RunStore, StoredRun};

use crate::exit::Failure;

/// The study is written before `fallback.toml` is removed, so this can be repeated after a crash.
pub(crate) fn migrate(directory: &Path) -> Result<(), Failure> {
    if !directory.join(FALLBACK).exists() {
        return Ok(());
    }
    let store = RunStore::open(directory)?;
    let saved = Sources {
        file: Some(directory.join(CONFIG)),
        ..Sources::default()
    };
    // If the settings are still the user's own, the search goes on.
    let has_chosen = !saved.merged()?.has_to_choose();
    let decision = StoredRun::read(directory)?
        .record
        .decision()
        .filter(|_| has_chosen);
    let files: &[&str] = match decision
        .as_ref()
        .map(|decision| (decision.reason, decision.choice.fine_tuning))
    {
        Some((Reason::Provisional, _)) => &[CONFIG, FALLBACK],
        Some((Reason::FinishedModels, None)) => &[FALLBACK],
        _ => &[],
    };
    if let Some(decision) = decision.filter(|_| !files.is_empty()) {
        let candidate = |(choice, file): (&Choice, &&str)| {
            let config = RunConfig::of_file(directory.join(file))?.config;
            Ok(CandidateRecord::new(
                report::trials::candidate(choice),
                config.candidate_settings(),
            ))
        };
        let candidates = decision
            .candidates()
            .zip(files)
            .map(candidate)
            .collect::<Result<_, Failure>>()?;
        store.write_study(&StudyRecord {
            is_migrating: files[0] == CONFIG,
            ..StudyRecord::new(candidates, RunConfig::load(&saved)?.config.workers)
        })?;
    }
    Ok(store.remove(FALLBACK)?)
}
