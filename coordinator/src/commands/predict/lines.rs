//! Formats a prediction as a line of the output of `coordinator predict`.

use common::inference::{Outcome, Prediction, Response};
use common::marks::causes;
use input::text::printable;
use report::scores::{format_number, format_with_bounds};

/// Returns the response without its thumbnail.
pub(super) fn as_json(response: Response<Prediction>) -> String {
    // Serialising strings and finite numbers cannot fail.
    serde_json::to_string(&Response {
        thumbnail: None,
        plain_thumbnail: None,
        ..response
    })
    .unwrap_or_default()
}

pub(super) fn as_text(response: &Response<Prediction>) -> String {
    let path = printable(&response.path);
    let prediction = match &response.outcome {
        Outcome::Done(prediction) => prediction,
        Outcome::Failed { error } => return format!("{path}: error: {}", printable(error)),
    };
    let remark = match prediction {
        Prediction::Classes {
            unknown: Some(true),
            ..
        } => "; unknown: possibly none of these classes",
        _ => "",
    };
    let line = format!("{path}: {}{remark}", parts(prediction).join(", "));
    match &response.warnings[..] {
        [] => line,
        marks => format!("{line}; warning: {}", printable(&causes(marks))),
    }
}

/// Returns the text of each class, label or number.
fn parts(prediction: &Prediction) -> Vec<String> {
    let percent = |(name, probability): (&String, &f64)| {
        format!("{} {:.1} %", printable(name), 100.0 * probability)
    };
    match prediction {
        Prediction::Classes {
            classes,
            probabilities,
            ..
        } => {
            let mut parts = Vec::from_iter(classes.iter().zip(probabilities).map(percent));
            if let [first, second, ..] = probabilities[..]
                && first < second
            {
                parts[0] += " (reaches its threshold)";
            }
            parts
        }
        Prediction::Labels { labels, .. } if labels.is_empty() => vec!["no label".to_owned()],
        Prediction::Labels {
            labels,
            probabilities,
        } => {
            let entry = |label| probabilities.get_key_value(label);
            labels.iter().filter_map(entry).map(percent).collect()
        }
        Prediction::Numbers { values, intervals } => {
            Vec::from_iter(values.iter().map(|(name, value)| {
                let bounds = intervals.get(name).copied().flatten();
                let name = printable(name);
                match bounds.map(|bounds| format_with_bounds(*value, bounds)) {
                    Some([value, low, high]) => {
                        format!("{name} {value} (90 % interval {low} to {high})")
                    }
                    None => format!("{name} {}", format_number(*value)),
                }
            }))
        }
    }
}

#[cfg(test)]
mod tests {
    use common::inference::Bytes;

    use super::*;

    /// Asserts that the answer in `line` is printed as the same JSON, and returns its text.
    fn text_of(line: &str) -> String {
        let response = serde_json::from_str(line).unwrap();
        let text = as_text(&response);
        assert_eq!(as_json(response), line);
        text
    }

    #[test]
    fn an_answer_is_a_line_whatever_the_name_of_the_image() {
        let line = r#"{"path":"a\nb","classes":["x","y"],"probabilities":[0.9312,0.04]}"#;
        let text = text_of(line);
        assert!(text.ends_with(": x 93.1 %, y 4.0 %"), "{text}");
        assert_eq!(text.lines().count(), 1);
        let with_thumbnail = line.replace('}', r#","thumbnail":"AAH/"}"#);
        let response: Response<Prediction> = serde_json::from_str(&with_thumbnail).unwrap();
        assert_eq!(response.thumbnail, Some(Bytes(vec![0, 1, 255])));
        assert_eq!(as_json(response), line);
        let unknown = text_of(&line.replace('}', r#","unknown":true}"#));
        assert!(unknown.contains(" 4.0 %; unknown: "), "{unknown}");
        let marks = r#","warnings":[{"kind":"input_type","cause":"is odd","remedy":"fix it"}]}"#;
        let marked = text_of(&line.replace('}', marks));
        assert!(marked.ends_with(" 4.0 %; warning: is odd"), "{marked}");
        let line = r#"{"path":"c","error":"is empty"}"#;
        assert_eq!(text_of(line), "c: error: is empty");
    }

    #[test]
    fn labels_and_numbers_are_printed_with_their_names() {
        let [low, value, high] = [-2.5, -1.5, -0.5].map(format_number);
        let numbers = format!("x {value} (90 % interval {low} to {high}), y {value}");
        for (fields, text) in [
            (
                r#""labels":["y"],"probabilities":{"x":0.5,"y":0.25}"#,
                "y 25.0 %",
            ),
            (r#""labels":[],"probabilities":{"x":0.5}"#, "no label"),
            (
                r#""values":{"x":-1.5,"y":-1.5},"intervals":{"x":[-2.5,-0.5],"y":null}"#,
                &numbers,
            ),
        ] {
            let line = format!(r#"{{"path":"a",{fields}}}"#);
            assert_eq!(text_of(&line), format!("a: {text}"));
        }
    }
}
