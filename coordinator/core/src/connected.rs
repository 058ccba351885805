//! Chooses the largest group of workers that can all reach each other.
//!
//! That is a maximum clique, which the Bron–Kerbosch algorithm finds. Its work depends on the broken links, which are
//! few, and hardly on the number of workers.

use std::collections::{BTreeMap, BTreeSet};

/// The most partial groups that the search extends once it has a result. Beyond that, it returns the best group so far,
/// to which no worker can be added either.
const BUDGET: usize = 2_000;

/// The workers to choose from, which are numbered from 0 in the order of preference.
#[derive(Debug, Clone, Copy)]
pub struct Workers<'a> {
    /// Whether each worker holds the newest training state.
    pub holds_state: &'a [bool],
    /// The pairs of which at least one cannot reach the other.
    pub broken: &'a [(usize, usize)],
    /// The fewest workers that can train.
    pub min: usize,
    /// The most workers that can train. Further ones do not make a group better.
    pub max: usize,
}

/// The merits of a group, of which the first matters most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    can_train: bool,
    /// A larger group without the state would have to repeat steps.
    has_state: bool,
    size: usize,
    holders: usize,
}

impl Workers<'_> {
    /// Returns the best group in ascending order. It may exceed `max`.
    pub fn largest_group(&self) -> Vec<usize> {
        let mut search = Search {
            workers: *self,
            conflicts: BTreeMap::new(),
            best: None,
            budget: BUDGET,
        };
        for &(a, b) in self.broken {
            search.conflicts.entry(a).or_default().insert(b);
            search.conflicts.entry(b).or_default().insert(a);
        }
        search.extend(Vec::new(), (0..self.holds_state.len()).collect());
        let mut group = search.best.map_or_else(Vec::new, |(_, group)| group);
        group.sort_unstable();
        group
    }

    fn score<'a>(&self, group: impl Iterator<Item = &'a usize> + Clone) -> Score {
        let size = group.clone().count();
        let holders = group.filter(|worker| self.holds_state[**worker]).count();
        Score {
            can_train: size >= self.min,
            has_state: holders > 0,
            size: size.min(self.max),
            holders,
        }
    }
}

struct Search<'a> {
    workers: Workers<'a>,
    /// The workers to which each worker has a broken link.
    conflicts: BTreeMap<usize, BTreeSet<usize>>,
    best: Option<(Score, Vec<usize>)>,
    budget: usize,
}

impl Search<'_> {
    /// Tries the groups that consist of `chosen` and some of `open`, all of which are linked to all of `chosen`.
    fn extend(&mut self, mut chosen: Vec<usize>, open: BTreeSet<usize>) {
        let bound = self.workers.score(chosen.iter().chain(&open));
        if let Some((best, _)) = self.best {
            if bound <= best || self.budget == 0 {
                return;
            }
            self.budget -= 1;
        }
        let (free, mut open): (BTreeSet<_>, BTreeSet<_>) = open
            .iter()
            .partition(|worker| self.rivals(**worker, &open).next().is_none());
        chosen.extend(free);
        let Some(&pivot) = open.first() else {
            self.best = Some((bound, chosen));
            return;
        };
        // A group that has neither the pivot nor one of its rivals could still take the pivot.
        let branches = Vec::from_iter([pivot].into_iter().chain(self.rivals(pivot, &open)));
        for worker in branches {
            open.remove(&worker);
            let linked = &open - &self.rivals(worker, &open).collect();
            self.extend([&chosen[..], &[worker]].concat(), linked);
        }
    }

    /// Returns those of `among` to which `worker` has a broken link.
    fn rivals(&self, worker: usize, among: &BTreeSet<usize>) -> impl Iterator<Item = usize> {
        let conflicts = self.conflicts.get(&worker).into_iter().flatten();
        conflicts.copied().filter(|other| among.contains(other))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the group of `count` workers, of which the first `holders` hold the state.
    fn group(count: usize, holders: usize, min: usize, broken: &[(usize, usize)]) -> Vec<usize> {
        let workers = Workers {
            holds_state: &Vec::from_iter((0..count).map(|worker| worker < holders)),
            broken,
            min,
            max: count,
        };
        workers.largest_group()
    }

    #[test]
    fn as_few_as_possible_are_left_out() {
        assert_eq!(group(3, 3, 1, &[]), [0, 1, 2]);
        assert_eq!(group(3, 3, 1, &[(2, 1)]), [0, 1], "one end of a link");
        assert_eq!(group(4, 4, 1, &[(0, 1), (0, 2)]), [1, 2, 3]);
        assert_eq!(group(0, 0, 1, &[]), [0; 0]);
    }

    #[test]
    fn the_state_counts_more_than_the_size_unless_its_holders_are_too_few() {
        let apart = [(0, 1), (0, 2)];
        assert_eq!(group(3, 1, 1, &apart), [0]);
        assert_eq!(group(3, 1, 2, &apart), [1, 2]);
    }

    #[test]
    fn a_large_cluster_loses_one_machine_for_each_broken_link() {
        let machine = |number: usize| number * 8..number * 8 + 8;
        let between = |(a, b)| machine(a).flat_map(move |a| machine(b).map(move |b| (a, b)));
        let firewalled = (1..128).map(|other| (0, other));
        let links = firewalled.chain((1..40).map(|pair| (2 * pair, 2 * pair + 1)));
        let broken = Vec::from_iter(links.flat_map(between));
        assert_eq!(group(1024, 1024, 1, &broken).len(), 1024 - 40 * 8);
    }

    proptest! {
        #[test]
        fn no_connected_group_is_better(
            holds_state in prop::collection::vec(any::<bool>(), 8),
            broken in prop::collection::vec((0usize..8, 1usize..8), 0..24),
            min in 1usize..5, more in 0usize..5,
        ) {
            let broken = Vec::from_iter(broken.into_iter().map(|(a, apart)| (a, (a + apart) % 8)));
            let workers = Workers { holds_state: &holds_state, broken: &broken, min, max: min + more };
            let is_connected = |group: &Vec<usize>| {
                !broken.iter().any(|(a, b)| group.contains(a) && group.contains(b))
            };
            let subsets = (0..256).map(|set| Vec::from_iter((0..8).filter(|bit| set >> bit & 1 == 1)));
            let best = subsets.filter(is_connected).map(|group| workers.score(group.iter())).max();
            let group = workers.largest_group();
            prop_assert!(is_connected(&group));
            prop_assert_eq!(Some(workers.score(group.iter())), best);
        }
    }
}
