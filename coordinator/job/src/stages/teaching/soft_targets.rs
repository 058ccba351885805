//! Turns a teacher's outputs for an image, and the image's label if it has one, into the student's targets.

use dataset::manifest::annotations::{Distillation, SoftTargets};
use scoring::{Objective, Targets, sigmoid};

/// `label` has the image's class as a 1, or its labels or numbers. The result has at `most` so many probabilities.
pub(super) fn of(
    objective: Objective,
    outputs: &[f32],
    label: Option<&Targets>,
    most: usize,
) -> SoftTargets {
    let outputs = outputs.iter().copied().map(f64::from);
    let predicted = match objective {
        Objective::SingleLabel => {
            let largest = outputs.clone().fold(f64::MIN, f64::max);
            let odds = outputs.map(|logit| (logit - largest).exp());
            let sum: f64 = odds.clone().sum();
            Vec::from_iter(odds.map(|odds| odds / sum))
        }
        Objective::MultiLabel => outputs.map(sigmoid).collect(),
        Objective::Regression => outputs.collect(),
    };
    let blend = |(output, predicted): (u32, f64)| {
        let known = label
            .map(|label| f64::from(label.get(output)))
            .filter(|value| !value.is_nan());
        (output, Distillation::blend(known, predicted))
    };
    let mut row = Vec::from_iter((0..).zip(predicted).map(blend));
    if objective == Objective::Regression {
        // Workers compute in float32, to which the JSON form then converts without loss.
        return row
            .into_iter()
            .map(|(output, value)| (output, f64::from(value as f32)))
            .collect();
    }
    row.sort_by(|one, other| other.1.total_cmp(&one.1));
    row.truncate(most);
    let sum = if objective.has_classes() {
        row.iter().map(|(_, value)| value).sum()
    } else {
        1.0
    };
    let rounded = row
        .into_iter()
        .map(|(output, value)| (output, (1e5 * value / sum).round() / 1e5));
    rounded.filter(|(_, value)| *value > 0.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probabilities_of_classes_sum_to_one_after_truncation() {
        let logits = [1.0, 6.0, 3.0].map(f32::ln);
        let row = |most| {
            let row = of(Objective::SingleLabel, &logits, None, most);
            Vec::from_iter(
                row.into_iter()
                    .map(|(class, value)| (class, (100.0 * value).round() as u32)),
            )
        };
        assert_eq!(row(3), [(1, 60), (2, 30), (0, 10)]);
        assert_eq!(row(2), [(1, 67), (2, 33)]);
    }

    #[test]
    fn the_teacher_alone_decides_what_the_label_leaves_unknown() {
        let label = Targets::from_iter([(0, 1.0), (1, f32::NAN)]);
        assert_eq!(
            of(Objective::MultiLabel, &[0.0; 3], Some(&label), 3),
            [(0, 0.75), (1, 0.5), (2, 0.25)]
        );
        assert_eq!(
            of(Objective::Regression, &[3.0, -8.0, 4.0], Some(&label), 1),
            [(0, 2.0), (1, -8.0), (2, 2.0)]
        );
    }
}
