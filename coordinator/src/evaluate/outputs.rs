//! Evaluates a multi-label or regression run. The workers compute the outputs, and `scoring` the metrics.

use std::path::Path;

use coordinator::app::exit::Failure;
use input::text::printable;
use report::html;
use report::outputs::{OutputResults, notes};
use report::scores::{format_estimate, format_number, outputs_table, percent};
use rundir::StoredRun;
use scoring::{Estimates, Evaluation, Metric, Mistake, Objective, Predictions};
use serde_json::{Value, json};

use super::judge::Evaluator;
use super::text::{MISTAKES, unreadable_images};
use crate::answers::{Row, ask_rows, progress};
use crate::error;
use crate::output::table;

#[derive(Default)]
pub(super) struct Outcome {
    /// The last of its sets is the evaluated one. The run's recorded test set precedes the validation set.
    results: OutputResults,
    loss: f64,
    /// Whether the results come from the run directory.
    is_recorded: bool,
    pub(super) unreadable: Vec<String>,
}

impl Outcome {
    /// Evaluates the samples, which are the run's validation set if `validates` is set.
    pub(super) fn of(
        run: &StoredRun,
        evaluator: Evaluator,
        validates: bool,
    ) -> Result<Self, Failure> {
        let (weights, samples) = (evaluator.weights, evaluator.samples);
        let recorded = validates.then(|| OutputResults::read(run).ok()?).flatten();
        let mut outcome = Self {
            // Refitted weights have seen the validation images, so the results from before the refit are shown.
            is_recorded: recorded.is_some() && run.is_refitted(),
            results: OutputResults {
                objective: weights.objective,
                names: weights.names.clone(),
                ..recorded.unwrap_or_default()
            },
            ..Self::default()
        };
        if outcome.is_recorded {
            let best = run.record.best();
            outcome.loss = best.map_or(f64::NAN, |best| best.validation_loss);
            return Ok(outcome);
        }
        let mut evaluation = outcome.evaluate(evaluator)?;
        if validates {
            // These images chose the margins, so their coverage says nothing.
            evaluation.metrics.remove(&Metric::Coverage);
            for output in &mut evaluation.outputs {
                output.metrics.remove(&Metric::Coverage);
            }
        }
        let path = |of: &Mistake| (samples.files[of.sample as usize].0.path().to_owned(), None);
        let OutputResults { sets, mistakes, .. } = &mut outcome.results;
        *mistakes = evaluation.mistakes.iter().map(path).collect();
        sets.pop();
        match validates {
            true => sets.push(("validation", evaluation)),
            false => sets.push(("evaluation", evaluation)),
        }
        Ok(outcome)
    }

    /// Runs the model, and also records the loss and the unreadable images.
    fn evaluate(&mut self, evaluator: Evaluator) -> Result<Evaluation, Failure> {
        let (weights, samples) = (evaluator.weights, evaluator.samples);
        let arguments = weights.arguments(&["--raw"]);
        let images = Vec::from_iter(samples.files.iter().map(|(file, _)| file));
        let (mut all, mut readable, mut outputs) =
            ((0..).zip(&samples.targets), Vec::new(), Vec::new());
        let mut advance = progress("evaluated", images.len());
        ask_rows(evaluator.workers, &arguments, &images, |answer| {
            advance();
            let sample = all.next();
            match answer {
                Row::Unreadable { path, error } => self.unreadable.push(format!("{path}: {error}")),
                Row::Read { row, .. } => {
                    readable.extend(sample);
                    outputs.extend(row.0.as_chunks().0.iter().copied().map(f32::from_le_bytes));
                }
            }
            Ok(())
        })?;
        if readable.is_empty() {
            return Err(error::data("no image can be read"));
        }
        let predictions = Predictions {
            objective: weights.objective,
            samples: readable,
            outputs: &outputs,
        };
        self.loss = predictions.loss(&weights.outputs);
        Ok(predictions.evaluate(&weights.outputs))
    }

    fn evaluated(&self) -> &(&'static str, Evaluation) {
        &self.results.sets[self.results.sets.len() - 1]
    }

    fn recorded_test(&self) -> Option<&Estimates> {
        Some(&self.results.sets.iter().nth_back(1)?.1.metrics)
    }

    /// Returns the worst mistakes, each with its path and the name of its label or target.
    fn mistakes(&self) -> impl Iterator<Item = (&Mistake, &String, &String)> {
        let ((_, evaluation), names) = (self.evaluated(), &self.results.names);
        let mistakes = evaluation.mistakes.iter().zip(&self.results.mistakes);
        mistakes.filter_map(|(of, (path, _))| Some((of, path, names.get(of.output as usize)?)))
    }

    pub(super) fn text(&self) -> String {
        let (objective, (set, evaluation)) = (self.results.objective, self.evaluated());
        let (mut rows, mut samples) = (Vec::new(), evaluation.samples.to_string());
        let mut add = |name: &str, value: String| rows.push(vec![name.to_owned(), value]);
        if let Some((metric, test)) = self.recorded_test().and_then(Estimates::first_key_value) {
            let (title, test) = (metric.title(), format_estimate(*metric, test));
            let test = format!("{title} {test}, as the run recorded; --part test has the details");
            add("test", test);
            samples += " validation images";
        }
        add("samples", samples);
        add("loss", format!("{:.4}", self.loss));
        for (metric, estimate) in &evaluation.metrics {
            add(metric.title(), format_estimate(*metric, estimate));
        }
        let mut text = table(&rows, 2);
        for (title, remark) in self.results.remarks() {
            text += &format!("{}: {}\n", title.to_lowercase(), printable(&remark));
        }
        let outputs = outputs_table(objective, &self.results.names, evaluation);
        let notes = notes(objective, set, evaluation).join("\n");
        text += &format!("\n{outputs}{notes}\n");
        if !evaluation.mistakes.is_empty() {
            text += "\nworst mistakes, by loss\n";
        }
        for (of, path, name) in self.mistakes().take(MISTAKES) {
            let what = match objective {
                Objective::Regression => {
                    format!("{} predicted as {}", of.truth, format_number(of.predicted))
                }
                _ if of.truth == 0.0 => format!("wrongly predicted, at {}", percent(of.predicted)),
                _ => format!("missed, at {}", percent(of.predicted)),
            };
            let (path, name) = (printable(path), printable(name));
            text += &format!("{:>7.3}  {path}: {name} {what}\n", of.loss);
        }
        text + &unreadable_images(&self.unreadable)
    }

    pub(super) fn json(&self) -> String {
        let (_, evaluation) = self.evaluated();
        let outputs = evaluation.outputs.iter().zip(&self.results.names);
        let outputs = outputs.map(|(output, name)| {
            let mut output = json!(output);
            output["name"] = json!(name);
            output
        });
        let mistakes = self.mistakes().map(|(of, path, name)| {
            json!({"path": path, "name": name, "truth": of.truth, "predicted": of.predicted, "loss": of.loss})
        });
        let remarks = Vec::from_iter(self.results.remarks().into_iter().map(|(_, text)| text));
        let mut printed = json!({
            "task": self.results.objective.name(),
            "samples": evaluation.samples,
            "loss": self.loss,
            "metrics": evaluation.metrics,
            "test_metrics": self.recorded_test(),
            "outputs": Value::from_iter(outputs),
            "mistakes": Value::from_iter(mistakes),
            "warning": (!remarks.is_empty()).then(|| remarks.join("; ")),
            "unreadable": self.unreadable,
        });
        for metric in Metric::all_of(self.results.objective) {
            printed[metric.key()] = evaluation.scores().get(*metric).into();
        }
        format!("{printed}\n")
    }

    /// Returns the HTML report, after a worker has drawn the mistakes.
    pub(super) fn report(&mut self, run: &Path, evaluator: Evaluator) -> Result<String, Failure> {
        let samples = evaluator.samples;
        if !self.is_recorded {
            let question = |of: &Mistake| (&samples.files[of.sample as usize].0, of.output);
            let questions = Vec::from_iter(self.evaluated().1.mistakes.iter().map(question));
            let images = evaluator.thumbnails(&questions)?;
            for (mistake, image) in self.results.mistakes.iter_mut().zip(images) {
                mistake.1 = image;
            }
        }
        Ok(html::output_evaluation(run, &samples.title, &self.results))
    }
}
