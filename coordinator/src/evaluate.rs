//! `coordinator evaluate`: the metrics and the mistakes of a run's best weights, on its own sets or on other images
//! with the same classes, labels or targets. Worker processes run the model, as for `coordinator predict`.

mod judge;
mod outputs;
mod samples;
mod text;

use std::path::PathBuf;

use coordinator::app::exit::Failure;
use coordinator::app::find::{self, Needs};
use coordinator_core::event::MISTAKES;
use judge::Evaluator;
use outputs::Outcome;
use report::accuracy::Accuracy;
use report::assessment::Assessment;
use report::facts::{Evaluation, Misclassified};
use report::figures::ClassificationMetrics;
use report::html;
use rundir::{StoredRun, check_output, write_output};
use samples::{Samples, SplitChoice};
use serde::{Serialize, Serializer};

use crate::answers::WorkerArgs;
use crate::latest::note_skipped_run;
use crate::output::print;
use crate::predict::weights::Weights;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct EvaluateArgs {
    /// Run directory, or `latest` for the newest run in runs/ that has weights
    #[arg(value_name = "RUN")]
    pub run: PathBuf,

    /// Folder, archive, shards or CSV list of other images, with the run's classes, labels or targets [default: the
    /// run's own data set]
    #[arg(long, value_name = "DIR|FILE")]
    pub data: Option<PathBuf>,

    /// Split to evaluate, for the run's own data or data with predefined splits [default: validation; with
    /// --data, all images except the training images and copies of them]
    #[arg(long, value_enum, value_name = "PART")]
    pub part: Option<SplitChoice>,

    /// Print one JSON object with the metrics, the confusion matrix and the path of every misclassified
    /// image. Above 10,000 classes the matrix is sparse: `confusion_counts` lists `[true class, predicted
    /// class, count]`
    #[arg(long)]
    pub json: bool,

    /// Also write an HTML report with per-class metrics, the confusion matrix and the worst mistakes
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,

    /// Overwrite the --report file if it exists
    #[arg(long, requires = "report")]
    pub force: bool,

    #[command(flatten)]
    pub workers: WorkerArgs,
}

const AFTER_HELP: &str = "\
Precision, recall, F1 and their averages are defined as in scikit-learn. Evaluation uses fp32, so \
the metrics can differ slightly from those of a bf16 run. Unreadable images are skipped, and the \
exit code is then 3.

A multi-label or regression run is evaluated with its stored thresholds or prediction intervals. It has \
metrics for each label or target in place of a confusion matrix, and --json lists its 24 worst mistakes.

Examples:
  coordinator evaluate latest
  coordinator evaluate latest --part train --report mistakes.html
                                                 often reveals label errors
  coordinator evaluate runs/A --data images --workers 4 --json";

impl EvaluateArgs {
    /// Evaluates the run and prints the metrics. Returns whether every image was readable.
    pub fn run(self) -> Result<bool, Failure> {
        let run = find::existing(&self.run, Needs::Weights)?;
        note_skipped_run(&self.run, &run);
        // Report missing weights before scanning for images.
        let weights = Weights::find(&find::best_weights(&run)?)?;
        if let Some(file) = &self.report {
            check_output(file, self.force)?;
        }
        let samples = Samples::of(&run, self.data.as_deref(), self.part)?;
        for note in &samples.notes {
            eprintln!("{note}");
        }
        let validates =
            self.data.is_none() && self.part.is_none_or(|part| part == SplitChoice::Validation);
        let stored = StoredRun::read(&run)?;
        let evaluator = Evaluator {
            weights: &weights,
            samples: &samples,
            workers: &self.workers,
        };
        if !weights.objective.has_classes() {
            let mut outcome =
                Outcome::of(&stored, evaluator, validates || samples.is_validation_set)?;
            match self.json {
                true => print(&outcome.json())?,
                false => print(&outcome.text())?,
            }
            if let Some(file) = &self.report {
                let report = outcome.report(&run, evaluator)?;
                write_output(file, report.as_bytes(), self.force)?;
            }
            return Ok(outcome.unreadable.is_empty());
        }
        let assessment = validates.then(|| Assessment::read(&stored).ok()?).flatten();
        let assessment = assessment.as_ref();
        // Refitted weights have seen the validation images, so the results from before the refit are shown.
        let recorded = match assessment.and_then(Assessment::refit_note) {
            Some(note) => {
                eprintln!("refit: {note}");
                Evaluation::of(&stored, &samples.classes)?
            }
            None => None,
        };
        let is_recorded = recorded.is_some();
        let (mut judged, unreadable) = match recorded {
            Some(judged) => (judged, Vec::new()),
            None => evaluator.judge()?,
        };
        print(&if self.json {
            json(&judged.figures, &judged.worst, &unreadable, assessment)? + "\n"
        } else {
            text::of(&judged, &unreadable, assessment)
        })?;
        if let Some(file) = &self.report {
            judged.worst.truncate(MISTAKES);
            if !is_recorded {
                evaluator.show(&mut judged.worst)?;
            }
            let report = html::evaluation(&run, &samples.title, &judged, assessment);
            write_output(file, report.as_bytes(), self.force)?;
        }
        Ok(unreadable.is_empty())
    }
}

/// The largest number of classes for which `--json` prints a dense confusion matrix, whose size is quadratic.
const MOST_IN_MATRIX: usize = 10_000;

#[derive(Serialize)]
struct Printed<'a> {
    #[serde(flatten)]
    figures: &'a ClassificationMetrics,
    /// The test accuracy that the run recorded, if the metrics are those of its validation set.
    test_accuracy: Option<f64>,
    test_accuracy_interval: Option<[f64; 2]>,
    warning: Option<String>,
    mistakes: &'a [Misclassified],
    unreadable: &'a [String],
    #[serde(flatten)]
    confusion: Confusion<'a>,
}

/// The confusion matrix in the JSON output. Classes are identified by their index in `classes`.
#[derive(Serialize)]
enum Confusion<'a> {
    /// The dense form: one row per true class and one column per predicted class.
    #[serde(rename = "confusion", serialize_with = "matrix")]
    Matrix(&'a ClassificationMetrics),
    /// The sparse form: `(true class, predicted class, count)` for each non-zero cell.
    #[serde(rename = "confusion_counts")]
    Counts(Vec<(usize, usize, u64)>),
}

fn matrix<S: Serializer>(
    figures: &ClassificationMetrics,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(figures.rows().map(|counts| {
        let mut row = vec![0; figures.classes.len()];
        for (predicted, count) in counts {
            row[predicted] = count;
        }
        row
    }))
}

fn json(
    figures: &ClassificationMetrics,
    mistakes: &[Misclassified],
    unreadable: &[String],
    run: Option<&Assessment>,
) -> Result<String, Failure> {
    let confusion = if figures.classes.len() > MOST_IN_MATRIX {
        let mut cells = Vec::new();
        for (truth, row) in figures.rows().enumerate() {
            cells.extend(row.into_iter().map(|(class, count)| (truth, class, count)));
        }
        Confusion::Counts(cells)
    } else {
        Confusion::Matrix(figures)
    };
    let test = run.and_then(|run| run.test.as_ref());
    let printed = Printed {
        figures,
        test_accuracy: test.map(Accuracy::fraction),
        test_accuracy_interval: test.map(Accuracy::interval),
        warning: run.and_then(Assessment::warning),
        mistakes,
        unreadable,
        confusion,
    };
    serde_json::to_string(&printed).map_err(Failure::internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the JSON output for one image per class, except for the last class, which has no image and is
    /// never predicted.
    fn printed(classes: usize) -> serde_json::Value {
        let names: Vec<String> = (0..classes).map(|class| format!("class {class}")).collect();
        let mut images = coordinator_core::event::Confusion::new(classes as u32);
        for class in 0..classes as u32 - 1 {
            images.add(class, class / 2);
        }
        let figures = ClassificationMetrics::of(&names, &images, 0.5, 1.0).unwrap();
        serde_json::from_str(&json(&figures, &[], &[], None).unwrap()).unwrap()
    }

    #[test]
    fn the_matrix_is_printed_whole_unless_it_is_huge() {
        let few = printed(4);
        let matrix = serde_json::json!([[1, 0, 0, 0], [1, 0, 0, 0], [0, 1, 0, 0], [0, 0, 0, 0]]);
        assert_eq!(few["confusion"], matrix);
        assert_eq!(few["confusion_counts"], serde_json::Value::Null);
        assert_eq!(few["never_predicted"], serde_json::json!(["class 2"]));
        assert_eq!(few["classes"][0]["recall"], 1.0);
        // A dense matrix would take 20 GB.
        let many = printed(100_000);
        assert_eq!(many["confusion"], serde_json::Value::Null);
        assert_eq!(many["confusion_counts"].as_array().unwrap().len(), 99_999);
        assert_eq!(many["confusion_counts"][3], serde_json::json!([3, 1, 1]));
    }
}
