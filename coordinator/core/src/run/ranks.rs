//! Chooses the members that get a rank in the next generation.
//!
//! A *newcomer* is a member that has not trained yet, in a run whose other ranks have. It is a *suspect* if a group has
//! broken before its first step with it. That finds the faults which a check of the links cannot see. If groups of proven
//! members keep breaking, the run tries groups without some machines before it gives up.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use itertools::Itertools;

use super::Run;
use super::parts::{Blame, BrokenGroups, Machine, Member, Readiness};
use crate::connected::Workers;
use crate::event::{Fact, Loss, Position, RefusalReason, WorkerId};

/// The number of groups that may break with a newcomer before it is refused. Some of them may have failed because of
/// another newcomer, or for want of a setting that NCCL gets after the third.
const MAX_STRIKES: u32 = 3;

type Ready<'a> = Vec<(WorkerId, &'a Member)>;

fn machine(member: &Member) -> Machine {
    member.link_address().map(|address| address.ip())
}

impl Run {
    /// Returns the workers of the next generation, preferring the current ranks, then the most advanced retained state,
    /// then the fastest machine, then the order of the ranks. The other workers become spares.
    pub(super) fn next_ranks(&self) -> Vec<WorkerId> {
        let is_ready = |(_, member): &(_, &Member)| member.readiness == Readiness::Ready;
        let mut ready = Vec::from_iter(self.members.iter().filter(is_ready));
        ready.sort_unstable_by_key(|(id, member)| {
            (
                !member.is_assigned(),
                Reverse(self.state_of(member)),
                member.address() != self.timer.fastest_machine,
                member.place(),
                *id,
            )
        });
        ready = self.with_few_suspects(self.connected(&self.without_blamed(ready)));
        if self.spec.exchange.stays_on_one_machine {
            let first = ready.first().map_or("", |(_, member)| member.address());
            let (beside, others): (Vec<_>, Vec<_>) = ready
                .iter()
                .partition(|(_, member)| member.address() == first);
            // Other machines only fill up to `min_workers`.
            let size = beside.len().max(self.spec.min_workers);
            ready = beside.into_iter().chain(others).take(size).collect();
        }
        ready.truncate(self.spec.max_workers);
        ready.into_iter().map(|(id, _)| id).collect()
    }

    fn state_of(&self, member: &Member) -> Option<Position> {
        self.restart_of(member.retained?)
    }

    /// Returns the best group of the `ready` members whose links are known to work, in their order.
    fn connected<'a>(&self, ready: &Ready<'a>) -> Ready<'a> {
        let Some((_, first)) = ready.first() else {
            return Vec::new();
        };
        let furthest = self.state_of(first);
        let holds_state = |(_, member): &(_, &Member)| match self.state_of(member) {
            _ if first.is_assigned() => member.is_assigned(),
            // When a group breaks, some ranks may have completed one step more than the others.
            Some(mut at) => {
                at.completed += 1;
                Some(at) >= furthest
            }
            None => false,
        };
        let numbers = BTreeMap::from_iter(ready.iter().map(|(id, _)| *id).zip(0..));
        let numbered = |((from, to), _)| Some((*numbers.get(&from)?, *numbers.get(&to)?));
        let workers = Workers {
            holds_state: &Vec::from_iter(ready.iter().map(holds_state)),
            broken: &Vec::from_iter(self.links.doubted().filter_map(numbered)),
            min: self.spec.min_workers,
            max: self.spec.max_workers,
        };
        let group = workers.largest_group();
        group.into_iter().map(|number| ready[number]).collect()
    }

    /// Removes the members that are on trial or guilty, as far as `min_workers` allows.
    fn without_blamed<'a>(&self, mut ready: Ready<'a>) -> Ready<'a> {
        let mut dispensable = ready.len().saturating_sub(self.spec.min_workers);
        for blame in [Blame::Guilty, Blame::OnTrial] {
            ready.retain(|(_, member)| {
                let is_out = member.blame == blame && dispensable > 0;
                dispensable -= usize::from(is_out);
                !is_out
            });
        }
        ready
    }

    /// Notes the machines of the generation, which has broken.
    pub(super) fn note_broken_group(&mut self) {
        let machines = self
            .members
            .assigned()
            .map(|(_, member, _)| machine(member));
        self.broken_groups.add(machines.collect());
    }

    /// Puts other machines on trial, because another group has broken. Returns `false` if nothing is left to try.
    pub(super) fn try_without_next(&mut self) -> bool {
        let is_usable = |member: &Member| member.is_available() && member.blame != Blame::Guilty;
        let usable = self.members.values().filter(|member| is_usable(member));
        let usable = Vec::from_iter(usable.map(machine));
        let Some(out) = (self.broken_groups).next_to_leave_out(&usable, self.spec.min_workers)
        else {
            return self.pardon() && self.try_without_next();
        };
        for member in self.members.values_mut().filter(|member| is_usable(member)) {
            member.blame = match out.contains(&machine(member)) {
                true => Blame::OnTrial,
                false => Blame::Untested,
            };
        }
        true
    }

    /// Returns whether there were guilty members, which are now usable again. A group with a flapping link can train by
    /// luck, so its breaking again shows that the wrong ones were blamed.
    fn pardon(&mut self) -> bool {
        let guilty = self
            .members
            .values_mut()
            .filter(|member| member.blame == Blame::Guilty);
        guilty.map(|member| member.blame = Blame::Untested).count() > 0
    }

    /// Tells the user that the latest of several groups has broken on `host`, and which hosts the next one leaves out.
    pub(super) fn report_broken_groups(&mut self, host: String, loss: &Loss) {
        let groups = self.failures.broken_groups();
        let mut warning = format!("{groups} process groups in a row broke (last failure: {loss})");
        let on_trial = (self.members.iter()).filter(|(_, member)| member.blame == Blame::OnTrial);
        let hosts = on_trial.map(|(_, member)| &member.host).unique().join(", ");
        if !hosts.is_empty() {
            warning += &format!("; trying one without {hosts}");
        }
        self.notify_all((groups > 1).then_some(Fact::Warned { host, warning }));
    }

    /// Forgets the broken groups, after a completed step or the loss of a member that may have caused them.
    pub(super) fn forget_broken_groups(&mut self) {
        self.failures.reset_group_failures();
        self.broken_groups = BrokenGroups::default();
    }

    /// Blames the members on trial, because a group has trained without them.
    pub(super) fn conclude_trial(&mut self) {
        let is_absent =
            |(_, member): &(_, &Member)| member.blame == Blame::OnTrial && !member.is_assigned();
        let last = self
            .failures
            .last
            .as_ref()
            .map(|last| format!(" (last failure: {last})"));
        let last = last.unwrap_or_default();
        let facts = self.members.iter().filter(is_absent).map(|(worker, member)| Fact::Warned {
            host: member.host.clone(),
            warning: format!(
                "{worker} stays a spare, because process groups broke with it and train without it{last}; check its \
                 network for a link that flaps or a wrong MTU, and then restart it"
            ),
        });
        let facts = Vec::from_iter(facts);
        self.notify_all(facts);
        for member in self.members.values_mut() {
            member.blame = match member.blame {
                Blame::OnTrial | Blame::Guilty if !member.is_assigned() => Blame::Guilty,
                _ => Blame::Untested,
            };
        }
    }

    /// Keeps only one suspect, so that the next failure has one cause, unless `min_workers` needs more.
    fn with_few_suspects<'a>(&self, mut ready: Ready<'a>) -> Ready<'a> {
        let trusted = ready.iter().filter(|(_, member)| member.strikes == 0);
        let admitted = self.spec.min_workers.saturating_sub(trusted.count()).max(1);
        let mut suspects = 0;
        ready.retain(|(_, member)| {
            suspects += usize::from(member.strikes > 0);
            member.strikes == 0 || suspects <= admitted
        });
        ready
    }

    /// Returns whether the generation should make way for one with a member that waits.
    pub(super) fn has_better_ranks(&self) -> bool {
        let is_waiting = |member: &Member| !member.is_assigned() && member.is_available();
        let world_size = self.members.world_size();
        if world_size >= self.spec.max_workers || self.members.find(is_waiting).is_none() {
            return false;
        }
        let next = self.next_ranks();
        let mut members = next.iter().filter_map(|id| self.members.get(*id));
        let gathers = self.spec.exchange.stays_on_one_machine && next.len() == world_size;
        (next.len() > world_size || gathers) && members.any(is_waiting)
    }

    /// Counts the generation, which has broken, against its newcomers.
    pub(super) fn suspect_newcomers(&mut self) {
        let is_proven = |member: &Member| member.is_assigned() && member.has_trained;
        if self.members.find(is_proven).is_some() {
            let is_newcomer = |member: &&mut Member| member.is_assigned() && !member.has_trained;
            for member in self.members.values_mut().filter(is_newcomer) {
                member.strikes += 1;
            }
        }
    }

    /// Refuses a newcomer with which too many groups have broken, if the run can go on without it. Returns whether there
    /// was one.
    pub(super) fn expel_suspect(&mut self) -> bool {
        let has_others = self.members.filter(Member::is_available).count() > self.spec.min_workers;
        let suspect = self.members.find(|member| member.strikes >= MAX_STRIKES);
        let Some(worker) = suspect.filter(|_| has_others) else {
            return false;
        };
        self.forget_broken_groups();
        self.expel(worker, RefusalReason::BreaksGroups);
        true
    }

    /// Returns whether `worker` is an external one that the run does not need, so that its failure must not end the run.
    pub(super) fn is_dispensable(&self, worker: WorkerId) -> bool {
        let is_other = |(id, member): &(_, &Member)| *id != worker && member.scan.is_some();
        let others = self.members.iter().filter(is_other);
        let (trained, all) = others.fold((0, 0), |(trained, all), (_, member)| {
            (trained + usize::from(member.has_trained), all + 1)
        });
        self.members.get(worker).is_some_and(|member| {
            member.local_rank.is_none()
                && !member.has_trained
                && (all >= self.spec.workers || trained >= self.spec.min_workers)
        })
    }
}
