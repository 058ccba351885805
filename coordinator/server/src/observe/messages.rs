//! Messages for the user about the facts of a run, such as warnings and the size of the data set.

use coordinator_core::Fact;
use coordinator_core::event::{
    AllLimits, Backend, Obstacle, Precision, SplitNote, TestFigures, WaitReason,
};
use coordinator_core::scaling::BATCH_PER_GPU;
use coordinator_core::split::Split;
use coordinator_core::words::{count, few};
use input::text::printable;
use report::gpu::IdleGpu;
use report::timing::SpeedUp;
use scoring::{Metric, Objective};

use super::console::{Progress, headline};
use super::skipped;
use super::view::RunView;

/// Prints the messages about `fact`, which `view` has already applied.
pub(super) fn print(fact: &Fact, view: &RunView, console: &mut Progress) {
    if let Some(warning) = fact.warning() {
        return console.warn(&warning);
    }
    match fact {
        Fact::Joined {
            members, expected, ..
        } => console.note(joined(*members, *expected)),
        Fact::Waiting(reason @ WaitReason::SameFiles { .. }) => console.say(&format!(
            "waiting for {reason}; Ctrl-C ends this, and the run can be resumed later"
        )),
        Fact::Waiting(reason @ WaitReason::Workers { .. }) => console.note(format!(
            "waiting for {reason}; --rejoin-timeout limits the wait for a lost one"
        )),
        Fact::Waiting(reason) => console.note(format!("waiting for {reason}")),
        Fact::Refused { member, reason } => console.say(&format!("refused {member}: {reason}")),
        Fact::LaunchFailed { local_rank, error } => {
            console.say(&format!("local worker {local_rank} {error}"))
        }
        Fact::Limits(all) => console.note(format!("timeouts: {}", limits(all))),
        Fact::AwaitingCheckpoint { epoch } => console.note(format!(
            "epoch {epoch} waits for a checkpoint, which takes longer to store than an epoch to train"
        )),
        Fact::CheckpointMissed => console.say(&format!(
            "the last checkpoint did not arrive within --grace; --resume continues from {}",
            view.durable
        )),
        Fact::RolledBack { position, .. } => console.say(&format!(
            "rolled back to {position}: no newer state is usable"
        )),
        Fact::BadFiles(bad) => skipped::lines(bad).iter().for_each(|line| console.say(line)),
        Fact::Streaming { images } => console.say(&format!(
            "streaming {}: each is decoded when a batch needs it",
            count(*images, "image")
        )),
        Fact::Tested(figures) => console.detail(&tested(view.objective, figures)),
        Fact::SplitReady { classes, split, .. } => {
            console.say_once(data(view.objective, classes.len(), split))
        }
        Fact::GroupFormed {
            ranks,
            backend,
            precision,
            ..
        } => console.say(&group(ranks.len(), *backend, *precision)),
        Fact::EpochStarted { slices, .. } => {
            let on_gpus = view.workers.iter().any(|worker| worker.device.starts_with("cuda"));
            if let Some(warning) = too_small(slices, on_gpus) {
                console.say_once(warning);
            }
        }
        Fact::EpochEnded { .. } => {
            let speed_up = SpeedUp::of(&view.record.epochs);
            if let Some(advice) = speed_up.and_then(|speed_up| speed_up.advice()) {
                console.say_once(format!("warning: {advice}"));
            }
            if let Some(idle) = IdleGpu::of(&view.record.epochs) {
                console.say_once(format!("note: {idle}"));
            }
        }
        Fact::StepsSkipped { epoch, steps } => console.say(&steps_skipped(*epoch, *steps as usize)),
        Fact::Warned { host, warning } => console.say_once(format!("on {host}: {warning}")),
        Fact::TooManyThreads {
            host,
            workers,
            threads,
            processors,
        } => console.say_once(too_many_threads(host, *workers, *threads, *processors)),
        Fact::SlowTransport { hosts, obstacle } => console.say_once(slow_transport(hosts, *obstacle)),
        Fact::SplitNote(note @ SplitNote::Together { folds: 0, groups: 0, duplicates: 0, .. }) => {
            console.detail_once(note.to_string())
        }
        Fact::SplitNote(note) => console.say_once(printable(&note.to_string())),
        _ => {}
    }
}

fn steps_skipped(epoch: u32, steps: usize) -> String {
    format!(
        "epoch {epoch} skipped {} whose gradients overflowed in fp16; a few are normal, and --precision fp32 avoids them",
        count(steps, "step")
    )
}

fn data(objective: Objective, classes: usize, split: &Split) -> String {
    let test = match split.test.len() {
        0 => String::new(),
        test => format!(", {test} test images"),
    };
    format!(
        "data: {}, {} training images, {} validation images{test}",
        objective.format_outputs(classes),
        split.train.len(),
        split.validation.len(),
    )
}

fn tested(objective: Objective, figures: &TestFigures) -> String {
    format!(
        "test: loss {:.4}, {} {} of {} by the weights of epoch {}",
        figures.loss,
        Metric::headline(objective).title(),
        headline(objective, &figures.scores),
        count(figures.samples as usize, "image"),
        figures.epoch
    )
}

/// Formats the message for a worker that has joined. More workers may join than the run starts with.
fn joined(members: usize, expected: usize) -> String {
    if members > expected {
        format!("a worker joined: {members} are connected")
    } else {
        format!("a worker joined: {members} of {expected}")
    }
}

fn group(ranks: usize, backend: Backend, precision: Precision) -> String {
    let workers = count(ranks, "worker");
    match ranks {
        1 => format!("training with {workers} in {precision}"),
        _ => format!("training with {workers} in {precision}, gradients averaged over {backend}"),
    }
}

/// Returns a warning if the batch, which the ranks divide into `slices`, cannot keep them all busy.
fn too_small(slices: &[u32], on_gpus: bool) -> Option<String> {
    let (ranks, batch) = (slices.len(), slices.iter().sum::<u32>() as usize);
    let workers = count(ranks, if on_gpus { "GPU" } else { "worker" });
    let busy = slices.iter().filter(|slice| **slice > 0).count();
    if busy < ranks {
        let or_sync = if batch < ranks {
            ""
        } else {
            ", and so does --batch-norm sync"
        };
        return Some(format!(
            "warning: this job is too small for {workers}: only {busy} of them get images of each batch \
             (a larger --batch-size gives all of them work{or_sync})"
        ));
    }
    (on_gpus && ranks > 1 && batch < ranks * BATCH_PER_GPU).then(|| {
        format!(
            "warning: this job is too small for {workers}: a batch has {}, so {} may be as fast \
             (a larger --batch-size gives each more work, but changes the result)",
            count(batch, "image"),
            count((batch / BATCH_PER_GPU).max(1), "GPU"),
        )
    })
}

fn too_many_threads(host: &str, workers: u32, threads: u32, processors: u32) -> String {
    let processors = count(processors as usize, "processor");
    if threads > workers {
        format!(
            "on {host}: the workers compute with {threads} threads on {processors}: set a smaller \
             --threads-per-worker, or start fewer workers there (2 workers with 2 threads each on 2 \
             processors train 5 to 8 times slower than with 1)"
        )
    } else {
        format!("on {host}: {workers} workers share {processors}: fewer workers would train faster")
    }
}

fn slow_transport(hosts: &[String], obstacle: Obstacle) -> String {
    const NETWORK: &str = "will communicate over sockets or InfiniBand instead of NVLink or PCIe";
    const LAUNCHER: &str = "run one `worker --nproc-per-node gpu` per machine, in one container or \
                            Slurm task with all its GPUs";
    let (effect, cause, fix) = match obstacle {
        Obstacle::HostNames => (
            NETWORK,
            "their workers differ in host name or NCCL_HOSTID, as with one container per GPU",
            LAUNCHER,
        ),
        Obstacle::SharedMemory => (NETWORK, "their workers do not share /dev/shm", LAUNCHER),
        Obstacle::Disabled => (
            NETWORK,
            "NCCL_P2P_DISABLE and NCCL_SHM_DISABLE are set",
            "unset them for the workers",
        ),
        Obstacle::HiddenPeers => (
            "cannot use NVLink, and NCCL may fail to connect them",
            "their workers cannot open each other's GPUs, as with Slurm's --gpus-per-task",
            LAUNCHER,
        ),
    };
    let hosts = few(hosts);
    format!("warning: on {hosts}: GPUs of one machine {effect}, because {cause}; {fix}")
}

/// Formats the workers' timeouts, such as `step 60 s, validation 60 s`.
fn limits(all: &AllLimits) -> String {
    let limits = all.iter();
    let limits = limits.map(|(work, limit)| format!("{work} {} s", limit.as_secs()));
    limits.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_counted_and_only_several_of_them_have_a_backend() {
        let group = |ranks| group(ranks, Backend::Gloo, Precision::Fp32);
        assert_eq!(group(1), "training with 1 worker in fp32");
        assert_eq!(
            group(2),
            "training with 2 workers in fp32, gradients averaged over Gloo"
        );
        assert_eq!(joined(1, 2), "a worker joined: 1 of 2");
        assert_eq!(joined(2, 1), "a worker joined: 2 are connected");
    }

    #[test]
    fn a_job_is_too_small_for_idle_workers_and_for_gpus_with_few_images() {
        for (slices, on_gpus) in [(&[8][..], true), (&[32, 32], true), (&[4, 4], false)] {
            assert_eq!(too_small(slices, on_gpus), None, "{slices:?}");
        }
        assert_eq!(
            too_small(&[16; 4], true).unwrap(),
            "warning: this job is too small for 4 GPUs: a batch has 64 images, so 2 GPUs may be as fast \
             (a larger --batch-size gives each more work, but changes the result)"
        );
        let idle = too_small(&[0, 1, 1], false).unwrap();
        assert!(idle.contains("3 workers: only 2 of them"), "{idle}");
        let ghost = too_small(&[0, 16, 0, 16], false).unwrap();
        crate::assert_contains(&ghost, &["only 2 of them", "--batch-norm sync"]);
    }
}
