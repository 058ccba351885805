//! What sessions and transfers hand to the driver. Plain values and the way back.

use coordinator_core::event::Position;
use coordinator_core::{Event, WorkerId};
use tokio::sync::oneshot;

use super::Outbox;
use crate::observe::Predictions;
use rundir::Blob;

/// One thing from outside. Processes, signals and the recorder have channels of their own.
#[derive(Debug)]
pub enum DriverInput {
    Register {
        registration: Registration,
        outbox: Outbox,
        reply: oneshot::Sender<WorkerId>,
    },
    Event(Event),
    Upload {
        worker: WorkerId,
        upload: Upload,
    },
    /// A worker wants to read a state of the run directory; the driver answers whether it may.
    Download {
        worker: WorkerId,
        reply: oneshot::Sender<bool>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub host: String,
    pub pid: u32,
    /// The same for all sessions of a process, and different from that of any other process.
    pub instance: u64,
    pub local_rank: Option<u32>,
}

#[derive(Debug)]
pub enum Upload {
    Best { epoch: u32, weights: Blob },
    Checkpoint { position: Position, state: Blob },
    Predictions(Predictions),
}
