//! Finds how the classes, labels or targets of two runs correspond, from what each run calls the images that both have.
//! Names alone do not tell: a renamed class would look like a gain of the later model, and so would two merged ones.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::split::{Groups, Pair};
use input::class_name::positions;
use rundir::ClassChange;
use scoring::{Objective, Targets};

/// A name keeps its meaning if more than this share of its images keep it. The others are corrections.
const KEPT: f64 = 0.1;
/// A label or a target is another one under a new name if this share of its values are equal.
const RENAMED: f64 = 0.9;
/// The fewest images that show a change in the meaning of a label or a target.
const MIN_IMAGES: usize = 3;

/// The outputs of the earlier and of the later model that stand for the same images, or a class that only one has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Match {
    pub(super) outputs: [Vec<usize>; 2],
    /// Whether both models can be scored on it.
    pub(super) is_compared: bool,
}

pub(super) struct Correspondence {
    /// Each output of either model is in one of these.
    pub(super) matches: Vec<Match>,
    pub(super) changes: Vec<ClassChange>,
}

impl Correspondence {
    /// `names` are the outputs of the earlier and the later run, and `shared` has the targets of each common image in
    /// both. A class is a target of 1. Without any image, only the names correspond.
    pub(super) fn new(
        objective: Objective,
        names: [&[String]; 2],
        shared: &[[&Targets; 2]],
    ) -> Self {
        let namesakes = positions(names[1], names[0]);
        let sizes = names.map(<[String]>::len);
        let matches = if objective.has_classes() {
            match_classes(sizes, &namesakes, shared)
        } else {
            match_targets(objective, sizes, &namesakes, shared)
        };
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

/// Returns the connected components of the outputs, given `links` from an earlier output to a later one.
fn components(sizes: [usize; 2], links: &[[usize; 2]]) -> Vec<[Vec<usize>; 2]> {
    let pair = |[before, after]: &[usize; 2]| (*before as u32, (sizes[0] + after) as u32);
    let mut groups = Groups::separate(sizes[0] + sizes[1]);
    groups.join(&links.iter().map(pair).collect::<Vec<Pair>>());
    let mut found: BTreeMap<u32, [Vec<usize>; 2]> = BTreeMap::new();
    for (at, group) in groups.numbers().into_iter().enumerate() {
        let run = usize::from(at >= sizes[0]);
        found.entry(group).or_default()[run].push(at - run * sizes[0]);
    }
    found.into_values().collect()
}

/// Returns the namesakes that `keep` their meaning, as links.
fn kept(namesakes: &[Option<usize>], keep: impl Fn([usize; 2]) -> bool) -> Vec<[usize; 2]> {
    let links = namesakes.iter().enumerate();
    let links = links.filter_map(|(before, after)| Some([before, (*after)?]));
    links.filter(|link| keep(*link)).collect()
}

/// Returns the outputs of each run that have none of the `links`.
fn unlinked(sizes: [usize; 2], links: &[[usize; 2]]) -> [BTreeSet<usize>; 2] {
    [0, 1].map(|run| {
        let linked: BTreeSet<usize> = links.iter().map(|link| link[run]).collect();
        (0..sizes[run])
            .filter(|output| !linked.contains(output))
            .collect()
    })
}

/// Returns the class of an image with these `targets`.
pub(super) fn class_of(targets: &Targets) -> Option<usize> {
    targets.iter().next().map(|(class, _)| class as usize)
}

/// A class that has lost or changed its name belongs to the class of the other run that has most of its images.
fn match_classes(
    sizes: [usize; 2],
    namesakes: &[Option<usize>],
    shared: &[[&Targets; 2]],
) -> Vec<Match> {
    let mut counts: BTreeMap<[usize; 2], usize> = BTreeMap::new();
    let mut totals = sizes.map(|size| vec![0; size]);
    for (before, after) in shared
        .iter()
        .filter_map(|[before, after]| class_of(before).zip(class_of(after)))
    {
        *counts.entry([before, after]).or_default() += 1;
        totals[0][before] += 1;
        totals[1][after] += 1;
    }
    let mut links = kept(namesakes, |[before, after]| {
        let stayed = counts.get(&[before, after]).copied().unwrap_or(0);
        stayed as f64 > KEPT * totals[0][before] as f64 || totals[0][before] + totals[1][after] == 0
    });
    let changed = unlinked(sizes, &links);
    for (link, count) in counts {
        let is_majority =
            |run: usize| changed[run].contains(&link[run]) && 2 * count > totals[run][link[run]];
        if is_majority(0) || is_majority(1) {
            links.push(link);
        }
    }
    let with_both = |outputs: [Vec<usize>; 2]| Match {
        is_compared: outputs.iter().all(|side| !side.is_empty()),
        outputs,
    };
    components(sizes, &links)
        .into_iter()
        .map(with_both)
        .collect()
}

/// The values of one label or target that are not 0, by image. NaN is a value that is not known.
type Column = BTreeMap<usize, f32>;

/// Returns the share of equal values among the images where one is not 0, or `None` if those are too few.
fn similarity(one: &Column, other: &Column) -> Option<f64> {
    let images = one
        .keys()
        .chain(other.keys().filter(|image| !one.contains_key(image)));
    let values =
        images.map(|image| [one, other].map(|column| column.get(image).copied().unwrap_or(0.0)));
    let known = values.filter(|values| !values.iter().any(|value| value.is_nan()));
    let count = known.clone().count();
    let equal = known.filter(|[one, other]| one == other).count();
    (count >= MIN_IMAGES).then(|| equal as f64 / count as f64)
}

/// Returns whether most images of the label `part` have the label `whole` in the other run. Those that have the
/// `counterpart` of `whole` in their own run say nothing about that.
fn is_part_of(part: &Column, whole: &Column, counterpart: Option<&Column>) -> bool {
    let has = |column: &Column, image: &usize| column.get(image).is_some_and(|value| *value > 0.0);
    let images = part
        .keys()
        .filter(|image| has(part, image) && !counterpart.is_some_and(|own| has(own, image)));
    let moved = images.clone().filter(|image| has(whole, image)).count();
    moved >= MIN_IMAGES && 2 * moved > images.count()
}

/// Only a label or a target with the same meaning in both runs is compared, whatever its name.
fn match_targets(
    objective: Objective,
    sizes: [usize; 2],
    namesakes: &[Option<usize>],
    shared: &[[&Targets; 2]],
) -> Vec<Match> {
    let columns = [0, 1].map(|run| {
        let mut columns = vec![Column::new(); sizes[run]];
        for (image, targets) in shared.iter().enumerate() {
            for (output, value) in targets[run].iter() {
                columns[output as usize].insert(image, value);
            }
        }
        columns
    });
    let similar = |[before, after]: [usize; 2]| similarity(&columns[0][before], &columns[1][after]);
    let mut same = kept(namesakes, |link| {
        similar(link).is_none_or(|share| share > KEPT)
    });
    let [gone, mut new] = unlinked(sizes, &same);
    for before in gone {
        let is_renamed =
            |after: &usize| similar([before, *after]).is_some_and(|share| share >= RENAMED);
        if let Some(after) = new.iter().copied().find(is_renamed) {
            new.remove(&after);
            same.push([before, after]);
        }
    }
    let changed = unlinked(sizes, &same);
    let mut links = kept(namesakes, |[before, after]| {
        changed[0].contains(&before) && changed[1].contains(&after)
    });
    if objective == Objective::MultiLabel {
        for (run, other) in [(0, 1), (1, 0)] {
            let counterparts: BTreeMap<usize, &Column> = same
                .iter()
                .map(|link| (link[other], &columns[run][link[run]]))
                .collect();
            for part in &changed[run] {
                for (whole, column) in columns[other].iter().enumerate() {
                    if is_part_of(
                        &columns[run][*part],
                        column,
                        counterparts.get(&whole).copied(),
                    ) {
                        links.push(if run == 0 {
                            [*part, whole]
                        } else {
                            [whole, *part]
                        });
                    }
                }
            }
        }
    }
    links.extend(&same);
    let with_one_meaning = |outputs: [Vec<usize>; 2]| Match {
        is_compared: matches!([&outputs[0][..], &outputs[1][..]], [[before], [_]] if !changed[0].contains(before)),
        outputs,
    };
    components(sizes, &links)
        .into_iter()
        .map(with_one_meaning)
        .collect()
}

#[cfg(test)]
pub(super) mod tests {
    use report::rounds::describe_changes;

    use super::*;

    /// Returns a name for each letter.
    pub(in crate::compare) fn names(letters: &str) -> Vec<String> {
        letters.chars().map(String::from).collect()
    }

    /// Returns the targets of an image that has these `labels`, as letters among `all`.
    pub(in crate::compare) fn targets(all: &str, labels: &str) -> Targets {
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
