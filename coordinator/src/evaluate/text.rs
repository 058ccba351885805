//! Formats the results of `coordinator evaluate` for a terminal.

use coordinator_core::words::few;
use input::text::printable;
use report::assessment::Assessment;
use report::facts::Evaluation;
use report::figures::{ClassificationMetrics, Scores};
use report::words::{measured, percent};

use crate::output::table;

/// The maximum length of the lists of the most frequent and the worst mistakes.
pub(super) const MISTAKES: usize = 10;
const UNREADABLE: usize = 3;

/// Formats the summary, the per-class metrics, the most frequent and the worst mistakes, and the unreadable
/// images. `run` is the run's assessment, if the images are its validation set.
pub(super) fn of(judged: &Evaluation, unreadable: &[String], run: Option<&Assessment>) -> String {
    let figures = &judged.figures;
    let mut text = summary(figures, run) + "\n" + &table(&rows(figures), 1);
    let mistakes = figures.mistakes();
    if !mistakes.is_empty() {
        text.push_str("\nmost frequent mistakes\n");
    }
    for mistake in mistakes.iter().take(MISTAKES) {
        let [truth, predicted] =
            [mistake.truth, mistake.predicted].map(|class| printable(figures.name(class)));
        let count = mistake.count;
        text += &format!("{count:>5}  {truth} predicted as {predicted}\n");
    }
    if !judged.worst.is_empty() {
        text.push_str("\nworst mistakes, by loss\n");
    }
    for mistake in judged.worst.iter().take(MISTAKES) {
        let [file, truth, predicted] =
            [&mistake.file, &mistake.truth, &mistake.predicted].map(|name| printable(name));
        let loss = mistake.loss;
        text += &format!("{loss:>7.3}  {file}: {truth} predicted as {predicted}\n");
    }
    if judged.worst.len() > MISTAKES {
        text += &format!("         … --json has all {}\n", judged.worst.len());
    }
    text + &unreadable_images(unreadable)
}

pub(super) fn unreadable_images(unreadable: &[String]) -> String {
    let mut text = String::new();
    if !unreadable.is_empty() {
        text += &format!("\n{} of the images cannot be read\n", unreadable.len());
    }
    for line in unreadable.iter().take(UNREADABLE) {
        text += &format!("  {}\n", printable(line));
    }
    text
}

fn summary(figures: &ClassificationMetrics, run: Option<&Assessment>) -> String {
    let test = run.and_then(|run| run.test).map(|test| {
        let test = measured(&test, "test image");
        format!("{test}, as the run recorded; --part test has the details")
    });
    let set = test.as_ref().map_or("", |_| " validation images");
    let top1 = percent(figures.top1_accuracy);
    let interval = figures.accuracy.interval_text();
    let balance = figures.accuracy.unbalanced().map(|of| {
        let [balanced, baseline] = [of.balanced_accuracy, of.majority_baseline].map(percent);
        format!("{balanced} (mean recall); majority baseline {baseline}")
    });
    let never = &figures.never_predicted;
    let lines = [
        ("test", test),
        ("samples", Some(format!("{}{set}", figures.samples))),
        ("loss", Some(format!("{:.4}", figures.loss))),
        ("top-1", Some(format!("{top1} ({interval})"))),
        ("top-5", figures.informative_top5().map(percent)),
        ("balanced", balance),
        ("never predicted:", (!never.is_empty()).then(|| few(never))),
        ("warning:", run.and_then(Assessment::warning)),
    ];
    let line =
        |(name, value): (&str, Option<String>)| Some(format!("{name:<8} {}\n", printable(&value?)));
    lines.into_iter().filter_map(line).collect()
}

fn rows(figures: &ClassificationMetrics) -> Vec<Vec<String>> {
    let row = |name: &str, of: Scores, support: u64| {
        let values = [of.precision, of.recall, of.f1].map(|value| format!("{value:.3}"));
        let name = vec![printable(name)];
        [name, values.to_vec(), vec![support.to_string()]].concat()
    };
    let heading = ["CLASS", "PRECISION", "RECALL", "F1", "SUPPORT"];
    let (classes, samples) = (figures.classes.iter(), figures.samples);
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(classes.map(|of| row(&of.class, of.figures, of.support)));
    rows.push(row("macro average", figures.macro_average, samples));
    rows.push(row("weighted average", figures.weighted_average, samples));
    rows
}
