//! Converts between protobuf messages and the training thread's types, so that the thread never sees
//! protobuf.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use proto::v1::coordinator_message::Message as Down;
use proto::v1::worker_message::Message as Up;
use proto::{MAX_WARNING, MAX_WARNINGS, v1};
use protocol::warning::{Warning, one_per_kind};
use protocol::{FailureKind, Precision, Report};
use settings::layout::Layout;
use settings::preprocessing::Preprocessing;
use worker_control::{Message, Order, Prepare, TrainError};

use crate::trainer::activity::Snapshot;
use crate::trainer::link::{Predictions, Scanned};
use crate::trainer::setup::{DeviceChoice, MicroBatch, Settings, Training, Transform};

/// Converts a coordinator's message for the session's state machine. Returns `None` for the messages that
/// the agent handles itself.
pub(super) fn message(down: Down) -> Result<Option<Message>, String> {
    Ok(Some(Message::Order(match down {
        Down::Registered(_) | Down::Standby(_) | Down::CheckLinks(_) => return Ok(None),
        Down::Shutdown(shutdown) => {
            let abort = shutdown.abort;
            return Ok(Some(Message::Shutdown { abort }));
        }
        Down::StepGrant(grant) => return Ok(Some(Message::Grant(grant.into()))),
        Down::Prepare(order) => Order::Prepare(Prepare {
            samples: order.samples,
            streams: order.streams,
            signatures: order.signatures,
            threads: order.threads,
            has_peers: order.has_peers,
        }),
        Down::Sign(order) => Order::Sign(order.samples),
        Down::Assignment(order) => Order::Assign(order.try_into()?),
        Down::ProbePlan(plan) => Order::Probe(plan.into()),
        Down::TimingPlan(plan) => Order::Time(plan.into()),
        Down::EpochPlan(order) => Order::Plan(Arc::new(order.try_into()?)),
        Down::EpochResult(result) => Order::EpochResult(result.into()),
        Down::AbortGeneration(order) => Order::AbortGeneration(order.generation),
        Down::SaveState(order) => Order::SaveState(order.try_into()?),
        Down::Finish(order) => Order::Finish(order.into()),
    })))
}

pub(super) fn settings(settings: v1::Settings) -> Result<Settings, String> {
    let precision = match settings.precision() {
        v1::Precision::Unspecified => None,
        v1::Precision::Fp32 => Some(Precision::Fp32),
        v1::Precision::Bf16 => Some(Precision::Bf16),
        v1::Precision::Fp16 => Some(Precision::Fp16),
    };
    if let Some(json) = &settings.architecture {
        // The settings and the trials refer to this model by name.
        models::Model::import(json)?;
    }
    let training: Training =
        settings::read(settings.training).map_err(|refused| refused.to_string())?;
    let preprocessing: Preprocessing =
        settings::read(settings.preprocessing).map_err(|refused| refused.to_string())?;
    let layout: Layout = settings::read(settings.layout).map_err(|refused| refused.to_string())?;
    let larger = training.augment.larger(preprocessing.image_size);
    let device = &settings.device;
    Ok(Settings {
        objective: layout.objective(),
        transform: Transform {
            preprocessing,
            larger,
        },
        pretrained: settings.pretrained,
        offered_weights: settings.offered_weights,
        device: DeviceChoice::from_str(device, false)
            .map_err(|_| format!("the coordinator sent an unknown device `{device}`"))?,
        seed: settings.seed,
        training,
        micro_batch: match settings.micro_batch {
            0 => MicroBatch::Auto,
            samples => MicroBatch::Samples(samples),
        },
        verify_every: settings.verify_every,
        collective_timeout: Duration::from_secs(settings.collective_timeout_seconds.into()),
        slice: settings.slice,
        neighbours: settings.neighbours.max(1),
        precision,
        known_files: settings.known_files,
        selects_model: settings.selects_model,
    })
}

/// Converts the error that ended the training thread to a failure report.
pub(super) fn failure(error: &TrainError) -> Report {
    let kind = match error {
        TrainError::Data(_) => FailureKind::Data,
        TrainError::Weights(_) => FailureKind::Weights,
        TrainError::Environment(_) => FailureKind::Environment,
        TrainError::OutOfMemory(_) => FailureKind::OutOfMemory,
        TrainError::Device(_) => FailureKind::Device,
        TrainError::Collective(_) => FailureKind::Collective,
        TrainError::NcclTimeout(_) => FailureKind::NcclTimeout,
        TrainError::Internal(_) => FailureKind::Internal,
    };
    let message = error.to_string();
    Report::Failed { kind, message }
}

/// Builds the `Scanned` messages with a worker's data set, device, retained state and warnings. A long file
/// list is split over several messages.
pub(super) fn scanned(scanned: Scanned, warnings: &[String], link_address: SocketAddr) -> Vec<Up> {
    let manifest = &scanned.manifest;
    let (mut parts, mut sent) = (Vec::new(), 0);
    let files = loop {
        let files = proto::file_entries(&manifest.files, sent);
        sent += files.len();
        if sent == manifest.files.len() {
            break files;
        }
        parts.push(v1::Scanned {
            files,
            continued: true,
            ..Default::default()
        });
    };
    parts.push(v1::Scanned {
        fingerprint: scanned.fingerprint,
        classes: manifest.classes.clone(),
        files,
        continued: false,
        device: scanned.device,
        native_bf16: scanned.native_bf16,
        unreliable_fp16: scanned.unreliable_fp16,
        gpu_uuid: scanned.gpu_uuid,
        processors: Some(scanned.processors.into()),
        locality: Some(scanned.locality.into()),
        link_address: link_address.to_string(),
        prepared: scanned.retained.prepared,
        retained: scanned.retained.retained.map(Into::into),
        best_epoch: scanned.retained.best,
        cache: scanned.cache,
        warnings: brief([warnings, &scanned.warnings, &manifest.remarks()].concat()),
        data_warnings: data_warnings(manifest.warnings.clone()),
    });
    parts.into_iter().map(Up::Scanned).collect()
}

/// Converts a report to its messages. Validation chunks with outputs precede their epoch's report one by one.
pub(super) fn report(mut report: Report) -> Vec<Up> {
    let mut parts = Vec::new();
    if let Report::EpochDone(epoch) = &mut report
        && epoch.validation.iter().any(|sum| !sum.outputs.is_empty())
    {
        let sums = epoch.validation.drain(..);
        parts.extend(sums.map(|sum| Up::ValidationPart(sum.into())));
    }
    parts.push(report.into());
    parts
}

/// Truncates the warnings to the number and length that the coordinator accepts.
fn brief(lines: Vec<String>) -> Vec<String> {
    let lines = lines.iter().take(MAX_WARNINGS);
    lines.map(|line| shortened(line)).collect()
}

fn data_warnings(warnings: Vec<Warning>) -> Vec<v1::Warning> {
    let warnings = one_per_kind(warnings).into_iter().take(MAX_WARNINGS);
    Vec::from_iter(warnings.map(|warning| warning.map_text(shortened).into()))
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_WARNING)].to_owned()
}

/// Builds a heartbeat from the training thread's current activity.
pub(super) fn heartbeat(now: &Snapshot, gpu: Option<protocol::GpuUsage>) -> Up {
    Up::Heartbeat(v1::Heartbeat {
        generation: now.generation,
        epoch: now.position.epoch,
        completed: now.position.completed,
        phase: v1::Phase::from(now.activity).into(),
        seconds: now.since.elapsed().as_secs_f64(),
        gpu: gpu.map(Into::into),
    })
}

pub(super) fn predictions(all: Predictions) -> v1::Predictions {
    let prediction = |one: crate::trainer::link::Prediction| v1::Prediction {
        sample: one.sample,
        predicted: one.class,
        probability: one.probability,
        pixels: one.pixels,
        plain: one.plain,
    };
    v1::Predictions {
        image_size: all.image_size,
        inputs: all.inputs,
        predictions: all.predictions.into_iter().map(prediction).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_as_short_as_the_coordinator_demands() {
        let sent = brief(vec![format!("x{}", "é".repeat(600)); 17]);
        assert_eq!((sent.len(), sent[0].len()), (16, 1023));
    }
}
