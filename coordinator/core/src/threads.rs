//! Divides a machine's processors among its workers, to avoid oversubscription.
//!
//! In the backward pass of a convolution, oneDNN's threads meet at a barrier that spins in generated code and
//! never yields, regardless of `OMP_WAIT_POLICY`. With more threads than processors, a spinning thread takes
//! the processor from the thread that it waits for. Two workers with two threads each on two processors spent
//! 86 % of their time in that loop and trained 29 images/s, against 233 with one thread each.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::{Fact, Processors};

/// Returns the number of CPU threads for each of `workers`, at least 1. Each processor goes to the worker
/// with the fewest so far, among those that have it in their affinity and are below their thread limit and
/// cgroup quota.
pub fn shares(workers: &[&Processors]) -> Vec<u32> {
    let shares = allot(workers).into_iter();
    shares.map(|share| share.max(1)).collect()
}

/// Returns how many times as many processors the average of `workers` would use alone as it uses beside the others.
/// That is 1 if each has processors of its own, and the number of workers if each could use them all.
pub(crate) fn crowding(workers: &[&Processors], max_threads: u32) -> f64 {
    let used = |workers: &[&Processors]| {
        let shares = allot(workers).into_iter();
        shares
            .map(|share| share.min(max_threads))
            .sum::<u32>()
            .max(1)
    };
    let alone: u32 = workers.chunks(1).map(used).sum();
    f64::from(alone.max(1)) / f64::from(used(workers))
}

/// Returns the number of processors that each of `workers` gets to itself, which is 0 if there are too few.
fn allot(workers: &[&Processors]) -> Vec<u32> {
    let mut shares = vec![0; workers.len()];
    for places in machines(workers).into_values() {
        for id in scarcest_first(workers, &places) {
            let may_use = |place: &&usize| {
                let worker = workers[**place];
                let used = sharing(workers, &places, worker).map(|place| shares[place]);
                worker.ids.contains(&id)
                    && shares[**place] < worker.threads
                    && (worker.cgroup.is_empty() || used.sum::<u32>() < worker.quota)
            };
            let users = places.iter().filter(may_use);
            if let Some(&place) = users.min_by_key(|place| shares[**place]) {
                shares[place] += 1;
            }
        }
    }
    shares
}

/// Returns a warning for each machine on which `threads` exceed the processors or a cgroup's quota.
pub fn excess(hosts: &[&str], workers: &[&Processors], threads: &[u32]) -> Vec<Fact> {
    let found = |places: &[usize], processors: u32| {
        let threads = places.iter().map(|place| threads[*place]);
        let threads = threads.fold(0, u32::saturating_add);
        (threads > processors).then(|| Fact::TooManyThreads {
            host: hosts[places[0]].to_owned(),
            workers: places.len() as u32,
            threads,
            processors,
        })
    };
    let of_machine = |places: Vec<usize>| {
        let all = (union(workers, &places).len() as u32).max(1);
        found(&places, all).or_else(|| {
            places.iter().find_map(|place| {
                let worker = workers[*place];
                let sharing: Vec<usize> = sharing(workers, &places, worker).collect();
                (!worker.cgroup.is_empty()).then(|| found(&sharing, worker.quota))?
            })
        })
    };
    let machines = machines(workers).into_values();
    machines.filter_map(of_machine).collect()
}

/// Groups the workers' indices by machine. A worker without a machine id forms a group of its own.
fn machines<'a>(workers: &[&'a Processors]) -> BTreeMap<(&'a str, usize), Vec<usize>> {
    let mut machines = BTreeMap::<_, Vec<usize>>::new();
    for (place, worker) in workers.iter().enumerate() {
        let alone = if worker.machine.is_empty() { place } else { 0 };
        let machine = machines.entry((worker.machine.as_str(), alone));
        machine.or_default().push(place);
    }
    machines
}

/// Returns the processors that at least one of the workers at the indices `places` may use.
fn union(workers: &[&Processors], places: &[usize]) -> BTreeSet<u32> {
    let ids = places.iter().flat_map(|place| &workers[*place].ids);
    ids.copied().collect()
}

/// Returns the processors, those usable by the fewest workers first. If assigned later, they might find all
/// their workers at the limit.
fn scarcest_first(workers: &[&Processors], places: &[usize]) -> Vec<u32> {
    let users = |id: &u32| {
        let may_use = |place: &&usize| workers[**place].ids.contains(id);
        places.iter().filter(may_use).count()
    };
    let mut ids: Vec<u32> = union(workers, places).into_iter().collect();
    ids.sort_by_cached_key(users);
    ids
}

/// Returns the indices of the workers that are in the same cgroup as `worker`.
fn sharing<'a>(
    workers: &'a [&Processors],
    places: &'a [usize],
    worker: &'a Processors,
) -> impl Iterator<Item = usize> + 'a {
    let same = |place: &usize| workers[*place].cgroup == worker.cgroup;
    places.iter().copied().filter(same)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn on(machine: &str, ids: std::ops::Range<u32>, threads: u32) -> Processors {
        Processors {
            machine: machine.to_owned(),
            ids: ids.collect(),
            threads,
            ..Processors::default()
        }
    }

    fn in_a_cgroup(cgroup: &str, quota: u32) -> Processors {
        Processors {
            cgroup: cgroup.to_owned(),
            quota,
            ..on("a", 0..64, quota)
        }
    }

    fn shared(workers: &[Processors]) -> Vec<u32> {
        shares(&workers.iter().collect::<Vec<_>>())
    }

    #[test]
    fn workers_of_a_machine_share_its_processors() {
        let whole = || on("a", 0..8, 8);
        assert_eq!(shared(&[whole()]), [8]);
        assert_eq!(shared(&[whole(), on("b", 0..2, 2), whole()]), [4, 2, 4]);
        assert_eq!(shared(&[whole(), whole(), whole()]), [3, 3, 2]);
        // One worker has a lower thread limit, and the other gets the rest.
        assert_eq!(shared(&[on("a", 0..8, 1), whole()]), [1, 7]);
        assert_eq!(shared(&[on("a", 0..8, 6), on("a", 0..8, 2)]), [6, 2]);
        // The workers are pinned to the same two processors, to separate ones, or all but one are pinned.
        let two = || on("a", 0..2, 2);
        assert_eq!(shared(&[two(), two()]), [1, 1]);
        assert_eq!(shared(&[two(), on("a", 2..4, 2)]), [2, 2]);
        assert_eq!(shared(&[two(), two(), whole()]), [1, 1, 6]);
    }

    #[test]
    fn workers_of_a_cgroup_share_its_quota() {
        let small = || in_a_cgroup("small", 4);
        assert_eq!(shared(&[small(), small()]), [2, 2]);
        // Another container has a quota of its own.
        assert_eq!(
            shared(&[small(), in_a_cgroup("other", 3), small()]),
            [2, 3, 2]
        );
    }

    #[test]
    fn a_worker_that_names_no_machine_shares_with_none() {
        assert_eq!(shared(&[on("", 0..2, 2), on("", 0..2, 2)]), [2, 2]);
        assert_eq!(shared(&[Processors::default()]), [1]);
    }

    #[test]
    fn more_threads_than_processors_are_found_on_each_machine() {
        let two = || on("a", 0..2, 2);
        let workers = [on("b", 0..4, 4), two(), two()];
        let workers: Vec<&Processors> = workers.iter().collect();
        let hosts = ["b", "a", "a"];
        assert_eq!(excess(&hosts, &workers, &[4, 1, 1]), []);
        let excess_on = |host: &str, workers, threads, processors| Fact::TooManyThreads {
            host: host.to_owned(),
            workers,
            threads,
            processors,
        };
        let of_a_and_b = [excess_on("a", 2, 3, 2), excess_on("b", 1, 5, 4)];
        assert_eq!(excess(&hosts, &workers, &[5, 2, 1]), of_a_and_b);
        let of_quota = excess(&["c"], &[&in_a_cgroup("c", 1)], &[2]);
        assert_eq!(of_quota, [excess_on("c", 1, 2, 1)]);
    }

    proptest! {
        #[test]
        fn no_processors_have_more_threads_than_they_are(
            workers in prop::collection::vec((0u32..12, 1u32..12, 1u32..9, 0u32..3), 1..7),
        ) {
            let workers: Vec<Processors> = workers
                .into_iter()
                .map(|(from, count, threads, cgroup)| Processors {
                    cgroup: if cgroup > 0 { cgroup.to_string() } else { String::new() },
                    quota: 3 * cgroup,
                    ..on("a", from..from + count, threads)
                })
                .collect();
            let shares = shared(&workers);
            let sum = |fits: &dyn Fn(&Processors) -> bool| -> (u32, u32) {
                let found = workers.iter().zip(&shares).filter(|(worker, _)| fits(worker));
                found.fold((0, 0), |(count, sum), (_, share)| (count + 1, sum + share))
            };
            for (worker, share) in workers.iter().zip(&shares) {
                prop_assert!((1..=worker.threads).contains(share));
                // The workers confined to these processors fit on them, apart from the minimum of 1 thread
                // each.
                let (count, threads) = sum(&|other| other.ids.is_subset(&worker.ids));
                prop_assert!(threads <= worker.ids.len() as u32 + count);
                let (count, threads) = sum(&|other| other.cgroup == worker.cgroup);
                prop_assert!(worker.cgroup.is_empty() || threads <= worker.quota + count);
            }
            let (count, threads) = sum(&|_| true);
            let all: BTreeSet<u32> = workers.iter().flat_map(|worker| worker.ids.clone()).collect();
            prop_assert!(threads <= all.len() as u32 + count);
        }

        #[test]
        fn equal_workers_use_all_processors_evenly(total in 1u32..64, count in 1usize..9) {
            let workers: Vec<Processors> = (0..count).map(|_| on("a", 0..total, total)).collect();
            let shares = shared(&workers);
            let (least, most) = (shares.iter().min(), shares.iter().max());
            prop_assert!(most.zip(least).is_some_and(|(most, least)| most - least <= 1));
            prop_assert_eq!(shares.iter().sum::<u32>(), total.max(count as u32));
        }
    }
}
