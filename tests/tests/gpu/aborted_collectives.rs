//! Pauses, kills and aborts a rank at each point of a step, on fake GPUs that compute, and demands the bits of an
//! undisturbed run. An aborted NCCL collective gives its peers wrong data without an error, which none may commit.
//!
//! The coordinator is paused during each fault. Its order to abort would otherwise reach most ranks before the wrong
//! data does.

use std::time::Duration;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Cause, ENDLESS, NO_TIMEOUTS, Run, SMALL, STEADY, kill, pause, unpause, within, words,
};

use crate::training::backbones::EXACT;
use crate::training::own_models::MODEL;

/// An epoch has 9 steps on four ranks.
const FLAGS: &str = "--device=cuda --image-size=33 --limit-per-class=54 --validation-fraction=0.04 \
    --layer-lr=uniform=1e-4 --collective-timeout=2 --rejoin-timeout=170 --max-restarts=999";

/// Flags for short epochs on two ranks, with five full batches and a partial one. So an epoch replays its graphs even if
/// it has to capture them first.
const SHORT_EPOCHS: &str = "--global-batch=8 --limit-per-class=6 --validation-fraction=0.25";

/// What a worker logs when a task fails.
const BROKEN: &str = "the process group broke";

/// How long a fault may take to break the process group before it is tried again. It has no effect if the ranks have
/// no collective left in the epoch.
const RETRY_AFTER: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The rank is stopped until the collectives of all others have timed out, and then continues.
    Pause,
    Kill,
    /// The rank's NCCL reports an error, so that it aborts before the others do.
    Abort,
}

const FAULTS: [Fault; 3] = [Fault::Pause, Fault::Kill, Fault::Abort];

/// A kind of training step.
struct Step {
    flags: &'static str,
    has_graphs: bool,
    is_fused: bool,
    /// The device calls that mark its injection points, in order. The first one normalizes the images, and the
    /// all-reduce of integers is the vote.
    points: &'static [&'static str],
}

/// The gradients are the only data that the ranks exchange, between the replays of two CUDA graphs.
const REPLAYED: Step = Step {
    flags: "",
    has_graphs: true,
    is_fused: false,
    points: &[
        "launch aten::addcmul",
        "launch graph",
        "start of all-reduce of floats",
        "end of all-reduce of floats",
        "start of all-reduce of integers",
        "end of all-reduce of integers",
        "launch graph",
    ],
};

/// The gradients are followed by ghost BatchNorm's statistics, and by the broadcast of the gradient norm.
const EAGER: Step = Step {
    flags: "--batch-norm=ghost --clip-grad-norm=0.5",
    has_graphs: false,
    is_fused: false,
    points: &[
        "launch aten::addcmul",
        "launch aten::convolution",
        "launch aten::convolution_backward",
        "start of all-reduce of floats",
        "end of all-reduce of floats",
        "start of all-reduce of floats",
        "end of all-reduce of floats",
        "start of broadcast",
        "end of broadcast",
        "start of all-reduce of integers",
        "end of all-reduce of integers",
        "launch aten::_fused_adam",
    ],
};

/// The project's own kernels make the batch, and are replayed in both graphs. An epoch has five steps on two ranks.
const FUSED: Step = Step {
    flags: "--batch-norm=ghost --limit-per-class=17 --validation-fraction=0.06",
    has_graphs: true,
    is_fused: true,
    points: &["launch gather_images", "start of all-reduce of floats"],
};

/// A run on several fake GPUs, into which faults are injected.
struct Job {
    gpu: FakeGpu,
    ranks: u32,
    step: Step,
    /// The step's flags, followed by those of the test.
    flags: String,
}

impl Job {
    fn new(ranks: u32, step: Step) -> Option<Self> {
        let gpu = FakeGpu::new()?;
        let flags = step.flags.to_owned();
        Some(Self {
            gpu,
            ranks,
            step,
            flags,
        })
    }

    fn with(mut self, flags: &str) -> Self {
        self.flags = format!("{} {flags}", self.flags);
        self
    }

    fn prepare(&self, command: &mut std::process::Command) {
        self.gpu.prepare_to_compute(command, "0,1,2,3");
        command.env("FAKEGPU_INJECTION_POINTS", "1");
        if self.step.is_fused {
            command.env("C10D_CUDA_KERNELS", "1");
        }
        if !self.step.has_graphs {
            command.env("FAKEGPU_REFUSED_RECORDINGS", "1");
        }
    }

    fn start(&self, epochs: &[&str]) -> Run {
        let ranks = self.ranks;
        let ours = format!(
            "{FLAGS} --workers={ranks} --min-workers={ranks} --global-batch={} {}",
            16 * ranks,
            self.flags
        );
        let flags = [SMALL, STEADY, NO_TIMEOUTS, ENDLESS, &words(&ours), epochs].concat();
        Run::start_with(&flags, |command| self.prepare(command))
    }

    /// Injects each fault at its point, which is an index into the step. The ranks take turns.
    fn assert_unharmed_by(&self, faults: &[(Fault, usize)]) {
        let mut run = self.start(&[]);
        for (victim, (fault, point)) in (0..self.ranks).rev().cycle().zip(faults) {
            println!(
                "{fault:?} rank {victim} at {point}: {}",
                self.step.points[*point]
            );
            while !self.inject(&mut run, *fault, victim, *point) {}
        }
        let kills = faults.iter().filter(|(fault, _)| *fault == Fault::Kill);
        self.assert_as_undisturbed(run, kills.count());
    }

    /// Ends the run at an epoch's end, and compares it with an undisturbed one. Only the `killed` workers may be lost.
    fn assert_as_undisturbed(&self, run: Run, killed: usize) {
        let stopped = run.interrupt().left_no_process();
        let epochs = stopped.two_more_epochs();
        let disturbed = stopped
            .resume_with(&[&epochs], |command| self.prepare(command))
            .finish();
        let undisturbed = self.start(&[&epochs]).finish();
        Baseline::from(&undisturbed).assert_within(&disturbed, EXACT);
        assert_eq!(disturbed.state_distance(&undisturbed), 0.0);
        for recovery in disturbed.events("recovered") {
            assert_eq!(recovery["steps_lost"], 0, "{recovery}");
        }
        let causes = vec![Cause::Disconnected; killed];
        disturbed.lost_workers().assert_are(&causes);
    }

    /// Injects one fault, and waits for the recovery. Returns false if the fault had no effect.
    fn inject(&self, run: &mut Run, fault: Fault, victim: u32, point: usize) -> bool {
        // A group's first step has a longer timeout, and its fourth step is captured.
        let steps = run.steps() + if self.step.has_graphs { 5 } else { 2 };
        run.until("a steady step", |run| run.steps() >= steps);
        let recoveries = run.events("recovered").len();
        let pid = run.worker(victim).expect("a worker");
        self.gpu.hold_at(pid, &self.step.points[..=point]);
        run.until("the injection point", |_| self.gpu.is_held(pid));
        pause(run.pid());

        let errors = |rank: u32| run.log(rank).matches(BROKEN).count();
        let before: Vec<usize> = (0..self.ranks).map(errors).collect();
        let has_failed = |rank: u32| errors(rank) > before[rank as usize];
        let others_have_failed = || {
            (0..self.ranks)
                .filter(|rank| *rank != victim)
                .all(has_failed)
        };
        let has_effect = match fault {
            Fault::Pause => {
                pause(pid);
                let timed_out = within(RETRY_AFTER, others_have_failed);
                self.gpu.release(pid);
                unpause(pid);
                timed_out
            }
            Fault::Kill => {
                kill(pid);
                true
            }
            Fault::Abort => {
                self.gpu.lose_a_peer_of(pid);
                true
            }
        };
        if has_effect {
            within(RETRY_AFTER, || {
                others_have_failed() && (fault == Fault::Kill || has_failed(victim))
            });
        }
        unpause(run.pid());
        if has_effect {
            run.until("a recovery", |run| {
                run.events("recovered").len() > recoveries
            });
        }
        has_effect
    }
}

/// Rank 0 times out and aborts. Rank 1 then finds rank 0's data marked as arrived, and gets no error.
#[test]
fn a_rank_that_wakes_after_its_peer_has_aborted_commits_nothing() {
    let Some(job) = Job::new(2, REPLAYED) else {
        return;
    };
    job.with(SHORT_EPOCHS)
        .assert_unharmed_by(&[(Fault::Pause, 1), (Fault::Abort, 4)]);
}

/// The survivors abort one after the other, and the first ends the collectives of the others.
#[test]
fn the_survivors_of_a_killed_rank_do_not_mislead_each_other() {
    let Some(job) = Job::new(4, EAGER) else {
        return;
    };
    // An epoch has three steps.
    job.with("--limit-per-class=20")
        .assert_unharmed_by(&[(Fault::Kill, 7)]);
}

#[test]
fn a_kill_changes_no_bit_with_the_fused_kernels() {
    let Some(job) = Job::new(2, FUSED) else {
        return;
    };
    job.assert_unharmed_by(&[(Fault::Kill, 1)]);
}

/// The survivor aborts while it broadcasts the state to a replacement. This model's state takes one broadcast for each
/// of its three types.
#[test]
fn a_newcomer_keeps_no_state_whose_broadcast_was_aborted() {
    let Some(job) = Job::new(2, REPLAYED) else {
        return;
    };
    let job = job.with(MODEL).with(SHORT_EPOCHS);
    let mut run = job.start(&[]);
    run.until("a step", |run| run.steps() > 0);
    let workers = run.workers();
    // The survivor's first abort would remove the injection point, so it is set while the next group forms.
    job.gpu.hold_set_up(true);
    kill(workers[1]);
    run.until("a replacement in the set-up", |run| {
        run.worker(1).is_some_and(|pid| job.gpu.is_held(pid))
    });
    job.gpu.hold_at(workers[0], &["start of broadcast"; 3]);
    job.gpu.hold_set_up(false);
    run.until("the last broadcast", |_| job.gpu.is_held(workers[0]));
    pause(run.pid());
    job.gpu.lose_a_peer_of(workers[0]);
    within(RETRY_AFTER, || run.log(1).contains(BROKEN));
    unpause(run.pid());
    run.until("a recovery", |run| !run.events("recovered").is_empty());
    job.assert_as_undisturbed(run, 1);
}

mod slow {
    use super::*;

    fn every_fault_at_every_point(ranks: u32, step: Step) {
        let at = |point| FAULTS.map(|fault| (fault, point));
        let faults: Vec<_> = (0..step.points.len()).flat_map(at).collect();
        let Some(job) = Job::new(ranks, step) else {
            return;
        };
        job.assert_unharmed_by(&faults);
    }

    #[test]
    fn eager_steps_on_two_gpus() {
        every_fault_at_every_point(2, EAGER);
    }

    #[test]
    fn replayed_steps_on_two_gpus() {
        every_fault_at_every_point(2, REPLAYED);
    }

    #[test]
    fn eager_steps_on_four_gpus() {
        every_fault_at_every_point(4, EAGER);
    }

    #[test]
    fn replayed_steps_on_four_gpus() {
        every_fault_at_every_point(4, REPLAYED);
    }

    /// With more than 128 images on each rank, DDP's reducer all-reduces the gradients during the backward pass.
    #[test]
    fn steps_that_overlap_their_all_reduce() {
        let step = Step {
            flags: "--global-batch=260 --limit-per-class=82",
            has_graphs: false,
            is_fused: false,
            points: &["launch aten::addcmul", "start of all-reduce of floats"],
        };
        every_fault_at_every_point(2, step);
    }
}
