//! Chooses the machines to leave out when process groups keep breaking, although all links pass their check.

use core::net::IpAddr;
use std::collections::BTreeSet;

use itertools::Itertools;

/// The maximum number of process groups that are tried for each number of machines left out. A larger cluster gets one
/// trial per machine.
const MAX_SETS: usize = 32;

/// The address with which a machine's workers reach the others, if they have one.
pub(crate) type Machine = Option<IpAddr>;

/// The machines of each process group that has broken since the last step.
#[derive(Debug, Default)]
pub(crate) struct BrokenGroups(BTreeSet<BTreeSet<Machine>>);

impl BrokenGroups {
    pub(crate) fn add(&mut self, group: BTreeSet<Machine>) {
        self.0.insert(group);
    }

    /// Returns machines to leave out, so that the rest has `min_workers` and contains no group that has broken. `workers`
    /// has the machine of each worker. It tries one machine, then two, and then as many as possible. Machines with fewer
    /// workers come first, and then those that joined last.
    pub(crate) fn next_to_leave_out(
        &self,
        workers: &[Machine],
        min_workers: usize,
    ) -> Option<Vec<Machine>> {
        let size = |machine: &Machine| workers.iter().filter(|own| *own == machine).count();
        let spare = workers.len().saturating_sub(min_workers);
        let leaves_enough = |out: &[Machine]| out.iter().map(size).sum::<usize>() <= spare;
        let machines = workers.iter().rev().copied().unique();
        let machines = Vec::from_iter(machines.sorted_by_key(size));
        let most = (1..=machines.len()).rfind(|count| leaves_enough(&machines[..*count]))?;
        let sets = |count| {
            let all = machines.iter().copied().combinations(count);
            all.take(MAX_SETS.max(machines.len()))
        };
        [1, 2, most].into_iter().flat_map(sets).find(|out| {
            let remains = |machine| machines.contains(machine) && !out.contains(machine);
            leaves_enough(out) && !self.0.iter().any(|group| group.iter().all(remains))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the machines that each trial leaves out, if all groups break. `workers` has the number of each one's machine.
    fn trials(workers: &[u8], min_workers: usize) -> Vec<String> {
        let machine = |number: &u8| Some(IpAddr::from([10, 0, 0, *number]));
        let (mut broken, mut trials) = (BrokenGroups::default(), Vec::new());
        let all = Vec::from_iter(workers.iter().map(machine));
        while let Some(out) = broken.next_to_leave_out(&all, min_workers) {
            let is_out = |number: &&u8| out.contains(&machine(number));
            trials.push(workers.iter().filter(is_out).dedup().join(""));
            broken.add(
                all.iter()
                    .copied()
                    .filter(|own| !out.contains(own))
                    .collect(),
            );
        }
        trials
    }

    #[test]
    fn single_machines_are_left_out_before_pairs_and_only_while_enough_workers_remain() {
        assert_eq!(
            trials(&[0, 1, 2, 3], 2),
            ["3", "2", "1", "0", "23", "13", "03", "12", "02", "01"]
        );
        assert_eq!(trials(&[0, 0, 0, 1, 2], 3), ["2", "1", "12"]);
        assert_eq!(trials(&[0, 0], 1), [""; 0]);
    }

    #[test]
    fn many_machines_end_with_the_smallest_groups_after_a_bounded_number_of_trials() {
        let all = trials(&Vec::from_iter(0..10), 1);
        assert_eq!(all.len(), 10 + MAX_SETS + 10);
        assert_eq!(all[10 + MAX_SETS], "123456789");
    }
}
