//! Formats the results of `coordinator evaluate` for a terminal.

use coordinator_job::output::table;
use input::text::printable;
use report::assessment::{Assessment, EvaluatedSet};
use report::remarks::VERDICT;
use report::rounds::lines;
use report::scores::{format_estimate, outputs_table};
use report::verdict::{describe_check, heading};
use report::wording::Wording;
use scoring::Metric;

/// The maximum length of the lists of the most frequent and the worst mistakes.
const MISTAKES: usize = 10;
const UNREADABLE: usize = 3;

/// Formats the metrics of the evaluated `set`, the remarks, the table of the outputs, the mistakes, the unreadable
/// images and the verdict.
pub(super) fn of(results: &Assessment, set: &EvaluatedSet, unreadable: &[String]) -> String {
    let mut text = summary(results, set);
    for (title, remark) in results
        .remarks()
        .into_iter()
        .filter(|(title, _)| *title != VERDICT)
    {
        text += &format!("{}: {}\n", title.to_lowercase(), printable(&remark));
    }
    let outputs = outputs_table(
        results.objective,
        &results.names,
        &set.evaluation,
        usize::MAX,
    );
    text += &format!("\n{outputs}{}\n", results.notes(set).join("\n"));
    text += &mistakes(results, set);
    if !unreadable.is_empty() {
        text += &format!("\n{} of the images cannot be read\n", unreadable.len());
    }
    for line in unreadable.iter().take(UNREADABLE) {
        text += &format!("  {}\n", printable(line));
    }
    if let Some(verdict) = &results.verdict {
        let checks = Vec::from_iter(verdict.checks.iter().map(describe_check));
        text += &format!(
            "\n{}\n",
            lines(&format!("verdict: {}", heading(verdict)), &checks).join("\n")
        );
    }
    text
}

fn summary(results: &Assessment, set: &EvaluatedSet) -> String {
    let (evaluation, mut rows) = (&set.evaluation, Vec::new());
    let mut add = |name: &str, value: String| rows.push(vec![name.to_owned(), value]);
    let title = Metric::headline(results.objective).title();
    for other in results.sets.iter().filter(|other| other.kind != set.kind) {
        add(
            other.kind.name(),
            format!("{title} {}, as the run recorded", other.headline()),
        );
    }
    add("samples", set.images());
    if let Some(loss) = set.loss {
        add("loss", format!("{loss:.4}"));
    }
    for (metric, estimate) in evaluation
        .headline()
        .into_iter()
        .chain(evaluation.further_metrics())
    {
        add(metric.title(), format_estimate(metric, estimate));
    }
    for metric in [Metric::Precision, Metric::Recall] {
        if let Some(estimate) = evaluation.metrics.get(&metric) {
            add(metric.title(), format_estimate(metric, estimate));
        }
    }
    table(&rows, 2)
}

fn mistakes(results: &Assessment, set: &EvaluatedSet) -> String {
    let (evaluation, names, mut text) = (&set.evaluation, &results.names, String::new());
    let pairs = Vec::from_iter(
        evaluation
            .confusion
            .iter()
            .flat_map(|confusion| confusion.confused_pairs()),
    );
    if !pairs.is_empty() {
        text += "\nmost frequent mistakes\n";
    }
    for (truth, predicted, count) in pairs.into_iter().take(MISTAKES) {
        let [truth, predicted] = [truth, predicted]
            .map(|class| printable(names.get(class as usize).map_or("", String::as_str)));
        text += &format!("{count:>5}  {truth} predicted as {predicted}\n");
    }
    if !set.examples.is_empty() {
        text += "\nworst mistakes, by loss\n";
    }
    for (mistake, example) in evaluation.mistakes.iter().zip(&set.examples).take(MISTAKES) {
        let what = Wording::of(results.objective).mistake(mistake, names);
        text += &format!(
            "{:>7.3}  {}: {}\n",
            mistake.loss,
            printable(&example.path),
            printable(&what)
        );
    }
    if set.examples.len() > MISTAKES {
        text += &format!("         … --json has {}\n", set.examples.len());
    }
    text
}
