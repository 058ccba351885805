//! The results of a run as JSON. `train`, `sweep`, `compare` and `runs` print them, and `evaluate` has the same keys.

use coordinator_config::Asked;
use coordinator_core::warning::Warning;
use coordinator_job::stored::stages_left::StagesLeft;
use models::Model;
use report::assessment::{Assessment, SetKind};
use report::scores::epoch_metrics;
use rundir::{Delivered, RunState, StoredRun};
use scoring::{Metric, OperatingPoint};
use serde_json::{Value, json};

use crate::run_table::{estimate, warnings};

/// Returns a run's values of `--model` and `--data`. The model is `auto` until the trials have chosen one.
pub(crate) fn model_and_data(run: &StoredRun) -> (String, Option<String>) {
    let candidate = run.delivered_candidate().unwrap_or_default();
    let run = candidate.as_ref().unwrap_or(run);
    let settings = Asked::of_run(&run.settings).unwrap_or_default();
    let model = match &settings.training.model {
        Some(model) => model.to_string(),
        None if settings.has_to_choose() => Model::AUTO.to_owned(),
        None => Model::default().name().to_owned(),
    };
    (model, settings.data.map(|data| data.to_string()))
}

/// Returns the state and the figures of the `run` at `path`. Its cost does not depend on the number of images.
pub(crate) fn listed(run: &StoredRun, path: &str) -> Value {
    let left = StagesLeft::of(run);
    let (state, reason) = match &left.state {
        RunState::Running => ("running", None),
        RunState::Ended(reason) => ("ended", Some(reason)),
        RunState::Interrupted => ("interrupted", None),
        RunState::Failed(reason) => ("failed", Some(reason)),
    };
    let (best, results) = (run.record.best(), Assessment::of_delivered(run));
    let warnings = warnings(run);
    let (model, data) = model_and_data(run);
    let mut object = json!({
        "run": path,
        "model": model,
        "data": data,
        "state": state,
        "reason": reason,
        "stages_left": left.names,
        "epochs": run.record.epochs.len(),
        "best_epoch": run.record.best_epoch(),
        "validation_loss": results.set(SetKind::Validation).and_then(|set| set.loss),
        "began": run.record.began(),
        "warnings": Vec::from_iter(warnings.iter().map(Warning::to_string)),
        "warning_records": warnings,
        "ensemble_size": match run.delivered() {
            Delivered::Ensemble(size) => Some(size),
            _ => None,
        },
        "model_file": best.map(|_| run.delivered().file()),
        "tested_file": best.map(|_| run.tested().file()),
        "verdict": run.verdicts().pop(),
    });
    object["task"] = json!(results.objective.name());
    for set in [SetKind::Validation, SetKind::Test] {
        for metric in epoch_metrics(results.objective) {
            let key = format!("{}_{}", set.name(), metric.key());
            let estimate = estimate(&results, set, metric);
            object[&key] = json!(estimate.map(|estimate| estimate.value));
            object[format!("{key}_interval")] =
                json!(estimate.and_then(|estimate| estimate.interval));
            object[key + "_baseline"] = json!(estimate.and_then(|estimate| estimate.baseline));
        }
    }
    if let Some(baseline) = object.get("validation_accuracy_baseline").cloned() {
        let balanced = estimate(&results, SetKind::Validation, Metric::BalancedAccuracy);
        object["validation_balanced_accuracy"] = json!(balanced.map(|balanced| balanced.value));
        object["validation_majority_baseline"] = baseline;
    }
    add_estimates(&mut object, &results);
    object
}

/// Adds the settings, the operating points on the images of the headline figure, and the comparison with an earlier run.
pub(crate) fn complete(run: &StoredRun) -> Value {
    let mut object = listed(run, &bucket::cache::origin(&run.path).to_string_lossy());
    let candidate = run.delivered_candidate().unwrap_or_default();
    let settings = Asked::of_run(&candidate.as_ref().unwrap_or(run).settings).unwrap_or_default();
    object["settings"] = settings
        .result_settings()
        .map(|(setting, value)| (setting.name.replace('-', "_"), json!(value)))
        .collect();
    let names = run.split().unwrap_or_default().unwrap_or_default().classes;
    let results = Assessment::of_delivered(run);
    let points = results
        .sets
        .first()
        .map_or(&[][..], |set| &set.evaluation.operating_points);
    add_operating_points(&mut object, points, &names);
    object["comparison"] = json!(
        run.comparison()
            .unwrap_or_default()
            .as_ref()
            .map(comparison)
    );
    object
}

pub(crate) fn comparison(comparison: &rundir::Comparison) -> Value {
    let mut object = json!(comparison);
    if let Some(fields) = object.as_object_mut() {
        fields.remove("weights");
    }
    object
}

/// Adds the thresholds of the classes with these `names`, and the first of them under a key of its own.
pub(crate) fn add_operating_points(
    object: &mut Value,
    points: &[OperatingPoint],
    names: &[String],
) {
    let named = Vec::from_iter(points.iter().map(|point| {
        let mut object = json!(point);
        object["class"] = json!(names.get(point.class as usize));
        object
    }));
    object["operating_point"] = json!(named.first());
    object["operating_points"] = json!(named);
}

/// Adds each figure of the `results` under a key such as `test_accuracy`, and its interval if it has one.
pub(crate) fn add_estimates(object: &mut Value, results: &Assessment) {
    for (key, estimate) in results.keyed_estimates() {
        if let Some(interval) = estimate.interval {
            object[format!("{key}_interval")] = json!(interval);
        }
        object[key] = json!(estimate.value);
    }
}
