//! Converts worker messages to core events, and uploaded predictions to driver inputs.

use coordinator_core::Event;
use coordinator_core::event::{Heartbeat, Position, Report, RetainedState, Scan, WorkerId};
use prost::Message;
use proto::v1;
use tonic::Status;
use v1::worker_message::Message as Up;

use crate::observe::{Prediction, Predictions};
use crate::runtime::input::{Registration, Upload};

/// Converts a worker's message to a core event. Returns `None` for `Register`, which is valid only as the
/// first message.
pub fn event(worker: WorkerId, host: &str, message: Up) -> Option<Event> {
    Some(match message {
        Up::Register(_) => return None,
        Up::Scanned(m) => Event::Scanned {
            worker,
            scan: Box::new(scan(m)),
        },
        Up::Preparing(m) => Event::Preparing {
            worker,
            done: m.done,
        },
        Up::StoreListening(m) => Event::StoreListening {
            worker,
            generation: m.generation,
            address: match m.host.as_str() {
                "" => format!("{host}:{}", m.port),
                given => format!("{given}:{}", m.port),
            },
        },
        Up::LinksChecked(m) => Event::LinksChecked {
            worker,
            reached: Vec::from_iter(m.reached.into_iter().map(|(id, is)| (WorkerId(id), is))),
        },
        Up::Draining(_) => Event::Draining { worker },
        Up::Heartbeat(m) => Event::Heartbeat {
            worker,
            heartbeat: heartbeat(m),
        },
        report => Event::Reported(worker, Report::try_from(report).ok()?),
    })
}

fn scan(m: v1::Scanned) -> Scan {
    let files = m.files.into_iter();
    Scan {
        fingerprint: m.fingerprint,
        classes: m.classes,
        files: files.map(Into::into).collect(),
        on_gpu: m.device.starts_with("cuda"),
        device: m.device,
        native_bf16: m.native_bf16,
        unreliable_fp16: m.unreliable_fp16,
        gpu_uuid: m.gpu_uuid,
        processors: m.processors.unwrap_or_default().into(),
        locality: m.locality.unwrap_or_default().into(),
        link_address: m.link_address.parse().ok(),
        cache: m.cache,
        state: RetainedState {
            prepared: m.prepared,
            retained: m.retained.map(Into::into),
            best: m.best_epoch,
        },
        warnings: m.warnings,
        data_warnings: m.data_warnings.into_iter().map(Into::into).collect(),
    }
}

fn heartbeat(m: v1::Heartbeat) -> Heartbeat {
    Heartbeat {
        generation: m.generation,
        position: Position {
            epoch: m.epoch,
            completed: m.completed,
        },
        activity: m.phase().into(),
        seconds: m.seconds,
        gpu: m.gpu.map(Into::into),
    }
}

pub fn registration(register: v1::Register) -> Registration {
    Registration {
        host: register.host,
        pid: register.pid,
        instance: register.instance,
        local_rank: register.local_rank,
    }
}

pub fn predictions(bytes: &[u8]) -> Result<Upload, Status> {
    let decoded = v1::Predictions::decode(bytes)
        .map_err(|error| Status::invalid_argument(format!("cannot decode predictions: {error}")))?;
    let prediction = |prediction: v1::Prediction| Prediction {
        sample: prediction.sample,
        predicted: prediction.predicted,
        probability: prediction.probability,
        pixels: prediction.pixels,
        plain: prediction.plain,
    };
    Ok(Upload::Predictions(Predictions {
        image_size: decoded.image_size,
        inputs: decoded.inputs,
        predictions: decoded.predictions.into_iter().map(prediction).collect(),
    }))
}
