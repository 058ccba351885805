//! The journal's event types, and their conversion from the facts that the core publishes.

use std::time::SystemTime;

use coordinator_core::Fact;
use coordinator_core::event::{
    FailureKind, Location, LossCause, MemberInfo, NcclFeature, Outcome, Position, Ranked, RunError,
    StopReason, is_retryable,
};
use coordinator_core::search::TrialResult;
use coordinator_core::warning::Warning;
use serde::{Deserialize, Deserializer, Serialize};

use super::clock::rfc3339;
use super::trial::{DecisionRecord, TrialRecord};

/// A line of `events.jsonl`: an event with its timestamp.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JournalLine {
    pub time: String,
    #[serde(flatten)]
    pub entry: JournalEntry,
}

impl JournalLine {
    pub fn now(entry: JournalEntry) -> Self {
        Self {
            time: rfc3339(SystemTime::now()),
            entry,
        }
    }
}

/// An event in the journal. `docs/reference/run-directory.md` describes those that other programs read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum JournalEntry {
    Started {
        run_id: String,
        workers: usize,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        version: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        format: Option<u32>,
    },
    Resumed {
        #[serde(flatten, with = "PositionFields")]
        position: Position,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        changed: Vec<String>,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        version: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        format: Option<u32>,
    },
    Formed {
        generation: u64,
        world_size: usize,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        workers: Vec<(u64, String)>,
    },
    Joined {
        worker: u64,
        host: String,
        local_rank: Option<u32>,
    },
    Lost {
        who: String,
        rank: Option<u32>,
        local_rank: Option<u32>,
        when: String,
        cause: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        kind: String,
        /// The kind of the error that the worker has reported, if it has.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        failure: String,
    },
    /// A local worker's process has ended.
    Exited {
        local_rank: u32,
        how: String,
    },
    Recovered {
        generation: u64,
        world_size: usize,
        #[serde(flatten, with = "PositionFields")]
        position: Position,
        #[serde(deserialize_with = "number_or_null")]
        seconds: f64,
        steps_lost: u32,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        cause: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        broken: String,
    },
    /// `--model auto` has chosen the candidate with the lowest loss.
    ModelSelected {
        model: String,
        samples: usize,
        candidates: Vec<CandidateScore>,
    },
    /// The images of the trials, by their line in `files.jsonl`.
    TrialSample {
        train: Vec<u32>,
        validation: Vec<u32>,
    },
    /// Something casts doubt on the run's results.
    Warning(#[serde(serialize_with = "super::warning::serialize")] Warning),
    Trial(TrialRecord),
    RecipeChosen(DecisionRecord),
    /// A coordinator has started or resumed a study.
    Study {
        candidates: usize,
        workers_per_candidate: usize,
    },
    /// A candidate has `started`, `finished`, `failed` or `won`.
    Candidate {
        number: usize,
        state: String,
        text: String,
    },
    /// The ranks have timed their steps. `network` describes the result if they are on several machines.
    Timed {
        one_worker_images_per_second: f64,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        network: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        fastest_machine: String,
    },
    /// Each rank gets this many `samples` of a batch, with the expected `gain`.
    Rebalanced {
        epoch: u32,
        samples: Vec<u32>,
        seconds_per_sample: Vec<f64>,
        gain: f64,
    },
    Left {
        who: String,
    },
    Stalled {
        line: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        worker: Option<u64>,
    },
    /// The `worker` gets no rank while the link from the address `from` to the address `to` is broken.
    LeftOut {
        worker: u64,
        from: String,
        to: String,
        line: String,
    },
    /// The `host` is refused for its `losses` of workers within `seconds`.
    Quarantined {
        host: String,
        losses: u32,
        seconds: u64,
    },
    /// The workers of these hosts restart with `NCCL_P2P_DISABLE=1`. The `cause` is `hang` or `disagreement`.
    WithoutP2p {
        hosts: Vec<String>,
        cause: String,
    },
    /// The workers of these hosts restart with `NCCL_CUMEM_HOST_ENABLE=0`. The `cause` is `error` or `disagreement`.
    WithoutCumemHost {
        hosts: Vec<String>,
        cause: String,
    },
    /// The ranks in `who` have another checksum than the `agreeing` ones.
    StatesDiffer {
        #[serde(flatten, with = "PositionFields")]
        position: Position,
        who: Vec<String>,
        agreeing: usize,
    },
    Checkpoint {
        #[serde(flatten, with = "PositionFields")]
        position: Position,
        bytes: u64,
        #[serde(deserialize_with = "number_or_null")]
        seconds: f64,
    },
    CorruptCheckpoint {
        reason: String,
    },
    Ended {
        reason: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        kind: String,
        ok: bool,
        retryable: bool,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Position")]
struct PositionFields {
    epoch: u32,
    completed: u32,
}

/// The linear probe results of one candidate model of `--model auto`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CandidateScore {
    pub model: String,
    #[serde(deserialize_with = "number_or_null")]
    pub loss: f64,
    /// The objective's headline metric.
    #[serde(rename = "accuracy", deserialize_with = "number_or_null")]
    pub metric: f64,
    pub images_per_second: f64,
}

impl From<&TrialResult> for CandidateScore {
    fn from(TrialResult { trial, score }: &TrialResult) -> Self {
        Self {
            model: trial.choice.model.clone(),
            loss: score.loss,
            metric: score.metric,
            images_per_second: score.images_per_second,
        }
    }
}

impl JournalEntry {
    fn without(feature: NcclFeature, hosts: Vec<String>, cause: String) -> Self {
        match feature {
            NcclFeature::P2p => Self::WithoutP2p { hosts, cause },
            NcclFeature::CumemHost => Self::WithoutCumemHost { hosts, cause },
        }
    }

    /// Converts a fact to a journal event. Returns `None` for facts that the journal does not record.
    pub fn of(fact: &Fact) -> Option<Self> {
        Some(match fact {
            Fact::Joined { member, .. } => Self::Joined {
                worker: member.worker.0,
                host: member.host.clone(),
                local_rank: member.local_rank,
            },
            Fact::Lost {
                member,
                location,
                cause,
            } => lost(member, *location, cause),
            Fact::Exited { local_rank, status } => Self::Exited {
                local_rank: *local_rank,
                how: status.to_string(),
            },
            Fact::Left { member } => Self::Left {
                who: member.to_string(),
            },
            Fact::WithoutNcclFeature {
                feature,
                hosts,
                cause,
                ..
            } => Self::without(*feature, hosts.clone(), cause.label().to_owned()),
            Fact::HostQuarantined {
                host,
                losses,
                within,
            } => Self::Quarantined {
                host: host.clone(),
                losses: *losses,
                seconds: within.as_secs(),
            },
            Fact::StatesDiffer {
                position,
                members,
                agreeing,
            } => Self::StatesDiffer {
                position: *position,
                who: members.iter().map(ToString::to_string).collect(),
                agreeing: *agreeing,
            },
            Fact::LeftOut { member, link } => Self::LeftOut {
                worker: member.worker.0,
                from: link.source_ip.to_string(),
                to: link.destination.to_string(),
                line: format!("{member}, until its link works: {link}"),
            },
            Fact::Stalled(report) => Self::Stalled {
                line: report.to_string(),
                worker: Some(report.member.worker.0),
            },
            Fact::GroupFormed {
                generation, ranks, ..
            } => Self::Formed {
                generation: *generation,
                world_size: ranks.len(),
                workers: ranks.iter().map(place).collect(),
            },
            _ => return Self::of_decision(fact),
        })
    }

    /// Converts a fact about a recovery, an automatic choice, rebalancing or a warning to a journal event.
    fn of_decision(fact: &Fact) -> Option<Self> {
        Some(match fact {
            Fact::Recovered {
                generation,
                position,
                world_size,
                seconds,
                steps_lost,
                cause,
                broken,
            } => Self::Recovered {
                generation: *generation,
                world_size: *world_size,
                position: *position,
                seconds: *seconds,
                steps_lost: *steps_lost,
                cause: cause.label().to_owned(),
                broken: broken.as_ref().map(ToString::to_string).unwrap_or_default(),
            },
            Fact::ModelSelected {
                model,
                samples,
                candidates,
            } => Self::ModelSelected {
                model: model.clone(),
                samples: *samples,
                candidates: candidates.iter().map(Into::into).collect(),
            },
            Fact::TrialSample(sample) => Self::TrialSample {
                train: sample.train.clone(),
                validation: sample.validation.clone(),
            },
            Fact::Timed {
                one_worker_images_per_second,
                network_choice,
                fastest_machine,
            } => Self::Timed {
                fastest_machine: fastest_machine.clone(),
                one_worker_images_per_second: *one_worker_images_per_second,
                network: network_choice
                    .map(|choice| choice.to_string())
                    .unwrap_or_default(),
            },
            Fact::TrialEnded(result) => Self::Trial(result.into()),
            Fact::RecipeChosen(decision) => Self::RecipeChosen(decision.into()),
            Fact::Rebalanced { epoch, change } => Self::Rebalanced {
                epoch: *epoch,
                samples: change.samples.clone(),
                seconds_per_sample: change.seconds_per_sample.clone(),
                gain: change.gain,
            },
            _ => Self::Warning(fact.warning()?),
        })
    }

    pub fn ended(outcome: &Outcome) -> Self {
        let (reason, kind) = match outcome {
            Ok(reason) => (reason.label().to_owned(), ""),
            Err(error) => (error.to_string(), kind(error)),
        };
        Self::Ended {
            reason,
            kind: kind.to_owned(),
            ok: !matches!(outcome, Ok(StopReason::NonFiniteLoss) | Err(_)),
            retryable: is_retryable(outcome),
        }
    }
}

/// Constructors of minimal events for tests.
#[cfg(test)]
impl JournalEntry {
    pub(crate) fn a_start() -> Self {
        serde_json::from_str(r#"{"event":"started","run_id":"a","workers":1}"#).unwrap()
    }

    pub(crate) fn a_resume() -> Self {
        serde_json::from_str(r#"{"event":"resumed","epoch":1,"completed":0}"#).unwrap()
    }

    pub(crate) fn an_end(reason: &str, ok: bool) -> Self {
        let end =
            serde_json::json!({"event": "ended", "reason": reason, "ok": ok, "retryable": false});
        serde_json::from_value(end).unwrap()
    }
}

/// Returns the machine-readable category of `error`.
fn kind(error: &RunError) -> &'static str {
    match error {
        RunError::Data(_) => "data",
        RunError::Weights(_) => "weights",
        RunError::Environment(_) => "environment",
        RunError::ExitedEarly { .. } => "exited_early",
        RunError::TooFewWorkers { .. } | RunError::StartTimeout { .. } => "too_few_workers",
        RunError::GroupsFailing { .. } => "groups_failing",
        RunError::BestWeightsLost { .. } | RunError::BestWeightsAbsent { .. } => {
            "best_weights_lost"
        }
        RunError::TestIncomplete { .. } => "test_incomplete",
        RunError::RunDirectory(_) => "run_directory",
        RunError::WorkerDefect { .. } => "worker_defect",
        RunError::InconsistentEpoch { .. } => "inconsistent_epoch",
    }
}

fn lost(member: &MemberInfo, location: Location, cause: &LossCause) -> JournalEntry {
    JournalEntry::Lost {
        who: member.to_string(),
        rank: member.rank,
        local_rank: member.local_rank,
        when: location.to_string(),
        cause: cause.to_string(),
        kind: cause.label().to_owned(),
        failure: match cause {
            LossCause::Reported { kind, .. } => failure_label(*kind).to_owned(),
            _ => String::new(),
        },
    }
}

fn failure_label(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Data => "data",
        FailureKind::Weights => "weights",
        FailureKind::Environment | FailureKind::OutOfMemory => "environment",
        FailureKind::Device => "device",
        FailureKind::Collective | FailureKind::NcclTimeout => "collective",
        FailureKind::Internal => "internal",
    }
}

/// Returns a rank's worker ID and device: `cpu`, or the GPU's index in that process followed by its UUID.
fn place(rank: &Ranked) -> (u64, String) {
    let device = match rank.gpu_uuid.as_str() {
        "" => rank.device.clone(),
        gpu => format!("{} {gpu}", rank.device),
    };
    (rank.worker.0, device)
}

/// Deserializes a number, reading `null` as NaN. Non-finite numbers are written to JSON as `null`.
pub(crate) fn number_or_null<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or(f64::NAN))
}
