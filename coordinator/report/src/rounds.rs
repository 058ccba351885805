//! Says whether a run is better than the one before it, and whether another round of labelling would help.

use coordinator_config::changes::{self, Changes};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::{count, few};
use input::text::printable;
use rundir::{ClassChange, Comparison};
use scoring::difference::Difference;
use scoring::{Metric, Objective};
use textwrap::{Options, WordSplitter};

use crate::scores::{format_number, format_value};

/// A gain below this share of the metric's value does not repay twice as many labels.
const NEGLIGIBLE: f64 = 0.02;
/// The columns of a line in a terminal.
const WIDTH: usize = 100;
/// The most changes of classes or of settings that are named.
const NAMED_CHANGES: usize = 3;
/// The most characters of a setting's value that is shown.
const SHORT_VALUE: usize = 32;

pub fn title(comparison: &Comparison) -> &'static str {
    match comparison.continues {
        true => "Since the earlier run",
        false => "Since the review",
    }
}

/// Returns a warning if a run is clearly worse than the one whose weights it has started from.
pub fn worse_than_earlier_model(comparison: &Comparison) -> Option<Warning> {
    let is_worse = comparison.continues && comparison.difference.is_improvement() == Some(false);
    let cause = format!(
        "this model is worse than the earlier one that it started from: {}",
        figures(comparison)
    );
    let is_new = |change: &ClassChange| change.before.len() < change.after.len();
    let remedy = match comparison.classes.iter().any(is_new) {
        true => {
            "train on the earlier run's images together with the new ones, or with a lower --lr"
        }
        false => "keep the earlier model, or train on its images together with the new ones",
    };
    is_worse.then(|| Warning::new(WarningKind::WorseThanEarlierModel, cause, remedy))
}

/// Returns the metric of both models, as in `accuracy from 69.58 % to 72.31 %`.
pub fn summarize_comparison(comparison: &Comparison) -> String {
    let difference = &comparison.difference;
    let [before, after] =
        [difference.before, difference.after].map(|value| format_value(difference.metric, value));
    let mut text = format!("{} from {before} to {after}", difference.metric.title());
    if let Some(other) = other_cause(comparison) {
        text += &format!(", with {other}");
    }
    text
}

/// Describes in one paragraph how a run differs from the one before it.
pub fn describe_comparison(comparison: &Comparison) -> String {
    format!(
        "{}: {}",
        round_verdict(comparison),
        details(comparison).join("; ")
    )
}

/// Like [`describe_comparison`], as the lines of a terminal, below their title.
pub fn round_lines(comparison: &Comparison) -> Vec<String> {
    let title = title(comparison).to_lowercase();
    lines(
        &format!("{title}: {}", round_verdict(comparison)),
        &details(comparison),
    )
}

/// Describes the difference between any two runs as the lines of a terminal.
pub fn paired_lines(comparison: &Comparison) -> Vec<String> {
    lines(verdict(comparison), &details(comparison))
}

/// Wraps a `heading` and its indented `details` to the width of a terminal.
pub fn lines(heading: &str, details: &[String]) -> Vec<String> {
    let mut lines = wrap(heading, "");
    lines.extend(details.iter().flat_map(|detail| wrap(detail, "  ")));
    lines
}

/// Breaks `text` at spaces, and within a word that is longer than a line. Further lines are indented more.
fn wrap(text: &str, indent: &str) -> Vec<String> {
    let further = format!("{indent}  ");
    let options = Options::new(WIDTH)
        .initial_indent(indent)
        .subsequent_indent(&further)
        .word_splitter(WordSplitter::NoHyphenation);
    let text = printable(text);
    Vec::from_iter(textwrap::wrap(&text, options).into_iter().map(String::from))
}

fn verdict(comparison: &Comparison) -> &'static str {
    match comparison.difference.is_improvement() {
        _ if comparison.confounded => "no verdict",
        Some(true) => "the later model is better",
        Some(false) => "the later model is worse",
        None => "no clear change",
    }
}

/// Returns the verdict, which after a review must not be read as one on the labels if more has changed.
fn round_verdict(comparison: &Comparison) -> String {
    let verdict = verdict(comparison);
    match other_cause(comparison) {
        Some(other) if comparison.difference.is_improvement().is_none() => {
            format!("{verdict}, but {other} may hide the effect of the labels")
        }
        Some(other) => format!("{verdict}, but the cause may be {other}, not the labels"),
        None => verdict.to_owned(),
    }
}

fn other_cause(comparison: &Comparison) -> Option<&'static str> {
    if comparison.continues {
        None
    } else if changes::have_model(&comparison.settings) {
        Some("another --model")
    } else {
        (!comparison.settings.is_empty()).then_some("other settings")
    }
}

fn figures(comparison: &Comparison) -> String {
    let Difference {
        metric,
        before,
        after,
        ..
    } = comparison.difference;
    format!(
        "the {} went from {} to {} on the same {} and labels",
        metric.title(),
        format_value(metric, before),
        format_value(metric, after),
        count(comparison.images, &format!("{} image", comparison.set)),
    )
}

/// Returns the figures, and then what differs between the runs.
fn details(comparison: &Comparison) -> Vec<String> {
    let metric = comparison.difference.metric;
    let groups = comparison
        .groups
        .map(|groups| format!(", over {}", count(groups, "group")));
    let mut details = vec![
        figures(comparison),
        format!(
            "that is {}{}",
            change(&comparison.difference),
            groups.unwrap_or_default()
        ),
    ];
    if !comparison.settings.is_empty() {
        details.push(format!(
            "the settings differ ({})",
            describe_settings(&comparison.settings)
        ));
    }
    if !comparison.classes.is_empty() {
        let objective = match metric {
            Metric::Map => Objective::MultiLabel,
            Metric::Mae | Metric::Rmse | Metric::R2 => Objective::Regression,
            _ => Objective::SingleLabel,
        };
        let [_, outputs] = objective.output_nouns();
        let consequence = if comparison.confounded {
            "which may explain the change, because the earlier run has not stored its labels"
        } else {
            "so both models are scored on what they have in common"
        };
        details.push(format!(
            "the {outputs} differ ({}), {consequence}",
            describe_changes(&comparison.classes)
        ));
    }
    details
}

/// Names the first few changes of the classes, labels or targets, each with its first few names.
pub fn describe_changes(changes: &[ClassChange]) -> String {
    let describe = |change: &ClassChange| {
        let [before, after] = [&change.before, &change.after].map(|names| few(names));
        match (change.before.len(), change.after.len()) {
            (0, _) => format!("{after} is added"),
            (_, 0) => format!("{before} is removed"),
            (1, 1) if change.compared => format!("{before} is renamed to {after}"),
            (1, 1) if before == after => format!("{before} has other values"),
            (1, 1) => format!("{before} is replaced by {after}"),
            (_, 1) => format!("{before} are merged into {after}"),
            (1, _) => format!("{before} is split into {after}"),
            _ => format!("{before} are regrouped into {after}"),
        }
    };
    first_changes(changes.iter().map(describe))
}

/// Names the first few settings that differ, starting with the model.
pub fn describe_settings(settings: &Changes) -> String {
    let mut settings: Vec<_> = settings.iter().collect();
    settings.sort_by_key(|(name, _)| changes::rank(name));
    first_changes(settings.into_iter().map(describe_setting))
}

fn first_changes(changes: impl ExactSizeIterator<Item = String>) -> String {
    let more = changes.len().saturating_sub(NAMED_CHANGES);
    let mut named: Vec<String> = changes.take(NAMED_CHANGES).collect();
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    named.join("; ")
}

/// Leaves paths out, because the model card publishes this text.
fn describe_setting((key, values): (&String, &[Option<String>; 2])) -> String {
    let values = values
        .each_ref()
        .map(|value| value.as_deref().unwrap_or("unset"));
    let is_hidden = |value: &&str| value.contains('/') || value.len() > SHORT_VALUE;
    if changes::is_private(key) || values.iter().any(is_hidden) {
        return format!("another --{key}");
    }
    let [before, after] = values;
    format!("--{key} from {before} to {after}")
}

/// Describes the learning curve of a linear probe on this many `labels`, as a text that follows `more labels`.
pub fn describe_curve(labels: usize, with_quarter: f64, last_doubling: &Difference) -> String {
    let Difference {
        metric,
        before,
        after,
        interval,
    } = *last_doubling;
    let [low, high] = interval.unwrap_or([after - before; 2]);
    let largest_gain = if metric.lower_is_better() { -low } else { high };
    let verdict = match last_doubling.is_improvement() {
        _ if largest_gain <= NEGLIGIBLE * after.abs() => "are unlikely to help",
        Some(true) => "are likely to help",
        _ => "may or may not help",
    };
    let [quarter, half, all] =
        [with_quarter, before, after].map(|value| format_value(metric, value));
    format!(
        "{verdict}: with a quarter, a half and all of the {labels} labels, a linear probe's cross-validated {} is \
         {quarter}, {half} and {all}; the last step is {}",
        metric.title(),
        change(last_doubling)
    )
}

/// Formats a difference as `+2.5 points (95 % CI +0.4 to +4.6)`.
fn change(difference: &Difference) -> String {
    let is_fraction = difference.metric.is_fraction();
    let signed = |value: f64| match is_fraction {
        true => format!("{:+.1}", 100.0 * value),
        false => format!(
            "{}{}",
            if value < 0.0 { "-" } else { "+" },
            format_number(value.abs())
        ),
    };
    let mut text =
        signed(difference.after - difference.before) + if is_fraction { " points" } else { "" };
    if let Some([low, high]) = difference.interval {
        text += &format!(" (95 % CI {} to {})", signed(low), signed(high));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worse(settings: &[(&str, &str, &str)]) -> Comparison {
        let change = |(key, before, after): &(&str, &str, &str)| {
            (
                key.to_string(),
                [before, after].map(|value| Some(value.to_string())),
            )
        };
        Comparison {
            weights: String::new(),
            continues: false,
            set: "test".to_owned(),
            images: 146,
            difference: Difference {
                metric: Metric::Accuracy,
                before: 0.9589,
                after: 0.8151,
                interval: Some([-0.21, -0.07]),
            },
            groups: None,
            classes: Vec::new(),
            confounded: false,
            settings: settings.iter().map(change).collect(),
        }
    }

    #[test]
    fn the_labels_are_not_blamed_for_what_another_model_has_lost() {
        let comparison = worse(&[
            ("augment", "none", "flip"),
            ("epochs", "1", "3"),
            ("head", "probe", "soft"),
            ("model", "convnext_tiny", "resnet18"),
            ("pretrained", "a/b", "a/c"),
            ("recipe", "auto", "transfer"),
        ]);
        let expected = [
            "since the review: the later model is worse, but the cause may be another --model, not the labels",
            "  the accuracy went from 95.89 % to 81.51 % on the same 146 test images and labels",
            "  that is -14.4 points (95 % CI -21.0 to -7.0)",
            "  the settings differ (--model from convnext_tiny to resnet18; --recipe from auto to transfer;",
            "    --epochs from 1 to 3; and 3 more)",
        ];
        assert_eq!(round_lines(&comparison), expected);
        assert!(summarize_comparison(&comparison).ends_with(", with another --model"));
        let seeded = describe_comparison(&worse(&[("seed", "1", "2")]));
        assert!(
            seeded.contains("other settings, not the labels"),
            "{seeded}"
        );
        assert_eq!(
            round_lines(&worse(&[]))[0],
            "since the review: the later model is worse"
        );
    }

    #[test]
    fn only_a_clear_loss_against_the_initial_weights_is_a_warning() {
        let mut comparison = worse(&[("epochs", "1", "3")]);
        assert_eq!(worse_than_earlier_model(&comparison), None);
        comparison.continues = true;
        assert_eq!(
            round_lines(&comparison)[0],
            "since the earlier run: the later model is worse"
        );
        let remedy = |comparison: &Comparison| Some(worse_than_earlier_model(comparison)?.remedy);
        assert!(remedy(&comparison).unwrap().starts_with("keep the earlier"));
        // The earlier model cannot predict a new class.
        comparison.classes.push(ClassChange {
            before: Vec::new(),
            after: vec!["wasp".to_owned()],
            compared: false,
        });
        assert!(!remedy(&comparison).unwrap().contains("keep"));
        comparison.difference.interval = Some([-0.3, 0.02]);
        assert_eq!(remedy(&comparison), None);
    }

    #[test]
    fn many_and_long_names_give_few_and_short_lines() {
        let merged = ClassChange {
            before: (0..500).map(|class| format!("class {class}")).collect(),
            after: vec!["é\n".repeat(60)],
            compared: true,
        };
        let comparison = Comparison {
            classes: vec![merged; 200],
            ..worse(&[])
        };
        let text = describe_changes(&comparison.classes);
        assert!(
            text.contains("class 4 and 495 more are merged") && text.ends_with("; and 197 more")
        );
        let lines = round_lines(&comparison);
        assert!(lines.len() < 20, "{lines:#?}");
        assert!(
            lines.iter().all(|line| line.chars().count() <= 100),
            "{lines:#?}"
        );
    }

    #[test]
    fn the_verdict_on_more_labels_follows_the_interval() {
        for (metric, interval, verdict) in [
            (Metric::Accuracy, [0.01, 0.09], "are likely"),
            (Metric::Accuracy, [-0.01, 0.11], "may or may not"),
            (Metric::Accuracy, [-0.01, 0.01], "are unlikely"),
            (Metric::Mae, [0.01, 0.09], "are unlikely"),
            (Metric::Mae, [-0.09, -0.01], "are likely"),
        ] {
            let difference = Difference {
                metric,
                before: 0.75,
                after: 0.8,
                interval: Some(interval),
            };
            let text = describe_curve(400, 0.6, &difference);
            assert!(text.starts_with(verdict), "{text}");
        }
    }
}
