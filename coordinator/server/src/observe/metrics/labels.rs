//! The values of the metric labels. Each set is fixed, which bounds the cardinality.

use coordinator_core::event::{Outcome, RunError, StopReason};
use serde::Serialize;
use tonic::Code;

macro_rules! labels {
    ($(#[$outer:meta])* $name:ident { $($(#[$inner:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$outer])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
        pub enum $name { $($(#[$inner])* #[serde(rename = $word)] $variant,)+ }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            pub fn label(self) -> &'static str {
                match self { $(Self::$variant => $word,)+ }
            }
        }
    };
}

labels! {
    /// The state of a run, which is the `state` label of `finetune_run_state`.
    #[derive(Default)]
    RunState {
        /// The run is waiting for workers.
        #[default]
        Waiting = "waiting",
        Preparing = "preparing",
        Training = "training",
        Validating = "validating",
        /// Training has stopped, and the results are being written.
        Finishing = "finishing",
        Finished = "finished",
        Failed = "failed",
    }
}
labels! {
    /// The state of a worker, which is the `state` label of `finetune_workers`.
    WorkerState {
        Expected = "expected",
        Joined = "joined",
        /// The worker is alive and a member of the current process group.
        Healthy = "healthy",
        /// The worker was lost, and has neither rejoined nor been replaced.
        Lost = "lost",
    }
}
labels! {
    /// A method of the gRPC service `trainer.v1.Trainer`, which is the `grpc_method` label.
    Method {
        Session = "Session",
        Upload = "Upload",
        Download = "Download",
        ListImages = "ListImages",
        GetImages = "GetImages",
        Other = "other",
    }
}

impl Method {
    pub fn service(self) -> &'static str {
        match self {
            Self::Other => "other",
            _ => "trainer.v1.Trainer",
        }
    }

    pub fn kind(self) -> &'static str {
        match self {
            Self::Session => "bidi_stream",
            Self::Upload => "client_stream",
            Self::Download | Self::GetImages => "server_stream",
            Self::ListImages | Self::Other => "unary",
        }
    }
}

/// Returns the `grpc_code` label for a status code, spelled as in the standard gRPC server metrics.
pub(super) fn code_label(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        other => format!("{other:?}"),
    }
}

/// The values of the `reason` label of `finetune_stop_reason_info`: the core's stop reasons, and
/// `worker_lost` for a run with too few workers left.
pub const STOP_LABELS: [&str; 6] = [
    StopReason::Patience.label(),
    StopReason::MaxEpochs.label(),
    StopReason::MaxTime.label(),
    StopReason::NonFiniteLoss.label(),
    StopReason::Interrupted.label(),
    WORKER_LOST,
];

pub const WORKER_LOST: &str = "worker_lost";

/// Returns the entry of [`STOP_LABELS`] for an outcome, or `None` for an error other than the loss of
/// workers.
pub fn stop_label(outcome: &Outcome) -> Option<&'static str> {
    match outcome {
        Ok(reason) => Some(reason.label()),
        Err(
            RunError::TooFewWorkers { .. }
            | RunError::StartTimeout { .. }
            | RunError::GroupsFailing { .. },
        ) => Some(WORKER_LOST),
        Err(_) => None,
    }
}
