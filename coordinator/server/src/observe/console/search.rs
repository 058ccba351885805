//! Formats the search for a model: a row for each trial and candidate that ends, and the full tables of `--verbose`.

use coordinator_core::search::{Decision, TrialResult};
use coordinator_core::words::few;
use input::text::printable;
use models::Model;
use report::scores::{DASH, duration, format_number, format_value};
use report::{scores, trials};
use rundir::record::CandidateScore;
use rundir::study::{CandidateResult, StudyRecord};
use scoring::{Metric, Objective};

use super::wrap::hanging;

/// Aligns four short `cells`, and appends a `description` of any length.
fn row([number, metric, loss, cost]: [&str; 4], description: &str) -> String {
    let cells = format!("  {number:>9}  {metric:>8}  {loss:>7}  {cost:>11}  ");
    hanging(&cells, &printable(description))
}

/// Formats a loss so that even that of a diverged model fits its column.
fn loss(value: f64) -> String {
    if value.is_finite() && value >= 1e3 {
        format!("{value:.1e}")
    } else {
        scores::loss(value)
    }
}

pub(super) fn trials_heading(objective: Objective) -> String {
    let metric = Metric::headline(objective).title();
    let cells = ["trial", metric, "loss", "images"];
    row(cells, "cross-validated linear probe")
}

/// Formats the last of the `ended` trials with its number, unless it has no score to compare.
pub(super) fn last_trial(objective: Objective, ended: &[TrialResult]) -> Option<String> {
    let TrialResult { trial, score } = ended.last()?;
    let model = trials::scored_model(trial)?;
    let scored = (ended.iter()).filter_map(|result| trials::scored_model(&result.trial));
    let number = scored.count().to_string();
    let metric = format_value(Metric::headline(objective), score.metric);
    let images = trial.images.iter().sum::<usize>().to_string();
    let mut rows = row([&number, &metric, &loss(score.loss), &images], &model);
    if let Some(losses) = score.ablation.filter(|_| trial.choice.is_multilayer) {
        rows.push('\n');
        rows += &row(
            ["", DASH, &loss(losses.last_stage), &images],
            "its last layer alone",
        );
    }
    Some(rows)
}

pub(super) fn candidates_heading(objective: Objective, study: &StudyRecord) -> String {
    let metric = match study.metric(objective) {
        Metric::BalancedAccuracy => "balanced",
        metric => metric.title(),
    };
    let description = match study.folds {
        1 => "configuration, scored on the validation set",
        _ => "configuration, scored on the held-out fold",
    };
    row(["candidate", metric, "loss", "time"], description)
}

/// Formats the candidate with this `index`, if it has ended.
pub(super) fn candidate(objective: Objective, study: &StudyRecord, index: usize) -> Option<String> {
    let number = format!("{}/{}", index + 1, study.candidates.len());
    let title = study.title(index);
    Some(match study.candidates[index].result.as_ref()? {
        CandidateResult::Finished(figures) => {
            let metric = format_value(study.metric(objective), figures.metric);
            let time = duration(figures.seconds);
            row([&number, &metric, &loss(figures.loss), &time], &title)
        }
        CandidateResult::Failed { reason, .. } => {
            let cause = reason.lines().next().unwrap_or_default();
            let description = format!("{title} failed: {cause}");
            row([&number, DASH, DASH, DASH], &description)
        }
    })
}

/// Formats the means of each cross-validated configuration, the best first. A study without folds has none.
pub(super) fn means(objective: Objective, study: &StudyRecord) -> Vec<String> {
    if study.folds == 1 {
        return Vec::new();
    }
    let standings = study.standings();
    let rows = standings.iter().map(|standing| {
        let first = standing.candidate;
        let numbers = format!("{} to {}", first + 1, first + study.folds);
        let metric = format_value(study.metric(objective), standing.score.metric);
        let description = format!("{}, mean of the folds", study.candidates[first].name);
        let cells = [&numbers, &metric, &loss(standing.score.loss), ""];
        row(cells, &description)
    });
    rows.collect()
}

/// Names the winner of a study, and the candidates that its validation set does not tell from it.
pub(super) fn winner(study: &StudyRecord) -> Option<String> {
    let number = study.winner?;
    let name = printable(&study.candidates.get(number.checked_sub(1)?)?.name);
    let mut close: Vec<usize> = (study.standings().iter())
        .filter(|standing| standing.is_within_noise)
        .map(|standing| standing.candidate + 1)
        .filter(|other| *other != number)
        .collect();
    close.sort_unstable();
    let criterion = study.ranked_by().map_or("loss", Metric::title);
    let mut line = format!("winner by {criterion}: candidate {number} ({name})");
    if !close.is_empty() {
        line += &format!("; within noise of it: {}", few(&close));
    }
    Some(line)
}

/// Formats the table of the candidates that `--model auto` compared.
pub(super) fn models(objective: Objective, winner: &str, candidates: &[CandidateScore]) -> String {
    let metric = Metric::headline(objective);
    let mut text = format!(
        "\n{:<26}  {:>8}     loss  parameters  images/s",
        "linear probe, 5 folds",
        metric.title()
    );
    for scored in candidates {
        let parameters = Model::named(&scored.model).map_or(f64::NAN, |model| {
            model.architecture(224).parameters(0) as f64
        });
        text += &format!(
            "\n{:<26}  {:>8}  {:>7.3}  {:>8.1} M  {:>8.1}",
            scored.model,
            match metric.is_fraction() {
                true => format!("{:.1}%", 100.0 * scored.metric),
                false => format_number(scored.metric),
            },
            scored.loss,
            parameters / 1e6,
            scored.images_per_second,
        );
        if scored.model == winner {
            text += "  selected";
        }
    }
    text + "\n"
}

/// Formats the table of the trials of `--recipe auto`, and its choice.
pub(super) fn decision(objective: Objective, decision: &Decision) -> String {
    let (metric, mut text) = (Metric::headline(objective), String::new());
    let rows = trials::rows(decision, metric);
    if !rows.is_empty() {
        let mut heading = trials::columns(metric).map(|column| column.to_lowercase());
        (heading[4], heading[6]) = (metric.title().to_owned(), String::new());
        let sizes = rows.iter().map(|[_, _, size, ..]| size.len());
        let width = sizes.fold(heading[2].len(), usize::max);
        for [model, method, size, images, value, loss, result] in [heading].into_iter().chain(rows)
        {
            let line = format!(
                "\n{model:<24}  {method:<23} {size:>width$}  {images:>10}  {value:>8}  {loss:>6}  {result}"
            );
            text += line.trim_end();
        }
        text.push('\n');
    }
    let (choice, reason) = (trials::choice(&decision.choice), trials::reason(decision));
    match decision.rivals.is_empty() {
        true => format!("{text}\nrecipe auto chose {choice}\n{reason}\n"),
        false => text,
    }
}
