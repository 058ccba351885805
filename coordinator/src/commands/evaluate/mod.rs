//! `coordinator evaluate`: the metrics and the mistakes of a run's model, on its own sets or on other images
//! with the same classes, labels or targets. Worker processes run the model, as for `coordinator predict`.

mod json;
mod promotion;
mod text;
mod thresholds;

use std::path::{Path, PathBuf};

use coordinator_config::{ClassRecalls, RequiredScores};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::count;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::inference::candidate::before_refit;
use coordinator_job::inference::judge::{Evaluator, Problems};
use coordinator_job::inference::samples::{CellArgs, Samples, SplitChoice};
use coordinator_job::inference::seen::Search;
use coordinator_job::inference::weights::Weights;
use coordinator_job::inference::workers::WorkerArgs;
use coordinator_job::output::{Output, print, printable_path};
use coordinator_job::stored::find;
use coordinator_job::stored::latest::run_to_apply;
use coordinator_job::{gate, mlflow};
use input::text::{printable, quoted};
use promotion::Promotion;
use report::assessment::{Assessment, EvaluatedSet, SetKind};
use report::html;
use report::remarks::REFITTED;
use rundir::{Destination, ENSEMBLE, StoredRun, check_output, write_output};
use scoring::MISTAKES;
use tempfile::NamedTempFile;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct EvaluateArgs {
    /// Run directory, or `latest` for the newest with weights
    #[arg(value_name = "RUN")]
    pub run: PathBuf,

    /// Folder, archive, shards or CSV list of other images, with the run's classes, labels or targets [default: the
    /// run's own data set]
    #[arg(long, value_name = "DIR|FILE")]
    pub data: Option<PathBuf>,

    /// Split to evaluate, for the run's own data or data with predefined splits [default: validation; test for a
    /// verdict or an ensemble of folds; with --data, all images that are new to the model]
    #[arg(long, value_enum, value_name = "PART")]
    pub part: Option<SplitChoice>,

    /// Score this ONNX export of the run in place of its weights. Needs Python with onnxruntime and Pillow
    #[arg(long, value_name = "FILE")]
    pub onnx: Option<PathBuf>,

    /// End with exit code 13 if the run's --metric is worse than this. `0.9,crack=0.8` also limits the recall of a class
    /// or label [default: with --baseline, the run's own]
    #[arg(long, value_name = "SCORES")]
    pub required_score: Option<RequiredScores>,

    /// End with exit code 13 if the run's --metric is worse than that of this run, weight file or ONNX export
    #[arg(long, value_name = "RUN", requires = "data")]
    pub baseline: Option<PathBuf>,

    /// Show what thresholds for these recalls, such as crack=0.95,dent=0.9 or `none`, do on the images that choose them
    #[arg(long, value_name = "CLASS=RECALL", value_parser = thresholds::parse)]
    #[arg(conflicts_with_all = ["data", "part", "onnx", "required_score", "baseline"])]
    pub min_recall: Vec<ClassRecalls>,

    /// Make the thresholds of --min-recall those of the run, and score its test set with them
    #[arg(long, requires = "min_recall")]
    pub save: bool,

    /// Print the metrics, the confusion matrix and all misclassified paths as JSON. Above 10,000 classes the matrix is
    /// sparse: `confusion_counts` lists `[true class, predicted class, count]`
    #[arg(long)]
    pub json: bool,

    /// Also write an HTML report with per-class metrics, the confusion matrix and the worst mistakes
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,

    /// Overwrite an existing --report file
    #[arg(long, requires = "report")]
    pub force: bool,

    #[command(flatten)]
    pub cells: CellArgs,

    #[command(flatten)]
    pub workers: WorkerArgs,
}

const AFTER_HELP: &str = "\
Precision, recall, F1 and their averages are defined as in scikit-learn. Unreadable images are skipped, and the \
exit code is then 3.

With --data, the training images, their copies and the members of their groups are left out, except with --part train \
or --part all.

A multi-label or regression run is evaluated with its stored thresholds or prediction intervals. It has \
metrics for each label or target in place of a confusion matrix, and --json lists its 24 worst mistakes.

--required-score and --baseline end with a verdict, which the run stores.

Examples:
  coordinator evaluate latest
  coordinator evaluate latest --min-recall crack=0.9 --save
  coordinator evaluate latest --data audit --baseline runs/live --required-score 0.9,crack=0.8
  coordinator evaluate latest --part train --report mistakes.html
                                                 often reveals label errors
  coordinator evaluate runs/A --data images --workers 4 --json";

impl EvaluateArgs {
    /// Evaluates the run and prints the metrics. Only then does it wait for an MLflow server. Returns whether every image
    /// was readable.
    pub fn run(mut self, output: &Output) -> Result<bool, Failure> {
        let run = run_to_apply(&self.run)?;
        // Report missing weights before scanning for images.
        let own = Weights::find(&find::model(&run)?)?;
        if let Some(file) = &self.report {
            check_output(file, self.force)?;
        }
        if !self.min_recall.is_empty() {
            return thresholds::choose(&self, &run, output).map(|()| true);
        }
        let stored = StoredRun::read(&run)?;
        let (model, mut weights) = (stored.model_id(), self.export_of(own)?);
        let promotion = Promotion::of(&self, &stored, &weights)?;
        self.part = self.part_of(&stored, promotion.is_some())?;
        let baseline = promotion.as_ref().and_then(Promotion::baseline_run);
        let samples = self.samples(&stored, baseline, output)?;
        samples.notes.iter().for_each(|note| eprintln!("{note}"));
        if promotion.is_some() && self.has_training_images(&stored, &samples) {
            let line = "a verdict needs images that have trained neither model: use --part test, or new images as --data";
            return Err(Failure::usage(line.to_owned()));
        }
        let kind = self.kind_of(&samples);
        let (mut results, validated) = self.known_results(&stored, &weights, kind)?;
        if let Some(file) = &validated {
            weights.path = file.path().to_owned();
        }
        let evaluator = Evaluator {
            weights: &weights,
            samples: &samples,
            workers: &self.workers,
            output,
        };
        (results.objective, results.names) = (weights.objective, samples.classes.clone());
        results.data_warnings.extend(samples.warnings.clone());
        // Refitted weights have seen the validation images, so the results from before the refit are shown.
        let kept = results.set(kind).filter(|_| results.is_refitted).cloned();
        let is_recorded = kept.is_some();
        let (mut set, problems, compared) = match (kept, &promotion) {
            (Some(set), _) => (set, Problems::default(), None),
            (None, Some(promotion)) => promotion.judge(evaluator, kind)?,
            (None, None) => evaluator
                .judge(kind)
                .map(|(set, problems)| (set, problems, None))?,
        };
        results.verdict = promotion.map(|own| own.verdict(&set, compared, &samples.title));
        let marks = problems.tally.warnings().into_iter();
        let marks = Vec::from_iter(marks.map(|warning| warning.map_text(printable)));
        results.data_warnings.extend(marks.clone());
        if !is_recorded {
            results.examined = kind;
            replace(&mut results, set.clone());
        }
        // The text has these remarks among its own lines.
        for warning in samples.warnings.iter().chain(&marks).filter(|_| self.json) {
            eprintln!("{}", warning.line());
        }
        if results.is_refitted && self.json {
            eprintln!("refit: {REFITTED}");
        }
        if let Some(verdict) = &results.verdict {
            gate::store(&run, model, verdict);
        }
        print(&self.formatted(&results, &set, &problems, samples.left_out)?)?;
        print(&self.test_set_hint(&stored)?.unwrap_or_default())?;
        if let Some(file) = &self.report {
            if !is_recorded {
                set.examples.truncate(MISTAKES);
                evaluator.draw_mistakes(&mut set)?;
                replace(&mut results, set);
            }
            self.protect(file, &run, &samples);
            let report = html::evaluation(&run, &samples.title, &results);
            write_output(file, report.as_bytes(), self.force)?;
        }
        if let Some(verdict) = &results.verdict {
            mlflow::send_changes(&bucket::cache::origin(&run), output)?;
            gate::outcome(verdict)?;
        }
        Ok(problems.unreadable.is_empty())
    }

    /// Makes the `report` no more readable than the `run`, the data and its images.
    fn protect(&self, report: &Path, run: &Path, samples: &Samples) {
        let destination = Destination::at(report);
        destination.protect(&run.join(rundir::CONFIG));
        // A pattern of shards names no file.
        let data = self.data.iter().filter(|data| data.exists());
        data.for_each(|data| destination.protect(data));
        destination.protect_images(samples.files.iter().map(|(image, _)| image));
    }

    /// Returns the model to score: the `--onnx` file if one is given, or else the run's `own` weights. Fails if that file
    /// is no export of them.
    fn export_of(&self, own: Weights) -> Result<Weights, Failure> {
        let Some(file) = &self.onnx else {
            return Ok(own);
        };
        let export = Weights::find_or_onnx(file)?;
        match export.is_onnx() && (&export.id, &export.names) == (&own.id, &own.names) {
            true => Ok(export),
            false => Err(Failure::new(
                ExitCode::Weights,
                format!(
                    "{} is no .onnx export of the run's present weights and thresholds",
                    printable_path(file)
                ),
            )),
        }
    }

    /// Returns what the `run` has recorded that bears on these `weights` and a set of this `kind`. For an ensemble whose
    /// refitted heads have seen these images, it also returns a file with the heads from before.
    fn known_results(
        &self,
        run: &StoredRun,
        weights: &Weights,
        kind: SetKind,
    ) -> Result<(Assessment, Option<NamedTempFile>), Failure> {
        let results = recorded(run, kind).unwrap_or_default();
        let is_ensemble = weights.path.ends_with(ENSEMBLE);
        if !is_ensemble && !weights.is_onnx() {
            return Ok((results, None));
        }
        let is_refitted = kind == SetKind::Validation && run.model_metadata("refit").is_some();
        if is_refitted && weights.is_onnx() {
            let line =
                "the export's head has seen the validation images: use --part test or --data";
            return Err(Failure::new(ExitCode::Data, line));
        }
        if is_ensemble && !self.json {
            eprintln!("evaluating the run's ensemble");
        }
        let validated = is_refitted
            .then(|| before_refit(&run.path))
            .transpose()?
            .flatten();
        let results = Assessment {
            data_warnings: results.data_warnings,
            leaks: results.leaks,
            is_refitted,
            ..Assessment::default()
        };
        Ok((results, validated))
    }

    fn formatted(
        &self,
        results: &Assessment,
        set: &EvaluatedSet,
        problems: &Problems,
        left_out: usize,
    ) -> Result<String, Failure> {
        Ok(match self.json {
            true => json::of(results, set, problems, left_out).map_err(Failure::internal)? + "\n",
            false => text::of(results, set, &problems.unreadable),
        })
    }

    fn samples(
        &self,
        run: &StoredRun,
        baseline: Option<&StoredRun>,
        output: &Output,
    ) -> Result<Samples, Failure> {
        let workers = &self.workers;
        match &self.data {
            Some(data) => Samples::of_data(
                run,
                baseline,
                data,
                self.part,
                &self.cells,
                Search { workers, output },
            ),
            None => Ok(Samples::of(
                &run.path,
                self.part.unwrap_or(SplitChoice::Validation),
            )?),
        }
    }

    /// Returns the part to evaluate. An ensemble of folds has no validation set among the run's own data, and a verdict
    /// prefers the images that have not chosen the model.
    fn part_of(
        &self,
        run: &StoredRun,
        is_for_verdict: bool,
    ) -> Result<Option<SplitChoice>, Failure> {
        if self.data.is_some() {
            return Ok(self.part);
        }
        let has_test_set = run.split()?.is_some_and(|split| !split.test.is_empty());
        if !run.joins_folds() {
            return Ok(self
                .part
                .or((is_for_verdict && has_test_set).then_some(SplitChoice::Test)));
        }
        let remedy = match (self.part, has_test_set) {
            (None, true) => return Ok(Some(SplitChoice::Test)),
            (Some(SplitChoice::Validation), true) => "use --part test",
            (None | Some(SplitChoice::Validation), false) => {
                "the run has no test set, so name new images with --data"
            }
            (part, _) => return Ok(part),
        };
        Err(Failure::new(
            ExitCode::Data,
            format!("the run's ensemble of folds has trained on the validation images: {remedy}"),
        ))
    }

    fn has_training_images(&self, run: &StoredRun, samples: &Samples) -> bool {
        let is_leak = |warning: &Warning| warning.kind == WarningKind::LeakedImages;
        match self.part {
            Some(SplitChoice::Train) => true,
            Some(SplitChoice::All) => self.data.is_none() || samples.warnings.iter().any(is_leak),
            _ => samples.is_validation_set && run.model_metadata("refit").is_some(),
        }
    }

    fn kind_of(&self, samples: &Samples) -> SetKind {
        match (&self.data, self.part) {
            (None, None | Some(SplitChoice::Validation)) => SetKind::Validation,
            (None, Some(SplitChoice::Test)) => SetKind::Test,
            _ if samples.is_validation_set => SetKind::Validation,
            _ => SetKind::Other,
        }
    }

    /// Says how to evaluate the run's test set, if it has one and the text is about the validation set by default.
    fn test_set_hint(&self, run: &StoredRun) -> Result<Option<String>, Failure> {
        if self.json || self.data.is_some() || self.part.is_some() {
            return Ok(None);
        }
        let images = run.split()?.map_or(0, |split| split.test.len());
        let name = printable(&quoted(&self.run.to_string_lossy()));
        let hint = format!(
            "\nfor the {}, run: coordinator evaluate {name} --part test\n",
            count(images, "test image")
        );
        Ok((images > 0).then_some(hint))
    }
}

/// Returns what the run has recorded that bears on an evaluation of this `kind`.
fn recorded(run: &StoredRun, kind: SetKind) -> Option<Assessment> {
    if kind == SetKind::Other {
        return None;
    }
    let mut results = Assessment::read(run).ok()??;
    results.training = None;
    if kind == SetKind::Test {
        results.sets.clear();
        results.is_refitted = false;
    }
    Some(results)
}

/// Puts `set` in the place of the set of its kind.
fn replace(results: &mut Assessment, set: EvaluatedSet) {
    results.sets.retain(|other| other.kind != set.kind);
    results.sets.push(set);
    results.sets.sort_by_key(|set| set.kind);
}
