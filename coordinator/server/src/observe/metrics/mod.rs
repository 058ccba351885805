//! The coordinator's Prometheus metrics, which are all declared in `table`. Series are created at startup, so
//! that no alert has to wait for a first value. The caller passes in the registry, and metrics never
//! influence the run.

mod apply;
mod labels;
mod stages;
mod study;
mod table;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::UNIX_EPOCH;

use coordinator_config::RunConfig;
use coordinator_core::event::{GpuUsage, OutageCause};
use labels::code_label;
pub use labels::{Method, RunState, STOP_LABELS, WORKER_LOST, WorkerState, stop_label};
use prometheus::process_collector::ProcessCollector;
use prometheus::{CounterVec, GaugeVec, HistogramVec, Registry};
pub(crate) use stages::stage_families;
pub use study::StudyCollector;
use table::Series;
pub use table::{GRPC_PREFIX, Kind, MetricSpec, PREFIX, TABLE};
use tonic::Code;

use crate::net::clock::unix_seconds;

/// The values of the `split` label. `validation` is also a value of the `phase` label.
const TRAIN: &str = "train";
const VALIDATION: &str = "validation";

/// A handle to all metrics. It is cheap to clone and thread-safe.
#[derive(Debug, Clone)]
pub struct Metrics {
    series: Arc<Series>,
    /// The number of ranks that currently have series.
    ranks: Arc<AtomicUsize>,
    /// Whether other runs add to the same counters and histograms.
    has_other_runs: bool,
}

/// Returns the value of the `run` label, which is the name of the run directory.
pub fn run_name(config: &RunConfig) -> String {
    let name = config.run_dir.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

fn set(gauge: &GaugeVec, labels: &[&str], value: f64) {
    gauge.with_label_values(labels).set(value);
}

fn add(counter: &CounterVec, labels: &[&str], value: f64) {
    counter.with_label_values(labels).inc_by(value);
}

fn observe(histogram: &HistogramVec, labels: &[&str], value: f64) {
    histogram.with_label_values(labels).observe(value);
}

impl Metrics {
    pub fn new(registry: &Registry, config: &RunConfig) -> Result<Self, prometheus::Error> {
        let series = Series::register(registry, None)?;
        Ok(Self::of(series, config, false))
    }

    /// Returns the metrics of a run of this job, with their registry. It has its own gauges, and adds to the job's
    /// counters and histograms.
    pub fn of_run(
        &self,
        config: &RunConfig,
        has_other_runs: bool,
    ) -> prometheus::Result<(Registry, Self)> {
        let registry = Registry::new();
        registry.register(Box::new(ProcessCollector::for_self()))?;
        let series = Series::register(&registry, Some(&self.series))?;
        let metrics = Self::of(series, config, has_other_runs);
        if self.series.steps_total.with_label_values::<&str>(&[]).get() > 0.0 {
            // A NaN beside counted steps raises `FinetuneLossNotFinite`.
            metrics.series.loss.remove_label_values(&[TRAIN])?;
        }
        Ok((registry, metrics))
    }

    fn of(series: Series, config: &RunConfig, has_other_runs: bool) -> Self {
        let metrics = Self {
            series: Arc::new(series),
            ranks: Arc::default(),
            has_other_runs,
        };
        metrics.initialise(config);
        metrics
    }

    /// Creates the labelled series with their initial values. A value that is not yet known is NaN.
    fn initialise(&self, config: &RunConfig) {
        let series = &self.series;
        set(&series.build_info, &[env!("CARGO_PKG_VERSION")], 1.0);
        let (run, dataset) = (run_name(config), config.data.to_string());
        let labels = [&run, config.model_name(), &dataset];
        set(&series.run_info, &labels, 1.0);
        set(&series.epochs_target, &[], config.epochs.into());
        let bandwidth = config.data_bandwidth as f64;
        set(
            &series.data_bandwidth_limit_bytes_per_second,
            &[],
            bandwidth,
        );
        let patience = config.patience.into();
        set(&series.early_stop_patience_epochs, &[], patience);
        self.set_run_state(RunState::Waiting);
        for label in STOP_LABELS {
            set(&series.stop_reason_info, &[label], 0.0);
        }
        for split in [TRAIN, VALIDATION] {
            add(&series.samples_total, &[split], 0.0);
            set(&series.loss, &[split], f64::NAN);
        }
        set(&series.best_validation_loss, &[], f64::NAN);
        set(&series.speedup_ratio, &[], f64::NAN);
        for group in &config.training.model.groups() {
            set(&series.learning_rate, &[group], 0.0);
        }
        for cause in OutageCause::ALL {
            let recoveries = &series.recovery_duration_seconds;
            recoveries.with_label_values(&[cause.label()]);
        }
        for state in WorkerState::ALL {
            self.set_workers(*state, 0);
        }
        self.set_workers(WorkerState::Expected, config.wanted_workers());
        self.resize(config.max_workers);
        for rank in 0..config.max_workers {
            self.heard(rank, f64::NAN);
        }
        for method in Method::ALL {
            let [kind, service, name] = names(*method);
            let handling = &series.grpc_server_handling_seconds;
            handling.with_label_values(&[kind, service, name]);
            let labels = [kind, service, name, &code_label(Code::Ok)];
            add(&series.grpc_server_handled_total, &labels, 0.0);
        }
    }

    /// Sets the `run_state` series of `state` to 1, and those of all other states to 0.
    pub fn set_run_state(&self, state: RunState) {
        for other in RunState::ALL {
            let value = f64::from(u8::from(*other == state));
            set(&self.series.run_state, &[other.label()], value);
        }
    }

    pub fn set_stop_reason(&self, label: &str) {
        set(&self.series.stop_reason_info, &[label], 1.0);
    }

    pub fn set_workers(&self, state: WorkerState, count: usize) {
        set(&self.series.workers, &[state.label()], count as f64);
    }

    pub fn heard(&self, rank: usize, unix_seconds: f64) {
        let heartbeat = &self.series.worker_last_heartbeat_timestamp_seconds;
        set(heartbeat, &[&rank.to_string()], unix_seconds);
    }

    /// Shows the load of the GPU of `rank`, or removes its series.
    pub fn show_gpu(&self, rank: usize, gpu: Option<GpuUsage>) {
        let (series, rank) = (&self.series, &*rank.to_string());
        let usage = gpu.unwrap_or_default();
        for (gauge, labels, value) in [
            (
                &series.gpu_utilization_ratio,
                &[rank][..],
                usage.utilization,
            ),
            (
                &series.gpu_memory_bytes,
                &[rank, "used"],
                usage.memory_used_bytes as f64,
            ),
            (
                &series.gpu_memory_bytes,
                &[rank, "total"],
                usage.memory_total_bytes as f64,
            ),
            (
                &series.gpu_temperature_celsius,
                &[rank],
                usage.temperature_celsius.into(),
            ),
        ] {
            match gpu {
                Some(_) => set(gauge, labels, value),
                // Removal fails only if the series does not exist.
                None => _ = gauge.remove_label_values(labels),
            }
        }
    }

    pub fn checkpoint(&self, bytes: u64) {
        let series = &self.series;
        let at = &series.checkpoint_last_success_timestamp_seconds;
        set(at, &[], unix_seconds());
        set(&series.checkpoint_bytes, &[], bytes as f64);
    }

    pub fn show_uploads(&self, uploads: &mirror::Watch) {
        let written = uploads
            .checkpoint()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let (series, written) = (&self.series, written.unwrap_or_default().as_secs_f64());
        set(&series.bucket_checkpoint_timestamp_seconds, &[], written);
        set(&series.bucket_lag_seconds, &[], uploads.lag().as_secs_f64());
    }

    pub fn data_sent(&self, bytes: u64) {
        add(&self.series.data_sent_bytes_total, &[], bytes as f64);
    }

    /// Records an RPC whose response started after `seconds`, with the status `code`.
    pub fn record_rpc(&self, method: Method, code: Code, seconds: f64) {
        let [kind, service, name] = names(method);
        let labels = [kind, service, name, &code_label(code)];
        add(&self.series.grpc_server_handled_total, &labels, 1.0);
        let handling = &self.series.grpc_server_handling_seconds;
        observe(handling, &labels[..3], seconds);
    }

    /// Records that the driver processed `messages` in `seconds`, and that `waiting` messages are still
    /// queued.
    pub fn record_driver_work(&self, messages: u64, seconds: f64, waiting: usize) {
        let series = &self.series;
        add(&series.driver_events_total, &[], messages as f64);
        add(&series.driver_busy_seconds_total, &[], seconds);
        set(&series.driver_queue_length, &[], waiting as f64);
    }

    pub fn set_recorder_queue(&self, waiting: usize) {
        set(&self.series.recorder_queue_length, &[], waiting as f64);
    }
}

fn names(method: Method) -> [&'static str; 3] {
    [method.kind(), method.service(), method.label()]
}

#[cfg(test)]
mod tests;
