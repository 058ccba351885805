//! Pools the outputs that the folds of a sweep's winner have stored for their held-out images. No model runs for it.

mod pool;

use std::path::Path;

use coordinator_core::study::{FoldEpochs, pooled_epoch};
use pool::Pool;
use rundir::cross_validation::{CrossValidation, Fold, ScoredEpoch, Setup};
use rundir::study::StudyRecord;
use rundir::{CANDIDATES, RunStore, StoredRun};
use scoring::Breakdown;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::stored::location::stored_run;

/// Writes the out-of-fold predictions and their metrics for the configuration whose first fold has the index `winner`.
/// Returns the reason if there are none, which does not cost the job its model.
pub(super) fn store(
    store: &RunStore,
    study: &StudyRecord,
    winner: usize,
) -> Result<Option<String>, Failure> {
    match pool(store.root(), study, winner) {
        Ok((pooled, predictions)) => {
            store.write_cross_validation(&pooled, &predictions)?;
            Ok(None)
        }
        Err(failure) if failure.code.is_retryable() => Err(failure),
        Err(failure) => {
            // They would be those of an earlier winner.
            store.remove_cross_validation()?;
            Ok(Some(failure.message))
        }
    }
}

/// Returns the pooled figures, and the predictions as CSV.
fn pool(
    root: &Path,
    study: &StudyRecord,
    winner: usize,
) -> Result<(CrossValidation, String), Failure> {
    let numbers = winner + 1..=winner + study.folds;
    let runs = numbers.clone().map(|number| candidate(root, number));
    let (runs, epochs): (Vec<_>, Vec<_>) = runs.collect::<Result<_, _>>()?;
    let job = StoredRun::read(root)?;
    let mut pool = Pool::new(
        report::assessment::objective(&job),
        job.split()?.unwrap_or_default(),
        job.files()?,
    );
    let mut folds = Vec::new();
    for (index, (number, run)) in numbers.zip(&runs).enumerate() {
        let epoch = pooled_epoch(&epochs, index);
        let Breakdown {
            validation,
            outputs,
            ..
        } = run.breakdown(epoch)?.unwrap_or_default();
        let added = outputs.and_then(|outputs| pool.add(outputs, validation.output_stats()));
        if added.is_none() {
            let what =
                format!("lacks the outputs of epoch {epoch}, which older versions did not store");
            return Err(lacking(number, &what));
        }
        let scored = |epoch: u32| ScoredEpoch {
            epoch,
            metric: run.record.epochs[epoch as usize - 1].scores.headline(),
        };
        folds.push(Fold {
            candidate: number,
            images: validation.samples,
            epochs: run.record.epochs.len() as u32,
            pooled: scored(epoch),
            best: scored(epochs[index].best),
        });
    }
    let scored = pool.score();
    let pooled = CrossValidation {
        setup: Setup {
            configuration: study.candidates[winner].name.clone(),
            compared: study.standings().len(),
            groups: scored.groups.count(),
            temperature: scored.temperature,
            folds,
        },
        evaluation: scored.evaluation.clone(),
    };
    Ok((pooled, pool.csv(&scored)))
}

/// Reads the candidate with this `number` of the job in `root`, from the bucket if the job is in one.
fn candidate(root: &Path, number: usize) -> Result<(StoredRun, FoldEpochs), Failure> {
    let location = bucket::cache::origin(root).join(format!("{CANDIDATES}/{number}"));
    let run = stored_run(&location)?.ok_or_else(|| lacking(number, "has been removed"))?;
    let finite = run.record.epochs.iter();
    let finite = finite.take_while(|epoch| epoch.validation_loss.is_finite());
    let epochs = run.record.best().zip(finite.last());
    let epochs = epochs.map(|(best, last)| FoldEpochs {
        best: best.epoch,
        last: last.epoch,
    });
    Ok((run, epochs.ok_or_else(|| lacking(number, "has no epoch"))?))
}

fn lacking(number: usize, what: &str) -> Failure {
    Failure::new(ExitCode::RunDirectory, format!("candidate {number} {what}"))
}
