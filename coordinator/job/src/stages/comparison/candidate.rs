//! The run directory of a candidate: creates or reopens it, and reads its result.

use std::path::Path;
use std::time::{Duration, Instant};

use backon::Retryable;
use coordinator_config::RunConfig;
use coordinator_core::RunSpec;
use coordinator_core::budget::ValidatedEpoch;
use coordinator_core::event::StopReason;
use coordinator_core::warning::{Warning, WarningKind};
use mirror::{Ending, Intent, Session, WorkingCopy};
use report::assessment::{Assessment, SetKind};
use rundir::study::{CandidateResult, Figures, StudyRecord};
use rundir::{BEST_WEIGHTS, CONFIG, RunStore, StoreError, StoredRun};
use scoring::Metric;
use tokio::task::block_in_place;

use super::lineup::Lineup;
use super::outputs::{BestOutputs, balanced_loss};
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::Resume;
use crate::request::continuation::ended;
use crate::run::open::{self, OpenedRun};

const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Takes the lease of a candidate in a bucket, and brings its working copy up to date. An outage is waited out for
/// `patience`, because it would otherwise end the candidates that are training.
pub(crate) async fn lease(copy: WorkingCopy, patience: Duration) -> Result<Session, Failure> {
    let began = Instant::now();
    let log = |line: &str| tracing::info!("{line}");
    let start = || Session::start(copy.clone(), Intent::CreateOrResume, log);
    let retries = start.retry(std::iter::repeat(RETRY_AFTER));
    let retries = retries.when(|error| error.is_temporary() && began.elapsed() < patience);
    Ok(retries.await?)
}

/// Returns whether a candidate that has finished is still there. Checks its files, and downloads those in a bucket.
pub(crate) async fn fetch(lineup: &Lineup, index: usize) -> Result<bool, Failure> {
    if let Some(copy) = lineup.working_copy(index) {
        let session = lease(copy, lineup.job.upload_timeout).await;
        session
            .map_err(with_remedy(&lineup.directory(index)))?
            .finish(Ending::Release, |_| {})
            .await?;
    }
    let directory = lineup.directory(index);
    if !directory.join(CONFIG).is_file() {
        return Ok(false);
    }
    let verified = block_in_place(|| rundir::verify(&directory));
    verified
        .map(|()| true)
        .map_err(|error| with_remedy(&directory)(error.into()))
}

/// Returns a function that says how to do without the damaged `directory` of a candidate.
pub(crate) fn with_remedy(directory: &Path) -> impl Fn(Failure) -> Failure {
    let location = bucket::cache::origin(directory);
    move |mut failure| {
        if failure.code == ExitCode::RunDirectory {
            failure.message += &format!(
                "; if you remove {}, a resume trains that candidate anew",
                location.display()
            );
        }
        failure
    }
}

/// Opens the run of the candidate with this `index` and `config`. Returns `None` if that has ended, and cannot continue.
/// `run_spec` gets the time that the run has taken so far.
pub(crate) fn open(
    lineup: &Lineup,
    study: &StudyRecord,
    index: usize,
    config: &RunConfig,
    run_spec: impl FnOnce(Duration) -> RunSpec,
) -> Result<Option<OpenedRun>, Failure> {
    let directory = &config.run_dir;
    if !directory.join(CONFIG).is_file() {
        return open::start_from_split(
            create(lineup, study, index, config)?,
            run_spec(Duration::ZERO),
        )
        .map(Some);
    }
    rundir::verify(directory)?;
    let saved = RunConfig::of_file(directory.join(CONFIG))?.config;
    let run = StoredRun::read(directory)?;
    if ended(&run, config, &saved).is_some() {
        return Ok(None);
    }
    let store = RunStore::open_in(&lineup.job.directory, directory)?;
    open::resume(
        store,
        config,
        &Resume::new(config, saved),
        run_spec(run.record.taken()),
        &[],
    )
    .map(Some)
}

fn create(
    lineup: &Lineup,
    study: &StudyRecord,
    index: usize,
    config: &RunConfig,
) -> Result<RunStore, Failure> {
    let (source, directory) = (&lineup.config.run_dir, &config.run_dir);
    let inherits = study.is_migrating && index == 0;
    if inherits {
        // A crash may have left a part of the copy. If that stays, `create` reports it.
        let _ = std::fs::remove_dir_all(lineup.job.directory.resolve(directory)?);
    }
    let mut store = RunStore::create_in(&lineup.job.directory, directory)?;
    let job = StoredRun::read(source)?;
    let mut journal = open::begin(&store, config, lineup.run_id(index))?;
    let of_job = job.record.warnings().into_values();
    let shared = of_job.filter(|warning| !study.is_foreign(warning, index));
    journal.add_warnings(shared.chain(study.candidates[index].warnings.clone()))?;
    store.copy_data(source)?;
    let split = job.split()?.ok_or_else(|| StoreError::not_a_run(source))?;
    store.write_split(&study.split_of(index, split))?;
    if inherits {
        store.copy_results(source)?;
        store.copy_checkpoint(source)?;
    }
    store.write(CONFIG, config.to_toml().as_bytes())?;
    Ok(store)
}

/// Reads the result of the candidate with this `config`, whose run has ended.
pub(crate) fn result(config: &RunConfig) -> Result<CandidateResult, Failure> {
    let directory = &config.run_dir;
    let run = StoredRun::read(directory)?;
    let best = run.record.best().map(ValidatedEpoch::from);
    let Some(best) = best.filter(|best| best.scaled_loss.is_finite()) else {
        return Ok(failed(&Failure::new(
            ExitCode::NonFiniteLoss,
            "the loss became infinite or NaN",
        )));
    };
    let assessment = Assessment::read_figures(&run);
    let ranked_by = config.chosen_metric();
    let metric = ranked_by.unwrap_or(Metric::headline(config.layout.objective()));
    let validation = assessment.set(SetKind::Validation);
    let estimate = validation.and_then(|set| set.evaluation.metrics.get(&metric));
    let mut warnings = run.warnings()?.unwrap_or_default();
    warnings.extend(divergence(&run));
    let weights = std::fs::metadata(directory.join(BEST_WEIGHTS));
    let outputs = BestOutputs::read(&run, config.layout.objective());
    Ok(CandidateResult::Finished(Figures {
        loss: best.scaled_loss,
        metric: run
            .record
            .best()
            .and_then(|epoch| epoch.scores.get(metric))
            .unwrap_or(f64::NAN),
        interval: estimate.and_then(|estimate| estimate.interval),
        ranked_by,
        seconds: run.record.taken().as_secs_f64(),
        bytes: weights.map_or(0, |file| file.len()),
        latency: None,
        balanced_loss: balanced_loss(&run, config.layout.objective()),
        block_losses: outputs
            .as_ref()
            .map(BestOutputs::block_losses)
            .unwrap_or_default(),
        group_losses: outputs
            .as_ref()
            .map(BestOutputs::group_losses)
            .unwrap_or_default(),
        warnings,
    }))
}

/// Returns a warning if the `run` has diverged after its best epoch.
pub(crate) fn divergence(run: &StoredRun) -> Option<Warning> {
    let best = run.record.best_epoch()?;
    (run.record.end() == Some(StopReason::NonFiniteLoss)).then(|| {
        Warning::new(
            WarningKind::Diverged,
            format!("the loss became infinite or NaN, and the result is that of epoch {best}"),
            "a lower --lr may train to the end, and do better",
        )
    })
}

pub(crate) fn failed(failure: &Failure) -> CandidateResult {
    CandidateResult::Failed {
        reason: failure.message.clone(),
        exit_code: failure.code.code(),
    }
}
