//! Validates every worker message before the run sees it. A valid message has a bounded size and finite
//! durations. The core checks whether it is consistent with the state of the run.

use coordinator_core::event::{Phases, Timing};
use coordinator_core::split::{MAX_PER_REPORT, Signature};
use dataset::manifest::{MAX_CLASSES, MAX_FILES, MAX_NAME};
use proto::v1::worker_message::Message as Up;
use proto::{MAX_WARNING, MAX_WARNINGS, v1};
use scoring::Objective;
use tonic::Status;

/// The maximum length of a host name, device name or fingerprint, in bytes.
const MAX_LABEL: usize = 255;
/// The maximum length of a failure message in bytes. libtorch errors include a stack trace.
const MAX_MESSAGE: usize = 64 << 10;
/// The maximum size of the sample predictions, which unlike other uploads are held in memory.
const MAX_PREDICTION_BYTES: usize = 5 << 30;
/// The maximum number of CPUs in a report, which is the most that Linux can be configured for.
const MAX_PROCESSORS: usize = 8192;
/// The maximum number of links in a report, which is far more than a run has workers.
const MAX_PEERS: usize = 1 << 14;

pub fn register(first: Option<v1::WorkerMessage>) -> Result<v1::Register, Status> {
    let Some(Up::Register(register)) = first.and_then(|first| first.message) else {
        return Err(invalid("the first message must be Register"));
    };
    if register.protocol_version != proto::PROTOCOL_VERSION {
        return Err(Status::failed_precondition(format!(
            "the worker speaks protocol version {}, the coordinator {}: use binaries of one build",
            register.protocol_version,
            proto::PROTOCOL_VERSION
        )));
    }
    name("Register.host", &register.host)?;
    name("Register.build", &register.build)?;
    register.processors.iter().try_for_each(processors)?;
    match register.instance {
        0 => Err(invalid("Register.instance is not set")),
        _ => Ok(register),
    }
}

pub fn message(message: v1::WorkerMessage, objective: Objective) -> Result<Up, Status> {
    let Some(message) = message.message else {
        return Err(invalid("unknown message: use binaries of one build"));
    };
    match &message {
        Up::Register(_) => return Err(invalid("a second Register")),
        Up::Scanned(m) => scanned(m, objective)?,
        Up::Prepared(m) => {
            count("Prepared.bad", m.bad.len(), MAX_FILES)?;
            count("Prepared.checksums", m.checksums.len(), MAX_FILES)?;
            signatures("Prepared.signatures", &m.signatures)?;
            texts("Prepared.bad.reason", m.bad.iter().map(|bad| &bad.reason))?;
            seconds("Prepared.step_seconds", m.step_seconds)?;
        }
        Up::Signed(m) => signatures("Signed.signatures", &m.signatures)?,
        Up::Decoded(m) => {
            count("Decoded.samples", m.samples.len(), MAX_FILES)?;
            count("Decoded.checksums", m.checksums.len(), m.samples.len())?;
            count("Decoded.bad", m.bad.len(), m.samples.len())?;
            texts("Decoded.bad.reason", m.bad.iter().map(|bad| &bad.reason))?;
        }
        Up::StoreListening(m) => {
            name("StoreListening.host", &m.host)?;
            if u16::try_from(m.port).is_err() || m.port == 0 {
                return Err(invalid(format!(
                    "StoreListening.port is {}, which is not a valid port",
                    m.port
                )));
            }
        }
        Up::LinksChecked(m) => count("LinksChecked.reached", m.reached.len(), MAX_PEERS)?,
        Up::StepReport(m) => {
            seconds("StepReport.seconds", m.seconds)?;
            phases("StepReport.phases", m.phases)?;
        }
        Up::EpochReport(m) => {
            count("EpochReport.validation", m.validation.len(), MAX_FILES)?;
            predicted("EpochReport.validation.predicted", &m.validation)?;
            phases("EpochReport.phases", m.phases)?;
        }
        Up::TrialEnded(m) => seconds("TrialEnded.images_per_second", m.images_per_second)?,
        Up::Timed(m) => timing(m.timing.unwrap_or_default().into())?,
        Up::Tested(m) => predicted("Tested.sum.predicted", m.sum.as_slice())?,
        Up::Failure(m) => count("Failure.message", m.message.len(), MAX_MESSAGE)?,
        Up::Heartbeat(m) => {
            seconds("Heartbeat.seconds", m.seconds)?;
            if m.gpu
                .is_some_and(|gpu| !(0.0..=1.0).contains(&gpu.utilization))
            {
                return Err(Status::invalid_argument(
                    "Heartbeat.gpu.utilization is not from 0 to 1",
                ));
            }
        }
        Up::GenerationAborted(m) => retained("GenerationAborted.retained", m.retained)?,
        Up::Preparing(_)
        | Up::ValidationPart(_)
        | Up::GroupReady(_)
        | Up::StateChecksum(_)
        | Up::Finished(_)
        | Up::Draining(_) => {}
    }
    Ok(message)
}

fn signatures(field: &str, all: &[Vec<u8>]) -> Result<(), Status> {
    count(field, all.len(), MAX_PER_REPORT)?;
    match all
        .iter()
        .all(|one| [0, Signature::BYTES].contains(&one.len()))
    {
        true => Ok(()),
        false => Err(invalid(format!("{field} has an entry of the wrong length"))),
    }
}

fn processors(m: &v1::Processors) -> Result<(), Status> {
    name("Processors.machine", &m.machine)?;
    texts("Processors.cgroup", [&m.cgroup])?;
    count("Processors.ids", m.ids.len(), MAX_PROCESSORS)
}

fn scanned(m: &v1::Scanned, objective: Objective) -> Result<(), Status> {
    name("Scanned.fingerprint", &m.fingerprint)?;
    name("Scanned.device", &m.device)?;
    name("Scanned.gpu_uuid", &m.gpu_uuid)?;
    retained("Scanned.retained", m.retained)?;
    m.processors.iter().try_for_each(processors)?;
    if let Some(locality) = &m.locality {
        texts("Locality.host_id", [&locality.host_id])?;
        name("Locality.address", &locality.address)?;
    }
    count("Scanned.classes", m.classes.len(), MAX_CLASSES)?;
    count("Scanned.warnings", m.warnings.len(), MAX_WARNINGS)?;
    for warning in &m.warnings {
        count("Scanned.warnings", warning.len(), MAX_WARNING)?;
    }
    count("Scanned.data_warnings", m.data_warnings.len(), MAX_WARNINGS)?;
    for warning in &m.data_warnings {
        count("Warning.cause", warning.cause.len(), MAX_WARNING)?;
        count("Warning.remedy", warning.remedy.len(), MAX_WARNING)?;
    }
    texts("Scanned.classes", &m.classes)?;
    let classes = m.classes.len() as u32;
    let mut outputs = m.files.iter().flat_map(|file| &file.target_outputs);
    if outputs.any(|output| *output >= classes) {
        return Err(invalid(format!(
            "Scanned.files.target_outputs exceeds the number of outputs, {classes}"
        )));
    }
    // A label that is no class numbers a stratum.
    let is_valid = |label: u32| {
        objective
            .class_of(label)
            .map_or(label < MAX_FILES as u32, |class| class < classes)
    };
    if let Some(file) = m.files.iter().find(|file| !is_valid(file.label)) {
        let label = file.label;
        return Err(invalid(format!(
            "Scanned.files.label is {label}, but the number of classes is {classes}"
        )));
    }
    files(0, &m.files)
}

/// Validates one part of a file list, of which `former` entries have already been received.
pub(super) fn files(former: usize, files: &[v1::FileEntry]) -> Result<(), Status> {
    count("Scanned.files", former + files.len(), MAX_FILES)?;
    texts("Scanned.files.path", files.iter().map(|file| &file.path))
}

/// Checks that the number of predictions and each predicted class are within the limits.
fn predicted(field: &str, sums: &[v1::ValidationSum]) -> Result<(), Status> {
    let predictions = sums.iter().map(|sum| sum.predicted.len()).sum();
    count(field, predictions, MAX_FILES)?;
    let mut classes = sums.iter().flat_map(|sum| &sum.predicted);
    match classes.find(|class| **class as usize >= MAX_CLASSES) {
        Some(class) => Err(invalid(format!(
            "{field} is {class}, at most {MAX_CLASSES} classes are accepted"
        ))),
        None => Ok(()),
    }
}

/// Validates the header of an upload.
pub fn header(header: &v1::BlobHeader) -> Result<(), Status> {
    match header.kind() {
        v1::BlobKind::Unspecified => {
            let kind = header.kind;
            Err(invalid(format!("unknown blob kind {kind}")))
        }
        v1::BlobKind::Predictions => {
            count("Predictions", header.bytes as usize, MAX_PREDICTION_BYTES)
        }
        v1::BlobKind::Checkpoint if header.epoch == 0 => {
            Err(invalid("a checkpoint of epoch 0; epochs count from 1"))
        }
        _ => Ok(()),
    }
}

fn invalid(message: impl Into<String>) -> Status {
    Status::invalid_argument(message)
}

/// Checks that a string is fit for logs and metric labels: short and without control characters.
fn name(field: &str, value: &str) -> Result<(), Status> {
    count(field, value.len(), MAX_LABEL)?;
    if value.chars().any(char::is_control) {
        Err(invalid(format!("{field} contains control characters")))
    } else {
        Ok(())
    }
}

fn texts<'a>(field: &str, values: impl IntoIterator<Item = &'a String>) -> Result<(), Status> {
    let mut values = values.into_iter();
    values.try_for_each(|value| count(field, value.len(), MAX_NAME))
}

pub(super) fn count(field: &str, length: usize, most: usize) -> Result<(), Status> {
    if length <= most {
        return Ok(());
    }
    Err(invalid(format!(
        "{field} has length {length}; the maximum is {most}"
    )))
}

/// Checks that the position of a worker's retained state has a valid epoch. Epochs start at 1.
fn retained(field: &str, position: Option<v1::Position>) -> Result<(), Status> {
    match position {
        Some(v1::Position { epoch: 0, .. }) => Err(invalid(format!("{field} is in epoch 0"))),
        _ => Ok(()),
    }
}

fn timing(
    Timing {
        slice, batch, link, ..
    }: Timing,
) -> Result<(), Status> {
    let values = [
        slice.passes,
        slice.update,
        batch.passes,
        batch.update,
        link.latency,
        link.bytes_per_second,
    ];
    values
        .into_iter()
        .try_for_each(|value| seconds("Timed.timing", value))
}

fn phases(field: &str, phases: Option<v1::PhaseSeconds>) -> Result<(), Status> {
    let mut named = Phases::from(phases.unwrap_or_default()).named().into_iter();
    named.try_for_each(|(_, value)| seconds(field, value))
}

/// Checks that a duration is finite and not negative. Losses are not checked: a non-finite loss ends the run.
fn seconds(field: &str, value: f64) -> Result<(), Status> {
    if value.is_finite() && value >= 0.0 {
        Ok(())
    } else {
        Err(invalid(format!(
            "{field} is {value}, which is not a valid duration"
        )))
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn first(change: impl FnOnce(&mut v1::Register)) -> Option<v1::WorkerMessage> {
        let mut register = v1::Register {
            protocol_version: proto::PROTOCOL_VERSION,
            host: "node-a".to_owned(),
            instance: 1,
            ..Default::default()
        };
        change(&mut register);
        let message = Some(Up::Register(register));
        Some(v1::WorkerMessage { message })
    }

    #[test]
    fn a_session_begins_with_one_valid_register() {
        assert!(register(first(|_| ())).is_ok());
        let invalid = [
            None,
            Some(v1::WorkerMessage { message: None }),
            first(|register| register.host = "h".repeat(256)),
            first(|register| register.host = "a\nb".to_owned()),
            first(|register| register.instance = 0),
        ];
        for first in invalid {
            let refused = register(first.clone()).unwrap_err();
            assert_eq!(refused.code(), Code::InvalidArgument, "{first:?}");
        }
        let newer = register(first(|register| register.protocol_version += 1));
        assert_eq!(newer.unwrap_err().code(), Code::FailedPrecondition);
    }

    #[test]
    fn what_is_out_of_bounds_is_refused_by_the_name_of_its_field() {
        let scanned = |change: &dyn Fn(&mut v1::Scanned)| {
            let mut scanned = v1::Scanned {
                classes: vec!["a".to_owned()],
                ..Default::default()
            };
            change(&mut scanned);
            Up::Scanned(scanned)
        };
        let step = |seconds, loss_sum| {
            Up::StepReport(v1::StepReport {
                seconds,
                loss_sum,
                ..Default::default()
            })
        };
        let file = |path: &str, label| v1::FileEntry {
            path: path.to_owned(),
            label,
            ..Default::default()
        };
        let long = "x".repeat(MAX_NAME + 1);
        let bad = v1::BadFile {
            sample: 0,
            reason: long.clone(),
        };
        let phases = v1::PhaseSeconds {
            optimizer: -1.0,
            ..Default::default()
        };
        let sum = v1::ValidationSum {
            predicted: vec![MAX_CLASSES as u32],
            ..Default::default()
        };
        #[rustfmt::skip]
        let refused = [
            (Up::Register(v1::Register::default()), "second Register"),
            (scanned(&|m| m.fingerprint = "x".repeat(256)), "Scanned.fingerprint"),
            (scanned(&|m| m.classes = vec![String::new(); MAX_CLASSES + 1]), "Scanned.classes"),
            (scanned(&|m| m.files = vec![file(&long, 0)]), "Scanned.files.path"),
            (scanned(&|m| m.files = vec![file("a", 1)]), "Scanned.files.label"),
            (scanned(&|m| m.files = vec![v1::FileEntry { target_outputs: vec![0], ..file("a", 1) }]), "Scanned.files.label"),
            (scanned(&|m| m.files = vec![v1::FileEntry { target_outputs: vec![1], ..file("a", 0) }]), "Scanned.files.target_outputs"),
            (Up::Prepared(v1::Prepared { bad: vec![bad], ..Default::default() }), "Prepared.bad.reason"),
            (Up::Prepared(v1::Prepared { signatures: vec![vec![0; 3]], ..Default::default() }), "Prepared.signatures"),
            (Up::StoreListening(v1::StoreListening { port: 65_536, ..Default::default() }), "StoreListening.port"),
            (Up::StoreListening(v1::StoreListening::default()), "StoreListening.port"),
            (step(f64::NAN, 0.0), "StepReport.seconds"),
            (Up::EpochReport(v1::EpochReport { phases: Some(phases), ..Default::default() }), "EpochReport.phases"),
            (Up::EpochReport(v1::EpochReport { validation: vec![sum], ..Default::default() }), "EpochReport.validation.predicted"),
            (Up::Failure(v1::Failure { kind: 0, message: "x".repeat(MAX_MESSAGE + 1) }), "Failure.message"),
        ];
        let check = |sent| message(v1::WorkerMessage { message: sent }, Objective::SingleLabel);
        let refused = refused.map(|(sent, expected)| (Some(sent), expected));
        for (sent, expected) in refused.into_iter().chain([(None, "unknown message")]) {
            let refused = check(sent).unwrap_err();
            assert_eq!(refused.code(), Code::InvalidArgument);
            assert!(refused.message().contains(expected), "{refused}");
        }
        // A NaN loss passes validation, because the core has its own rule for ending a diverged run.
        assert!(check(Some(step(0.5, f64::NAN))).is_ok());
    }

    #[test]
    fn a_blob_has_a_known_kind_and_a_valid_epoch() {
        let valid = v1::BlobHeader {
            kind: v1::BlobKind::Checkpoint.into(),
            epoch: 1,
            ..Default::default()
        };
        assert!(header(&valid).is_ok());
        let changes: [fn(&mut v1::BlobHeader); 3] = [
            |header| header.epoch = 0,
            |header| header.kind = 0,
            |header| header.kind = 99,
        ];
        for change in changes {
            let mut changed = valid;
            change(&mut changed);
            let refused = super::header(&changed).unwrap_err();
            assert_eq!(refused.code(), Code::InvalidArgument);
        }
    }
}
