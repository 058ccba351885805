//! How many candidates `--recipe auto` trains, and how many workers each gets.

use super::{Backbone, Constraints, Effort, Job};
use crate::scaling::{BATCH_PER_GPU, max_group};

/// How the workers of a job can be divided among its candidates.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lineup {
    workers: usize,
    /// The most workers that the batch of one candidate keeps busy, and that the network connects well enough.
    max_group: usize,
    /// Whether the data set is so large that its batch has grown. It then trains data-parallel first.
    is_large: bool,
    /// The number of ways to fine-tune that the effort pays for, whatever the workers.
    paid: usize,
}

impl Lineup {
    pub(super) fn new(preferred: &Backbone, constraints: Constraints, job: &Job) -> Self {
        let is_large = preferred.batch_size > BATCH_PER_GPU;
        let compares_backbones = job.on_gpu && constraints.tunes_model && job.time.is_none();
        let paid = match constraints.effort {
            // These are the usual backbone and the two large ones.
            Effort::Thorough if is_large && compares_backbones => 3,
            _ if is_large => 1,
            Effort::Quick => 1,
            Effort::Normal => 2,
            Effort::Thorough => 4,
        };
        let reach = match constraints.network_choice(preferred, job) {
            Some(network_choice) if network_choice.exchange.stays_on_one_machine => {
                network_choice.network.machine_workers
            }
            None if constraints.stays_on_one_machine == Some(true) => job.ranks.max(1),
            _ => job.workers,
        };
        Self {
            workers: job.workers,
            max_group: max_group(preferred.batch_size, job.on_gpu).min(reach),
            is_large,
            // Within a time limit, a further candidate needs a worker of its own, or it would halve the time of the first.
            paid: job.time.map_or(paid, |_| paid.min(job.workers)),
        }
    }

    pub(super) fn paying_for_one(self) -> Self {
        Self { paid: 1, ..self }
    }

    /// Returns the number of candidates that can train side by side without taking a useful worker from the first.
    fn places(self) -> usize {
        self.workers / self.max_group
    }

    pub(super) fn has_idle_workers(self) -> bool {
        self.places() > 1
    }

    /// Returns the number of ways to fine-tune for which a time limit is divided, if the user `asked` for so many
    /// candidates.
    pub(super) fn planned(self, asked: Option<usize>) -> usize {
        // One of them is the linear probe.
        asked.map_or(self.paid.max(self.places()), |asked| asked.max(2) - 1)
    }

    /// Returns the workers per candidate, if `fine_tunings` of the candidates fine-tune. A linear probe is quick.
    pub(super) fn group(self, fine_tunings: usize) -> usize {
        match self.is_large {
            true => self.max_group,
            false => (self.workers / fine_tunings.max(1)).clamp(1, self.max_group),
        }
    }

    /// Returns the number of rounds in which `fine_tunings` of equal length end.
    pub(super) fn rounds(self, fine_tunings: usize) -> usize {
        fine_tunings
            .div_ceil(self.workers / self.group(fine_tunings))
            .max(1)
    }

    /// Returns the share of all workers' time that each of `fine_tunings` gets.
    pub(super) fn share(self, fine_tunings: usize) -> f64 {
        self.group(fine_tunings) as f64 / (self.workers * self.rounds(fine_tunings)) as f64
    }

    /// Returns how many of the ways to fine-tune, which cost this `work`, a job trains by default: those that the
    /// effort pays for, and further ones for as long as they only use the time of idle workers.
    pub(super) fn default_count(self, work: &[f64]) -> usize {
        let paid = self.paid.max(self.places()).min(work.len());
        let duration = |count: usize| makespan(&work[..count], self.places());
        // A tenth is within the error of the estimates.
        let fits =
            |count: &usize| self.has_idle_workers() && duration(*count) <= 1.1 * duration(paid);
        (paid + 1..=work.len())
            .take_while(fits)
            .last()
            .unwrap_or(paid)
    }
}

/// Returns the time in which `places` equal workers do all `work`, if the longest starts first.
fn makespan(work: &[f64], places: usize) -> f64 {
    let (mut work, mut busy) = (work.to_vec(), vec![0.0; places]);
    work.sort_by(|one, other| other.total_cmp(one));
    for next in work {
        busy.sort_by(f64::total_cmp);
        busy[0] += next;
    }
    busy.into_iter().fold(0.0, f64::max)
}
