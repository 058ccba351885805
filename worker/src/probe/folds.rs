//! The folds with which a linear probe chooses its L2 penalty, and with which trials compare probes.

use std::collections::{HashMap, HashSet};

use protocol::{MIN_UNSEEN_IMAGES, Objective};

pub(super) const FOLDS: i64 = 5;
/// The number of folds that a class must occupy to keep its groups whole. One may hold only validation images and one
/// is held out, so fewer would leave nothing to learn the class from.
const MIN_FOLDS: usize = 3;
/// The same for a trial, in which every fold that is not held out trains.
const MIN_TRIAL_FOLDS: usize = 2;

/// Returns the fold of each sample, given its class or stratum and its group.
pub(crate) fn stratified_folds(objective: Objective, labels: &[u32], groups: &[u32]) -> Vec<i64> {
    assign(objective, labels, groups, MIN_FOLDS)
}

/// Returns the fold of each sample of a trial, given its class or stratum and its group.
pub(crate) fn trial_folds(objective: Objective, labels: &[u32], groups: &[u32]) -> Vec<i64> {
    assign(objective, labels, groups, MIN_TRIAL_FOLDS)
}

/// Divides `folds` so that each group has a fold of its own, or one for each of its parts.
pub(crate) fn leave_one_group_out(groups: &[u32], folds: &[i64]) -> Vec<i64> {
    let own = |(group, fold): (&u32, &i64)| i64::from(*group) * FOLDS + fold;
    groups.iter().zip(folds).map(own).collect()
}

/// Returns for each sample whether a trial scores it. It must be `unseen` by the backbone, and its group must lie in one
/// fold, because the classifier has otherwise trained on that group. The second rule yields if it leaves too few.
pub(crate) fn scored_in_trial(unseen: Vec<bool>, groups: &[u32], folds: &[i64]) -> Vec<bool> {
    let mut scored = vec![false; unseen.len()];
    for sample in in_whole_groups((0..unseen.len() as u32).collect(), groups, folds) {
        scored[sample as usize] = unseen[sample as usize];
    }
    let count = scored.iter().filter(|is_scored| **is_scored).count();
    if count >= MIN_UNSEEN_IMAGES {
        scored
    } else {
        unseen
    }
}

/// Keeps each group in one fold, except in a class that would then occupy fewer than `min_folds`.
fn assign(objective: Objective, labels: &[u32], groups: &[u32], min_folds: usize) -> Vec<i64> {
    let grouped = round_robin(labels, groups.iter().copied());
    // The minimum applies to each class, or to the whole data set for multi-label classification and regression.
    let classes = labels.iter().map(|label| objective.class_of(*label));
    let mut occupied: HashMap<_, HashSet<i64>> = HashMap::new();
    for (class, fold) in classes.clone().zip(&grouped) {
        occupied.entry(class).or_default().insert(*fold);
    }
    let choices = classes.zip(grouped.into_iter().zip(round_robin(labels, 0..)));
    let choose = |(class, (grouped, single))| match occupied[&class].len() < min_folds {
        true => single,
        false => grouped,
    };
    choices.map(choose).collect()
}

/// Returns those of `samples` that share their fold with all of `samples` in their group.
pub(crate) fn in_whole_groups(mut samples: Vec<u32>, groups: &[u32], folds: &[i64]) -> Vec<u32> {
    let mut occupied: HashMap<u32, HashSet<i64>> = HashMap::new();
    for sample in samples.iter().map(|sample| *sample as usize) {
        occupied
            .entry(groups[sample])
            .or_default()
            .insert(folds[sample]);
    }
    samples.retain(|sample| occupied[&groups[*sample as usize]].len() == 1);
    samples
}

/// Assigns the groups to the folds in turn, within the class of their first sample.
fn round_robin(labels: &[u32], groups: impl Iterator<Item = u32>) -> Vec<i64> {
    let (mut counts, mut assigned) = (HashMap::new(), HashMap::new());
    let fold = |(label, group): (&u32, u32)| {
        *assigned.entry(group).or_insert_with(|| {
            // Classes start at different folds, so that small classes do not all leave the last folds empty.
            let count = counts.entry(*label).or_insert(i64::from(*label));
            *count += 1;
            *count % FOLDS
        })
    };
    labels.iter().zip(groups).map(fold).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_shares_a_fold_unless_its_class_has_too_few() {
        let labels = [0, 0, 0, 0, 1, 1, 1, 2, 2, 2];
        let separate = stratified_folds(Objective::SingleLabel, &labels, &Vec::from_iter(0..10));
        assert_eq!(separate, [1, 2, 3, 4, 2, 3, 4, 3, 4, 0]);
        let groups = [0, 1, 0, 2, 3, 0, 4, 5, 5, 6];
        let grouped = stratified_folds(Objective::SingleLabel, &labels, &groups);
        assert_eq!(grouped, [1, 2, 1, 3, 2, 1, 3, 3, 4, 0]);
        assert_eq!(
            in_whole_groups((0..10).collect(), &groups, &grouped),
            [0, 1, 2, 3, 4, 5, 6, 9]
        );
        let strata = stratified_folds(Objective::Regression, &labels, &labels);
        assert_eq!(strata, [1, 1, 1, 1, 2, 2, 2, 3, 3, 3]);
    }

    #[test]
    fn a_trial_keeps_two_groups_whole_and_does_not_score_a_class_of_one_group() {
        let labels = [vec![0; 12], vec![1; 6]].concat();
        let groups = [[0; 6], [1; 6], [2; 6]].concat();
        let folds = trial_folds(Objective::SingleLabel, &labels, &groups);
        assert_eq!(folds, [[1; 6], [2; 6], [2, 3, 4, 0, 1, 2]].concat());
        let scored = |seen: usize| {
            let unseen = Vec::from_iter((0..18).map(|sample| sample >= seen));
            let scored = scored_in_trial(unseen, &groups, &folds);
            Vec::from_iter((0..18).filter(|sample| scored[*sample]))
        };
        assert_eq!(scored(2), Vec::from_iter(2..12));
        assert_eq!(scored(3), Vec::from_iter(3..18), "nine would be too few");
    }

    #[test]
    fn a_trial_without_groups_has_the_usual_folds_however_small_a_class_is() {
        let labels = [0, 1, 1, 2, 2, 2, 1, 3, 3];
        let groups = Vec::from_iter(0..9);
        for objective in [Objective::SingleLabel, Objective::Regression] {
            let usual = stratified_folds(objective, &labels, &groups);
            assert_eq!(trial_folds(objective, &labels, &groups), usual);
        }
    }
}
