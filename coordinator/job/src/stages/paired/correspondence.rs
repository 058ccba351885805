//! Describes how the classes, labels or targets of two runs correspond. Names alone do not tell: a renamed class would
//! look like a gain of the later model, and so would two merged ones.

use coordinator_core::correspondence::{Match, match_outputs};
use input::class_name::positions;
use rundir::ClassChange;
use scoring::{Objective, Targets};

pub struct Correspondence {
    /// Each output of either model is in one of these.
    pub matches: Vec<Match>,
    pub changes: Vec<ClassChange>,
}

impl Correspondence {
    /// `names` are the outputs of the earlier and the later run, and `shared` has the targets of each common image in
    /// both. A class is a target of 1. Without any image, only the names correspond.
    pub fn new(objective: Objective, names: [&[String]; 2], shared: &[[&Targets; 2]]) -> Self {
        let namesakes = positions(names[1], names[0]);
        let sizes = names.map(<[String]>::len);
        let matches = match_outputs(objective, sizes, &namesakes, shared);
        let is_unchanged = |found: &Match| match found.outputs.each_ref().map(Vec::as_slice) {
            [[before], [after]] => found.is_compared && namesakes[*before] == Some(*after),
            _ => false,
        };
        let change = |found: &Match| {
            let [before, after] = [0, 1].map(|run| {
                let outputs = found.outputs[run].iter();
                outputs.map(|output| names[run][*output].clone()).collect()
            });
            ClassChange {
                before,
                after,
                compared: found.is_compared,
            }
        };
        let changed = matches.iter().filter(|found| !is_unchanged(found));
        Self {
            changes: changed.map(change).collect(),
            matches,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use report::rounds::describe_changes;

    use super::*;

    /// Returns a name for each letter.
    pub(crate) fn names(letters: &str) -> Vec<String> {
        letters.chars().map(String::from).collect()
    }

    /// Returns the targets of an image that has these `labels`, as letters among `all`.
    pub(crate) fn targets(all: &str, labels: &str) -> Targets {
        let output = |label| (all.find(label).unwrap() as u32, 1.0);
        labels.chars().map(output).collect()
    }

    fn describe(objective: Objective, outputs: [&str; 2], rows: &[[Targets; 2]]) -> String {
        let shared: Vec<[&Targets; 2]> = rows.iter().map(|row| row.each_ref()).collect();
        let found =
            Correspondence::new(objective, [&names(outputs[0]), &names(outputs[1])], &shared);
        describe_changes(&found.changes)
    }

    /// Each of the `moves` has a number of images, with their labels in the earlier and in the later run.
    fn changes(objective: Objective, outputs: [&str; 2], moves: &[(usize, &str, &str)]) -> String {
        let rows = moves.iter().flat_map(|(images, before, after)| {
            vec![[targets(outputs[0], before), targets(outputs[1], after)]; *images]
        });
        describe(objective, outputs, &rows.collect::<Vec<_>>())
    }

    #[test]
    fn the_shared_images_show_what_has_become_of_a_class() {
        let check = |outputs, moves: &[_], expected: &str| {
            assert_eq!(changes(Objective::SingleLabel, outputs, moves), expected);
        };
        check(
            ["ab", "ab"],
            &[(4, "a", "a"), (5, "a", "b"), (9, "b", "b")],
            "",
        );
        check(
            ["ab", "bx"],
            &[(8, "a", "x"), (1, "a", "b"), (9, "b", "b")],
            "a is renamed to x",
        );
        check(
            ["ab", "ab"],
            &[(9, "a", "b"), (9, "b", "a")],
            "a is renamed to b; b is renamed to a",
        );
        check(
            ["ab", "b"],
            &[(9, "a", "b"), (9, "b", "b")],
            "a, b are merged into b",
        );
        check(
            ["ab", "x"],
            &[(9, "a", "x"), (2, "b", "x")],
            "a, b are merged into x",
        );
        check(
            ["a", "ax"],
            &[(5, "a", "a"), (4, "a", "x")],
            "a is split into a, x",
        );
        check(["ab", "bx"], &[(9, "b", "b")], "a is removed; x is added");
        let divided = [(7, "a", "x"), (3, "a", "b"), (9, "b", "b")];
        let described = changes(Objective::SingleLabel, ["ab", "bx"], &divided);
        assert_eq!(described, "a, b are regrouped into b, x");
        let collected = [(8, "a", "a"), (8, "b", "b"), (1, "a", "x"), (1, "b", "x")];
        check(["ab", "abx"], &collected, "x is added");
    }

    #[test]
    fn a_label_is_compared_only_if_it_has_kept_its_meaning() {
        let check = |outputs, moves: &[_], expected: &str| {
            assert_eq!(changes(Objective::MultiLabel, outputs, moves), expected);
        };
        check(["ab", "ab"], &[(5, "a", "ab"), (5, "b", "b")], "");
        check(
            ["ab", "bx"],
            &[(5, "a", "x"), (5, "ab", "xb")],
            "a is renamed to x",
        );
        check(
            ["ab", "b"],
            &[(5, "a", "b"), (5, "b", "b")],
            "a, b are merged into b",
        );
        check(
            ["a", "ax"],
            &[(5, "a", "a"), (5, "a", "x")],
            "a is split into a, x",
        );
        check(["a", "ax"], &[(5, "a", "a"), (5, "a", "ax")], "x is added");
        check(["ab", "b"], &[(5, "ab", "b"), (5, "a", "")], "a is removed");
        let ambiguous = changes(Objective::MultiLabel, ["ab", "x"], &[(5, "ab", "x")]);
        assert!(!ambiguous.contains("renamed"), "{ambiguous}");
    }

    #[test]
    fn a_rounded_target_keeps_its_meaning_but_a_converted_one_does_not() {
        let changes = |outputs, values: &[f32], convert: fn(f32) -> f32| {
            let row = |value: &f32| {
                [*value, convert(*value)].map(|value| [(0, value)].into_iter().collect())
            };
            let rows: Vec<[Targets; 2]> = values.iter().map(row).collect();
            describe(Objective::Regression, outputs, &rows)
        };
        let even: Vec<f32> = (0..20_u8).map(|at| 12.347 + f32::from(at)).collect();
        let rounded = |value: f32| (100.0 * value).round() / 100.0;
        assert_eq!(changes(["a", "a"], &even, rounded), "");
        assert_eq!(changes(["a", "x"], &even, rounded), "a is renamed to x");
        // Most of these values are tiny beside their standard deviation.
        let skewed: Vec<f32> = (0..20).map(|at| 2_f32.powi(at)).collect();
        let far_from_zero: Vec<f32> = even.iter().map(|value| value + 1e4).collect();
        for changed in [
            changes(["a", "a"], &even, |yards| 0.9144 * yards),
            changes(["a", "a"], &skewed, |inches| 2.54 * inches),
            changes(["a", "a"], &far_from_zero, |celsius| celsius + 273.15),
        ] {
            assert_eq!(changed, "a has other values");
        }
    }

    #[test]
    fn a_target_in_other_units_is_not_compared() {
        let row = |value: u8| {
            [1.0, 1e-3].map(|unit| {
                [(0, f32::from(value) * unit), (1, f32::from(value) + 0.5)]
                    .into_iter()
                    .collect()
            })
        };
        let rows: Vec<[Targets; 2]> = (1..9).map(row).collect();
        assert_eq!(
            describe(Objective::Regression, ["ab", "ax"], &rows),
            "a has other values; b is renamed to x"
        );
    }
}
