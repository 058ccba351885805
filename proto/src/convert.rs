//! Conversions between the `protocol` types and their protobuf messages. A missing or invalid field gives an
//! error that names it.

use std::time::Duration;

use protocol::signature::Signature;
use protocol::warning::{Warning, WarningKind};
use protocol::{
    Ablation, Activity, AspectRatios, Assignment, Backend, Checksum, Chunk, DataFile, Decoded,
    EpochPlan, EpochReport, EpochResult, FailureKind, Finish, GpuUsage, ImageSize, Link, Locality,
    NcclFeature, Origin, OutOfFold, OutputStats, Part, Phases, Position, Precision, Prepared,
    ProbePlan, Processors, Report, Reversals, SaveState, StateChecksum, StepGrant, StepReport,
    StepSeconds, Timing, TimingPlan, TrialScore, TrialSetup, ValidationSum,
};
use v1::worker_message::Message as Up;

use crate::v1;

/// Generates conversions for types whose field names match. Semicolons separate plain fields, nested messages,
/// repeated fields and a map.
macro_rules! same {
    ($($message:ident as $name:ident {
        $($plain:ident),+ $(; $($inner:ident),* $(; $($list:ident),+ $(; $map:ident)?)?)?
    })+) => { $(
        impl From<v1::$message> for $name {
            fn from(message: v1::$message) -> Self {
                Self {
                    $($plain: message.$plain,)+
                    $($($inner: message.$inner.unwrap_or_default().into(),)*
                    $($($list: message.$list.into_iter().map(Into::into).collect(),)+
                    $($map: message.$map.into_iter().collect(),)?)?)?
                }
            }
        }

        impl From<$name> for v1::$message {
            fn from(value: $name) -> Self {
                Self {
                    $($plain: value.$plain,)+
                    $($($inner: Some(value.$inner.into()),)*
                    $($($list: value.$list.into_iter().map(Into::into).collect(),)+
                    $($map: value.$map.into_iter().collect(),)?)?)?
                }
            }
        }
    )+ };
}

same! {
    Position as Position { epoch, completed }
    ValidationChunk as Chunk { index, samples, with_logits }
    Processors as Processors { machine, threads, cgroup, quota; ; ids }
    Locality as Locality {
        address, host_id, shm_device, p2p_disabled, shm_disabled, cumem_host_disabled, accessible_gpus
    }
    GpuUsage as GpuUsage { utilization, memory_used_bytes, memory_total_bytes, temperature_celsius }
    StepGrant as StepGrant { generation, epoch, granted }
    EpochResult as EpochResult {
        epoch, improved, validation_loss, temperature, known, unknown_below; ; output_stats
    }
    OutputStats as OutputStats { mean, std, threshold, margin }
    Ablation as Ablation { last_stage, hflip, vflip, affine }
    Reversals as Reversals { hflip, vflip, both_flips, rotation }
    ProbePlan as ProbePlan { generation, all_stages, symmetries, caches; setup }
    ImageSize as ImageSize { height, width }
    AspectRatios as AspectRatios { low, median, high }
    TrialSetup as TrialSetup { weights, is_letterboxed; image_size; train; training }
    TimingPlan as TimingPlan { generation, slice, batch, threads; image_size; trained_groups; training }
    Timing as Timing { gradient_bytes; slice, batch, link }
    StepSeconds as StepSeconds { passes, update }
    Link as Link { latency, bytes_per_second }
    Finish as Finish { generation, predict; ; test }
    StateChecksum as StateChecksum { generation, epoch, completed, checksum }
    ValidationSum as ValidationSum {
        chunk, skipped, losses, top5_correct, predicted, features, calibration, outputs; ; output_stats
    }
    PhaseSeconds as Phases { data_wait, forward_backward, allreduce_wait, optimizer, validation }
    StepReport as StepReport {
        generation, epoch, completed, loss_sum, samples, micro_batch, seconds; phases
    }
    OutOfFold as OutOfFold { samples; sum }
    EpochReport as EpochReport {
        generation, epoch, loss_sum, samples, skipped_steps; phases, out_of_fold; validation
    }
}

impl From<v1::OutOfFold> for Box<OutOfFold> {
    fn from(message: v1::OutOfFold) -> Self {
        Self::new(message.into())
    }
}

impl From<Box<OutOfFold>> for v1::OutOfFold {
    fn from(value: Box<OutOfFold>) -> Self {
        (*value).into()
    }
}

impl From<v1::FileEntry> for DataFile {
    fn from(message: v1::FileEntry) -> Self {
        Self {
            part: message.part().into(),
            path: message.path,
            size: message.size,
            label: message.label,
            targets: std::iter::zip(message.target_outputs, message.target_values).collect(),
            group: message.group,
            fold: message.fold.and_then(|fold| fold.try_into().ok()),
        }
    }
}

impl From<DataFile> for v1::FileEntry {
    fn from(file: DataFile) -> Self {
        let (target_outputs, target_values) = file.targets.iter().unzip();
        Self {
            path: file.path,
            size: file.size,
            label: file.label,
            target_outputs,
            target_values,
            group: file.group,
            fold: file.fold.map(Into::into),
            part: v1::Part::from(file.part).into(),
        }
    }
}

fn bad_to_wire(bad: Vec<(u32, String)>) -> Vec<v1::BadFile> {
    let file = |(sample, reason)| v1::BadFile { sample, reason };
    bad.into_iter().map(file).collect()
}

fn bad_from_wire(bad: Vec<v1::BadFile>) -> Vec<(u32, String)> {
    bad.into_iter()
        .map(|bad| (bad.sample, bad.reason))
        .collect()
}

fn checksums_to_wire(checksums: Vec<Option<Checksum>>) -> Vec<u64> {
    let number = |checksum: Option<Checksum>| checksum.map_or(0, u64::from);
    checksums.into_iter().map(number).collect()
}

fn signatures_to_wire(signatures: &[Option<Signature>]) -> Vec<Vec<u8>> {
    let bytes = |signature: &Option<Signature>| Some(signature.as_ref()?.bytes().to_vec());
    Vec::from_iter(signatures.iter().map(|it| bytes(it).unwrap_or_default()))
}

fn signatures_from_wire(signatures: &[Vec<u8>]) -> Vec<Option<Signature>> {
    Vec::from_iter(signatures.iter().map(|bytes| Signature::from_bytes(bytes)))
}

impl From<Report> for Up {
    fn from(report: Report) -> Self {
        match report {
            Report::Prepared(prepared) => Self::Prepared(v1::Prepared {
                bad: bad_to_wire(prepared.bad),
                checksums: checksums_to_wire(prepared.checksums),
                signatures: signatures_to_wire(&prepared.signatures),
                step_seconds: prepared.step.as_secs_f64(),
                original_width: prepared.original_size[0],
                original_height: prepared.original_size[1],
            }),
            Report::Decoded(decoded) => Self::Decoded(v1::Decoded {
                samples: decoded.samples,
                checksums: checksums_to_wire(decoded.checksums),
                bad: bad_to_wire(decoded.bad),
            }),
            Report::Signed(signatures) => Self::Signed(v1::Signed {
                signatures: signatures_to_wire(&signatures),
            }),
            Report::GroupReady { generation } => Self::GroupReady(v1::GroupReady { generation }),
            Report::Step(report) => Self::StepReport(report.into()),
            Report::Checksum(report) => Self::StateChecksum(report.into()),
            Report::EpochDone(report) => Self::EpochReport(report.into()),
            Report::GenerationAborted {
                generation,
                retained,
            } => Self::GenerationAborted(v1::GenerationAborted {
                generation,
                retained: retained.map(Into::into),
            }),
            Report::TrialEnded { generation, score } => Self::TrialEnded(v1::TrialEnded {
                generation,
                loss: score.loss,
                metric: score.metric,
                baseline_loss: score.baseline_loss,
                ablation: score.ablation.map(Into::into),
                reversals: score.reversals.map(Into::into),
                file_side: score.file_side,
                aspect_ratios: score.aspect_ratios.map(Into::into),
                images_per_second: score.images_per_second,
            }),
            Report::Timed { generation, timing } => Self::Timed(v1::Timed {
                generation,
                timing: Some(timing.into()),
            }),
            Report::Tested { generation, sum } => Self::Tested(v1::Tested {
                generation,
                sum: Some(sum.into()),
            }),
            Report::Finished { generation, tested } => {
                Self::Finished(v1::Finished { generation, tested })
            }
            Report::Failed { kind, message } => {
                let kind = v1::FailureKind::from(kind).into();
                Self::Failure(v1::Failure { kind, message })
            }
        }
    }
}

/// Fails, returning the message, if it is not a report from a training thread.
impl TryFrom<Up> for Report {
    type Error = Up;

    fn try_from(message: Up) -> Result<Self, Up> {
        Ok(match message {
            Up::Prepared(m) => Self::Prepared(Prepared {
                bad: bad_from_wire(m.bad),
                checksums: m.checksums.into_iter().map(Checksum::new).collect(),
                signatures: signatures_from_wire(&m.signatures),
                step: Duration::try_from_secs_f64(m.step_seconds).unwrap_or_default(),
                original_size: [m.original_width, m.original_height],
            }),
            Up::Decoded(m) => Self::Decoded(Decoded {
                samples: m.samples,
                checksums: m.checksums.into_iter().map(Checksum::new).collect(),
                bad: bad_from_wire(m.bad),
            }),
            Up::Signed(m) => Self::Signed(signatures_from_wire(&m.signatures)),
            Up::GroupReady(v1::GroupReady { generation }) => Self::GroupReady { generation },
            Up::StepReport(m) => Self::Step(m.into()),
            Up::StateChecksum(m) => Self::Checksum(m.into()),
            Up::EpochReport(m) => Self::EpochDone(m.into()),
            Up::GenerationAborted(m) => Self::GenerationAborted {
                generation: m.generation,
                retained: m.retained.map(Into::into),
            },
            Up::TrialEnded(m) => Self::TrialEnded {
                generation: m.generation,
                score: TrialScore {
                    loss: m.loss,
                    metric: m.metric,
                    baseline_loss: m.baseline_loss,
                    ablation: m.ablation.map(Into::into),
                    reversals: m.reversals.map(Into::into),
                    file_side: m.file_side,
                    aspect_ratios: m.aspect_ratios.map(Into::into),
                    images_per_second: m.images_per_second,
                },
            },
            Up::Timed(m) => Self::Timed {
                generation: m.generation,
                timing: m.timing.unwrap_or_default().into(),
            },
            Up::Tested(m) => Self::Tested {
                generation: m.generation,
                sum: m.sum.unwrap_or_default().into(),
            },
            Up::Finished(m) => Self::Finished {
                generation: m.generation,
                tested: m.tested,
            },
            Up::Failure(m) => Self::Failed {
                kind: m.kind().into(),
                message: m.message,
            },
            other => return Err(other),
        })
    }
}

/// Generates conversions for enums whose variant names match, except for one fallback that also covers
/// unknown values.
macro_rules! same_values {
    ($($name:ident { $($value:ident),+ } else $other:ident as $sent:ident)+) => { $(
        impl From<v1::$name> for $name {
            fn from(message: v1::$name) -> Self {
                match message {
                    $(v1::$name::$value => Self::$value,)+
                    _ => Self::$other,
                }
            }
        }

        impl From<$name> for v1::$name {
            fn from(value: $name) -> Self {
                match value {
                    $($name::$value => Self::$value,)+
                    $name::$other => Self::$sent,
                }
            }
        }
    )+ };
}

same_values! {
    Part { Train, Validation, Test } else Any as Unspecified
    FailureKind { Data, Weights, Environment, OutOfMemory, Device, Collective, NcclTimeout } else Internal as Internal
}

impl From<v1::NcclFeature> for Option<NcclFeature> {
    fn from(message: v1::NcclFeature) -> Self {
        match message {
            v1::NcclFeature::Unspecified => None,
            v1::NcclFeature::P2p => Some(NcclFeature::P2p),
            v1::NcclFeature::CumemHost => Some(NcclFeature::CumemHost),
        }
    }
}

impl From<NcclFeature> for v1::NcclFeature {
    fn from(feature: NcclFeature) -> Self {
        match feature {
            NcclFeature::P2p => Self::P2p,
            NcclFeature::CumemHost => Self::CumemHost,
        }
    }
}

impl From<v1::Phase> for Activity {
    fn from(phase: v1::Phase) -> Self {
        match phase {
            v1::Phase::Unspecified => Self::Idle,
            v1::Phase::DataWait => Self::DataWait,
            v1::Phase::Forward => Self::Forward,
            v1::Phase::Backward => Self::Backward,
            v1::Phase::Optimizer => Self::Optimizer,
            v1::Phase::Validation => Self::Validation,
            v1::Phase::Forming => Self::Forming,
            v1::Phase::Preparing => Self::Preparing,
        }
    }
}

impl From<Activity> for v1::Phase {
    fn from(activity: Activity) -> Self {
        match activity {
            // The coordinator tracks startup and uploads itself, so they need no phase on the wire.
            Activity::Idle | Activity::Starting | Activity::Uploading => Self::Unspecified,
            Activity::Preparing => Self::Preparing,
            Activity::Forming => Self::Forming,
            Activity::DataWait => Self::DataWait,
            Activity::Forward => Self::Forward,
            Activity::Backward => Self::Backward,
            Activity::Optimizer => Self::Optimizer,
            Activity::Validation => Self::Validation,
        }
    }
}

impl From<SaveState> for v1::SaveState {
    fn from(what: SaveState) -> Self {
        let what = match what {
            SaveState::Best(epoch) => v1::save_state::What::Best(epoch),
            SaveState::Checkpoint => v1::save_state::What::Checkpoint(v1::WholeState {}),
        };
        Self { what: Some(what) }
    }
}

impl TryFrom<v1::SaveState> for SaveState {
    type Error = String;

    fn try_from(message: v1::SaveState) -> Result<Self, String> {
        match message.what {
            Some(v1::save_state::What::Best(epoch)) => Ok(Self::Best(epoch)),
            Some(v1::save_state::What::Checkpoint(_)) => Ok(Self::Checkpoint),
            None => Err("SaveState names no state".to_owned()),
        }
    }
}

impl From<Assignment> for v1::Assignment {
    fn from(assignment: Assignment) -> Self {
        let pairs = assignment.duplicates.into_iter();
        Self {
            generation: assignment.generation,
            rank: assignment.rank,
            world_size: assignment.world_size,
            store: assignment.store,
            backend: match assignment.backend {
                Backend::Nccl => v1::Backend::Nccl,
                Backend::Gloo => v1::Backend::Gloo,
            }
            .into(),
            precision: match assignment.precision {
                Precision::Bf16 => v1::Precision::Bf16,
                Precision::Fp16 => v1::Precision::Fp16,
                Precision::Fp32 => v1::Precision::Fp32,
            }
            .into(),
            origin: match assignment.origin {
                Origin::Fresh => v1::Origin::Fresh,
                Origin::Retained => v1::Origin::Retained,
                Origin::Checkpoint => v1::Origin::Checkpoint,
            }
            .into(),
            source: assignment.source,
            position: Some(assignment.position.into()),
            threads: assignment.threads,
            duplicates: pairs.flat_map(<[u32; 2]>::from).collect(),
            fine_tuned: assignment.fine_tuned,
        }
    }
}

impl TryFrom<v1::Assignment> for Assignment {
    type Error = String;

    fn try_from(message: v1::Assignment) -> Result<Self, String> {
        let unknown = |what: &str| format!("Assignment has an unknown {what}");
        Ok(Self {
            generation: message.generation,
            rank: message.rank,
            world_size: message.world_size,
            backend: match message.backend() {
                v1::Backend::Gloo => Backend::Gloo,
                v1::Backend::Nccl => Backend::Nccl,
                v1::Backend::Unspecified => return Err(unknown("backend")),
            },
            precision: match message.precision() {
                v1::Precision::Fp32 => Precision::Fp32,
                v1::Precision::Bf16 => Precision::Bf16,
                v1::Precision::Fp16 => Precision::Fp16,
                v1::Precision::Unspecified => return Err(unknown("precision")),
            },
            origin: match message.origin() {
                v1::Origin::Fresh => Origin::Fresh,
                v1::Origin::Retained => Origin::Retained,
                v1::Origin::Checkpoint => Origin::Checkpoint,
                v1::Origin::Unspecified => return Err(unknown("origin")),
            },
            source: message.source,
            position: message.position.unwrap_or_default().into(),
            store: message.store,
            duplicates: Vec::from_iter(
                message
                    .duplicates
                    .as_chunks()
                    .0
                    .iter()
                    .map(|&[a, b]| (a, b)),
            ),
            fine_tuned: message.fine_tuned,
            threads: message.threads,
        })
    }
}

impl From<EpochPlan> for v1::EpochPlan {
    fn from(plan: EpochPlan) -> Self {
        let lr = |(group, lr): (&str, f64)| v1::GroupLr {
            group: group.to_owned(),
            lr,
        };
        Self {
            generation: plan.generation,
            epoch: plan.epoch,
            completed: plan.completed,
            samples: plan.samples,
            local_counts: plan.local_counts,
            global_counts: plan.global_counts,
            neighbours: plan.neighbours,
            lrs: plan.lrs.iter().map(lr).collect(),
            lr_factors: plan.lr_factors,
            class_weights: plan.class_weights,
            batch_weights: plan.batch_weights,
            batch_norm_samples: plan.batch_norm_samples,
            adaptation_samples: plan.adaptation_samples,
            omits_hflip: plan.omitted_flips[0],
            omits_vflip: plan.omitted_flips[1],
            validation: plan.validation.into_iter().map(Into::into).collect(),
            granted: plan.granted,
        }
    }
}

impl TryFrom<v1::EpochPlan> for EpochPlan {
    type Error = String;

    fn try_from(plan: v1::EpochPlan) -> Result<Self, String> {
        let lrs = plan
            .lrs
            .into_iter()
            .map(|rate| (rate.group, rate.lr))
            .collect();
        let steps = plan.local_counts.len();
        let samples: u64 = plan.local_counts.iter().map(|n| u64::from(*n)).sum();
        let mut counts = plan.local_counts.iter().zip(&plan.global_counts);
        let is_weighted = !plan.class_weights.is_empty();
        let weights = if is_weighted { steps } else { 0 };
        let wrong = plan.global_counts.len() != steps
            || plan.neighbours.len() != steps
            || plan.lr_factors.len() != steps
            || plan.samples.len() as u64 != samples
            || counts.any(|(local, global)| local > global)
            || plan.batch_weights.len() != weights
            || u32::try_from(steps).is_ok_and(|steps| plan.completed.checked_add(steps).is_none());
        if wrong {
            return Err("EpochPlan has counts that do not add up".to_owned());
        }
        Ok(Self {
            generation: plan.generation,
            epoch: plan.epoch,
            completed: plan.completed,
            samples: plan.samples,
            local_counts: plan.local_counts,
            global_counts: plan.global_counts,
            neighbours: plan.neighbours,
            lrs,
            lr_factors: plan.lr_factors,
            class_weights: plan.class_weights,
            batch_weights: plan.batch_weights,
            batch_norm_samples: plan.batch_norm_samples,
            adaptation_samples: plan.adaptation_samples,
            omitted_flips: [plan.omits_hflip, plan.omits_vflip],
            validation: plan.validation.into_iter().map(Into::into).collect(),
            granted: plan.granted,
        })
    }
}

impl From<Warning> for v1::Warning {
    fn from(warning: Warning) -> Self {
        Self {
            kind: warning.kind.to_string(),
            cause: warning.cause,
            count: warning.count.map(|count| count as u64),
            total: warning.total.map(|total| total as u64),
            remedy: warning.remedy,
        }
    }
}

impl From<v1::Warning> for Warning {
    fn from(message: v1::Warning) -> Self {
        Self {
            kind: WarningKind::named(&message.kind),
            cause: message.cause,
            count: message.count.map(|count| count as usize),
            total: message.total.map(|total| total as usize),
            remedy: message.remedy,
        }
    }
}
