//! The thread that commits the best weights and checkpoints, and writes images and TensorBoard event files, one at a time.

use std::panic::resume_unwind;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Instant, SystemTime};

use coordinator_core::event::Position;

use super::{Answers, LargeFile, QUEUE, Recorded};
use crate::checkpoints::StagedState;
use crate::images::{Render, drawn};
use crate::tensorboard::{Entry, EventFiles};
use crate::{BEST_WEIGHTS, Checkpoints, Directory, StoreError, exports, write_file};

/// The `large-files` thread has exited, which only happens if it panicked.
pub(super) struct Gone;

enum Order {
    Write(LargeFile),
    /// Requests a reply once all earlier files are written.
    Reply(SyncSender<()>),
}

pub(super) struct LargeFiles {
    orders: SyncSender<Order>,
    thread: JoinHandle<()>,
}

impl LargeFiles {
    pub(super) fn start(directory: Directory, answers: Answers) -> std::io::Result<Self> {
        let (orders, taken) = sync_channel(QUEUE);
        let mut writer = Writer {
            events: Some(EventFiles::default()),
            directory,
            answers,
        };
        let thread = std::thread::Builder::new()
            .name("large-files".to_owned())
            .spawn(move || writer.run(&taken))?;
        Ok(Self { orders, thread })
    }

    pub(super) fn hand_over(&self, file: LargeFile) -> Result<(), Gone> {
        self.orders.send(Order::Write(file)).map_err(|_| Gone)
    }

    /// Blocks until all queued files are written.
    pub(super) fn wait(&self) -> Result<(), Gone> {
        let (reply, written) = sync_channel(1);
        self.orders.send(Order::Reply(reply)).map_err(|_| Gone)?;
        written.recv().map_err(|_| Gone)
    }

    /// Waits for the thread to write the queued files and exit.
    ///
    /// # Panics
    /// If the thread panicked.
    pub(super) fn close(self) {
        drop(self.orders);
        if let Err(panic) = self.thread.join() {
            resume_unwind(panic);
        }
    }
}

struct Writer {
    directory: Directory,
    /// The TensorBoard writer, or `None` after a write error.
    events: Option<EventFiles>,
    answers: Answers,
}

impl Writer {
    fn run(&mut self, orders: &Receiver<Order>) {
        while let Ok(order) = orders.recv() {
            match order {
                Order::Write(file) => {
                    if !self.answers.have_failed() {
                        let written = self.write(file);
                        self.answers.answer(written);
                    }
                    self.answers.done(1);
                }
                // Sending fails if the `recorder` thread has exited.
                Order::Reply(to) => drop(to.send(())),
            }
        }
    }

    fn write(&mut self, file: LargeFile) -> Result<Option<Recorded>, StoreError> {
        self.directory.checked()?;
        let answer = match file {
            LargeFile::Best { epoch, weights } => {
                exports::set_aside(self.directory.path())?;
                weights.commit(self.directory.path(), BEST_WEIGHTS)?;
                Recorded::Best { epoch }
            }
            LargeFile::Checkpoint { position, state } => self.checkpoint(position, state)?,
            LargeFile::Image(image, render) => self.image(image, render),
            LargeFile::Events(entries) => return Ok(self.events(entries)),
        };
        Ok(Some(answer))
    }

    /// Writes TensorBoard entries. They are optional, so an error disables them instead of failing the run.
    fn events(&mut self, entries: Vec<Entry>) -> Option<Recorded> {
        let written = self.events.as_mut()?.write(self.directory.path(), entries);
        let error = written.err()?;
        self.events = None;
        let message = format!("stopped writing TensorBoard event files: {error}");
        Some(Recorded::Skipped(message))
    }

    fn checkpoint(&self, position: Position, state: StagedState) -> Result<Recorded, StoreError> {
        let started = Instant::now();
        if let Some(tensor) = state.not_finite {
            return Ok(Recorded::NonFinite { position, tensor });
        }
        let (bytes, staging) = (state.blob.checksum().bytes, state.duration);
        if let Some(error) = Checkpoints::open(self.directory.path()).commit(position, state)? {
            tracing::warn!(%error, "cannot remove an old checkpoint");
        }
        Ok(Recorded::Checkpoint {
            position,
            bytes,
            seconds: (staging + started.elapsed()).as_secs_f64(),
        })
    }

    fn image(&self, image: &'static str, render: Render) -> Recorded {
        let kept =
            drawn(render).and_then(|bytes| Ok(write_file(self.directory.path(), image, &bytes)?));
        match kept {
            Ok(()) => Recorded::Image {
                image,
                at: SystemTime::now(),
            },
            Err(error) => Recorded::Skipped(format!("cannot create {image}: {error}")),
        }
    }
}
