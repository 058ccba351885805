//! Judges by a sample whether the unlabelled images are of the same kind as the labelled ones.

use std::ffi::OsString;

use common::marks::Mark;
use common::review::Role;
use coordinator_core::warning::{Warning, WarningKind};
use input::text::printable;
use serde::Deserialize;

use crate::error;
use crate::exit::Failure;
use crate::inference::inventory::Inventory;
use crate::inference::workers::{WorkerArgs, run_workers};

const SAMPLE: usize = 64;
/// The share of unreadable or marked images above which the collection is refused.
const MAX_UNUSABLE: f64 = 0.5;
/// The shares of out-of-distribution images above which it gets a warning, and is refused.
const MAX_UNKNOWN: [f64; 2] = [0.4, 0.8];
/// A smaller sample may consist of out-of-distribution images by chance.
const MIN_SAMPLE: usize = 10;

/// The parts of an answer of `worker predict` or `worker embed` that matter here.
#[derive(Deserialize)]
struct Answer {
    error: Option<String>,
    #[serde(default)]
    unknown: bool,
    path: String,
    #[serde(default)]
    warnings: Vec<Mark>,
}

/// `model` are the arguments of a worker that applies a model.
pub(crate) fn screen(
    inventory: &Inventory,
    model: &[OsString],
    workers: &WorkerArgs,
) -> Result<Option<Warning>, Failure> {
    let mut sample = Vec::from_iter(
        inventory
            .images
            .iter()
            .filter(|image| image.request.role == Role::Unlabelled),
    );
    sample.sort_by_key(|image| image.id);
    let files = Vec::from_iter(sample.iter().take(SAMPLE).map(|image| &image.request.file));
    let mut answers = Vec::new();
    if !files.is_empty() {
        run_workers(workers, model, &files, |answer| {
            answers.push(answer);
            Ok(())
        })?;
    }
    judge(&answers).map_err(|line| error::data(printable(&line)))
}

fn judge(answers: &[Answer]) -> Result<Option<Warning>, String> {
    const REMEDY: &str = "give --unlabelled images like the labelled ones";
    let all = answers.len();
    let exceeds = |images: usize, share: f64| images as f64 > share * all as f64;
    let fault = |answer: &Answer| {
        let cause = answer
            .error
            .as_ref()
            .or(answer.warnings.first().map(|mark| &mark.cause))?;
        Some(format!("{} {cause}", answer.path))
    };
    let faults = Vec::from_iter(answers.iter().filter_map(fault));
    if exceeds(faults.len(), MAX_UNUSABLE) {
        return Err(format!(
            "{} of {all} sampled unlabelled images are unreadable or of another kind: {}; {REMEDY}",
            faults.len(),
            faults[0]
        ));
    }
    let unknown = Vec::from_iter(answers.iter().filter(|answer| answer.unknown));
    if !exceeds(unknown.len(), MAX_UNKNOWN[0]) {
        return Ok(None);
    }
    let cause = format!(
        "{} of {all} sampled unlabelled images resemble none of the teacher's classes, such as {}",
        unknown.len(),
        unknown[0].path
    );
    match exceeds(unknown.len(), MAX_UNKNOWN[1]) && all >= MIN_SAMPLE {
        true => Err(format!(
            "{cause}; {REMEDY}, or label some of these with `coordinator review`"
        )),
        false => Ok(Some(
            Warning::new(WarningKind::SuspectLabels, cause, REMEDY).with_share(unknown.len(), all),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_strangers_pass_many_are_reported_and_most_are_refused() {
        let verdict = |unreadable, unknown| {
            let answer = |at: usize| Answer {
                error: (at < unreadable).then(|| "is empty".to_owned()),
                unknown: at < unknown,
                path: format!("{at}.png"),
                warnings: Vec::new(),
            };
            judge(&Vec::from_iter((0..20).map(answer)))
        };
        assert_eq!(verdict(10, 8), Ok(None));
        assert_eq!(verdict(0, 16).unwrap().unwrap().count, Some(16));
        assert!(
            verdict(0, 17)
                .unwrap_err()
                .contains("none of the teacher's classes")
        );
        assert!(verdict(11, 0).unwrap_err().contains("0.png is empty"));
    }
}
