//! Every setting of a run once: its comment is the help, and `#[arg]` has the default and the values that are
//! allowed. The flag, the variable, the key of `config.toml`, and the lines of `coordinator check` and `compare`
//! follow from it. Settings that only say how a step changes the weights are in `common::training`.
//!
//! To add one:
//! 1. Add a field, and obey it: it is `config.NAME`.
//! 2. If results depend on it, say in `on_resume.rs` whether a resume may change it. A rule about several
//!    settings stands in `validate.rs`.
//! 3. What the core needs goes through `app/spec.rs`, what workers need through `Settings` in `trainer.proto`.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};
use common::settings::{above_zero, below_one, between, not_negative, whole};
use common::training::Training;
use coordinator_core::run::{Cadence, DivisionSetting, Quarantine};
use coordinator_core::schedule::GroupLrs;
use models::preprocessing::Resize;

use super::values::{
    Balance, DataSource, Device, ExifOrientation, LogFormat, LrInterval, LrSchedule, OrNone,
    Precision, Preset, SplitMethod, address, cadence, mebibytes, quarantine, samples, seconds,
    time, weights,
};
use super::{AutoWeights, Given, Selection, batch, layer_lr, preset};

const RUN: &str = "Run";
const DATA: &str = "Data";
const RECIPE: &str = preset::HEADING;
const COMPUTE: &str = "Compute";
const FAULTS: &str = "Fault tolerance";
const NETWORK: &str = "Network and observability";

/// A larger input is a typing error: the largest image of Caltech101 is 3999 pixels high.
const MAX_IMAGE_SIZE: u64 = 4096;
/// More than any machine has processors.
const MOST_THREADS: u64 = 8192;
/// Where `/metrics` and `/healthz` are by default.
pub const METRICS_LISTEN: &str = "127.0.0.1:9095";
/// In seconds.
const DAY: u64 = 24 * 60 * 60;

/// The effective settings of a run: nothing in it is "auto" but what only a worker can know.
#[derive(Debug, Clone, PartialEq, Args)]
pub struct RunConfig {
    /// Worker processes that train together
    #[arg(long, value_name = "N", default_value = "1", value_parser = whole::<usize>(1..), help_heading = RUN)]
    pub workers: usize,

    /// Start no workers; wait for N that are started elsewhere with `worker --coordinator URL`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = RUN)]
    pub no_spawn: bool,

    /// Directory to create for the results
    #[arg(long, value_name = "DIR", default_value = "runs/TIME", help_heading = RUN)]
    pub run_dir: PathBuf,

    /// Seed of the split, the shuffles and random initial weights
    #[arg(long, value_name = "SEED", default_value = "42",
        value_parser = whole::<u64>(0..=i64::MAX as u64), help_heading = RUN)]
    pub seed: u64,

    /// Folder with one sub-folder of images per class, or a list
    /// [default: data/caltech101 if it exists, else demo]
    ///
    /// Images are .jpg .jpeg .png .webp .tif .tiff .bmp .gif .ppm .pgm, at any depth. `demo` is the
    /// built-in set, on which a smaller ResNet18 trains unless --model or --pretrained names another.
    /// Folders `train`, `val` and `test` in it, or in each class, are used as they are. FILE.csv or .tsv
    /// lists images under a header like `path,label` or `path,label,split` (train, val or test); paths are
    /// relative to the file
    #[arg(long, value_name = "DIR|FILE.csv|demo", default_value = "demo", hide_default_value = true,
        help_heading = DATA)]
    pub data: DataSource,

    /// Folder or list of validation images, of the same kind and classes as --data [default: a share of --data]
    #[arg(long, value_name = "DIR|FILE.csv", help_heading = DATA)]
    pub validation: Option<PathBuf>,

    /// Height and width of the input [default: 224; demo: 64]
    #[arg(long, value_name = "PIXELS", default_value = "224", hide_default_value = true,
        value_parser = whole::<u32>(32..=MAX_IMAGE_SIZE), help_heading = DATA)]
    pub image_size: u32,

    /// How an image becomes a square of --image-size
    #[arg(long, value_name = "KIND", default_value = "squash", help_heading = DATA)]
    pub resize: Resize,

    /// Whether to apply the EXIF orientation of JPEG, PNG and WebP files
    #[arg(long, value_name = "KIND", default_value = "ignore", help_heading = DATA)]
    pub exif_orientation: ExifOrientation,

    /// Share of the images used for validation, between 0 and 1
    #[arg(long, value_name = "SHARE", default_value = "0.2", value_parser = between, help_heading = DATA)]
    pub validation_fraction: f64,

    /// Share of the images that neither train nor validate: the best weights are evaluated on them
    /// once, at the end
    #[arg(long, value_name = "SHARE", default_value = "0", value_parser = below_one, help_heading = DATA)]
    pub test_fraction: f64,

    /// How validation and test images are selected
    #[arg(long, value_name = "KIND", default_value = "stratified", help_heading = DATA)]
    pub split: SplitMethod,

    /// Use at most K images of each class, in each part of divided data [default: all]
    #[arg(long, value_name = "K", value_parser = whole::<usize>(1..=u32::MAX.into()), help_heading = DATA)]
    pub limit_per_class: Option<usize>,

    /// End the run at an image that cannot be decoded, instead of skipping and counting it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = DATA)]
    pub strict_data: bool,

    /// Bandwidth that all workers with `--data coordinator` share, in MiB a second
    #[arg(long, value_name = "MIB", default_value = "100", value_parser = mebibytes, help_heading = DATA)]
    pub data_bandwidth: u64,

    /// A preset of hyperparameters [default: transfer for a pretrained ResNet, finetune for other pretrained models]
    #[arg(long, value_name = "NAME", long_help = preset::help(), default_value = "notebook",
        hide_default_value = true, help_heading = RECIPE)]
    pub recipe: Preset,

    /// Initial weights: a file, a run, or `none` [default: auto]
    ///
    /// The file is a .safetensors or .pth (FILE#KEY for one of several state dicts). The directory of a run
    /// stands for its best weights (`latest`: the newest below runs/), and `none` for random ones. `auto` is
    /// the default weights of --model, from the Hugging Face Hub. Those are downloaded once, into ~/.cache/finetune, but
    /// not for the demo set or with --no-spawn
    #[arg(long, value_name = "FILE|RUN|none", default_value = "auto", hide_default_value = true,
        value_parser = weights, help_heading = RECIPE)]
    pub pretrained: OrNone<PathBuf>,

    /// Train at most N epochs [default: 15; recipe transfer: 3; finetune: by model; demo: 5]
    #[arg(long, value_name = "N", default_value = "15", hide_default_value = true,
        value_parser = whole::<u32>(1..), help_heading = RECIPE)]
    pub epochs: u32,

    /// End the run before an epoch that would take it over this time, like `90s`, `10m` or `1h30m`, by
    /// the epochs so far; the first is made whatever it takes. --epochs still is the most, and a cosine
    /// spans the epochs that fit. The time of all coordinators of a run counts
    #[arg(long, value_name = "TIME|none", default_value = "none", value_parser = time, help_heading = RECIPE)]
    pub max_time: OrNone<Duration>,

    /// Stop after N epochs in a row without a better validation loss; as many as --epochs never stop a run
    #[arg(long, value_name = "N", default_value = "3", value_parser = whole::<u32>(1..), help_heading = RECIPE)]
    pub patience: u32,

    /// Count a validation loss as better only if it is lower by more than this
    #[arg(long, value_name = "LOSS", default_value = "0", value_parser = not_negative, help_heading = RECIPE)]
    pub min_delta: f64,

    /// Samples per step over all workers [default: 128, or less for few images; most recipes and demo: 32]
    ///
    /// The workers share them, unlike the batch_size of a DataLoader under PyTorch's DDP, which is that of
    /// each process: 4 workers with --batch-size 128 take 32 each. With fewer than 5,120 images to
    /// train on, the default is smaller, down to 32, so that an epoch has enough steps
    #[arg(long, visible_alias = "batch-size", alias = "batch", value_name = "N", default_value_t = batch::USUAL,
        hide_default_value = true, value_parser = whole::<usize>(1..),
        help_heading = RECIPE)]
    pub global_batch: usize,

    /// Learning rate of all layers, like 1e-4, or of each group of them [default: auto]
    ///
    /// `uniform=1e-4` is the same as 1e-4. A list names parameter groups (`fc=1e-3,layer4=1e-4`); `coordinator check`
    /// shows those of a model. The presets are `notebook` (1e-5 to 1e-3), `readme` (1e-6 to 1e-3) and `scratch` (1e-3).
    /// `auto`, also for groups that a list omits, depends on --head: notebook for random, 3e-4 for fitted, 1e-4 to
    /// 1.5e-4 for soft, and the model's own rate for probe. From random weights it is scratch, or 3e-3 for the demo set
    #[arg(long, visible_alias = "lr", value_name = "LR|LRS", default_value = "auto",
        hide_default_value = true, value_parser = layer_lr::listed, help_heading = RECIPE)]
    pub layer_lr: GroupLrs,

    /// Layer-wise learning rate decay, as in timm: the classifier has its --layer-lr, and each earlier parameter group
    /// is multiplied by this factor once more
    #[arg(long, value_name = "FACTOR", default_value = "1", value_parser = above_zero, help_heading = RECIPE)]
    pub layer_decay: f64,

    /// Look for learning rates instead of training: in 100 steps they grow from a thousandth of those of
    /// --layer-lr to 30 times as much. A picture shows the loss of each step, and a --layer-lr is
    /// proposed
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = RECIPE)]
    pub lr_finder: bool,

    /// How learning rates change over the epochs. After a resume with another --epochs, the
    /// remaining epochs follow the new schedule [default: constant; most recipes and demo: cosine]
    #[arg(long, value_name = "KIND", default_value = "constant", hide_default_value = true, help_heading = RECIPE)]
    pub lr_schedule: LrSchedule,

    /// How often the warm-up and the cosine schedule change the learning rates
    #[arg(long, value_name = "KIND", default_value = "epoch", help_heading = RECIPE)]
    pub lr_interval: LrInterval,

    /// Epochs between two steps of the step schedule
    #[arg(long, value_name = "N", default_value = "5", value_parser = whole::<u32>(1..), help_heading = RECIPE)]
    pub lr_step_epochs: u32,

    /// Factor of each step of the step schedule, above 0 and at most 1
    #[arg(long, value_name = "FACTOR", default_value = "0.1", value_parser = above_zero, help_heading = RECIPE)]
    pub lr_gamma: f64,

    /// Raise the learning rates linearly over the first N epochs
    #[arg(long, value_name = "N", default_value = "0", value_parser = whole::<u32>(0..), help_heading = RECIPE)]
    pub warmup_epochs: u32,

    #[command(flatten)]
    pub training: Training,

    /// How the global batch is divided among the workers: equally (off), or with larger slices for
    /// faster workers from the next epoch on, if steps get at least 10% shorter (auto). auto needs
    /// --batch-norm sync or frozen; otherwise slices stay equal. Repeated runs are equal to the
    /// last bit only with off
    #[arg(long, value_name = "KIND", default_value = "off", help_heading = COMPUTE)]
    pub balance: Balance,

    /// Samples per forward and backward pass of a rank; auto is its whole slice, or as many as fit
    /// into memory. With --batch-norm per-rank, the statistics are those of each
    /// micro-batch
    #[arg(long, value_name = "auto|N", default_value = "auto", value_parser = samples, help_heading = COMPUTE)]
    pub micro_batch: OrNone<NonZeroU32>,

    /// Compare the states of all ranks every N steps, and replace a rank that differs; 0 is only at
    /// the end of each epoch
    #[arg(long, value_name = "N", default_value = "0", value_parser = whole::<u32>(0..), help_heading = FAULTS)]
    pub verify_every: u32,

    /// Device of the workers; auto uses GPUs if there is one for each worker
    #[arg(long, value_name = "DEVICE", default_value = "auto", help_heading = COMPUTE)]
    pub device: Device,

    /// Precision of the forward and backward passes; auto is bf16 on hardware with native bf16
    #[arg(long, value_name = "KIND", default_value = "auto", help_heading = COMPUTE)]
    pub precision: Precision,

    /// CPU threads of each worker, at most the processors of its machine [default: the workers of a
    /// machine share its processors]
    #[arg(long, value_name = "N", value_parser = whole::<u32>(1..=MOST_THREADS), help_heading = COMPUTE)]
    pub threads_per_worker: Option<u32>,

    /// The worker executable [default: `worker` beside this executable]
    #[arg(long, value_name = "FILE", help_heading = COMPUTE)]
    pub worker_binary: Option<PathBuf>,

    /// End the run when fewer than N workers are left and no replacement comes
    #[arg(long, value_name = "N", default_value = "1", value_parser = whole::<usize>(1..), help_heading = FAULTS)]
    pub min_workers: usize,

    /// Let up to N workers join while the run is in progress [default: the value of --workers]
    #[arg(long, value_name = "N", default_value = "1", hide_default_value = true,
        value_parser = whole::<usize>(1..), help_heading = FAULTS)]
    pub max_workers: usize,

    /// Standby workers beyond those that train. They load the data, and one replaces a lost worker
    /// at once
    #[arg(long, value_name = "K", default_value = "0", value_parser = whole::<usize>(0..), help_heading = FAULTS)]
    pub spares: usize,

    /// Time to wait for the replacement of a lost worker before training continues with fewer, in
    /// seconds
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds(0..=DAY),
        help_heading = FAULTS)]
    pub rejoin_timeout: Duration,

    /// Refuse workers from a host that lost LOSSES workers within the last SECONDS; `off` disables
    /// this. For local workers there is --max-restarts instead
    #[arg(long, value_name = "LOSSES:SECONDS", default_value = "5:600", value_parser = quarantine,
        help_heading = FAULTS)]
    pub quarantine: OrNone<Quarantine>,

    /// Restart a local worker at most N times without a completed step in between
    #[arg(long, value_name = "N", default_value = "3", value_parser = whole::<u32>(0..), help_heading = FAULTS)]
    pub max_restarts: u32,

    /// Time without progress before a worker is replaced, in seconds; it follows what a run measures, and
    /// `coordinator check --json` lists it for each phase
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds(1..=DAY),
        help_heading = FAULTS)]
    pub stall_timeout: Duration,

    /// Additional checkpoints between those at the end of each epoch: every N steps (`50`), every
    /// N seconds (`30s`), or none (`epoch`)
    #[arg(long, value_name = "N|Ns|epoch", default_value = "epoch", value_parser = cadence, help_heading = FAULTS)]
    pub checkpoint_every: Cadence,

    /// Time that workers keep their state and try to reach a lost coordinator, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds(0..=DAY),
        help_heading = FAULTS)]
    pub hold_timeout: Duration,

    /// Time for the last checkpoint of a run that was asked to stop, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "20", value_parser = seconds(1..=DAY),
        help_heading = FAULTS)]
    pub grace: Duration,

    /// Timeout of one collective operation between the workers, in seconds; shorter than
    /// --stall-timeout
    #[arg(long, value_name = "SECONDS", default_value = "20", value_parser = seconds(1..=DAY),
        help_heading = COMPUTE)]
    pub collective_timeout: Duration,

    /// Address for workers that are started elsewhere; port 0 takes a free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0", value_parser = address, help_heading = NETWORK)]
    pub listen: SocketAddr,

    /// Certificate of the coordinator, in PEM. With it, --tls-key and --tls-ca, workers must
    /// present a certificate that --tls-ca signed. All three files are read again for each
    /// connection [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    pub tls_cert: Option<PathBuf>,

    /// Private key of --tls-cert, in PEM [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    pub tls_key: Option<PathBuf>,

    /// Authorities that sign the certificates of the workers, in PEM [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    pub tls_ca: Option<PathBuf>,

    /// File with a join token of 16 bytes or more that workers must send; those that this
    /// coordinator starts need none [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    pub token_file: Option<PathBuf>,

    /// Let every process that reaches --listen join, without TLS and token
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = NETWORK)]
    pub insecure: bool,

    /// Address of the page, /metrics, /status, /healthz and /readyz [default: 127.0.0.1:9095, or a
    /// free port if that one is taken]
    #[arg(long, value_name = "IP:PORT", default_value = METRICS_LISTEN, value_parser = address, hide_default_value = true,
        help_heading = NETWORK)]
    pub metrics_listen: SocketAddr,

    /// Time to serve the page and /metrics after a completed run, so that each Prometheus reads the
    /// last values; after any other end at most 15 [default: 15 if /metrics was ever read, else 0]
    #[arg(long, value_name = "SECONDS", value_parser = seconds(0..), help_heading = NETWORK)]
    pub metrics_linger: Option<Duration>,

    /// Write no files for TensorBoard below DIR/tensorboard
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = NETWORK)]
    pub no_tensorboard: bool,

    /// OpenTelemetry collector for the traces of coordinator and workers, by OTLP over gRPC, such
    /// as http://HOST:4317 [default: none]
    #[arg(long, value_name = "URL", help_heading = NETWORK)]
    pub otlp_endpoint: Option<String>,

    /// Format of the logs on stderr; RUST_LOG sets their level
    #[arg(long, value_name = "FORM", default_value = "text", help_heading = NETWORK)]
    pub log_format: LogFormat,

    /// What `pretrained` leaves to do.
    #[arg(skip = AutoWeights::Settled)]
    pub auto_weights: AutoWeights,

    /// The candidates of `--model auto`, until one is chosen. The other fields are those of the first meanwhile.
    #[arg(skip)]
    pub selection: Option<Selection>,

    /// Whether a source gives `run_dir`. If none does, a number may be added.
    #[arg(skip)]
    pub run_dir_asked: bool,

    /// Whether a source gives `metrics_listen`. If none does, a free port may replace a taken one.
    #[arg(skip)]
    pub metrics_listen_asked: bool,

    /// The settings that divide images and that a source gives: data that is divided already contradicts
    /// them, but not their defaults.
    #[arg(skip)]
    pub division_asked: Vec<DivisionSetting>,

    /// What a repetition of the run is given: all but the run directory, which belongs to one run only.
    #[arg(skip)]
    pub saved: Given,
}
