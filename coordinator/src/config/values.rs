//! The values that settings have, as flags and files write them: one of a few words, a word or a number, and
//! what has a unit.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::ops::RangeBounds;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use common::settings::whole;
use coordinator_core::run::{Cadence, Quarantine};
use jiff::SignedDuration;

/// A value, or none for the word that stands for that. By this name clap takes it for one value, and not for
/// a flag that may be absent.
pub type OrNone<T> = Option<T>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataSource {
    /// The built-in set of drawn images.
    Demo,
    /// A folder of classes, or a list of images.
    Directory(PathBuf),
}

impl From<&str> for DataSource {
    fn from(text: &str) -> Self {
        match text {
            "demo" => Self::Demo,
            folder => Self::Directory(folder.into()),
        }
    }
}

/// A preset of hyperparameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Preset {
    /// A linear probe on the frozen backbone, with a cross-validated L2 penalty
    Probe,
    /// That linear probe, then fine-tuning of the last stages, which is kept only if it validates better
    Finetune,
    /// Three epochs of the last stages, from a head that a linear probe initializes
    Transfer,
    /// All layers with the defaults that this help names, and batches of 128 however few images there are
    Notebook,
    /// All layers with smaller batches and a cosine schedule
    Strong,
    /// Four epochs of all layers, from a head that a linear probe initializes
    Quick,
}

/// Which images are drawn for validation and test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SplitMethod {
    /// Each class keeps its share, and at least one image to train on
    Stratified,
    /// Any images, whatever their classes, as in the notebook
    Random,
}

/// How the learning rates change over the epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LrSchedule {
    /// They do not change
    Constant,
    /// Multiplied by --lr-gamma every --lr-step-epochs epochs
    Step,
    /// Decay to 0 along half a cosine
    Cosine,
}

/// How often the learning rate schedule advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LrInterval {
    /// After each epoch
    Epoch,
    /// After each optimizer step, as with timm's --sched-on-updates
    Step,
}

/// What becomes of the orientation that a camera wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExifOrientation {
    /// Images stay as they are stored, as in torchvision's ImageFolder
    Ignore,
    /// Images are turned as the camera was held
    Apply,
}

/// How a global batch is divided among the workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Balance {
    /// By their speeds in the epochs before
    Auto,
    /// Equally
    Off,
}

/// Where workers compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Device {
    /// GPUs if there is one for each worker, else the CPU
    Auto,
    /// The CPU
    Cpu,
    /// One GPU for each worker
    #[value(alias = "gpu")]
    Cuda,
}

/// In which precision workers compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Precision {
    /// bf16 on hardware with native bf16, else fp32
    Auto,
    /// 32-bit floating point; convolutions on a GPU may round to TF32, as in PyTorch
    Fp32,
    /// 16-bit brain floating point by autocast
    Bf16,
}

/// The format of the logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Plain lines
    Text,
    /// One JSON object per line
    Json,
}

pub(super) fn seconds(
    range: impl RangeBounds<u64> + Clone + Send + Sync + 'static,
) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync + 'static {
    let whole = whole(range);
    move |text| whole(text).map(Duration::from_secs)
}

pub(super) fn address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| "must be IP:PORT")
}

pub(super) fn mebibytes(text: &str) -> Result<u64, String> {
    whole::<u64>(1..)(text).map(|number| number.saturating_mul(1 << 20))
}

pub(super) fn weights(text: &str) -> Result<OrNone<PathBuf>, String> {
    Ok((text != "none").then(|| text.into()))
}

pub(super) fn time(text: &str) -> Result<OrNone<Duration>, String> {
    if text == "none" {
        return Ok(None);
    }
    let time = text.parse::<SignedDuration>().ok();
    let time = time.and_then(|time| Duration::try_from(time).ok());
    let time = time.filter(|time| *time >= Duration::from_secs(1));
    let wrong = "must be none, or a time of a second or more, like 90s, 10m or 1h30m";
    time.map(Some).ok_or_else(|| wrong.to_owned())
}

pub(super) fn samples(text: &str) -> Result<OrNone<NonZeroU32>, String> {
    if text == "auto" {
        return Ok(None);
    }
    let wrong = |_| "must be auto, or a number of samples like 16".to_owned();
    text.parse().map(Some).map_err(wrong)
}

pub(super) fn quarantine(text: &str) -> Result<OrNone<Quarantine>, String> {
    if text == "off" {
        return Ok(None);
    }
    let numbers = text.split_once(':').and_then(|(losses, seconds)| {
        let losses = losses.parse().ok().filter(|losses| *losses > 0)?;
        let seconds = seconds.parse().ok().filter(|seconds| *seconds > 0)?;
        let within = Duration::from_secs(seconds);
        Some(Quarantine { losses, within })
    });
    let wrong = "must be off, or LOSSES:SECONDS like 5:600";
    numbers.map(Some).ok_or_else(|| wrong.to_owned())
}

pub(super) fn cadence(text: &str) -> Result<Cadence, String> {
    let number = |digits: &str| digits.parse().ok().filter(|number: &u32| *number > 0);
    let cadence = match text.strip_suffix('s') {
        _ if text == "epoch" => Some(Cadence::EpochsOnly),
        Some(seconds) => number(seconds).map(|seconds| Cadence::Seconds(seconds.into())),
        None => number(text).map(Cadence::Steps),
    };
    cadence.ok_or_else(|| {
        "must be epoch, a number of steps like 50, or of seconds like 30s".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_numbers_and_units_are_told_apart() {
        for (text, seconds) in [("90s", 90), ("10m", 600), ("2h", 7200), ("1h30m", 5400)] {
            assert_eq!(time(text), Ok(Some(Duration::from_secs(seconds))));
        }
        assert_eq!(time("none"), Ok(None));
        assert_eq!(
            (samples("auto"), samples("16")),
            (Ok(None), Ok(NonZeroU32::new(16)))
        );
        let (losses, within) = (3, Duration::from_secs(60));
        let rule = Quarantine { losses, within };
        assert_eq!(
            (quarantine("off"), quarantine("3:60")),
            (Ok(None), Ok(Some(rule)))
        );
        let every = ["epoch", "50", "30s"].map(cadence);
        let expected = [
            Cadence::EpochsOnly,
            Cadence::Steps(50),
            Cadence::Seconds(30.0),
        ];
        assert_eq!(every, expected.map(Ok));
    }

    #[test]
    fn nonsense_is_refused() {
        for text in ["10", "0s", "-5m", "", "soon", "10m ago"] {
            assert!(time(text).is_err(), "{text}");
        }
        for text in ["0", "-1", "", "all", "1.5"] {
            assert!(samples(text).is_err(), "{text}");
        }
        for text in ["", "3", "0:60", "3:0", "3:60s", "-1:60", "3:60:1"] {
            assert!(quarantine(text).is_err(), "{text}");
        }
        for text in ["0", "0s", "s", "-1", "5m", "", "epochs"] {
            assert!(cadence(text).is_err(), "{text}");
        }
    }
}
