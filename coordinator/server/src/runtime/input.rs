//! The inputs that sessions and file transfers send to the driver: plain values and reply channels.

use coordinator_core::event::{Listing, Position};
use coordinator_core::{Event, WorkerId};
use rundir::Blob;
use rundir::checkpoints::StagedState;
use tokio::sync::{mpsc, oneshot};

use super::Outbox;
use crate::observe::Predictions;

/// An input from the gRPC server to the driver. Processes, signals and the recorder use separate channels.
#[derive(Debug)]
pub enum DriverInput {
    Register {
        registration: Registration,
        outbox: Outbox,
        reply: oneshot::Sender<WorkerId>,
    },
    Event(Event),
    /// The coordinator has a copy of the data. It computes the checksums of the samples that are sent to `reader`.
    Listed {
        listing: Listing,
        reader: mpsc::UnboundedSender<Vec<u32>>,
    },
    Upload {
        worker: WorkerId,
        upload: Upload,
    },
    /// A worker asks to download a checkpoint or the best weights. The driver replies whether that is
    /// allowed.
    Download {
        worker: WorkerId,
        reply: oneshot::Sender<bool>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub host: String,
    pub pid: u32,
    /// An ID that is unique to the worker process and stays the same across its sessions.
    pub instance: u64,
    pub local_rank: Option<u32>,
}

#[derive(Debug)]
pub enum Upload {
    Best {
        epoch: u32,
        weights: Blob,
    },
    Checkpoint {
        position: Position,
        state: StagedState,
    },
    Predictions(Predictions),
}
