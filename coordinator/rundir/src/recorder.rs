//! What makes things durable, on two operating system threads of its own, so that nothing that
//! trains waits for the disk. It owns the run directory during a run: journal, split, records of
//! epochs, best weights, checkpoints and images. It must not decide what is kept.
//!
//! **Order.** The thread `recorder` takes the jobs in the order in which they come. A job begins
//! when the records before it are durable; journal lines that follow each other share one sync.
//! It hands large files over to the thread `large-files`, which writes them in that order, so that
//! no record waits here for a checkpoint of a hundred megabytes. The file system may still let the
//! sync of a record wait for the data of such a file. Jobs that look at those files or
//! remove some ([`Job::FindCheckpoint`], [`Job::RollBack`], the journal line that ends the run)
//! wait until all of them are written.
//!
//! **Durability.** So what is on the disk at any moment, also after a crash or a loss of power, is
//! what the first *k* jobs wrote, perhaps without the last of their large files, and perhaps a part
//! of one more job of each thread that cannot be seen. A run hands over the record of an epoch
//! before the weights and the checkpoints that build on it; none of them is ever there without it.
//!
//! **What a crash loses.** The next epoch begins without waiting for the record of the last one,
//! which is a few kilobytes and a sync. If coordinator and workers are all killed, the run
//! continues from its newest checkpoint and trains again what came after it. If the coordinator
//! alone is killed, its workers hold a state that is as far as they have come, and the run
//! continues with it, unless the record of an epoch before it was not durable: then that state is
//! discarded, because the run has no result of that epoch, and the newest checkpoint is used.
//!
//! **When the disk is slow.** At most [`QUEUE`] jobs wait. The bytes of uploads are bounded by
//! their permits, which are given back when they are written: until then workers cannot begin
//! another upload. All other jobs are small. When the queue is full the disk has hung for
//! thousands of events, and [`Recorder::hand_over`] fails, which ends the run, rather than let
//! memory grow or events vanish.
//!
//! **When the disk fails.** The first failure is answered with [`Recorded::Failed`]. Only journal
//! lines are written after it, and none that says that the run ended well: such a run can be
//! resumed from what was written before the failure.

mod answers;
mod large_files;
mod thread;

use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::time::SystemTime;

use coordinator_core::Fact;
use coordinator_core::event::{
    BadFile, Confusion, FinishedEpoch, ListedFile, Position, TestFigures,
};
use tokio::sync::mpsc::UnboundedReceiver;

use super::images::Render;
use super::space::Footprint;
use super::tensorboard::Entry;
use super::{Blob, Checkpoints, Journal, Newest, RunStore, Split, StoreError};
use crate::record::JournalLine;
use answers::Answers;
use large_files::LargeFiles;

pub const QUEUE: usize = 16_384;

pub enum Job {
    Event(JournalLine),
    BadFiles(Vec<BadFile>),
    Files(Vec<ListedFile>),
    Split(Box<Split>),
    Test(TestFigures),
    /// An epoch is finished: its record, and the validation set by true and predicted class.
    Epoch(Box<FinishedEpoch>, Confusion),
    /// A file that describes the model, by its name.
    Description(&'static str, String),
    /// The run continues from this position: later records and checkpoints are discarded.
    RollBack(Position),
    FindCheckpoint,
    File(LargeFile),
}

/// A file that no record waits for.
pub enum LargeFile {
    Best {
        epoch: u32,
        weights: Blob,
    },
    Checkpoint {
        position: Position,
        state: Blob,
    },
    /// An image, by the name of its file.
    Image(&'static str, Render),
    Events(Vec<Entry>),
}

impl Job {
    /// What a fact changes on the disk beside the journal.
    pub fn of(fact: &Fact) -> Option<Self> {
        match fact {
            Fact::SplitReady {
                fingerprint,
                classes,
                files,
                split,
                ..
            } => Some(Self::Split(Box::new(Split::of(
                fingerprint.clone(),
                classes.clone(),
                files,
                split,
            )))),
            Fact::FilesListed { files } => Some(Self::Files(files.clone())),
            Fact::BadFiles(bad) => Some(Self::BadFiles(bad.clone())),
            Fact::Tested(figures) => Some(Self::Test(*figures)),
            Fact::EpochEnded {
                epoch, confusion, ..
            } => Some(Self::Epoch(Box::new(epoch.clone()), confusion.clone())),
            Fact::RolledBack { position, .. } => Some(Self::RollBack(*position)),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub enum Recorded {
    Best {
        epoch: u32,
    },
    Checkpoint {
        position: Position,
        /// Of its state.
        bytes: u64,
        /// From its turn to the disk.
        seconds: f64,
    },
    /// A checkpoint was not kept: it would take the place of one from which a run can continue.
    Unsound {
        position: Position,
        tensor: String,
    },
    Found(Newest),
    Image {
        image: &'static str,
        at: SystemTime,
    },
    /// An image could not be drawn or written, which costs nothing else.
    NoImage {
        image: &'static str,
        reason: String,
    },
    /// TensorBoard's files could not be written, and are no more. Comes once.
    NoEvents {
        reason: String,
    },
    /// Something that the run needs could not be written. Comes once.
    Failed(StoreError),
    /// The last answer: everything is done. No other coordinator gets the run directory while
    /// this value lives.
    Closed(RunStore),
}

#[derive(Debug, thiserror::Error)]
pub enum RecorderError {
    #[error(
        "the run directory does not keep up: {QUEUE} records wait to be written; check the disk under it"
    )]
    Full,
    #[error("the thread that writes the run directory has ended; the log says why")]
    Gone,
}

/// The way to the recorder. Dropping it lets the recorder write what it has and end.
#[derive(Debug)]
pub struct Recorder {
    jobs: SyncSender<Job>,
    answers: Answers,
}

impl Recorder {
    /// Starts the threads for a run that keeps as much as `footprint` says. The last answer is
    /// [`Recorded::Closed`].
    pub fn start(
        (store, journal, checkpoints): (RunStore, Journal, Checkpoints),
        footprint: Footprint,
    ) -> std::io::Result<(Self, UnboundedReceiver<Recorded>)> {
        let (jobs, taken) = sync_channel(QUEUE);
        let (answers, answered) = Answers::new();
        let root = store.root().to_owned();
        let files = LargeFiles::start(root, checkpoints.clone(), answers.clone())?;
        let thread = thread::Thread {
            store,
            journal,
            checkpoints,
            footprint,
            files,
            answers: answers.clone(),
        };
        std::thread::Builder::new()
            .name("recorder".to_owned())
            .spawn(move || thread.run(&taken))?;
        Ok((Self { jobs, answers }, answered))
    }

    /// Hands a job over. Never waits.
    pub fn hand_over(&self, job: Job) -> Result<(), RecorderError> {
        // Before the thread can take it, so that the count never falls below 0.
        self.answers.add_job();
        self.jobs.try_send(job).map_err(|error| {
            self.answers.done(1);
            match error {
                TrySendError::Full(_) => RecorderError::Full,
                TrySendError::Disconnected(_) => RecorderError::Gone,
            }
        })
    }

    pub fn waiting(&self) -> usize {
        self.answers.waiting()
    }
}

#[cfg(test)]
mod tests;
