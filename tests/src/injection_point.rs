//! The phases of a run at which a test can inject a fault. A worker logs its phase if `RUST_LOG` is [`LOGS`].

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use protocol::Activity;

use crate::{Run, STEADY_EPOCHS, STEADY_STEPS};

/// The value of `RUST_LOG` with which workers log the phases of a step.
pub const LOGS: &str = "warn,worker=info,worker::trainer::activity=debug";

const POLL_INTERVAL: Duration = Duration::from_micros(300);

/// A phase of a run with the settings of [`crate::STEADY`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectionPoint {
    /// The worker's process has started, and is about to register or has just registered.
    Joining,
    /// The worker's training thread is in this activity, which occurs before the first epoch, in each step,
    /// or at the end of each epoch.
    In(Activity),
    /// A worker uploads a checkpoint, or the coordinator writes it.
    Checkpoint,
    /// An epoch has just been recorded.
    BetweenEpochs,
    /// The last epoch has just been recorded.
    Finishing,
    /// Any step of the first two epochs. It needs no log of a worker.
    Training,
}

impl InjectionPoint {
    /// The injection points of a worker that the coordinator has started, in the order in which a run reaches them.
    pub const ALL: [Self; 11] = [
        Self::Joining,
        Self::In(Activity::Preparing),
        Self::In(Activity::Forming),
        Self::In(Activity::DataWait),
        Self::In(Activity::Forward),
        Self::In(Activity::Backward),
        Self::In(Activity::Optimizer),
        Self::In(Activity::Validation),
        Self::Checkpoint,
        Self::BetweenEpochs,
        Self::Finishing,
    ];

    pub fn name(self) -> String {
        let name = match self {
            Self::Joining => "joining",
            Self::In(activity) => return activity.to_string(),
            Self::Checkpoint => "checkpoint upload",
            Self::BetweenEpochs => "between epochs",
            Self::Finishing => "finishing",
            Self::Training => "training",
        };
        name.to_owned()
    }

    /// Waits until the worker with this local rank reaches the injection point. The random number `draw`
    /// selects the epoch and the step. If the fault targets the `coordinator`, [`Self::Checkpoint`] waits for
    /// its write instead of the worker's upload.
    pub fn wait(self, run: &mut Run, local_rank: u32, coordinator: bool, draw: u64) {
        let log = run.path().join(format!("logs/worker-{local_rank}.log"));
        // `step` is in the second or third epoch, and `epoch` is the first or the second.
        let step = STEADY_STEPS as u64 + 1 + draw % (2 * STEADY_STEPS as u64 - 2);
        let epoch = 1 + (draw % 2) as usize;
        let mut phase = |activity: Activity, occurrence: u64| {
            let mut tail = Tail::new(&log, logged(activity));
            poll(run, |_| tail.count() >= occurrence);
        };
        match self {
            Self::Joining => {
                poll(run, |_| log.exists());
                // A worker spends most of this phase loading libtorch.
                std::thread::sleep(Duration::from_millis(draw % 400));
            }
            Self::In(activity @ (Activity::Preparing | Activity::Forming)) => phase(activity, 1),
            Self::In(Activity::Validation) => {
                // Validation is logged once per chunk, so skip the entries of earlier epochs by waiting for
                // the end of this epoch's steps.
                phase(Activity::Optimizer, (STEADY_STEPS * (epoch + 1) - 1) as u64);
                let mut tail = Tail::new(&log, logged(Activity::Validation));
                let before = tail.count();
                poll(run, |_| tail.count() > before);
            }
            Self::In(activity) => phase(activity, step),
            Self::Checkpoint => {
                if coordinator {
                    // Use the first epoch's checkpoint, because the run may end before the second one is
                    // written.
                    poll(run, |run| run.epochs() >= 1);
                    // A state arrives in the run directory itself, and its commit moves it to the checkpoints.
                    let (root, folder) = (run.path(), run.path().join("checkpoints"));
                    let has_weights = || root.join("best.safetensors").exists();
                    poll(run, |_| {
                        has_weights() && (holds_partial(&root) || holds_partial(&folder))
                    });
                } else {
                    poll(run, |run| run.epochs() >= epoch);
                    std::thread::sleep(Duration::from_millis(20 + draw % 130));
                }
            }
            Self::BetweenEpochs => poll(run, |run| run.epochs() >= epoch),
            Self::Training => run.until("a step", |run| {
                run.steps() > draw % (2 * STEADY_STEPS as u64)
            }),
            Self::Finishing => {
                poll(run, |run| run.epochs() >= STEADY_EPOCHS);
                std::thread::sleep(Duration::from_millis(draw % 80));
            }
        }
    }
}

/// Returns the text that a worker logs when it begins `activity`.
fn logged(activity: Activity) -> String {
    format!("phase={activity:?}")
}

fn holds_partial(folder: &Path) -> bool {
    std::fs::read_dir(folder).is_ok_and(|entries| {
        entries
            .flatten()
            .any(|entry| entry.file_name().to_string_lossy().starts_with(".partial-"))
    })
}

/// Polls until `holds` returns true, as often as possible without using much CPU.
fn poll(run: &mut Run, holds: impl FnMut(&Run) -> bool) {
    run.asked_every(POLL_INTERVAL, "the injection point", holds);
}

/// Counts the occurrences of a word in a file that another process appends to.
struct Tail<'a> {
    path: &'a Path,
    word: String,
    offset: u64,
    rest: String,
    seen: u64,
}

impl<'a> Tail<'a> {
    fn new(path: &'a Path, word: String) -> Self {
        Self {
            path,
            word,
            offset: 0,
            rest: String::new(),
            seen: 0,
        }
    }

    fn count(&mut self) -> u64 {
        // The file does not exist until the worker has started.
        if let Ok(mut file) = File::open(self.path)
            && file.seek(SeekFrom::Start(self.offset)).is_ok()
        {
            let mut new = Vec::new();
            self.offset += file.read_to_end(&mut new).unwrap_or(0) as u64;
            self.rest.push_str(&String::from_utf8_lossy(&new));
            let complete = self.rest.rfind('\n').map_or(0, |end| end + 1);
            self.seen += self.rest[..complete].matches(&self.word).count() as u64;
            self.rest.drain(..complete);
        }
        self.seen
    }
}

/// Returns the total number of optimizer steps logged by the successive workers with this local rank.
pub(crate) fn steps_made(run_dir: &Path, local_rank: u32) -> u64 {
    let log = run_dir.join(format!("logs/worker-{local_rank}.log"));
    Tail::new(&log, logged(Activity::Optimizer)).count()
}

/// Describes the current phases of the two ranks, from their logs.
pub(crate) fn phases(run_dir: &Path) -> String {
    let phase = |local_rank: u32| {
        let log = crate::read(run_dir.join(format!("logs/worker-{local_rank}.log")));
        let last = log.rsplit_once("phase=");
        let word = last.and_then(|(_, rest)| rest.split_whitespace().next());
        word.unwrap_or("Starting").to_owned()
    };
    format!("rank 0 in {}, rank 1 in {}", phase(0), phase(1))
}
