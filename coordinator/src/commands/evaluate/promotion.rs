//! `coordinator evaluate --required-score --baseline`: decides whether a model is good enough to replace another.

use coordinator_config::Criterion;
use coordinator_job::exit::Failure;
use coordinator_job::gate::Limits;
use coordinator_job::gate::baseline::Baseline;
use coordinator_job::inference::judge::{Evaluator, Problems};
use coordinator_job::inference::weights::Weights;
use coordinator_job::output::printable_path;
use report::assessment::{EvaluatedSet, SetKind};
use rundir::StoredRun;
use rundir::verdict::{Check, Verdict};
use scoring::Metric;

use super::EvaluateArgs;

/// What a model has to meet.
pub(super) struct Promotion {
    metric: Metric,
    limits: Limits,
    baseline: Option<Baseline>,
    /// The name of the model's file.
    file: String,
}

impl Promotion {
    /// Returns `None` unless the `arguments` ask for a verdict on the `weights` of this `run`.
    pub(super) fn of(
        arguments: &EvaluateArgs,
        run: &StoredRun,
        weights: &Weights,
    ) -> Result<Option<Self>, Failure> {
        if arguments.required_score.is_none() && arguments.baseline.is_none() {
            return Ok(None);
        }
        let settings = report::facts::settings(run)?;
        let metric = settings
            .metric
            .and_then(Criterion::metric)
            .unwrap_or(Metric::headline(weights.objective));
        let required = arguments
            .required_score
            .clone()
            .or(settings.required_score)
            .unwrap_or_default();
        let baseline = arguments
            .baseline
            .as_deref()
            .map(|name| Baseline::find(name, weights));
        Ok(Some(Self {
            metric,
            limits: Limits::new(&required, weights.objective, metric, &weights.names)?,
            baseline: baseline.transpose()?,
            file: printable_path(weights.path.file_name().unwrap_or_default()),
        }))
    }

    pub(super) fn baseline_run(&self) -> Option<&StoredRun> {
        self.baseline.as_ref()?.run.as_ref()
    }

    /// Evaluates the model, and compares it with the baseline if there is one.
    pub(super) fn judge(
        &self,
        model: Evaluator<'_>,
        kind: SetKind,
    ) -> Result<(EvaluatedSet, Problems, Option<Check>), Failure> {
        let Some(baseline) = &self.baseline else {
            return model
                .judge(kind)
                .map(|(set, problems)| (set, problems, None));
        };
        let (outputs, problems) = model.outputs()?;
        let compared = baseline.check(self.metric, model, &outputs)?;
        Ok((
            model.judge_outputs(kind, &outputs)?,
            problems,
            Some(compared),
        ))
    }

    pub(super) fn verdict(
        &self,
        set: &EvaluatedSet,
        compared: Option<Check>,
        images: &str,
    ) -> Verdict {
        let mut checks = self.limits.check(&set.evaluation);
        checks.extend(compared);
        Verdict::new(self.file.clone(), images.to_owned(), checks)
    }
}
