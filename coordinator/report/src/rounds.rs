//! Says whether a round of labelling has helped, and whether another one would.

use coordinator_config::PATH_SETTINGS;
use coordinator_core::words::count;
use rundir::{ClassChange, Comparison};
use scoring::difference::Difference;
use scoring::{Metric, Objective};

use crate::scores::{format_number, format_value};

pub const COMPARISON_TITLE: &str = "Since the review";
/// A gain below this share of the metric's value does not repay twice as many labels.
const NEGLIGIBLE: f64 = 0.02;

/// Returns the metric of both models, as in `accuracy from 69.58 % to 72.31 %`.
pub fn summarize_comparison(comparison: &Comparison) -> String {
    let difference = &comparison.difference;
    let [before, after] =
        [difference.before, difference.after].map(|value| format_value(difference.metric, value));
    format!("{} from {before} to {after}", difference.metric.title())
}

pub fn describe_comparison(comparison: &Comparison) -> String {
    let Difference {
        metric,
        before,
        after,
        ..
    } = comparison.difference;
    let verdict = match comparison.difference.is_improvement() {
        _ if comparison.confounded => "no verdict",
        Some(true) => "the later model is better",
        Some(false) => "the later model is worse",
        None => "no clear change",
    };
    let mut text = format!(
        "{verdict}: the {} went from {} to {} on the same {} and labels, {}",
        metric.title(),
        format_value(metric, before),
        format_value(metric, after),
        count(comparison.images, &format!("{} image", comparison.set)),
        change(&comparison.difference)
    );
    if let Some(groups) = comparison.groups {
        text += &format!(", over {}", count(groups, "group"));
    }
    if !comparison.classes.is_empty() {
        let mut objectives = Objective::ALL.into_iter();
        let objective = objectives.find(|objective| Metric::headline(*objective) == metric);
        let [_, outputs] = objective.unwrap_or_default().output_nouns();
        let consequence = if comparison.confounded {
            "which may explain the change, because the earlier run has not stored its labels"
        } else {
            "so both models are scored on what they have in common"
        };
        text += &format!(
            "; the {outputs} differ ({}), {consequence}",
            describe_changes(&comparison.classes)
        );
    }
    if !comparison.settings.is_empty() {
        let settings: Vec<String> = comparison.settings.iter().map(describe_setting).collect();
        text += &format!("; the settings differ ({})", settings.join("; "));
    }
    text
}

/// Names every change of the classes, labels or targets.
pub fn describe_changes(changes: &[ClassChange]) -> String {
    let describe = |change: &ClassChange| {
        let [before, after] = [&change.before, &change.after].map(|names| names.join(", "));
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
    changes.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// Leaves paths out, because the model card publishes this text.
fn describe_setting((key, values): (&String, &[Option<String>; 2])) -> String {
    let [before, after] = values
        .each_ref()
        .map(|value| value.as_deref().unwrap_or("unset"));
    if PATH_SETTINGS.contains(&key.as_str()) || before.contains('/') || after.contains('/') {
        format!("another --{key}")
    } else {
        format!("--{key} from {before} to {after}")
    }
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
