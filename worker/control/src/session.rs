//! How a worker responds to its coordinator's messages, and to a broken session.

use protocol::StepGrant;

use crate::inbox::Inbox;
use crate::orders::Order;

/// A message from the coordinator in an open session.
#[derive(Debug, Clone, PartialEq)]
pub enum Message {
    /// An order for the training thread.
    Order(Order),
    /// Permission to run more training steps.
    Grant(StepGrant),
    /// The run is over for this worker.
    Shutdown {
        /// Whether a peer was lost. Collectives then cannot complete, and the process exits with an error.
        abort: bool,
    },
}

/// The action that the session's driver must perform next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    None,
    /// Abort the collectives in which the training thread may be blocked.
    AbortCollectives,
    /// Tell the coordinator that the worker wants to leave, and wait for its `Shutdown`.
    Drain,
    /// Exit the process immediately.
    Exit,
}

/// The state of one session with the coordinator. It is dropped on disconnect; the inbox outlives it.
#[derive(Debug, Default)]
pub struct Session {
    over: bool,
    draining: bool,
}

impl Session {
    /// Opens a session after the coordinator has accepted the registration, and queues [`Order::Scan`].
    pub fn open(inbox: &mut Inbox) -> Self {
        inbox.push(Order::Scan);
        Self::default()
    }

    /// Returns whether the coordinator has ended the session and may close the connection.
    pub fn is_over(&self) -> bool {
        self.over
    }

    /// Returns whether the worker has asked to leave the run.
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Handles a message from the coordinator. An order is queued before collectives are aborted, so that the
    /// training thread finds the order when its collective fails.
    pub fn receive(&mut self, message: Message, inbox: &mut Inbox) -> Effect {
        match message {
            Message::Order(order) => {
                let aborts = matches!(order, Order::AbortGeneration(_));
                inbox.push(order);
                if aborts {
                    return Effect::AbortCollectives;
                }
            }
            Message::Grant(grant) => inbox.grant(grant),
            Message::Shutdown { abort } => {
                self.over = true;
                inbox.push(Order::Shutdown);
                if abort {
                    return Effect::Exit;
                }
            }
        }
        Effect::None
    }

    /// Handles SIGTERM by draining the worker. The process exits immediately on a second signal, or if the
    /// session is already over.
    pub fn asked_to_end(&mut self) -> Effect {
        if self.over || std::mem::replace(&mut self.draining, true) {
            return Effect::Exit;
        }
        Effect::Drain
    }

    /// Handles a lost connection. A worker that is draining or finished exits. Any other worker leaves its
    /// process group, keeps its training state and reconnects to the coordinator.
    pub fn broken(self, inbox: &mut Inbox) -> Effect {
        if self.draining || self.over {
            return Effect::Exit;
        }
        inbox.push(Order::AbortGeneration(0));
        Effect::AbortCollectives
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_wants_to_leave_does_not_look_for_its_coordinator() {
        let mut inbox = Inbox::default();
        let session = Session::open(&mut inbox);
        assert_eq!(session.broken(&mut inbox), Effect::AbortCollectives);
        assert_eq!(inbox.pop(), Some(Order::Scan));
        assert_eq!(inbox.pop(), Some(Order::AbortGeneration(0)));
        let mut session = Session::open(&mut inbox);
        assert_eq!(session.asked_to_end(), Effect::Drain);
        assert_eq!(session.asked_to_end(), Effect::Exit);
        assert_eq!(session.broken(&mut inbox), Effect::Exit);
        let mut session = Session::open(&mut inbox);
        let shutdown = Message::Shutdown { abort: false };
        assert_eq!(session.receive(shutdown, &mut inbox), Effect::None);
        assert_eq!(session.asked_to_end(), Effect::Exit);
    }
}
