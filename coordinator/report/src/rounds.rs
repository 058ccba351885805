//! Says whether a round of labelling has helped, and whether another one would.

use coordinator_core::words::count;
use rundir::Comparison;
use scoring::difference::Difference;

use crate::scores::{format_number, format_value};

pub const COMPARISON_TITLE: &str = "Since the review";
/// A gain below this share of the metric's value does not repay twice as many labels.
const NEGLIGIBLE: f64 = 0.02;

pub fn describe_comparison(comparison: &Comparison) -> String {
    let Difference {
        metric,
        before,
        after,
        ..
    } = comparison.difference;
    let verdict = match comparison.difference.is_improvement() {
        Some(true) => "the later model is better",
        Some(false) => "the later model is worse",
        None => "no clear change",
    };
    format!(
        "{verdict}: the {} went from {} to {} on the same {} and labels, {}",
        metric.title(),
        format_value(metric, before),
        format_value(metric, after),
        count(comparison.images, &format!("{} image", comparison.set)),
        change(&comparison.difference)
    )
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
    use scoring::Metric;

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
