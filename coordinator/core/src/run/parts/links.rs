//! What the run knows about the connections between its workers.

use std::collections::BTreeMap;

use crate::event::{Now, WorkerId};

/// The time between an answer that a link is broken and its next check.
const RECHECK: Now = Now::from_secs(2);

/// A worker, and the peer that it connects to.
pub(crate) type Pair = (WorkerId, WorkerId);

/// The links that are not known to work.
#[derive(Debug, Default)]
pub(crate) struct Links(BTreeMap<Pair, Doubt>);

#[derive(Debug)]
struct Doubt {
    /// The time of the first failed check, or `None` while the first check is under way.
    broken_since: Option<Now>,
    /// The time at which the worker is asked again.
    due: Now,
}

impl Links {
    /// Doubts a link until it is checked, and returns whether it was trusted so far. It counts as broken if there is no
    /// answer by the time `due`.
    pub(crate) fn doubt(&mut self, pair: Pair, due: Now) -> bool {
        let was_trusted = !self.0.contains_key(&pair);
        let broken_since = None;
        self.0.entry(pair).or_insert(Doubt { broken_since, due });
        was_trusted
    }

    pub(crate) fn works(&mut self, pair: Pair) {
        self.0.remove(&pair);
    }

    /// Records a failed check. An answer that nobody has asked for is ignored.
    pub(crate) fn fails(&mut self, pair: Pair, now: Now) {
        if let Some(doubt) = self.0.get_mut(&pair) {
            doubt.broken_since.get_or_insert(now);
            doubt.due = now + RECHECK;
        }
    }

    /// Returns the links to check again now, whose answers are then expected within `patience`.
    pub(crate) fn take_due(&mut self, now: Now, patience: Now) -> Vec<Pair> {
        let due = self.0.iter_mut().filter(|(_, doubt)| doubt.due <= now);
        let ask = |(pair, doubt): (&Pair, &mut Doubt)| {
            doubt.broken_since.get_or_insert(now);
            doubt.due = now + patience;
            *pair
        };
        due.map(ask).collect()
    }

    pub(crate) fn forget(&mut self, worker: WorkerId) {
        self.0
            .retain(|(from, to), _| ![*from, *to].contains(&worker));
    }

    /// Returns the links that are not known to work, each with the time since which it is known to be broken.
    pub(crate) fn doubted(&self) -> impl Iterator<Item = (Pair, Option<Now>)> {
        self.0
            .iter()
            .map(|(pair, doubt)| (*pair, doubt.broken_since))
    }
}
