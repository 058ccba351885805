//! The name, type, labels and help text of every metric. Dashboards and alerts are checked against this
//! table.
//!
//! Names follow Prometheus's conventions (<https://prometheus.io/docs/practices/naming/>): base units, a
//! plural unit suffix, `_total` on counters, ratios from 0 to 1, and `_info` gauges whose information is in
//! their labels. Label values have bounded cardinality, so they never hold a step number or an error message.

use prometheus::core::{MetricVec, MetricVecBuilder};
use prometheus::{
    CounterVec as Counter, GaugeVec as Gauge, HistogramOpts, HistogramVec as Histogram, Opts,
    Registry,
};

/// The prefix of the project's own metric names. An underscore follows it.
pub const PREFIX: &str = "finetune";
/// The prefix of the gRPC metric names. They match the standard gRPC server metrics, so existing dashboards
/// work.
pub const GRPC_PREFIX: &str = "grpc_server";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

#[derive(Debug, Clone, Copy)]
pub struct MetricSpec {
    /// The metric's name without [`PREFIX`].
    pub name: &'static str,
    pub kind: Kind,
    pub help: &'static str,
    pub labels: &'static [&'static str],
}

impl MetricSpec {
    pub fn full_name(&self) -> String {
        if self.name.starts_with(GRPC_PREFIX) {
            self.name.to_owned()
        } else {
            format!("{PREFIX}_{}", self.name)
        }
    }
}

impl From<&MetricSpec> for Opts {
    fn from(spec: &MetricSpec) -> Self {
        Self::new(spec.full_name(), spec.help)
    }
}

impl From<&MetricSpec> for HistogramOpts {
    fn from(spec: &MetricSpec) -> Self {
        Self::from(Opts::from(spec)).buckets(duration_buckets())
    }
}

macro_rules! table {
    ($($name:ident: $kind:ident [$($label:literal),*] $help:literal;)+) => {
        $(#[allow(non_upper_case_globals, reason = "it is the name of the metric")]
        const $name: MetricSpec = MetricSpec {
            name: stringify!($name),
            kind: Kind::$kind,
            help: $help,
            labels: &[$($label),*],
        };)+

        pub const TABLE: &[MetricSpec] = &[$($name),+];

        #[derive(Debug)]
        pub(super) struct Series { $(pub(super) $name: $kind,)+ }

        impl Series {
            /// Registers new gauges, and the counters and histograms of `shared` if it is given.
            pub(super) fn register(registry: &Registry, shared: Option<&Self>) -> prometheus::Result<Self> {
                // Each `let` ends the temporaries of its `?`. Otherwise the code that drops them grows quadratically.
                Ok(Self { $($name: {
                    let metric = register(registry, &$name, $kind::new, shared.map(|all| &all.$name))?;
                    metric
                },)+ })
            }
        }
    };
}

/// Creates and registers a metric. If it has no labels, its single series is created immediately.
fn register<B: MetricVecBuilder + 'static, O: for<'a> From<&'a MetricSpec>>(
    registry: &Registry,
    spec: &MetricSpec,
    new: fn(O, &[&str]) -> prometheus::Result<MetricVec<B>>,
    shared: Option<&MetricVec<B>>,
) -> prometheus::Result<MetricVec<B>> {
    let metric = match shared {
        Some(shared) if spec.kind != Kind::Gauge => shared.clone(),
        _ => new(spec.into(), spec.labels)?,
    };
    if spec.labels.is_empty() {
        metric.with_label_values::<&str>(&[]);
    }
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

table! {
    build_info: Gauge ["version"]
        "Always 1. The label holds the coordinator's version.";
    run_info: Gauge ["run", "model", "dataset"]
        "Always 1. The labels name the run, model and data set.";
    workers_lost_total: Counter []
        "Workers that crashed, hung or were disconnected.";
    hosts_quarantined_total: Counter []
        "Quarantines of hosts that lost workers repeatedly (`--quarantine`).";
    state_mismatches_total: Counter []
        "Checksum comparisons in which the ranks' model or optimizer states differed.";
    recovery_duration_seconds: Histogram ["cause"]
        "Time from a failure until a new process group is ready. The cause is `worker_died`, `worker_evicted` or \
         `group_broke` (a collective failed).";
    worker_info: Gauge ["rank", "host", "device", "gpu_uuid"]
        "Always 1, with one series per rank of the current process group. `gpu_uuid` matches the UUID that DCGM \
         reports, and is empty on a CPU.";
    worker_last_heartbeat_timestamp_seconds: Gauge ["rank"]
        "Unix time of the rank's last heartbeat. NaN until the first process group has formed.";
    gpu_utilization_ratio: Gauge ["rank"]
        "Share of the time in which the rank's GPU computes, from 0 to 1, according to NVML. Absent on a CPU.";
    gpu_memory_bytes: Gauge ["rank", "state"]
        "Memory of the rank's GPU: what all processes have `used`, and the `total`. Absent on a CPU.";
    gpu_temperature_celsius: Gauge ["rank"]
        "Temperature of the rank's GPU. Absent on a CPU.";
    micro_batch_samples: Gauge ["rank"]
        "Samples per forward pass in the rank's last step. 0 before the first step.";
    batch_share_ratio: Gauge ["rank"]
        "Fraction of the global batch that the rank processes, from 0 to 1. `--balance` adjusts it. 0 before the \
         first epoch.";
    straggler_ratio: Gauge ["rank"]
        "The rank's median step time, excluding the wait for the all-reduce, divided by the median over all ranks. \
         Above 1.2, the rank is slowing down the others.";
    speedup_ratio: Gauge []
        "The training throughput divided by that of one worker, which is timed before training. Below 1, one worker \
         would be faster. NaN with one rank, before the first epoch has ended, and in a run that was not timed.";
    checkpoint_last_success_timestamp_seconds: Gauge []
        "Unix time of the last durable checkpoint. 0 before the first.";
    checkpoint_bytes: Gauge []
        "Size of the last checkpoint. 0 before the first.";
    checkpoint_lag_steps: Gauge []
        "Steps since the last durable checkpoint, which a crash of all processes would repeat.";
    bucket_checkpoint_timestamp_seconds: Gauge []
        "Unix time of the newest checkpoint in the run's bucket. 0 before the first, and for a local run.";
    bucket_lag_seconds: Gauge []
        "How long the run's changes have awaited upload to its bucket. 0 for a local run.";
    run_state: Gauge ["state"]
        "1 for the current state, otherwise 0: `waiting`, `preparing`, `training`, `validating`, `finishing`, \
         `finished` and `failed`.";
    stop_reason_info: Gauge ["reason"]
        "1 for the reason why the run stopped, otherwise 0: `patience`, `max_epochs`, `max_time`, `non_finite_loss`, \
         `interrupted` and `worker_lost`.";
    epoch: Gauge []
        "The current or last completed epoch, counted from 1. 0 before the first epoch.";
    epochs_target: Gauge []
        "Maximum number of epochs of the run.";
    epoch_steps: Gauge []
        "Steps of the current epoch that all ranks have completed.";
    epoch_steps_target: Gauge []
        "Number of steps per epoch. 0 before the first epoch.";
    steps_total: Counter []
        "Optimizer steps that all ranks have completed.";
    samples_total: Counter ["split"]
        "Images processed by all ranks. The split is `train` or `validation`.";
    last_step_timestamp_seconds: Gauge []
        "Unix time of the last step that all ranks completed. 0 before the first step.";
    loss: Gauge ["split"]
        "Mean loss: over the current epoch so far for `train`, and of the last completed epoch for \
         `validation`. NaN until the first value is known. In and after a study, `train` is absent while it is not \
         finite.";
    accuracy_ratio: Gauge ["split"]
        "Top-1 validation accuracy of the last completed epoch, from 0 to 1. NaN before the first validation.";
    top_five_accuracy_ratio: Gauge ["split"]
        "Top-5 validation accuracy of the last completed epoch, from 0 to 1. NaN before the first validation.";
    validation_score: Gauge ["metric"]
        "Validation metrics of the last completed epoch, which replace the accuracies: `map`, `auroc`, `precision`, \
         `recall` and `f1` for `--task multi-label`, and `mae`, `rmse` and `r2` for `--task regression`. NaN before \
         the first validation.";
    best_validation_loss: Gauge []
        "Validation loss of the best epoch. Another can be lower, because it is not calibrated. NaN before the first \
         validation.";
    best_epoch: Gauge []
        "The best epoch according to early stopping, counted from 1. 0 before the first validation.";
    early_stop_wait_epochs: Gauge []
        "Epochs without improvement since the best epoch.";
    early_stop_patience_epochs: Gauge []
        "Epochs without improvement that end the run (`--patience`).";
    learning_rate: Gauge ["group"]
        "Learning rate of the parameter group in the current epoch. 0 before the first epoch.";
    step_duration_seconds: Histogram ["rank"]
        "Wall time of one training step on the rank.";
    phase_duration_seconds: Histogram ["rank", "phase"]
        "Wall time that the rank spends in a phase: `data_wait`, `forward_backward`, `allreduce_wait` and \
         `optimizer` per step, and `validation` per epoch.";
    workers: Gauge ["state"]
        "Workers that are `expected` (including spares), `joined` (connected), `healthy` (in the current process \
         group) or `lost` (and not yet replaced).";
    generation: Gauge []
        "Sequence number of the current process group. It increases with each new group, as when workers join or \
         leave.";
    stage_info: Gauge ["stage", "state"]
        "Always 1, with one series per stage of the job. The state is `pending`, `running`, `stopped`, `finished` or \
         `skipped`.";
    stage_work: Gauge ["stage", "state"]
        "Work of the stage that is `done` or `remaining`, in its own unit, such as trials, candidates, epochs or images.";
    candidates: Gauge ["state"]
        "Candidates of a study that are `waiting`, `running`, `finished` or `failed`. Absent without a study.";
    candidate_info: Gauge ["candidate", "configuration"]
        "Always 1, with one series per candidate of a study. The labels hold its number and its configuration.";
    candidate_workers: Gauge ["candidate"]
        "Workers that are training the candidate.";
    candidate_progress_ratio: Gauge ["candidate"]
        "Fraction of the candidate's epochs that is done, from 0 to 1. 1 once it has finished, even if it stopped early.";
    candidate_validation_loss: Gauge ["candidate"]
        "Validation loss of the candidate's best epoch. Once it has finished, the loss by which it is ranked. NaN \
         before its first validation, and if it has failed.";
    data_sent_bytes_total: Counter []
        "Bytes of image data sent to workers that use `--data coordinator`.";
    data_bandwidth_limit_bytes_per_second: Gauge []
        "Bandwidth limit for sending images, shared by all workers (`--data-bandwidth`).";
    decode_errors_total: Counter []
        "Images skipped because they could not be decoded.";
    grpc_server_handled_total: Counter ["grpc_type", "grpc_service", "grpc_method", "grpc_code"]
        "RPCs whose response has started, by its initial status code. A stream that fails later counts as `OK`.";
    grpc_server_handling_seconds: Histogram ["grpc_type", "grpc_service", "grpc_method"]
        "Time from the start of an RPC to the start of its response. This covers the whole transfer for `Upload`, \
         but only the registration for `Session`.";
    driver_queue_length: Gauge []
        "Messages waiting for the driver, the coordinator's event loop.";
    recorder_queue_length: Gauge []
        "Records and files waiting to be written to the run directory.";
    driver_events_total: Counter []
        "Messages that the driver has processed.";
    driver_busy_seconds_total: Counter []
        "Time that the driver has spent processing messages.";
}

/// Returns histogram buckets that double from 1 ms to 16.384 s. A step takes 5 ms on a GPU and seconds on a
/// CPU.
fn duration_buckets() -> Vec<f64> {
    (0..15).map(|power| 0.001 * f64::from(1 << power)).collect()
}
