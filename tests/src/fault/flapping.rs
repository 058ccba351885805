//! A link that passes each check of the links, and then breaks the process group.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::ended::run_directories;
use crate::events;
use crate::network::Network;

/// It outlasts a `--collective-timeout` of 5 s, and ends during the check of the links that follows, which takes 4 s.
const DOWN: Duration = Duration::from_secs(7);
/// The link goes down sooner if a process group forms, because a small run would otherwise finish meanwhile.
const UP: Duration = Duration::from_secs(5);

/// The links between a host and the hosts before it, except the coordinator's.
#[derive(Debug)]
pub(super) struct Flapping {
    host: usize,
    is_down: bool,
    /// When the links change next.
    due: Instant,
    /// The number of process groups that have formed.
    groups: usize,
}

impl Flapping {
    pub(super) fn new(host: usize) -> Self {
        Self {
            host,
            is_down: false,
            due: Instant::now(),
            groups: 0,
        }
    }

    /// Breaks or mends the links if that is due.
    pub(super) fn advance(&mut self, network: &Network, run_dir: &Path) {
        let runs = run_directories(run_dir);
        let groups = runs.iter().map(|run| events(run, "formed").len()).sum();
        let has_formed = std::mem::replace(&mut self.groups, groups) < groups;
        if Instant::now() < self.due && (self.is_down || !has_formed) {
            return;
        }
        self.is_down = !self.is_down;
        self.due = Instant::now() + if self.is_down { DOWN } else { UP };
        for peer in 1..self.host {
            match self.is_down {
                true => network.break_link(self.host, peer),
                false => network.mend_link(self.host, peer),
            }
        }
    }
}
