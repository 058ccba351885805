//! The folds with which a linear probe chooses its L2 penalty, and `--model auto` its backbone.

use std::collections::{HashMap, HashSet};

pub(super) const FOLDS: i64 = 5;
/// The number of groups that a class needs to keep them whole. One may be in the validation set and one is held out,
/// so fewer would leave nothing to learn the class from.
const MIN_GROUPS: usize = 3;

/// Returns the fold of each sample, given its class or stratum and its group. The groups are assigned round-robin
/// within the class of their first sample.
pub(crate) fn stratified_folds(labels: &[u32], groups: &[u32]) -> Vec<i64> {
    let mut groups_of_class: HashMap<u32, HashSet<u32>> = HashMap::new();
    for (label, group) in labels.iter().zip(groups) {
        groups_of_class.entry(*label).or_default().insert(*group);
    }
    let (mut counts, mut assigned) = (HashMap::new(), HashMap::new());
    let fold = |(label, group): (&u32, &u32)| {
        let mut next = || {
            // Classes start at different folds, so that small classes do not all leave the last folds empty.
            let count = counts.entry(*label).or_insert(i64::from(*label));
            *count += 1;
            *count % FOLDS
        };
        match groups_of_class[label].len() < MIN_GROUPS {
            true => next(),
            false => *assigned.entry(*group).or_insert_with(next),
        }
    };
    labels.iter().zip(groups).map(fold).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_shares_a_fold_unless_its_class_has_too_few() {
        let labels = [0, 0, 0, 0, 1, 1, 1, 2, 2, 2];
        let separate = stratified_folds(&labels, &Vec::from_iter(0..10));
        assert_eq!(separate, [1, 2, 3, 4, 2, 3, 4, 3, 4, 0]);
        let grouped = stratified_folds(&labels, &[0, 1, 0, 2, 3, 0, 4, 5, 5, 6]);
        assert_eq!(grouped, [1, 2, 1, 3, 2, 1, 3, 3, 4, 0]);
    }
}
