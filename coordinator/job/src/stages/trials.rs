//! Stores what the first run of a job has found out: the choice of `--model auto` or `--recipe auto`, or the folds of a
//! sweep.

use coordinator_config::{Asked, Loaded, Sources, is_of_workers};
use coordinator_core::Run;
use coordinator_core::search::{Choice, Decision};
use coordinator_core::words::count;
use rundir::study::{CandidateRecord, RemoteDevices, StudyRecord};
use rundir::{CONFIG, RunStore, StoredRun};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::{JobRequest, load};

/// Rewrites `config.toml` with the choice and the settings derived from it. If the choice has rivals, it first writes
/// their study. `flags` are the settings from the command line. Returns the result of the stage.
pub(crate) fn adopt_trials(
    request: &mut JobRequest,
    store: &RunStore,
    flags: &Asked,
) -> Result<String, Failure> {
    let record = StoredRun::read(store.root())?.record;
    let decision = record.decision();
    let choice = decision.as_ref().map(|decision| &decision.choice);
    let model = record
        .selected_model()
        .or(choice.map(|choice| choice.model.as_str()));
    let model = model.ok_or_else(|| Failure::internal("the selected model is not on record"))?;
    // All are derived from the user's settings, which `config.toml` has only until it is rewritten.
    let contested = decision
        .as_ref()
        .filter(|decision| !decision.rivals.is_empty());
    let mut flags = flags.clone();
    if contested.is_some() {
        // `--workers auto` would keep only those that one candidate needs.
        flags.workers = Some(request.config.workers.into());
    }
    let mut loaded = load(request, flags.clone(), model, choice)?;
    match contested {
        Some(decision) => {
            let study = study(request, &flags, decision)?;
            store.write_study(&study)?;
            request.study = Some(study);
            // The notes would describe only the first candidate.
            loaded.notes.clear();
        }
        None => store.remove(rundir::STUDY)?,
    }
    store.write(CONFIG, loaded.config.to_toml().as_bytes())?;
    request.config = loaded.config;
    // The job has printed its note on the workers already.
    (loaded.notes).retain(|note| !(is_of_workers(note) && request.notes.contains(note)));
    request.notes = loaded.notes;
    Ok(match &request.study {
        Some(study) => count(study.candidates.len(), "candidate").to_string(),
        None => choice.map_or_else(|| model.to_owned(), report::trials::candidate),
    })
}

fn study(request: &JobRequest, flags: &Asked, decision: &Decision) -> Result<StudyRecord, Failure> {
    let candidate = |(index, choice): (usize, &Choice)| {
        let config = load(request, flags.clone(), &choice.model, Some(choice))?.config;
        let name = report::trials::candidate(choice);
        Ok(CandidateRecord {
            is_challenger: decision.is_challenger(index),
            ..CandidateRecord::new(name, config.candidate_settings())
        })
    };
    let candidates = decision
        .candidates()
        .enumerate()
        .map(candidate)
        .collect::<Result<_, Failure>>()?;
    Ok(StudyRecord {
        ensemble: request.ensemble,
        seconds_per_candidate: decision.seconds_per_candidate,
        ..StudyRecord::new(candidates, decision.workers_per_candidate)
    })
}

/// Draws the folds of a sweep from the split of its `run`, and divides remote workers now that their devices are known.
pub(crate) fn divide_sweep(
    request: &mut JobRequest,
    store: &RunStore,
    run: &Run,
) -> Result<(), Failure> {
    let job = &request.config;
    let Some(study) = request.study.as_mut().filter(|study| !study.is_prepared()) else {
        return Ok(());
    };
    if study.lacks_folds() {
        let count = study.folds;
        study.image_folds = run.folds(count).unwrap_or_default();
        if !(0..count).all(|fold| study.image_folds.contains(&fold)) {
            store.remove(CONFIG)?;
            let line = format!(
                "the images, their groups or the list's column of folds are too few for {count} folds; lower --folds"
            );
            return Err(Failure::new(ExitCode::Data, line));
        }
    }
    if let Some(devices) = &mut study.remote_devices {
        *devices = match run.is_on_gpus() {
            true => RemoteDevices::Gpus,
            false => RemoteDevices::Cpus,
        };
        let configs = study
            .candidates
            .iter()
            .map(|candidate| job.with_candidate(&candidate.settings, Some(1)));
        let configs = configs.collect::<Result<Vec<_>, _>>()?;
        study.divide_workers(
            job.workers,
            configs.iter().map(|config| config.global_batch),
        );
    }
    Ok(store.write_study(study)?)
}

/// Resolves the run's stored settings and `flags` for `model`, and for the `choice` of `--recipe auto`.
fn load(
    request: &JobRequest,
    mut flags: Asked,
    model: &str,
    choice: Option<&Choice>,
) -> Result<Loaded, Failure> {
    let directory = &request.config.run_dir;
    let config = &request.config;
    flags.training.model = Some(model.parse().map_err(Failure::internal)?);
    // The stored settings name the initial weights by their path, where a flag or variable may say `latest`.
    flags.pretrained = match &config.selection {
        Some(selection) => selection.asked.pretrained.clone(),
        None => (config.model_name() == model).then(|| config.pretrained.clone().into()),
    };
    flags.run_dir = Some(directory.clone());
    let asked = flags.clone();
    load::keep_reading(&mut flags, &asked, &config.saved());
    load::load(&Sources {
        choice: choice.cloned(),
        ..Sources::new(Some(directory.join(CONFIG)), flags)
    })
}
