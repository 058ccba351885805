//! The declaration of every setting of a run. The flag, the environment variable, the key in `config.toml`, the field of
//! `Asked` and the output of `coordinator check` all follow from one field; see the crate `declaration`. The
//! hyperparameters of a training step are in `settings::training`.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgAction, Args};
use coordinator_core::run::{Cadence, Quarantine};
use coordinator_core::schedule::GroupLrs;
use coordinator_core::search::MAX_CANDIDATES;
use coordinator_core::split::DivisionSetting;
use dataset::manifest::annotations::Annotations;
use declaration::{Inherited, OnResume, Settings};
use settings::layout::Layout;
use settings::preprocessing::Preprocessing;
use settings::training::Training;
use settings::{above_zero, below_one, between, not_negative, whole};

use super::layer_lr::Rates;
use super::values::{
    Balance, DataParallel, DataSource, Device, Effort, LogFormat, LrInterval, LrSchedule, OrNone,
    Precision, Preset, SplitMethod, Streaming, Weights, Workers, address, cadence, cadence_text,
    mebibytes, mebibytes_text, positive, quarantine, quarantine_text, samples, samples_text,
    seconds, time, time_text, weights,
};
use super::{AutoWeights, ClassRecalls, Criterion, RequiredScores, Selection, layer_lr};

const RUN: &str = "Run";
const DATA: &str = "Data";
const RECIPE: &str = "Model and recipe";
const COMPUTE: &str = "Compute";
const FAULTS: &str = "Fault tolerance";
const NETWORK: &str = "Network and observability";

/// The batch size of the `notebook` recipe, and the default for random weights.
pub(super) const DEFAULT_BATCH: usize = 128;
/// The largest `--threads-per-worker`, which exceeds the CPU count of any machine.
const MOST_THREADS: u64 = 8192;
/// The default address of `/metrics` and `/healthz`.
pub const METRICS_LISTEN: &str = "127.0.0.1:9095";
/// One day in seconds, the upper limit of the timeouts.
const DAY: u64 = 24 * 60 * 60;

const LIMIT: OnResume = OnResume::Fixed("the model was chosen for it");
const BEST: OnResume =
    OnResume::Fixed("it decided which epoch was the best, whose weights are kept");

/// The effective settings of a run. Every `auto` is resolved, except those that only a worker can decide.
#[derive(Debug, Clone, PartialEq, Args, Settings)]
#[asked(
    /// The settings that were given as their default `none` or `all`, and so take no value from another source.
    pub undone: Vec<&'static declaration::Declaration>,
    /// The name and the value of each environment variable that has given one of these values, by the setting's key.
    pub variables: std::collections::BTreeMap<String, (String, String)>,
    /// The notes about variables that look like settings, but are none.
    pub ignored_variables: Vec<String>,
    /// Whether a job has [derived](Asked::derived) these flags from the user's.
    pub is_derived: bool,
    /// Whether these are the flags of one candidate of a sweep, which gets only some of the workers.
    pub is_of_sweep: bool,
    /// Whether that sweep compares models, frozen layers or image sizes, of which only some have values for small images.
    pub compares_networks: bool,
    /// The `config.toml` of an earlier run from which these flags inherit the data and the model, but not where it has run.
    pub inherits_from: Option<PathBuf>,
    /// Whether `inherits_from` belongs to the run that `--pretrained` names.
    pub continues_run: bool,
    /// Whether the data still has that run's images, to which its corrections and its validation set belong.
    pub continues_data: bool
)]
pub struct RunConfig {
    /// Number of worker processes, or `auto`
    ///
    /// `auto` starts one worker for each visible GPU that the batch size or the candidates keep busy. On CPUs, it
    /// starts one with all processors, or two if the steps are long or several candidates fine-tune. A number is lowered
    /// to that of the visible GPUs, if there are any. The default recipe makes spares of the GPUs that its batch does not
    /// keep busy
    #[arg(long, value_name = "N", default_value = "1", value_parser = whole::<usize>(1..), help_heading = RUN)]
    #[setting(asked = Workers, affects_speed)]
    pub workers: usize,

    /// Start no local workers; wait for --workers workers that you start with `worker --coordinator URL`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = RUN)]
    #[setting(affects_speed)]
    pub no_spawn: bool,

    /// Run directory to create, for weights, checkpoints, metrics and reports
    ///
    /// A run at a URL such as `s3://BUCKET/runs/a` works locally and is uploaded in the background, so another machine
    /// can resume it
    #[arg(long, value_name = "DIR", default_value = "runs/TIME", help_heading = RUN)]
    pub run_dir: PathBuf,

    /// Random seed of the split, the shuffling, the augmentation and the weight initialization
    #[arg(long, value_name = "SEED", default_value = "42",
        value_parser = whole::<u64>(0..=i64::MAX as u64), help_heading = RUN)]
    #[setting(on_resume = OnResume::SAMPLES, is_shared)]
    pub seed: u64,

    /// Folder with one sub-folder per class, a list, an archive, or shards [default: data/caltech101 if it exists,
    /// else demo]
    ///
    /// A folder follows torchvision's ImageFolder, with image, DICOM or .npy files at any depth. Folders named `train`,
    /// `val` and `test`, at the top or in each class, define the split. A list is a .csv, .tsv, .txt, .jsonl or .json
    /// file with each image's path and label, such as `path,label,split`. Kaggle, Hugging Face, Roboflow and Label
    /// Studio layouts are detected, and `check` shows how they are read. A .zip or .tar file of such a folder is read
    /// without unpacking. WebDataset .tar shards and Hugging Face .parquet files are given as a file, a folder, or a
    /// quoted pattern such as `train-{000..123}.tar`. `demo` is a built-in data set, on which a smaller ResNet18 trains
    /// unless you pass --model or --pretrained. A URL such as `s3://BUCKET/photos` reads a bucket
    #[arg(long, value_name = "DIR|FILE|demo", default_value = "demo", hide_default_value = true,
        help_heading = DATA)]
    #[setting(is_input, is_path)]
    pub data: DataSource,

    /// Validation set with the same classes as --data [default: a fraction of --data]
    ///
    /// It has the same format as --data
    #[arg(long, value_name = "DIR|FILE", help_heading = DATA)]
    #[setting(is_input, is_path, inherited = Inherited::WithImages)]
    pub validation: Option<PathBuf>,

    /// Comma-separated CSV files of corrected and new labels, from `coordinator review` [default: none]
    ///
    /// They can also leave out images, and do not change --data. The run keeps the split of the reviewed run, and is
    /// compared with it. `none` drops those that it would inherit
    #[arg(long, value_name = "FILES", help_heading = DATA)]
    #[setting(is_input, is_private, inherited = Inherited::WithImages)]
    pub corrections: Option<String>,

    /// Folder, archive, shards or list of images without labels [default: none]
    ///
    /// A student of --teacher trains on them too. With --corrections, it locates newly labelled images that have moved
    #[arg(long, value_name = "DIR|FILE", help_heading = DATA)]
    #[setting(is_input, is_path, inherited = Inherited::WithImages)]
    pub unlabelled: Option<PathBuf>,

    #[command(flatten)]
    pub layout: Layout,

    #[command(flatten)]
    pub preprocessing: Preprocessing,

    /// Fraction of the images held out for validation, between 0 and 1
    #[arg(long, value_name = "FRACTION", default_value = "0.2", value_parser = between, help_heading = DATA)]
    #[setting(on_resume = OnResume::SAMPLES, decides_split)]
    pub validation_fraction: f64,

    /// Fraction of the images held out for one final test of the best weights
    #[arg(long, value_name = "FRACTION", default_value = "0", value_parser = below_one, help_heading = DATA)]
    #[setting(on_resume = OnResume::SAMPLES, decides_split)]
    pub test_fraction: f64,

    /// How the validation set is sampled
    #[arg(long, value_name = "KIND", default_value = "stratified", help_heading = DATA)]
    #[setting(on_resume = OnResume::SAMPLES, decides_split)]
    pub split: SplitMethod,

    /// Use at most K images per class, and per split if the data has splits [default: all]
    #[arg(long, value_name = "K", value_parser = whole::<usize>(1..=u32::MAX.into()), help_heading = DATA)]
    #[setting(on_resume = OnResume::SAMPLES, decides_split)]
    pub limit_per_class: Option<usize>,

    /// Fail on an image that cannot be decoded, instead of skipping and counting it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = DATA)]
    pub strict_data: bool,

    /// Whether training starts before the images are decoded. Only damaged files and duplicates change the result
    #[arg(long, value_name = "KIND", default_value = "auto", help_heading = DATA)]
    #[setting(on_resume = OnResume::Fixed("it decides how corrupt images and duplicates are split"), decides_split)]
    pub streaming: Streaming,

    /// Memory for the decoded images of the local workers, in MiB. Images that do not fit are decoded again in
    /// each epoch [default: half of the free memory]
    #[arg(long, value_name = "MIB", value_parser = mebibytes, help_heading = DATA)]
    #[setting(text = mebibytes_text)]
    pub cache_size: Option<u64>,

    /// Total bandwidth for sending images to workers that use `--data coordinator`, in MiB/s
    #[arg(long, value_name = "MIB", default_value = "100", value_parser = mebibytes, help_heading = DATA)]
    #[setting(text = mebibytes_text)]
    pub data_bandwidth: u64,

    /// How to train; `auto` tries several models and keeps the best [default: default]
    #[arg(long, value_name = "NAME", default_value = "default",
        hide_default_value = true, help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Fixed("it only supplies defaults for a new run"), is_shared)]
    pub recipe: Preset,

    /// How much work --recipe auto spends [default: normal]
    ///
    /// The budget follows the number of images, not the measured speed. With --max-time as the budget, the effort only
    /// selects backbones and image sizes
    #[arg(long, value_name = "LEVEL", help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Fixed("the trials were planned with it"), is_shared)]
    pub effort: Option<Effort>,

    /// Number of models that --recipe auto trains and compares [default: by the trials and --effort, and more for idle workers]
    ///
    /// They are the first N of a portfolio of backbones, learning rates, crops and image sizes, and include a linear
    /// probe. --metric chooses the winner. Settings that you fix can leave fewer that differ
    #[arg(long, value_name = "N", value_parser = whole::<usize>(1..=MAX_CANDIDATES as u64), help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Fixed("the candidates were planned with it"), is_shared)]
    pub candidates: Option<usize>,

    /// Train only models that timm loads. --recipe auto then leaves out the multilayer head, which also has no heat
    /// maps and no HTML export
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Fixed("it decides which models the job may train"), is_shared)]
    pub timm_compatible: bool,

    /// Knowledge distillation: a finished run whose model or ensemble teaches this smaller one [default: none]
    ///
    /// The student takes the teacher's data and split, and also trains on the images of --unlabelled. By default, it is
    /// MobileNetV3 with --recipe auto, which then runs no trials
    #[arg(long, value_name = "RUN", help_heading = RECIPE)]
    #[setting(is_input, is_private)]
    pub teacher: Option<PathBuf>,

    /// Largest size of the ONNX file that the run then exports, in MB [default: no limit]
    ///
    /// The file is quantised to int8 if float32 is too large. A limit makes --recipe auto the default, which trains a
    /// teacher and then a student if its usual models do not fit
    #[arg(long, value_name = "MB", value_parser = positive, help_heading = RECIPE)]
    #[setting(on_resume = LIMIT)]
    pub max_model_size: Option<f64>,

    /// Longest inference time for one image, in milliseconds [default: no limit]
    ///
    /// It is measured on one CPU thread of this machine, without preprocessing, and sets the student's image size.
    /// Otherwise it works like --max-model-size
    #[arg(long, value_name = "MS", value_parser = positive, help_heading = RECIPE)]
    #[setting(on_resume = LIMIT)]
    pub max_latency: Option<f64>,

    /// Initial weights: a file, a run, or `none` [default: auto]
    ///
    /// The file is a .safetensors or .pth state dict with timm's parameter names, as for timm's --initial-checkpoint;
    /// FILE#KEY selects one of several. A run directory or `latest` gives that run's best weights, and without
    /// --recipe, --model and --config also its settings. `none` trains from scratch. `auto` downloads the weights of
    /// --model from the Hugging Face Hub into ~/.cache/finetune, unless they are there or in data/weights. A failed
    /// download ends the run. The demo set downloads nothing, and the model tiny has no pretrained weights. Workers get
    /// the file from the coordinator
    #[arg(long, value_name = "FILE|RUN|none", default_value = "auto", hide_default_value = true,
        value_parser = weights, help_heading = RECIPE)]
    #[setting(asked = Weights, on_resume = OnResume::Initial, is_path)]
    pub pretrained: OrNone<PathBuf>,

    /// Train at most N epochs [default: 4, or up to 10 for a few small images; random weights: 15; demo: 5]
    #[arg(long, value_name = "N", default_value = "15", hide_default_value = true,
        value_parser = whole::<u32>(1..), help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Limit)]
    pub epochs: u32,

    /// Time limit, such as `90s`, `1h30m` or `2d`; in a sweep, of each candidate and fold. The run starts no epoch that
    /// is expected to exceed it. One that overruns is cut short and validated. --epochs remains the maximum, and a
    /// cosine schedule spans the epochs that fit. Time spent waiting for workers or before a resume counts too
    #[arg(long, value_name = "TIME|none", default_value = "none", value_parser = time, help_heading = RECIPE)]
    #[setting(text = time_text, on_resume = OnResume::Limit, is_shared)]
    pub max_time: OrNone<Duration>,

    /// What chooses the best epoch and the winner, such as balanced_accuracy, f1_macro or roc_auc [default: none,
    /// so the calibrated loss]
    ///
    /// It is computed on the validation set, and the loss decides its ties. `loss`, the default of --recipe notebook,
    /// compares epochs without temperature scaling
    #[arg(long, value_name = "NAME", help_heading = RECIPE)]
    #[setting(on_resume = BEST, is_shared)]
    pub metric: Option<Criterion>,

    /// Give classes or labels thresholds that reach these recalls, such as crack=0.95,dent=0.9 [default: none]
    ///
    /// The validation set chooses them, so that each recall holds with 95 % confidence. `coordinator evaluate` can choose
    /// others after training
    #[arg(long, value_name = "CLASS=RECALL", help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Fixed("the best weights hold its threshold"), is_shared)]
    pub min_recall: Option<ClassRecalls>,

    /// End with exit code 13 if --metric is worse than this, and keep the run [default: none]
    ///
    /// It is judged on the test set, or else on the validation set. If --metric is the loss, it applies to the
    /// accuracy, mAP or MAE. Write 90 % as 0.9. `0.9,crack=0.8` also limits the recall of a class or label
    #[arg(long, value_name = "SCORES", help_heading = RUN)]
    #[setting(inherited = Inherited::WithMetric)]
    pub required_score: Option<RequiredScores>,

    /// Early stopping: stop after N epochs without a better --metric. A value of --epochs or more disables it. The
    /// count begins with the last scheduled phase: at --unfreeze-epoch, after the warmup, at the last size of
    /// --image-size-schedule, or at the first decay of --lr-schedule step
    #[arg(long, value_name = "N", default_value = "3", value_parser = whole::<u32>(1..), help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Limit, is_of_steps)]
    pub patience: u32,

    /// Early stopping: --metric counts as improved only if it changes by more than this
    #[arg(long, value_name = "LOSS", default_value = "0", value_parser = not_negative, help_heading = RECIPE)]
    #[setting(on_resume = BEST, is_of_steps)]
    pub min_delta: f64,

    /// Early stopping: compare the epochs from epoch N on, so that no lucky early epoch wins. A run that ends before N
    /// keeps its best epoch
    #[arg(long, value_name = "N", default_value = "1", value_parser = whole::<u32>(1..), help_heading = RECIPE)]
    #[setting(on_resume = BEST, is_of_steps)]
    pub early_stopping_start: u32,

    /// Batch size summed over workers [default: 32, or more for many images]
    ///
    /// Unlike batch_size in PyTorch's DDP, it is global: 4 workers with --batch-size 128 take 32 samples each. The
    /// default grows to 64 for 32,000 images, and to 128 for 64,000. That of --recipe auto does too, and reaches 256
    /// for 128,000. With enough local GPUs, the default recipe takes 64 for 16,000 images, 128 for 32,000, and 256 for
    /// 64,000. From random weights, it is 64 from 2,560 training images, and 128 from 5,120
    #[arg(long, visible_alias = "batch-size", value_name = "N", default_value_t = DEFAULT_BATCH,
        hide_default_value = true, value_parser = whole::<usize>(1..),
        help_heading = RECIPE)]
    #[setting(on_resume = OnResume::SAMPLES, affects_speed)]
    pub global_batch: usize,

    /// Learning rate, such as 1e-4, or one per parameter group [default: auto]
    ///
    /// A number, or `uniform=1e-4`, applies to all layers. A list such as `fc=1e-3,layer4=1e-4` names the groups in
    /// docs/reference/models.md. The presets are `notebook` (alias `layerwise`: 1e-5 in the first layers to 1e-3 in the
    /// last), `readme` (alias `layerwise-low`: 1e-6 to 1e-3) and `scratch` (1e-3). `auto` also applies to groups that a
    /// list omits. For a pretrained ResNet, it rises from 1.6e-4 in the first layers to 5e-4 in the last; `coordinator
    /// check` shows it for other models and recipes. With random weights it is scratch, or 3e-3 for the demo set
    #[arg(long, visible_alias = "lr", value_name = "LR|LRS", default_value = "auto",
        hide_default_value = true, value_parser = layer_lr::listed, help_heading = RECIPE)]
    #[setting(asked = Rates, on_resume = OnResume::Training, is_of_steps)]
    pub layer_lr: GroupLrs,

    /// Layer-wise learning rate decay, as timm's --layer-decay: each parameter group's rate is multiplied by this
    /// factor once per later group; 1 disables it
    #[arg(long, value_name = "FACTOR", default_value = "1", value_parser = above_zero, help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Training, is_of_steps)]
    pub layer_decay: f64,

    /// Run a learning rate range test instead of training. It tries 1/1000 to 30 times --lr in 100 steps, plots the
    /// loss in lr-finder.png, and proposes a --lr
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Fixed("a range test is separate from training"))]
    pub lr_finder: bool,

    /// Learning rate schedule, as timm's --sched. It adapts to a different --epochs on resume [default: cosine; random
    /// weights: constant]
    #[arg(long, value_name = "KIND", default_value = "constant", hide_default_value = true, help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Training, is_of_steps)]
    pub lr_schedule: LrSchedule,

    /// How often the warmup and the cosine schedule update the learning rates
    #[arg(long, value_name = "KIND", default_value = "epoch", help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Training, is_of_steps)]
    pub lr_interval: LrInterval,

    /// Epochs between two decays of --lr-schedule step, as StepLR's step_size
    #[arg(long, value_name = "N", default_value = "5", value_parser = whole::<u32>(1..), help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Training, is_of_steps)]
    pub lr_step_epochs: u32,

    /// Decay factor of --lr-schedule step, as StepLR's gamma; above 0 and at most 1
    #[arg(long, value_name = "FACTOR", default_value = "0.1", value_parser = above_zero, help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Training, is_of_steps)]
    pub lr_gamma: f64,

    /// Linear learning rate warmup over the first N epochs
    #[arg(long, value_name = "N", default_value = "0", value_parser = whole::<u32>(0..), help_heading = RECIPE)]
    #[setting(on_resume = OnResume::Training, is_of_steps)]
    pub warmup_epochs: u32,

    #[command(flatten)]
    pub training: Training,

    /// Load balancing: how the global batch is divided among the workers. auto gives faster workers more
    /// samples from the next epoch on, if that shortens steps by at least 10%. It needs --batch-norm sync or
    /// frozen. Runs are bitwise reproducible only with off
    #[arg(long, value_name = "KIND", default_value = "off", help_heading = COMPUTE)]
    #[setting(is_of_steps, affects_speed)]
    pub balance: Balance,

    /// Which workers may train one model together. The others train further candidates, or are spares. --recipe auto
    /// chooses one-machine on a slow network
    #[arg(long, value_name = "KIND", default_value = "all", help_heading = COMPUTE)]
    #[setting(on_resume = OnResume::Training)]
    pub data_parallel: DataParallel,

    /// Gradient accumulation: samples per forward and backward pass of a worker. auto uses the worker's whole share of
    /// the batch, or as many samples as fit in memory. With --batch-norm per-rank, BatchNorm uses the statistics of
    /// each micro-batch
    #[arg(long, value_name = "auto|N", default_value = "auto", value_parser = samples, help_heading = COMPUTE)]
    #[setting(text = samples_text, on_resume = OnResume::Training, is_shared, affects_speed)]
    pub micro_batch: OrNone<NonZeroU32>,

    /// Compare the checksums of all ranks' states every N steps, and replace a rank that differs; 0 compares
    /// them only at the end of each epoch
    #[arg(long, value_name = "N", default_value = "0", value_parser = whole::<u32>(0..), help_heading = FAULTS)]
    pub verify_every: u32,

    /// Device that the workers compute on
    #[arg(long, value_name = "DEVICE", default_value = "auto", help_heading = COMPUTE)]
    #[setting(affects_speed)]
    pub device: Device,

    /// Precision of the forward and backward passes; auto may use mixed precision
    #[arg(long, value_name = "KIND", default_value = "auto", help_heading = COMPUTE)]
    #[setting(on_resume = OnResume::Training, is_shared, affects_speed)]
    pub precision: Precision,

    /// CPU threads per worker, as in torch.set_num_threads; at most the CPU count of its machine [default:
    /// the workers of a machine share its processors]
    #[arg(long, value_name = "N", value_parser = whole::<u32>(1..=MOST_THREADS), help_heading = COMPUTE)]
    #[setting(affects_speed)]
    pub threads_per_worker: Option<u32>,

    /// Path of the worker executable [default: `worker` beside this executable]
    #[arg(long, value_name = "FILE", help_heading = COMPUTE)]
    #[setting(is_path)]
    pub worker_binary: Option<PathBuf>,

    /// Elastic training: end the run if fewer than N workers remain and no replacement joins
    #[arg(long, value_name = "N", default_value = "1", value_parser = whole::<usize>(1..), help_heading = FAULTS)]
    pub min_workers: usize,

    /// Elastic training: let workers join a running job, up to N in total [default: the value of --workers]
    #[arg(long, value_name = "N", default_value = "1", hide_default_value = true,
        value_parser = whole::<usize>(1..), help_heading = FAULTS)]
    pub max_workers: usize,

    /// Number of standby workers besides --workers. They preload the data, to replace a lost worker at once
    #[arg(long, value_name = "K", default_value = "0", value_parser = whole::<usize>(0..), help_heading = FAULTS)]
    pub spares: usize,

    /// With --no-spawn: seconds to wait for missing workers before training starts. The run then fails, and names the
    /// hosts that joined [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = seconds(1..=DAY), help_heading = FAULTS)]
    pub start_timeout: Option<Duration>,

    /// Seconds to wait for a lost worker's replacement before continuing without it
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds(0..=DAY),
        help_heading = FAULTS)]
    pub rejoin_timeout: Duration,

    /// Refuse workers from a host that lost LOSSES workers within the last SECONDS; `off` disables this.
    /// Local workers are limited by --max-restarts instead
    #[arg(long, value_name = "LOSSES:SECONDS", default_value = "5:600", value_parser = quarantine,
        help_heading = FAULTS)]
    #[setting(text = quarantine_text)]
    pub quarantine: OrNone<Quarantine>,

    /// Restart a failed local worker at most N times without a completed step in between. Unlike with
    /// torchrun's --max-restarts, the other workers keep running
    #[arg(long, value_name = "N", default_value = "3", value_parser = whole::<u32>(0..), help_heading = FAULTS)]
    pub max_restarts: u32,

    /// Seconds without progress after which a worker is replaced. It grows with the measured durations; `coordinator
    /// check --json` lists it for each phase
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds(1..=DAY),
        help_heading = FAULTS)]
    pub stall_timeout: Duration,

    /// Extra checkpoints every N steps or N seconds [default: epoch; recipe auto: auto]
    ///
    /// Examples are `50` and `30s`. `epoch` saves only the usual one after each epoch. `auto` also leaves out every
    /// second epoch, and the last but one, if saving takes more than 5 % of an epoch
    #[arg(long, value_name = "N|Ns|epoch|auto", default_value = "epoch", hide_default_value = true, value_parser = cadence, help_heading = FAULTS)]
    #[setting(text = cadence_text)]
    pub checkpoint_every: Cadence,

    /// Seconds for which workers keep their state and try to reconnect after losing the coordinator
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds(0..=DAY),
        help_heading = FAULTS)]
    pub hold_timeout: Duration,

    /// Grace period: seconds to wait for the final checkpoint after Ctrl-C or SIGTERM. It is also how long a
    /// paused worker or coordinator keeps its connection, and the least --stall-timeout after training
    #[arg(long, value_name = "SECONDS", default_value = "20", value_parser = seconds(1..=DAY),
        help_heading = FAULTS)]
    pub grace: Duration,

    /// Timeout of a collective such as all-reduce, in seconds, as in init_process_group; must be shorter than
    /// --stall-timeout
    #[arg(long, value_name = "SECONDS", default_value = "20", value_parser = seconds(1..=DAY),
        help_heading = COMPUTE)]
    pub collective_timeout: Duration,

    /// Address on which the coordinator accepts remote workers, as torchrun's --rdzv-endpoint; port 0 picks a
    /// free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0", value_parser = address, help_heading = NETWORK)]
    pub listen: SocketAddr,

    /// The coordinator's certificate for mutual TLS, in PEM. It needs --tls-key and --tls-ca. All three files are
    /// reloaded for each connection [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    #[setting(is_path)]
    pub tls_cert: Option<PathBuf>,

    /// Private key of --tls-cert, in PEM [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    #[setting(is_path)]
    pub tls_key: Option<PathBuf>,

    /// CA certificates that verify the workers' certificates, in PEM [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    #[setting(is_path)]
    pub tls_ca: Option<PathBuf>,

    /// File with a join token of at least 16 bytes that remote workers must have; local workers need none
    /// [default: none]
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    #[setting(is_path)]
    pub token_file: Option<PathBuf>,

    /// Let any process that can reach --listen join, without TLS or a token
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = NETWORK)]
    pub insecure: bool,

    /// Address of the live page, /metrics, /status, /healthz and /readyz [default: 127.0.0.1:9095, or a free
    /// port if that one is taken]
    #[arg(long, value_name = "IP:PORT", default_value = METRICS_LISTEN, value_parser = address, hide_default_value = true,
        help_heading = NETWORK)]
    pub metrics_listen: SocketAddr,

    /// Seconds to keep serving the live page and /metrics after the run, so that Prometheus scrapes the final
    /// values; at most 15 if the run did not complete [default: 15 if /metrics was ever read, else 0]
    #[arg(long, value_name = "SECONDS", value_parser = seconds(0..), help_heading = NETWORK)]
    pub metrics_linger: Option<Duration>,

    /// Write no TensorBoard event files to the run's tensorboard/ folder
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = NETWORK)]
    pub no_tensorboard: bool,

    /// MLflow tracking server that gets the settings, the curves, the results and the model, such as
    /// http://HOST:5000 [default: none]
    ///
    /// MLflow's own variables name the experiment and the credentials
    #[arg(long, value_name = "URL", help_heading = NETWORK)]
    pub mlflow_uri: Option<String>,

    /// OpenTelemetry collector that receives all traces by OTLP over gRPC, such as http://HOST:4317 [default: none]
    #[arg(long, value_name = "URL", help_heading = NETWORK)]
    pub otlp_endpoint: Option<String>,

    /// Format of the logs on stderr; RUST_LOG sets their level
    #[arg(long, value_name = "FORMAT", default_value = "text", help_heading = NETWORK)]
    pub log_format: LogFormat,

    /// Also print details such as caches, per-class results and files, and wrap no lines
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        action = ArgAction::Set, default_missing_value = "true", default_value = "false",
        help_heading = NETWORK)]
    pub verbose: bool,

    /// Whether the weights of `--pretrained auto` still have to be downloaded, or are unavailable.
    #[arg(skip = AutoWeights::Settled)]
    pub auto_weights: AutoWeights,

    /// What the decisions of `--corrections`, and a teacher, change in the data.
    #[arg(skip)]
    pub annotations: Option<Arc<Annotations>>,

    /// The candidates of `--model auto` or `--recipe auto`, until one is chosen. Until then, the other fields
    /// hold the settings of the first candidate.
    #[arg(skip)]
    pub selection: Option<Selection>,

    /// The limits within which `--recipe auto` still has to choose for the network, if it runs no trials that would.
    #[arg(skip)]
    pub open_exchange: Option<coordinator_core::scaling::ExchangeConstraints>,

    /// The spares that this machine has besides `spares`, because the batch does not keep all of its workers busy. A run
    /// does not store them, as they follow from its GPUs.
    #[arg(skip)]
    pub further_spares: usize,

    /// Whether the user set `run_dir`. If not, a number may be appended to make the name unique.
    #[arg(skip)]
    pub run_dir_asked: bool,

    /// Whether the user set `metrics_listen`. If not, a free port may replace one that is in use.
    #[arg(skip)]
    pub metrics_listen_asked: bool,

    /// The settings of the split that the user has set.
    #[arg(skip)]
    pub division_set: Vec<DivisionSetting>,
}
