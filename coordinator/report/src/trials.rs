//! Describes the trials of `--recipe auto`, for the console and the report.

use coordinator_core::search::{FineTuning, Trial, TrialResult};
use coordinator_core::words::count;
use scoring::Metric;

use crate::scores::{format_value, heading};
use crate::words::{DASH, loss};

/// Returns the headings of the table of trials. The first two columns hold text, and the others numbers.
pub fn columns(metric: Metric) -> [String; 6] {
    let metric = heading(metric);
    ["Model", "Method", "Size", "Images", &metric, "Loss"].map(str::to_owned)
}

/// What the figures in the table of trials describe.
pub const NOTE: &str =
    "Each trial trained its own model and validated it on other images, none from the test set.";

/// Describes a trial that is running.
pub fn trial(trial: &Trial) -> String {
    let choice = &trial.choice;
    let verb = choice.fine_tuning.map_or("probing", |_| "fine-tuning");
    format!("trial: {verb} {} at {} px", choice.model, choice.image_size)
}

/// Returns one table row per hyperparameter trial, sorted independently of the order in which the trials finished.
pub fn rows(results: &[TrialResult], metric: Metric) -> Vec<[String; 6]> {
    let mut results = Vec::from_iter(results);
    results.sort_by_key(|TrialResult { trial, .. }| {
        let (choice, model) = (&trial.choice, &trial.choice.model);
        let key = |tuning: FineTuning| (tuning.epochs, model, tuning.lr.to_bits());
        let tuning = choice.fine_tuning.map(key);
        (trial.images, tuning, choice.image_size, model)
    });
    let mut rows = Vec::new();
    for TrialResult { trial, score } in results {
        let row = |method: String, value: String, of: f64| {
            let [train, validation] = trial.images;
            let model = trial.choice.model.split('@').take(1).collect();
            let size = trial.choice.image_size.to_string();
            let images = format!("{train} + {validation}");
            [model, method, size, images, value, loss(of)]
        };
        let method = match trial.choice.fine_tuning {
            Some(FineTuning { epochs, lr, .. }) => {
                format!("{}, lr {lr:e}", count(epochs as usize, "epoch"))
            }
            None => "linear probe".to_owned(),
        };
        rows.push(row(method, format_value(metric, score.metric), score.loss));
        let flipped = score.flipped_losses.into_iter().flatten();
        for (of, flip) in flipped.zip(["hflip", "vflip"]) {
            rows.push(row(format!("probe after {flip}"), DASH.to_owned(), of));
        }
    }
    rows
}
