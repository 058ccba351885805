//! Puts a verdict into words.

use rundir::verdict::{Check, Verdict};

use crate::scores::{format_interval, format_value};

/// Describes the `verdict` in one paragraph.
pub fn describe(verdict: &Verdict) -> String {
    let checks = Vec::from_iter(verdict.checks.iter().map(describe_check));
    format!("{}: {}", heading(verdict), checks.join("; "))
}

/// Returns words such as `passed, for best.safetensors on 59 test images`.
pub fn heading(verdict: &Verdict) -> String {
    format!(
        "{}, for {} on {}",
        verdict.word(),
        verdict.file,
        verdict.images
    )
}

/// Returns words such as `the recall of crack is 75.00 %, which misses --required-score 80.00 %`.
pub fn describe_check(check: &Check) -> String {
    let metric = check.metric;
    let text = |value: Option<f64>| {
        value.map_or("not defined".to_owned(), |value| {
            format_value(metric, value)
        })
    };
    let of = check
        .name
        .as_ref()
        .map_or(String::new(), |name| format!(" of {name}"));
    let (value, limit) = (text(check.value), text(check.required));
    let verb = if check.passed { "meets" } else { "misses" };
    let limit = match (&check.baseline, check.interval) {
        (None, _) => format!("--required-score {limit}"),
        (Some(name), None) => format!("the {limit} of {name}"),
        (Some(name), Some(bounds)) => {
            format!(
                "the {limit} of {name} (95 % CI of the difference {})",
                format_interval(metric, bounds, " to ")
            )
        }
    };
    format!(
        "the {}{of} is {value}, which {verb} {limit}",
        metric.title()
    )
}
