//! Finds how the classes, labels or targets of two labellings correspond, from what each calls the images that both
//! have. Comparisons of runs and the decisions of reviews both follow these matches.

use std::collections::{BTreeMap, BTreeSet};

use scoring::{Objective, Targets};

use crate::split::{Groups, Pair};

/// A name keeps its meaning if more than this share of its images keep it. The others are corrections.
const KEPT: f64 = 0.1;
/// A label or a target is another one under a new name if this share of its values are equal.
const RENAMED: f64 = 0.9;
/// The fewest images that show a change in the meaning of a name.
pub const MIN_IMAGES: usize = 3;
/// Two values are equal, apart from rounding, if they differ by at most this share of the target's standard deviation
/// and of their own size. The first limit alone would miss another unit in a target with a few huge values.
const ROUNDING: f64 = 0.05;

/// The outputs of the earlier and of the later model that stand for the same images, or a class that only one has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    pub outputs: [Vec<usize>; 2],
    /// Whether both models can be scored on it.
    pub is_compared: bool,
}

/// Returns matches that hold each output of both labellings once. `sizes` are their numbers of outputs, `namesakes` has
/// the later output with the name of each earlier one, and `shared` has the targets of each common image in both.
/// A class is a target of 1. Without any image, only the names correspond.
pub fn match_outputs(
    objective: Objective,
    sizes: [usize; 2],
    namesakes: &[Option<usize>],
    shared: &[[&Targets; 2]],
) -> Vec<Match> {
    if objective.has_classes() {
        match_classes(sizes, namesakes, shared)
    } else {
        match_targets(objective, sizes, namesakes, shared)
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
pub fn class_of(targets: &Targets) -> Option<usize> {
    targets.iter().next().map(|(class, _)| class as usize)
}

/// A class that has lost or changed its name belongs to the class of the other run that has most of its images.
/// If another class has taken a considerable part of them, it belongs to that one too, and so has no single successor.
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
    for (&link, &count) in &counts {
        let is_majority =
            |run: usize| changed[run].contains(&link[run]) && 2 * count > totals[run][link[run]];
        if is_majority(0) || is_majority(1) {
            links.push(link);
        }
    }
    let [unmatched, _] = unlinked(sizes, &links);
    for ([before, after], count) in counts {
        let is_considerable = count >= MIN_IMAGES && count as f64 > KEPT * totals[0][before] as f64;
        if is_considerable && changed[0].contains(&before) && !unmatched.contains(&before) {
            links.push([before, after]);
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

fn standard_deviation(values: impl Iterator<Item = f64> + Clone) -> f64 {
    let count = values.clone().count() as f64;
    let mean = values.clone().sum::<f64>() / count;
    (values.map(|value| (value - mean).powi(2)).sum::<f64>() / count).sqrt()
}

/// Returns the share of equal values among the images where one is not 0, or `None` if those are too few.
fn similarity(one: &Column, other: &Column) -> Option<f64> {
    let images = one
        .keys()
        .chain(other.keys().filter(|image| !one.contains_key(image)));
    let values =
        images.map(|image| [one, other].map(|column| column.get(image).copied().unwrap_or(0.0)));
    let known: Vec<[f64; 2]> = values
        .filter(|values| !values.iter().any(|value| value.is_nan()))
        .map(|values| values.map(f64::from))
        .collect();
    let spreads = [0, 1].map(|run| standard_deviation(known.iter().map(|values| values[run])));
    let spread = spreads[0].min(spreads[1]);
    let is_equal = |[one, other]: &&[f64; 2]| {
        (one - other).abs() <= ROUNDING * spread.min(one.abs().max(other.abs()))
    };
    let count = known.len();
    let equal = known.iter().filter(is_equal).count();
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
    let [gone, new] = unlinked(sizes, &same);
    let candidates: Vec<[usize; 2]> = gone
        .iter()
        .flat_map(|before| new.iter().map(|after| [*before, *after]))
        .filter(|link| similar(*link).is_some_and(|share| share >= RENAMED))
        .collect();
    // Equal columns do not show which of them has become which.
    for [before, after] in components(sizes, &candidates) {
        if let ([before], [after]) = (before.as_slice(), after.as_slice()) {
            same.push([*before, *after]);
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
