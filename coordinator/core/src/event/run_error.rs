//! The errors with which a run can fail.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{DataError, EnvironmentError, Loss, MemberInfo, ProcessStatus, Span, StopReason};
use crate::words::{count, list};

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Data(#[from] DataError),
    /// A worker reported that it cannot load the pretrained weights.
    #[error("{0}")]
    Weights(String),
    #[error(transparent)]
    Environment(#[from] EnvironmentError),
    /// A local worker's process exited before it joined, and before training had started.
    #[error("local worker {local_rank} {status} before it joined")]
    ExitedEarly {
        local_rank: u32,
        status: ProcessStatus,
    },
    /// Too few workers are left, and no replacement is expected.
    #[error(
        "{ready} of {} left; no replacement pending{}",
        count(*.required, "required worker"),
        last_failure(.last.as_deref())
    )]
    TooFewWorkers {
        ready: usize,
        /// The value of `--min-workers`.
        required: usize,
        last: Option<Box<Loss>>,
    },
    /// The workers that training needs in order to start did not all join in time.
    #[error(
        "{} of {} joined within {flag} {} s{}; check --workers and the logs of the missing workers{}",
        .hosts.values().sum::<usize>(),
        count(*.required, "worker"),
        .timeout.as_secs(),
        by_host(.hosts),
        last_failure(.last.as_deref())
    )]
    StartTimeout {
        /// The number of workers that are present on each host.
        hosts: BTreeMap<String, usize>,
        required: usize,
        /// The setting that has ended the wait, and its value.
        flag: &'static str,
        timeout: Duration,
        last: Option<Box<Loss>>,
    },
    /// Several process groups in a row broke, although their members are alive.
    #[error(
        "{groups} process groups in a row broke before they completed a step, as with a wrong MTU; last failure: {last}{}",
        .p2p.advice()
    )]
    GroupsFailing {
        groups: u32,
        last: Box<Loss>,
        p2p: P2pUse,
    },
    /// The best weights did not arrive within the grace period of an interrupt.
    #[error(
        "the best weights (epoch {epoch}) did not arrive within --grace {} s; continue with \
         --resume, and a longer --grace if the network is slow",
        .grace.as_secs()
    )]
    BestWeightsLost { epoch: u32, grace: Duration },
    /// The run was interrupted while no worker held the best weights, whose epoch has to be trained again.
    #[error(
        "interrupted while no worker had the best weights (epoch {epoch}); continue with --resume \
         to train that epoch again"
    )]
    BestWeightsAbsent { epoch: u32 },
    /// Training is complete, but no worker is left that can evaluate the test set.
    #[error(
        "the best weights are saved, but no worker could evaluate the test set; see the workers' logs, and \
         continue with --resume{}",
        last_failure(.last.as_deref())
    )]
    TestIncomplete { last: Option<Box<Loss>> },
    /// The run directory cannot be written. Holds the error message.
    #[error("{0}")]
    RunDirectory(String),
    /// A worker had an internal error before training had started.
    #[error("{member}: {message}")]
    WorkerDefect { member: MemberInfo, message: String },
    /// The ranks' reports do not cover every step and validation sample of the epoch exactly once.
    #[error(
        "epoch {epoch} validated {validated} of {expected} samples; its steps: {}",
        list(.ledger)
    )]
    InconsistentEpoch {
        epoch: u32,
        validated: u64,
        expected: u64,
        ledger: Vec<Span>,
    },
}

/// The part that NCCL's peer-to-peer transfers have played in a process group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum P2pUse {
    /// The group does not use them, they have worked, or its failure has another known cause.
    Irrelevant,
    /// They have not carried a step yet.
    Untried,
    GivenUp,
}

impl P2pUse {
    fn advice(self) -> &'static str {
        match self {
            Self::Irrelevant => "",
            Self::Untried => {
                "; if the GPUs of a machine cannot reach each other, set NCCL_P2P_DISABLE=1 for its workers"
            }
            Self::GivenUp => {
                "; NCCL_P2P_DISABLE=1 did not help, so set NCCL_DEBUG=INFO for the workers and read their logs"
            }
        }
    }
}

fn last_failure(last: Option<&Loss>) -> String {
    last.map_or_else(String::new, |last| format!("; last failure: {last}"))
}

fn by_host(hosts: &BTreeMap<String, usize>) -> String {
    if hosts.is_empty() {
        return String::new();
    }
    let counts = hosts
        .iter()
        .map(|(host, workers)| format!("{workers} on {host}"));
    format!(" ({})", Vec::from_iter(counts).join(", "))
}

impl RunError {
    /// Returns the local rank of the worker process that caused the failure, if there is one.
    pub fn local_rank(&self) -> Option<u32> {
        match self {
            Self::TooFewWorkers { last, .. } | Self::TestIncomplete { last } => {
                last.as_ref()?.local_rank()
            }
            Self::GroupsFailing { last, .. } => last.local_rank(),
            Self::ExitedEarly { local_rank, .. } => Some(*local_rank),
            Self::WorkerDefect { member, .. } => member.local_rank,
            _ => None,
        }
    }

    /// Returns whether the message already includes the exit status of the worker process that caused the
    /// failure.
    pub fn tells_exit(&self) -> bool {
        match self {
            Self::TooFewWorkers { last, .. } | Self::TestIncomplete { last } => {
                last.as_ref().is_some_and(|last| last.tells_exit())
            }
            Self::GroupsFailing { last, .. } => last.tells_exit(),
            Self::ExitedEarly { .. } => true,
            _ => false,
        }
    }
}

pub type Outcome = Result<StopReason, RunError>;

/// Returns whether a run with this outcome may succeed if it is resumed without any change.
pub fn is_retryable(outcome: &Outcome) -> bool {
    match outcome {
        Ok(reason) => *reason == StopReason::Interrupted,
        Err(error) => match error {
            RunError::TooFewWorkers { .. }
            | RunError::StartTimeout { .. }
            | RunError::GroupsFailing { .. }
            | RunError::TestIncomplete { .. }
            | RunError::BestWeightsLost { .. }
            | RunError::BestWeightsAbsent { .. } => true,
            // A process that was killed may succeed next time. A process that exited on its own would do so
            // again.
            RunError::ExitedEarly { status, .. } => matches!(status, ProcessStatus::Signal(_)),
            RunError::Data(_)
            | RunError::Weights(_)
            | RunError::Environment(_)
            | RunError::RunDirectory(_)
            | RunError::WorkerDefect { .. }
            | RunError::InconsistentEpoch { .. } => false,
        },
    }
}
