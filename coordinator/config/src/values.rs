//! The value types of settings and their parsers: enumerations, values that are a keyword or a number, and
//! quantities with a unit.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use coordinator_core::run::{Cadence, Quarantine};
use coordinator_core::search;
use declaration::{Open, display_as_word};
use jiff::{Span, SpanRelativeTo};
use settings::whole;

/// An optional value, where a keyword such as `none` gives `None`. The alias makes clap parse it as one
/// value; a plain `Option` would mean a flag that may be absent.
pub type OrNone<T> = Option<T>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataSource {
    /// The built-in data set of generated images.
    Demo,
    /// A directory of class folders, or a CSV file that lists images.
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

impl fmt::Display for DataSource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Demo => formatter.write_str("demo"),
            Self::Directory(path) => path.display().fmt(formatter),
        }
    }
}

impl DataSource {
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Demo => None,
            Self::Directory(path) => Some(path),
        }
    }
}

/// A value of `--workers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workers {
    Auto,
    Count(usize),
}

impl From<usize> for Workers {
    fn from(count: usize) -> Self {
        Self::Count(count)
    }
}

impl Open<usize> for Workers {
    fn settled(&self) -> Option<usize> {
        match self {
            Self::Auto => None,
            Self::Count(count) => Some(*count),
        }
    }
}

impl FromStr for Workers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            _ => whole(1..)(text).map(Self::Count),
        }
    }
}

impl fmt::Display for Workers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => formatter.write_str("auto"),
            Self::Count(count) => count.fmt(formatter),
        }
    }
}

/// A value of `--pretrained`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Weights {
    /// The published weights of the model.
    Auto,
    Random,
    /// A file, or a run.
    Named(PathBuf),
}

impl From<Option<PathBuf>> for Weights {
    fn from(file: Option<PathBuf>) -> Self {
        file.map_or(Self::Random, Self::Named)
    }
}

impl Open<Option<PathBuf>> for Weights {
    fn settled(&self) -> Option<Option<PathBuf>> {
        match self {
            Self::Auto => None,
            Self::Random => Some(None),
            Self::Named(file) => Some(Some(file.clone())),
        }
    }
}

impl FromStr for Weights {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            _ => weights(text).map(Self::from),
        }
    }
}

impl fmt::Display for Weights {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => formatter.write_str("auto"),
            Self::Random => formatter.write_str("none"),
            Self::Named(file) => file.display().fmt(formatter),
        }
    }
}

display_as_word!(
    Preset,
    Effort,
    SplitMethod,
    LrSchedule,
    LrInterval,
    Balance,
    DataParallel
);
display_as_word!(Streaming, Device, Precision, LogFormat);

/// A preset of hyperparameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Preset {
    /// Fine-tune all layers of one model, with layer-wise learning rates and early stopping
    Default,
    /// Try several models, and keep the best. Trials choose whatever you do not set: the backbone, the image size, a
    /// linear head or fine-tuning, and the hyperparameters
    Auto,
    /// Train only a linear classifier (fastest). This linear probe of the frozen backbone has a cross-validated L2 penalty
    Probe,
    /// Repeat the reference notebook: train all layers with Adam, in batches of 128
    Notebook,
    /// Fit a linear probe, then train the last stages
    Finetune,
    /// Train the last stages for three epochs
    Transfer,
    /// Train all layers in small batches for up to 15 epochs (alias: full)
    #[value(alias = "full")]
    Strong,
    /// Fit the head, then train all layers for four epochs
    Quick,
}

/// How much work `--recipe auto` spends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Effort {
    /// Fine-tune for fewer epochs, in about 0.7 times the time of normal
    Quick,
    /// Compare a linear probe with one fine-tuned model, unless the trials put one clearly ahead. A second model is
    /// fine-tuned if the pretrained features are of little use, or if --ensemble or --model turns pruning off
    Normal,
    /// Also try more backbones, learning rates, and images of up to 448 px, in about five times the time
    Thorough,
}

impl From<Effort> for search::Effort {
    fn from(effort: Effort) -> Self {
        match effort {
            Effort::Quick => Self::Quick,
            Effort::Normal => Self::Normal,
            Effort::Thorough => Self::Thorough,
        }
    }
}

/// How the validation and test sets are sampled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SplitMethod {
    /// Preserve the class proportions, and keep groups and duplicates in one set, as scikit-learn's
    /// StratifiedGroupKFold. Each class keeps a training image
    Stratified,
    /// Sample regardless of classes, groups and duplicates, as torch's random_split
    Random,
}

/// The learning rate schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LrSchedule {
    /// Keep the learning rates constant
    Constant,
    /// Multiply them by --lr-gamma every --lr-step-epochs epochs, as StepLR
    Step,
    /// Anneal them towards 0, as CosineAnnealingLR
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

/// How a global batch is divided among the workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Balance {
    /// In proportion to each worker's speed
    Auto,
    /// In equal shares
    Off,
}

/// Which workers may train one model together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DataParallel {
    /// The workers of all machines
    All,
    /// The workers of one machine, preferably the coordinator's
    OneMachine,
}

/// Whether training starts before the images are decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Streaming {
    /// From 20,000 images on, unless --strict-data is set
    Auto,
    /// Decode each image when a batch needs it
    On,
    /// Decode and check all images before the first step
    Off,
}

/// The device on which workers compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Device {
    /// GPUs if any is visible, else the CPU
    Auto,
    /// The CPU, with the Gloo backend
    Cpu,
    /// One GPU for each worker, with the NCCL backend
    Cuda,
}

/// The floating-point precision of the forward and backward passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Precision {
    /// bf16 on hardware with native bf16, fp16 on other GPUs with tensor cores, else fp32
    Auto,
    /// 32-bit floating point, without TF32, also when the model validates and predicts
    Fp32,
    /// Mixed precision, as torch.autocast(dtype=torch.bfloat16)
    Bf16,
    /// Mixed precision with dynamic loss scaling, as torch.autocast(dtype=torch.float16) with GradScaler
    Fp16,
}

/// The format of the logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Plain text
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

pub(super) fn mebibytes_text(bytes: &u64) -> String {
    (bytes >> 20).to_string()
}

pub(super) fn weights(text: &str) -> Result<OrNone<PathBuf>, String> {
    Ok((text != "none").then(|| text.into()))
}

pub(super) fn time(text: &str) -> Result<OrNone<Duration>, &'static str> {
    if text == "none" {
        return Ok(None);
    }
    let span = text.parse::<Span>().ok();
    let time = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    let time = time.and_then(|time| Duration::try_from(time).ok());
    let time = time.filter(|time| *time >= Duration::from_secs(1));
    let wrong = "must be none, or a time of a second or more, like 90s, 10m, 1h30m or 2d";
    time.map(Some).ok_or(wrong)
}

pub(super) fn time_text(time: &OrNone<Duration>) -> String {
    match time.map(|time| time.as_secs_f64()) {
        None => "none".to_owned(),
        Some(seconds) if seconds % 3600.0 == 0.0 => format!("{}h", seconds / 3600.0),
        Some(seconds) if seconds % 60.0 == 0.0 => format!("{}m", seconds / 60.0),
        Some(seconds) => format!("{seconds}s"),
    }
}

pub(super) fn samples(text: &str) -> Result<OrNone<NonZeroU32>, &'static str> {
    if text == "auto" {
        return Ok(None);
    }
    let wrong = |_| "must be auto, or a number of samples like 16";
    text.parse().map(Some).map_err(wrong)
}

pub(super) fn samples_text(samples: &OrNone<NonZeroU32>) -> String {
    samples.map_or("auto".to_owned(), |samples| samples.to_string())
}

pub(super) fn quarantine(text: &str) -> Result<OrNone<Quarantine>, &'static str> {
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
    numbers.map(Some).ok_or(wrong)
}

pub(super) fn quarantine_text(rule: &OrNone<Quarantine>) -> String {
    rule.map_or("off".to_owned(), |rule| {
        format!("{}:{}", rule.losses, rule.within.as_secs())
    })
}

pub(super) fn cadence(text: &str) -> Result<Cadence, &'static str> {
    let number = |digits: &str| digits.parse().ok().filter(|number: &u32| *number > 0);
    let cadence = match text.strip_suffix('s') {
        _ if text == "epoch" => Some(Cadence::EpochsOnly),
        _ if text == "auto" => Some(Cadence::Adaptive),
        Some(seconds) => number(seconds).map(|seconds| Cadence::Seconds(seconds.into())),
        None => number(text).map(Cadence::Steps),
    };
    cadence.ok_or("must be epoch, auto, a number of steps like 50, or of seconds like 30s")
}

pub(super) fn cadence_text(cadence: &Cadence) -> String {
    match cadence {
        Cadence::EpochsOnly => "epoch".to_owned(),
        Cadence::Adaptive => "auto".to_owned(),
        Cadence::Steps(steps) => steps.to_string(),
        Cadence::Seconds(seconds) => format!("{seconds}s"),
    }
}

pub(super) fn positive(text: &str) -> Result<f64, String> {
    let number = text
        .parse()
        .ok()
        .filter(|number: &f64| number.is_finite() && *number > 0.0);
    number.ok_or_else(|| "must be a number above 0, without a unit".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_numbers_and_units_are_told_apart() {
        for (text, seconds) in [("90s", 90), ("10m", 600), ("2h", 7200), ("1h30m", 5400)] {
            assert_eq!(time(text), Ok(Some(Duration::from_secs(seconds))));
        }
        assert_eq!(time("2d"), time("48h"));
        assert_eq!(time("1d12h"), Ok(Some(Duration::from_secs(129_600))));
        assert_eq!(time("none"), Ok(None));
        assert_eq!(samples("auto"), Ok(None));
        assert_eq!(samples("16"), Ok(NonZeroU32::new(16)));
        let (losses, within) = (3, Duration::from_secs(60));
        assert_eq!(quarantine("off"), Ok(None));
        assert_eq!(quarantine("3:60"), Ok(Some(Quarantine { losses, within })));
        assert_eq!(cadence("epoch"), Ok(Cadence::EpochsOnly));
        assert_eq!(cadence("50"), Ok(Cadence::Steps(50)));
        assert_eq!(cadence("30s"), Ok(Cadence::Seconds(30.0)));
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
