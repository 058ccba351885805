//! Formats the results of `coordinator evaluate --json`. An evaluation with a confusion matrix has the keys of
//! scikit-learn's `classification_report`, and any other has a list of its outputs.

use coordinator_job::inference::judge::Problems;
use report::assessment::{Assessment, EvaluatedSet, SetKind};
use scoring::{Confusion, Evaluation, Metric};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::run_json;

/// The largest number of classes for which a dense confusion matrix is printed, whose size is quadratic.
const MOST_IN_MATRIX: usize = 10_000;

#[derive(Serialize)]
struct Printed<'a> {
    #[serde(flatten)]
    common: Value,
    #[serde(flatten)]
    details: Value,
    #[serde(flatten)]
    matrix: Option<Matrix<'a>>,
}

/// The confusion matrix in the JSON output. Classes are identified by their index in `classes`.
#[derive(Serialize)]
enum Matrix<'a> {
    /// One row per true class and one column per predicted class.
    #[serde(rename = "confusion", serialize_with = "dense")]
    Dense(&'a Confusion),
    /// `(true class, predicted class, count)` for each non-zero cell.
    #[serde(rename = "confusion_counts")]
    Sparse(Vec<(u32, u32, u64)>),
}

fn dense<S: Serializer>(confusion: &Confusion, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(confusion.rows().map(|counts| {
        let mut row = vec![0; confusion.classes() as usize];
        for (predicted, count) in counts {
            row[predicted] = count;
        }
        row
    }))
}

/// Formats the evaluated `set`, with what the other sets of `results` add, and the number of images that are `left_out`.
pub(super) fn of(
    results: &Assessment,
    set: &EvaluatedSet,
    problems: &Problems,
    left_out: usize,
) -> serde_json::Result<String> {
    let evaluation = &set.evaluation;
    let records = results.warnings();
    let warnings = Vec::from_iter(records.iter().map(ToString::to_string));
    let recorded = |kind| Some(&results.set(kind)?.evaluation);
    let metrics = |kind| recorded(kind).map(|evaluation| &evaluation.metrics);
    let marked = problems.marked.iter();
    let marked = marked.map(|(path, marks)| json!({"path": path, "warnings": marks}));
    let common = json!({
        "task": results.objective.name(),
        "samples": evaluation.samples,
        "left_out": left_out,
        "loss": set.loss,
        "metrics": evaluation.metrics,
        "test_metrics": metrics(SetKind::Test),
        "cross_validated_metrics": metrics(SetKind::CrossValidated),
        "warning": (!warnings.is_empty()).then(|| warnings.join("; ")),
        "warnings": warnings,
        "warning_records": records,
        "verdict": results.verdict,
        "unreadable": problems.unreadable,
        "marked": Value::from_iter(marked),
    });
    let confusion = evaluation.confusion.as_ref();
    let mut details = match confusion {
        Some(confusion) => classes(&results.names, set, confusion, recorded(SetKind::Test)),
        None => outputs(results, set),
    };
    run_json::add_estimates(&mut details, results);
    if confusion.is_some() {
        run_json::add_operating_points(&mut details, &evaluation.operating_points, &results.names);
    }
    let matrix = confusion.map(|confusion| match results.names.len() {
        ..=MOST_IN_MATRIX => Matrix::Dense(confusion),
        _ => Matrix::Sparse(confusion.counts().collect()),
    });
    serde_json::to_string(&Printed {
        common,
        details,
        matrix,
    })
}

fn classes(
    names: &[String],
    set: &EvaluatedSet,
    confusion: &Confusion,
    test: Option<&Evaluation>,
) -> Value {
    let (evaluation, name) = (&set.evaluation, |class: u32| names.get(class as usize));
    let scores = |value: &dyn Fn(Metric) -> Option<f64>| {
        let metrics = [Metric::Precision, Metric::Recall, Metric::F1];
        Value::from_iter(metrics.map(|metric| (metric.key(), value(metric))))
    };
    let classes = names
        .iter()
        .zip(&evaluation.outputs)
        .zip(0..)
        .map(|((name, output), index)| {
            let mut class = scores(&|metric| Some(output.metrics.get(&metric)?.value));
            (class["class"], class["support"]) = (json!(name), json!(output.positives));
            let rankings = &evaluation.rankings;
            if let Ok(at) = rankings.binary_search_by_key(&index, |ranking| ranking.class) {
                class["auroc"] = json!(rankings[at].auroc);
                class["average_precision"] = json!(rankings[at].average_precision);
            }
            class
        });
    let mistakes = evaluation.mistakes.iter().zip(&set.examples).map(|(mistake, example)| {
        let (label, predicted) = (name(mistake.output), mistake.confused_with.and_then(name));
        json!({"path": example.path, "label": label, "predicted": predicted, "loss": mistake.loss})
    });
    let [own, test] =
        [Some(evaluation), test].map(|evaluation| evaluation?.metrics.get(&Metric::Accuracy));
    json!({
        "accuracy": own.map(|accuracy| accuracy.value),
        "top1_accuracy": own.map(|accuracy| accuracy.value),
        "top1_accuracy_interval": own.and_then(|accuracy| accuracy.interval),
        "top5_accuracy": evaluation.value(Metric::Top5Accuracy),
        "balanced_accuracy": evaluation.value(Metric::BalancedAccuracy),
        "majority_baseline": own.and_then(|accuracy| accuracy.baseline),
        "never_predicted": Vec::from_iter(confusion.never_predicted().filter_map(|class| names.get(class))),
        "macro_average": scores(&|metric| evaluation.value(metric)),
        "weighted_average": scores(&|metric| Some(evaluation.weighted_mean(metric))),
        "classes": Value::from_iter(classes),
        "test_accuracy": test.map(|accuracy| accuracy.value),
        "test_accuracy_interval": test.and_then(|accuracy| accuracy.interval),
        "mistakes": Value::from_iter(mistakes),
    })
}

fn outputs(results: &Assessment, set: &EvaluatedSet) -> Value {
    let (evaluation, names) = (&set.evaluation, &results.names);
    let outputs = evaluation.outputs.iter().zip(names).map(|(output, name)| {
        let mut output = json!(output);
        output["name"] = json!(name);
        output
    });
    let mistakes = evaluation
        .mistakes
        .iter()
        .zip(&set.examples)
        .map(|(mistake, example)| {
            json!({
                "path": example.path,
                "name": names.get(mistake.output as usize),
                "truth": mistake.truth,
                "predicted": mistake.predicted,
                "loss": mistake.loss,
            })
        });
    let mut details =
        json!({"outputs": Value::from_iter(outputs), "mistakes": Value::from_iter(mistakes)});
    for metric in Metric::all_of(results.objective) {
        details[metric.key()] = evaluation.value(*metric).into();
    }
    details
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the JSON output for one image per class, except for the last class, which has no image and is
    /// never predicted.
    fn printed(classes: usize) -> Value {
        let mut images = Confusion::new(classes as u32);
        for class in 0..classes as u32 - 1 {
            images.add(class, class / 2);
        }
        let results = Assessment {
            names: (0..classes).map(|class| format!("class {class}")).collect(),
            ..Assessment::default()
        };
        let set = EvaluatedSet::new(SetKind::Other, images.into(), Some(0.5));
        serde_json::from_str(&of(&results, &set, &Problems::default(), 0).unwrap()).unwrap()
    }

    #[test]
    fn the_matrix_is_printed_whole_unless_it_is_huge() {
        let few = printed(4);
        let matrix = json!([[1, 0, 0, 0], [1, 0, 0, 0], [0, 1, 0, 0], [0, 0, 0, 0]]);
        assert_eq!(few["confusion"], matrix);
        assert_eq!(few["confusion_counts"], Value::Null);
        assert_eq!(few["never_predicted"], json!(["class 2"]));
        assert_eq!(few["classes"][0]["recall"], 1.0);
        // A dense confusion matrix of 100,000 classes would take 20 GB of JSON.
        let many = printed(100_000);
        assert_eq!(many["confusion"], Value::Null);
        assert_eq!(many["confusion_counts"].as_array().unwrap().len(), 99_999);
        assert_eq!(many["confusion_counts"][3], json!([3, 1, 1]));
    }
}
