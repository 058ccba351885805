//! Judges a model by `--required-score` and `--baseline`, and stores the verdict in its run.

pub mod baseline;

use std::path::Path;

use coordinator_config::{RequiredScores, RunConfig};
use coordinator_core::demands;
use input::text::printable;
use report::assessment::{Assessment, EvaluatedSet, SetKind};
use report::verdict::describe_check;
use rundir::StoredRun;
use rundir::verdict::{Check, Verdict};
use scoring::{Evaluation, Metric, Objective};

use crate::error;
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::stored::run_change::{OwnedRun, update_documents};

/// The limits of `--required-score` for one model.
#[derive(Debug)]
pub struct Limits(Vec<Limit>);

#[derive(Debug)]
struct Limit {
    metric: Metric,
    /// The index and the name of the class, label or target, unless the limit is that of the whole model.
    output: Option<(usize, String)>,
    required: f64,
}

impl Limits {
    /// Resolves what is `required` of a model for this `task`, whose run has this `metric` and outputs with these `names`.
    pub fn new(
        required: &RequiredScores,
        task: Objective,
        metric: Metric,
        names: &[String],
    ) -> Result<Self, Failure> {
        if let Some(sentence) = required.unreachable(task, metric) {
            return Err(Failure::usage(format!("--{sentence}")));
        }
        let mut all = Vec::from_iter(required.overall.map(|required| Limit {
            metric,
            output: None,
            required,
        }));
        for (name, limit) in &required.outputs {
            let output = demands::output("--required-score", name, names).map_err(error::data)?;
            all.push(Limit {
                metric: RequiredScores::metric_of_output(task, metric),
                output: Some((output as usize, name.clone())),
                required: *limit,
            });
        }
        Ok(Self(all))
    }

    pub fn check(&self, evaluation: &Evaluation) -> Vec<Check> {
        let of_output = |metric, output: usize| {
            // scikit-learn's recall of a class without images is 0, which would meet a limit of 0.
            let own = evaluation
                .outputs
                .get(output)
                .filter(|own| own.positives != Some(0))?;
            Some(own.metrics.get(metric)?.value)
        };
        let checks = self.0.iter().map(
            |Limit {
                 metric,
                 output,
                 required: limit,
             }| match output {
                None => Check::new(*metric, evaluation.value(*metric), *limit),
                Some((output, name)) => Check {
                    name: Some(name.clone()),
                    ..Check::new(*metric, of_output(metric, *output), *limit)
                },
            },
        );
        checks.collect()
    }
}

/// Judges the model of the complete run with this `config`, and fails if it is worse than required.
pub(crate) fn check(config: &RunConfig) -> Result<(), Failure> {
    let Some(required) = &config.required_score else {
        return Ok(());
    };
    let run = StoredRun::read(&config.run_dir)?;
    let (results, metric) = (Assessment::of_delivered(&run), config.required_metric());
    let names = run.split()?.unwrap_or_default().classes;
    let limits = Limits::new(required, results.objective, metric, &names)?;
    let set = judged_set(&results, metric).cloned().unwrap_or_default();
    let verdict = Verdict::new(
        run.delivered().file().to_owned(),
        set.images(),
        limits.check(&set.evaluation),
    );
    // A repeated command must not make this verdict newer than those on other images.
    let is_alike = |own: &Verdict| (&own.file, &own.images) == (&verdict.file, &verdict.images);
    if run.verdicts().into_iter().rfind(is_alike).as_ref() != Some(&verdict) {
        store(&run.path, run.model_id(), &verdict);
    }
    let location = bucket::cache::origin(&config.run_dir);
    outcome(&verdict).map_err(|failure| {
        Failure::new(
            failure.code,
            format!(
                "{}; the run is kept in {}",
                failure.message,
                location.display()
            ),
        )
    })
}

/// Returns the images of the headline figure.
fn judged_set(results: &Assessment, metric: Metric) -> Option<&EvaluatedSet> {
    // Pooled folds of classes have no AUROC.
    let pooled = results
        .set(SetKind::OutOfFold)
        .filter(|set| set.evaluation.value(metric).is_some());
    results
        .set(SetKind::Test)
        .or(pooled)
        .or(results.set(SetKind::Validation))
}

/// Adds a `verdict` on the `model` with this id to the run in `directory`. The exit code has it too, so a failure is only
/// reported.
pub fn store(directory: &Path, model: String, verdict: &Verdict) {
    let stored = OwnedRun::take(directory).and_then(|run| {
        run.change(|store| {
            store.add_verdict(model, verdict.clone())?;
            update_documents(store);
            Ok(())
        })
    });
    if let Err(failure) = stored {
        eprintln!(
            "the verdict is not stored in the run: {}",
            printable(&failure.message)
        );
    }
}

/// Fails with the limits that the `verdict` has found missed, if there are any.
pub fn outcome(verdict: &Verdict) -> Result<(), Failure> {
    let missed = Vec::from_iter(
        verdict
            .checks
            .iter()
            .filter(|check| !check.passed)
            .map(describe_check),
    );
    match verdict.passed {
        true => Ok(()),
        false => Err(Failure::new(
            ExitCode::ScoreMissed,
            printable(&format!("on {}, {}", verdict.images, missed.join("; "))),
        )),
    }
}

#[cfg(test)]
mod tests {
    use scoring::Confusion;

    use super::*;

    fn passed(required: &str, metric: Metric, evaluation: &Evaluation) -> Vec<bool> {
        let names = ["a", "b", "c"].map(str::to_owned);
        let limits = Limits::new(
            &required.parse().unwrap(),
            Objective::SingleLabel,
            metric,
            &names,
        );
        limits
            .unwrap()
            .check(evaluation)
            .iter()
            .map(|check| check.passed)
            .collect()
    }

    #[test]
    fn the_test_set_decides_in_the_direction_of_the_metric() {
        for (metric, bad, good) in [(Metric::Accuracy, 0.7, 0.9), (Metric::Mae, 0.9, 0.7)] {
            let set = |kind, value| {
                EvaluatedSet::new(
                    kind,
                    Evaluation::from_scores(&[(metric, value)].into(), 10),
                    None,
                )
            };
            let passes = |test, validation| {
                let results = Assessment {
                    sets: vec![
                        set(SetKind::Test, test),
                        set(SetKind::Validation, validation),
                    ],
                    ..Assessment::default()
                };
                passed(
                    "0.8",
                    metric,
                    &judged_set(&results, metric).unwrap().evaluation,
                )[0]
            };
            assert!(passes(good, bad) && passes(0.8, bad));
            assert!(!passes(bad, good) && !passes(f64::NAN, good));
        }
    }

    #[test]
    fn a_class_is_judged_by_its_recall_and_fails_without_images() {
        let mut confusion = Confusion::new(3);
        for (truth, predicted) in [(0, 0), (0, 0), (1, 1), (1, 0)] {
            confusion.add(truth, predicted);
        }
        let found = passed("0.75,a=1,b=0.6,c=0", Metric::Accuracy, &confusion.into());
        assert_eq!(found, [true, true, false, false]);
    }
}
