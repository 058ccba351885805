//! The leaderboard of a study, as plain text in rows. The console, the live page and the report all show it.

use coordinator_core::study::Standing;
use coordinator_core::warning::{Warning, sort_by_effect};
use coordinator_core::words::few;
use input::text::printable;
use rundir::study::{CandidateRecord, CandidateResult, StudyRecord};
use scoring::{Metric, Objective};

use crate::scores::{DASH, duration, format_interval, format_value, heading, loss};
use crate::trade_off::{latency_note, milliseconds};
use crate::words::bytes;

/// A row of the leaderboard, in the order of its columns.
pub type Row = Vec<String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaderboard {
    pub columns: Row,
    /// One row for each configuration: those that have finished, the best first, and then the others.
    pub rows: Vec<Row>,
    pub notes: Vec<String>,
    /// One sentence for each kind of warning that a finished candidate has, ordered by its likely effect.
    pub warnings: Vec<String>,
}

impl Leaderboard {
    /// `activity` says what the candidate with an index is doing, if it is running.
    pub fn new(
        study: &StudyRecord,
        objective: Objective,
        activity: impl Fn(usize) -> Option<String>,
    ) -> Self {
        let (metric, standings) = (study.metric(objective), study.standings());
        let ranked = standings.iter().enumerate().map(|(place, standing)| {
            let result = match (place, standing.is_within_noise) {
                (0, _) if study.winner.is_some() => "winner",
                (0, _) => "best so far",
                _ if study.ranked_by().is_none()
                    && standing.score.loss < standings[0].score.loss =>
                {
                    "lead is not clear"
                }
                (_, true) => "within noise",
                (_, false) => "",
            };
            row(
                study,
                standing.candidate,
                figures(study, standing, metric),
                result.to_owned(),
            )
        });
        let firsts = (0..study.candidates.len()).step_by(study.folds);
        let unranked = firsts.filter(|first| {
            standings
                .iter()
                .all(|standing| standing.candidate != *first)
        });
        let others = unranked.map(|first| {
            row(
                study,
                first,
                [DASH; 5].map(str::to_owned),
                state(study, first, &activity),
            )
        });
        let columns = [
            "Candidate",
            "Configuration",
            &heading(metric),
            "95 % CI",
            "Loss",
            "Time",
            "Size",
            "Result",
        ];
        Self {
            columns: columns.map(str::to_owned).into(),
            rows: ranked.chain(others).collect(),
            notes: notes(study, objective, standings.len()),
            warnings: warnings(study, &standings, &[]),
        }
    }

    /// Adds a column with the latencies, if the `study` has measured them. `/status` keeps its columns without it.
    #[must_use]
    pub fn with_latencies(mut self, study: &StudyRecord) -> Self {
        let standings = study.standings();
        let latency = |place: usize| {
            study.candidates[standings.get(place)?.candidate]
                .figures()?
                .latency
                .as_ref()
        };
        if let Some(first) = latency(0) {
            let column = self.columns.len() - 1;
            self.columns.insert(column, "Latency".to_owned());
            for (place, row) in self.rows.iter_mut().enumerate() {
                row.insert(column, latency(place).map_or(DASH.to_owned(), milliseconds));
            }
            self.notes.push(latency_note([first]));
        }
        self
    }

    /// Returns whether a column holds numbers.
    pub fn is_numeric(&self, column: usize) -> bool {
        (2..self.columns.len() - 1).contains(&column)
    }

    /// Formats the rows in aligned columns, followed by the notes and the warnings.
    pub fn text(&self) -> String {
        let rows = Vec::from_iter([&self.columns].into_iter().chain(&self.rows));
        let mut lines = vec![String::new(); rows.len()];
        for column in 0..self.columns.len() {
            let width = rows
                .iter()
                .map(|row| row[column].chars().count())
                .fold(0, usize::max);
            for (line, row) in lines.iter_mut().zip(&rows) {
                *line += &match self.is_numeric(column) {
                    true => format!("{:>width$}  ", row[column]),
                    false => format!("{:<width$}  ", row[column]),
                };
            }
        }
        let lines = lines
            .iter()
            .chain(&self.notes)
            .chain(&self.warnings)
            .map(|line| line.trim_end());
        Vec::from_iter(lines).join("\n")
    }
}

fn folds(study: &StudyRecord, first: usize) -> &[CandidateRecord] {
    &study.candidates[first..first + study.folds]
}

fn row(study: &StudyRecord, first: usize, figures: [String; 5], result: String) -> Row {
    let numbers = match study.folds {
        1 => (first + 1).to_string(),
        folds => format!("{} to {}", first + 1, first + folds),
    };
    let [metric, interval, loss, time, size] = figures;
    vec![
        numbers,
        printable(&study.candidates[first].name),
        metric,
        interval,
        loss,
        time,
        size,
        result,
    ]
}

fn figures(
    study: &StudyRecord,
    Standing {
        candidate, score, ..
    }: &Standing,
    metric: Metric,
) -> [String; 5] {
    let all = Vec::from_iter(
        folds(study, *candidate)
            .iter()
            .filter_map(CandidateRecord::figures),
    );
    let [lowest, highest] = metric.range();
    let interval = score
        .interval
        .map(|bounds| bounds.map(|bound| bound.clamp(lowest, highest)));
    [
        format_value(metric, score.metric),
        interval.map_or(DASH.to_owned(), |bounds| {
            format_interval(metric, bounds, " to ")
        }),
        loss(score.loss),
        duration(all.iter().map(|fold| fold.seconds).sum()),
        bytes(all.first().map_or(0, |fold| fold.bytes)),
    ]
}

/// Describes a configuration that has not finished.
fn state(study: &StudyRecord, first: usize, activity: impl Fn(usize) -> Option<String>) -> String {
    let failure = folds(study, first)
        .iter()
        .find_map(|candidate| match &candidate.result {
            Some(CandidateResult::Failed { reason, .. }) => reason.lines().next(),
            _ => None,
        });
    match failure {
        Some(reason) => format!("failed: {}", printable(reason)),
        None => (first..first + study.folds)
            .find_map(activity)
            .unwrap_or_else(|| "waiting".to_owned()),
    }
}

/// Returns the warnings of the leaderboard without the kinds that the winner has, which the summary of its run shows.
pub fn warnings_of_others(study: &StudyRecord) -> Vec<String> {
    let known = study.winner_figures().map(|winner| &winner.warnings[..]);
    warnings(study, &study.standings(), known.unwrap_or_default())
}

/// Words each kind of warning as the best candidate with that kind has it, and names the candidates that share the kind.
/// The kinds of the `known` warnings are left out.
fn warnings(study: &StudyRecord, standings: &[Standing], known: &[Warning]) -> Vec<String> {
    let indices = standings
        .iter()
        .flat_map(|standing| standing.candidate..standing.candidate + study.folds);
    let finished =
        indices.filter_map(|index| Some((index + 1, study.candidates[index].figures()?)));
    let finished = Vec::from_iter(finished);
    let mut firsts: Vec<Warning> = Vec::new();
    for warning in finished.iter().flat_map(|(_, figures)| &figures.warnings) {
        if (firsts.iter().chain(known)).all(|seen| seen.kind != warning.kind) {
            firsts.push(warning.clone());
        }
    }
    sort_by_effect(&mut firsts);
    let sentence = |first: &Warning| {
        let has = |warnings: &[Warning]| warnings.iter().any(|own| own.kind == first.kind);
        let affected = finished
            .iter()
            .filter(|(_, figures)| has(&figures.warnings));
        let numbers = Vec::from_iter(affected.map(|(number, _)| *number));
        let is_shared = finished
            .iter()
            .all(|(_, figures)| figures.warnings.contains(first));
        let subject = match numbers[..] {
            [_, _, ..] if is_shared => "all candidates".to_owned(),
            [] | [_] => format!("candidate {}", few(&numbers)),
            [number, ref others @ ..] => {
                format!("candidate {number}, and likewise {}", few(others))
            }
        };
        printable(&format!("Warning for {subject}: {}.", first.with_kind()))
    };
    firsts.iter().map(sentence).collect()
}

fn notes(study: &StudyRecord, objective: Objective, finished: usize) -> Vec<String> {
    let (title, mut notes) = (study.metric(objective).title(), Vec::new());
    let images = match study.folds {
        1 => "The figures are those of the validation set".to_owned(),
        folds => format!(
            "The figures are means over {folds} folds, each at its best epoch, and the model of a configuration is its first fold's"
        ),
    };
    let scaled = if objective.has_classes() {
        ", after temperature scaling"
    } else {
        ""
    };
    notes.push(match study.ranked_by() {
        Some(_) => format!("{images}. The best {title} wins, and the loss decides ties."),
        None => format!("{images}. The lowest loss wins{scaled}."),
    });
    if study.ranks_by_balanced_loss() {
        notes.push("The class weights differ, so this is the balanced loss, in which all classes count equally.".to_owned());
    }
    let challengers = (1..).zip(&study.candidates);
    let challengers = challengers.filter_map(|(number, one)| {
        let is_tested = one.is_challenger && !one.figures()?.block_losses.is_empty();
        is_tested.then_some(number)
    });
    let challengers: Vec<usize> = challengers.collect();
    if !challengers.is_empty() && study.ranked_by().is_none() {
        notes.push(format!(
            "A challenger ({}) wins only if it leads by more than noise, image by image.",
            numbered(&challengers)
        ));
    }
    if finished > 1 {
        notes.push(format!("A difference is within noise if the candidate's interval contains the leader's {title}."));
        notes.push(format!(
            "The best of {finished} is partly the luckiest, so its validation figures flatter it. Only a test set \
             measures it fairly, and no other candidate sees that."
        ));
    }
    let advice = ensemble_advice(study, objective);
    notes.extend(advice.map(|advice| format!("With `coordinator ensemble`, {advice}.")));
    notes
}

fn numbered(candidates: &[usize]) -> String {
    let plural = if candidates.len() > 1 { "s" } else { "" };
    let numbers = Vec::from_iter(candidates.iter().map(usize::to_string));
    format!("candidate{plural} {}", numbers.join(", "))
}

/// Says what an ensemble gains and costs, if one is clearly better than the study's winner.
pub fn ensemble_advice(study: &StudyRecord, objective: Objective) -> Option<String> {
    let advice = study.ensemble_advice.as_ref()?;
    let winner = study.winner_figures()?;
    let metric = Metric::headline(objective);
    Some(format!(
        "{} together reach a validation {} of {} instead of {}, and a loss of {} instead of {}, at an estimated {:.1} \
         times the latency",
        numbered(&advice.members),
        metric.title(),
        format_value(metric, advice.metric),
        format_value(metric, winner.metric),
        loss(advice.loss),
        loss(winner.loss),
        advice.latency_factor
    ))
}

#[cfg(test)]
mod tests {
    use coordinator_core::warning::WarningKind;
    use rundir::study::Figures;

    use super::*;

    #[test]
    fn each_kind_of_warning_is_shown_once_with_its_candidates() {
        let leak = Warning::new(WarningKind::PatientsAcrossSets, "a leak", "group them");
        let weak = |cause| Warning::new(WarningKind::NotAboveBaseline, cause, "check");
        let finished = |(loss, warnings)| CandidateRecord {
            result: Some(CandidateResult::Finished(Figures {
                loss,
                warnings,
                ..Figures::default()
            })),
            ..CandidateRecord::new(String::new(), [].into())
        };
        let candidates = [
            (0.9, vec![weak("worst"), leak.clone()]),
            (0.1, vec![leak.clone()]),
            (0.5, vec![leak, weak("bad")]),
        ];
        let mut study = StudyRecord::new(candidates.map(finished).into(), 1);
        let text = Leaderboard::new(&study, Objective::default(), |_| None).text();
        let expected = "\nWarning for all candidates: a leak; group them [patients_across_sets].\n\
            Warning for candidate 3, and likewise 1: bad; check [not_above_baseline].";
        assert!(text.ends_with(expected), "{text}");
        assert_eq!(warnings_of_others(&study).len(), 2);
        study.winner = Some(2);
        assert_eq!(
            warnings_of_others(&study),
            ["Warning for candidate 3, and likewise 1: bad; check [not_above_baseline]."]
        );
    }
}
