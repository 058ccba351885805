//! Warns when the GPUs of one machine cannot communicate directly.

use super::Run;
use crate::event::{Action, Fact};
use crate::transport::{GpuRank, obstacles};

impl Run {
    /// Reports each obstacle between the GPUs of the generation, unless an earlier generation had it too.
    pub(super) fn report_obstacles(&mut self) {
        let ranks = self.members.assigned().filter_map(|(_, member, _)| {
            let scan = member.scan.as_ref().filter(|scan| scan.on_gpu)?;
            Some(GpuRank {
                machine: &scan.processors.machine,
                host: &member.host,
                locality: &scan.locality,
            })
        });
        for (obstacle, hosts) in obstacles(&ranks.collect::<Vec<_>>()) {
            if self.obstacles.insert(obstacle) {
                let hosts = hosts.into_iter().map(str::to_owned).collect();
                let fact = Fact::SlowTransport { hosts, obstacle };
                self.out.push(Action::Notify(fact));
            }
        }
    }
}
