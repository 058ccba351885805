//! The two bounded channels between a session and the driver.
//!
//! The **mailbox** carries messages to the driver. When it is full, sessions are no longer read, and HTTP/2
//! flow control slows the workers down. Sessions are served in FIFO order, so one that floods the mailbox
//! mainly slows itself.
//!
//! Each worker has an **outbox** for the driver's commands, so that the driver never waits for a worker. A
//! worker whose outbox fills up is not reading, and is evicted.

use std::sync::Arc;

use coordinator_core::Command;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::input::DriverInput;

const MAILBOX: usize = 1_024;
/// The maximum total size of the queued messages, in bytes. A few image lists, the largest messages, fit in
/// it.
const MAILBOX_BYTES: usize = 256 << 20;
/// The maximum number of commands queued for one worker. Steps are granted half a second ahead, so a
/// responsive worker has a few dozen at most.
pub const OUTBOX: usize = 1_024;

pub fn mailbox() -> (Mailbox, Inbox) {
    let (sender, receiver) = mpsc::channel(MAILBOX);
    let bytes = Arc::new(Semaphore::new(MAILBOX_BYTES));
    (Mailbox { sender, bytes }, Inbox(receiver))
}

/// The sending end of the driver's input channel. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Mailbox {
    sender: mpsc::Sender<(DriverInput, OwnedSemaphorePermit)>,
    bytes: Arc<Semaphore>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the run is over")]
pub struct RunOver;

impl Mailbox {
    /// Sends `input`, which occupies `bytes` bytes of memory, waiting until the mailbox has room.
    pub async fn send(&self, input: DriverInput, bytes: usize) -> Result<(), RunOver> {
        let bytes = bytes.min(MAILBOX_BYTES) as u32;
        // The semaphore is never closed.
        let credit = Arc::clone(&self.bytes).acquire_many_owned(bytes).await;
        let credit = credit.map_err(|_| RunOver)?;
        self.sender.send((input, credit)).await.map_err(|_| RunOver)
    }
}

#[derive(Debug)]
pub struct Inbox(mpsc::Receiver<(DriverInput, OwnedSemaphorePermit)>);

impl Inbox {
    /// Waits for the next input. Returns `None` only when the inbox is closed or every [`Mailbox`] has been
    /// dropped.
    pub(super) async fn recv(&mut self) -> Option<DriverInput> {
        self.0.recv().await.map(|(input, _)| input)
    }

    pub fn try_recv(&mut self) -> Option<DriverInput> {
        self.0.try_recv().ok().map(|(input, _)| input)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Closes the channel, so that later sends fail with [`RunOver`].
    pub fn close(&mut self) {
        self.0.close();
    }
}

/// The sending end of a worker's command channel. Dropping it ends the session after the queued commands are
/// delivered.
#[derive(Debug)]
pub struct Outbox {
    commands: mpsc::Sender<Command>,
    evicted: oneshot::Sender<NotReading>,
}

#[derive(Debug)]
pub struct Commands {
    pub commands: mpsc::Receiver<Command>,
    /// Resolves when the outbox is dropped. A value means that the worker was evicted and its session must
    /// end immediately.
    pub evicted: oneshot::Receiver<NotReading>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this worker is not reading its messages: {OUTBOX} are queued")]
pub struct NotReading;

impl Outbox {
    pub fn new() -> (Self, Commands) {
        let (sender, commands) = mpsc::channel(OUTBOX);
        let (evict, evicted) = oneshot::channel();
        let outbox = Self {
            commands: sender,
            evicted: evict,
        };
        (outbox, Commands { commands, evicted })
    }

    /// Queues a command without blocking. A closed session is not an error here, because it reports its own
    /// loss.
    ///
    /// # Errors
    /// [`NotReading`] if the outbox is full. The command is lost, so the worker must be evicted.
    pub(super) fn send(&self, command: Command) -> Result<(), NotReading> {
        match self.commands.try_send(command) {
            Err(mpsc::error::TrySendError::Full(_)) => Err(NotReading),
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
        }
    }

    pub(super) fn evict(self) {
        // Sending fails if the session has already ended.
        let _ = self.evicted.send(NotReading);
    }
}

#[cfg(test)]
mod tests {
    use coordinator_core::event::StepGrant;
    use coordinator_core::{Event, WorkerId};

    use super::*;

    fn grant(granted: u32) -> Command {
        Command::Grant(StepGrant {
            generation: 1,
            epoch: 1,
            granted,
        })
    }

    /// Waits until all other tasks are idle, since the paused clock advances only then.
    async fn settle() {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_wait_for_the_bytes_of_others() {
        let (mailbox, mut inbox) = mailbox();
        let input = || {
            DriverInput::Event(Event::Lost {
                worker: WorkerId(0),
            })
        };
        for _ in 0..4 {
            mailbox.send(input(), MAILBOX_BYTES / 4).await.unwrap();
        }
        let fifth = mailbox.clone();
        let fifth = tokio::spawn(async move { fifth.send(input(), usize::MAX).await });
        settle().await;
        for _ in 0..4 {
            assert!(!fifth.is_finished());
            assert!(inbox.recv().await.is_some());
            settle().await;
        }
        assert_eq!(fifth.await.unwrap(), Ok(()));
    }

    #[test]
    fn an_outbox_that_is_not_read_is_full_and_a_closed_one_is_not() {
        let (outbox, mut commands) = Outbox::new();
        for granted in 0..OUTBOX as u32 {
            outbox.send(grant(granted)).unwrap();
        }
        assert_eq!(outbox.send(grant(0)), Err(NotReading));
        assert_eq!(commands.commands.try_recv(), Ok(grant(0)));
        outbox.send(grant(1)).unwrap();
        outbox.evict();
        assert_eq!(commands.evicted.try_recv(), Ok(NotReading));

        let (outbox, commands) = Outbox::new();
        drop(commands);
        assert_eq!(outbox.send(grant(0)), Ok(()));
    }
}
