//! Encodes and decodes `metrics.jsonl`, which has one record per epoch. Finite numbers round-trip exactly.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::LazyLock;

use coordinator_core::calibration::Calibration;
use coordinator_core::event::{FinishedEpoch, GpuUsage, Phases, Span};
use coordinator_core::schedule::GroupLrs;
use models::Model;
use serde::{Deserialize, Serialize};

use super::{METRICS, StoreError, migration, read_if_there};
use crate::record::{number_or_null, prefixed, unprefixed};

const PREFIX: &str = "validation_";

/// The names of the parameter groups of each built-in model.
static GROUPS: LazyLock<Vec<Vec<String>>> =
    LazyLock::new(|| Model::ALL.iter().map(|model| model.groups()).collect());

/// A [`FinishedEpoch`] as a line of `metrics.jsonl`. JSON has no non-finite numbers, so such a loss is
/// written as `null` and read back as NaN.
#[derive(Serialize, Deserialize)]
pub(super) struct EpochRecord {
    epoch: u32,
    #[serde(deserialize_with = "number_or_null")]
    train_loss: f64,
    #[serde(deserialize_with = "number_or_null")]
    validation_loss: f64,
    /// The metrics, such as `validation_accuracy`. Any other unknown key is an error.
    #[serde(flatten)]
    scores: BTreeMap<String, f64>,
    /// The metric that chooses the best epoch, unless the loss does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    metric: Option<scoring::Metric>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    calibration: Option<Calibrated>,
    learning_rates: BTreeMap<String, f64>,
    /// The order of the parameter groups, unless they are those of a built-in model.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    parameter_groups: Vec<String>,
    images_per_second: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    one_worker_images_per_second: Option<f64>,
    /// The seconds spent in each phase, and the wall-clock time as `total`. They cover only the last
    /// generation, which may have trained just a part of the epoch.
    seconds: BTreeMap<String, f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gpu: Option<GpuUsage>,
    /// The run's elapsed seconds at the end of this epoch.
    run_seconds: f64,
    world_size: u32,
    generation: u64,
    ledger: Vec<LedgerRow>,
}

#[derive(Serialize, Deserialize)]
struct Calibrated(#[serde(with = "CalibrationFields")] Calibration);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Calibration")]
struct CalibrationFields {
    temperature: f64,
    error_before: f64,
    error: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lowest_loss: Option<f64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    chooses_epoch: bool,
}

#[derive(Serialize, Deserialize)]
struct LedgerRow(#[serde(with = "Row")] Span);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Span")]
struct Row {
    generation: u64,
    world_size: u32,
    first: u32,
    end: u32,
}

impl From<&FinishedEpoch> for EpochRecord {
    fn from(epoch: &FinishedEpoch) -> Self {
        let seconds = epoch.phases.named().into_iter();
        let regrouping =
            Some(("regrouping", epoch.regrouping_seconds)).filter(|(_, time)| *time > 0.0);
        let groups = Vec::from_iter(epoch.lrs.groups().map(str::to_owned));
        Self {
            epoch: epoch.epoch,
            train_loss: epoch.train_loss,
            validation_loss: epoch.validation_loss,
            scores: prefixed(PREFIX, &epoch.scores),
            metric: epoch.metric,
            calibration: epoch.calibration.map(Calibrated),
            learning_rates: named(epoch.lrs.iter()),
            parameter_groups: if GROUPS.contains(&groups) {
                Vec::new()
            } else {
                groups
            },
            images_per_second: epoch.images_per_second,
            one_worker_images_per_second: epoch.one_worker_images_per_second,
            seconds: named(seconds.chain(regrouping).chain([("total", epoch.seconds)])),
            gpu: epoch.gpu,
            run_seconds: epoch.run_seconds,
            world_size: epoch.world_size,
            generation: epoch.generation,
            ledger: epoch.ledger.iter().copied().map(LedgerRow).collect(),
        }
    }
}

impl TryFrom<EpochRecord> for FinishedEpoch {
    /// A message that names the missing key.
    type Error = String;

    fn try_from(record: EpochRecord) -> Result<Self, String> {
        let lrs = in_network_order(&record)?;
        let seconds = |phase| value(&record.seconds, "seconds", phase);
        Ok(Self {
            epoch: record.epoch,
            train_loss: record.train_loss,
            validation_loss: record.validation_loss,
            scores: unprefixed(PREFIX, &record.scores)?,
            metric: record.metric,
            calibration: record.calibration.map(|calibration| calibration.0),
            lrs,
            images_per_second: record.images_per_second,
            one_worker_images_per_second: record.one_worker_images_per_second,
            phases: Phases {
                data_wait: seconds("data_wait")?,
                forward_backward: seconds("forward_backward")?,
                allreduce_wait: seconds("allreduce_wait")?,
                optimizer: seconds("optimizer")?,
                validation: seconds("validation")?,
            },
            seconds: seconds("total")?,
            regrouping_seconds: seconds("regrouping").unwrap_or(0.0),
            gpu: record.gpu,
            run_seconds: record.run_seconds,
            world_size: record.world_size,
            generation: record.generation,
            ledger: record.ledger.iter().map(|row| row.0).collect(),
        })
    }
}

/// Sorts the learning rates, which the file lists alphabetically, into the recorded order, or else into that of the
/// built-in model whose parameter groups match best.
fn in_network_order(record: &EpochRecord) -> Result<GroupLrs, String> {
    let lrs = &record.learning_rates;
    if lrs.is_empty() {
        return Ok(GroupLrs::default());
    }
    let difference = |groups: &Vec<String>| {
        let common = groups.iter().filter(|group| lrs.contains_key(*group));
        groups.len() + lrs.len() - 2 * common.count()
    };
    let recorded = Some(&record.parameter_groups).filter(|groups| !groups.is_empty());
    let groups = recorded.or_else(|| GROUPS.iter().min_by_key(|groups| difference(groups)));
    let lr = |group| Ok((group, value(lrs, "learning_rates", group)?));
    let groups = groups.into_iter().flatten();
    groups.map(String::as_str).map(lr).collect()
}

fn named<'a>(values: impl Iterator<Item = (&'a str, f64)>) -> BTreeMap<String, f64> {
    values
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

fn value(values: &BTreeMap<String, f64>, field: &str, key: &str) -> Result<f64, String> {
    let value = values.get(key).copied();
    value.ok_or_else(|| format!("missing key `{key}` of `{field}`"))
}

/// Reads the epochs of the run in `root`. A missing file counts as empty.
pub(super) fn read(root: &Path) -> Result<Vec<FinishedEpoch>, StoreError> {
    let path = root.join(METRICS);
    decode(&read_if_there(&path)?.unwrap_or_default(), &path)
}

/// Parses the contents of `path`. The file is always replaced atomically, so a truncated
/// line means corruption rather than a crash.
pub(super) fn decode(text: &[u8], path: &Path) -> Result<Vec<FinishedEpoch>, StoreError> {
    let mut epochs: Vec<FinishedEpoch> = Vec::new();
    for (at, line) in text.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let damaged = |what: String| StoreError::damaged_line(path, at + 1, what);
        let Some(line) = line.strip_suffix(b"\n") else {
            return Err(damaged("the line is truncated".to_owned()));
        };
        let record: EpochRecord =
            migration::parse(METRICS, line).map_err(|error| damaged(error.to_string()))?;
        let epoch = FinishedEpoch::try_from(record).map_err(damaged)?;
        // Early stopping counts lines, so a missing line would change its decision.
        let last = epochs.last().map_or(0, |last| last.epoch);
        if epoch.epoch != last + 1 {
            let epoch = epoch.epoch;
            return Err(damaged(match last {
                0 => format!("the first epoch is {epoch} instead of 1"),
                last => format!("epoch {epoch} follows epoch {last}"),
            }));
        }
        epochs.push(epoch);
    }
    Ok(epochs)
}
