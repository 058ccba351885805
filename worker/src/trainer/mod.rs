//! The training thread. It owns every tensor and performs the tasks that `worker_control` schedules, one at a
//! time. It knows nothing of gRPC messages or sessions.

pub mod activity;
pub(crate) mod cam_overlay;
pub mod ema;
pub mod link;
pub mod optimizer;
pub mod setup;

mod best;
mod calibration;
mod candidate;
mod checkpoint;
mod data;
mod device;
mod epoch;
pub(crate) mod evaluate;
mod failure;
mod feature_cache;
mod finish;
mod form;
mod frozen;
mod grad_scaler;
mod group;
mod head;
mod images;
mod locality;
mod micro_batch;
mod predict;
mod prepare;
mod probe;
pub mod processors;
mod reduction;
mod replica;
mod snapshot;
mod statistics;
mod step;
mod step_graph;
mod trial;
mod warm_up;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use activity::ActivityTracker;
use common::trace::Spans;
use data::Data;
use device::Compute;
use epoch::EpochRun;
use failure::internal;
use feature_cache::FeatureCache;
use group::RankHandle;
use link::{Download, LazyFile, Link, Outgoing, Scanned, SharedInbox, Upload};
use micro_batch::MicroBatches;
use protocol::{Activity, Report, SaveState};
use replica::Replica;
use setup::{BatchNorm, DeviceChoice, Settings, Setup};
use snapshot::Snapshot;
use step_graph::StepGraph;
use tch::Device;
use warm_up::WarmUp;
use worker_control::{Control, Done, Task, TrainError};

use crate::model::{no_grad, weights};
use crate::objective::Loss;

/// Runs the training thread: performs tasks until one of them ends it.
pub fn run(
    setup: &Setup,
    inbox: &SharedInbox,
    link: &Link,
    activity: &ActivityTracker,
    spans: Option<&Spans>,
) -> Result<(), TrainError> {
    let settings = &setup.settings;
    let mut compute = device::choose(settings.device)?;
    compute.prefer_fused_kernels(
        settings,
        &std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default(),
    );
    let micro_batches = MicroBatches::new(settings.micro_batch, settings.training.batch_norm);
    let mut worker = Worker {
        setup,
        settings,
        inbox,
        link,
        activity,
        spans,
        compute,
        data: Data::open(setup, link)?,
        feature_cache: FeatureCache::default(),
        group: None,
        rank: None,
        warm_up: WarmUp::default(),
        graph: StepGraph::default(),
        micro_batches,
        loss: Loss::new(settings.objective, &settings.training),
        epoch: None,
        best: None,
        control: Control::new(
            settings.training.batch_norm == BatchNorm::PerRank,
            settings.verify_every,
        ),
    };
    let idle = || activity.enter(Activity::Idle);
    loop {
        let done = match inbox.next(&mut worker.control, idle) {
            Task::End(result) => {
                worker.end_epoch(Err("the training thread ended"));
                return result;
            }
            task => worker.perform_in_memory(task),
        };
        if let Err(error) = &done {
            tracing::warn!(reason = %error, "the process group broke or cannot be used");
            worker.end_epoch(Err(&error.to_string()));
        }
        worker.control.done(done);
    }
}

/// Selects the device and sets the number of CPU threads, for a command that does not train.
pub fn choose_device(asked: DeviceChoice, threads: u32) -> Result<Device, TrainError> {
    let mut compute = device::choose(asked)?;
    compute.use_threads(threads);
    Ok(compute.device)
}

struct Worker<'a> {
    setup: &'a Setup,
    settings: &'a Settings,
    inbox: &'a SharedInbox,
    link: &'a Link,
    activity: &'a ActivityTracker,
    /// The exporter of trace spans, if tracing is enabled.
    spans: Option<&'a Spans>,
    compute: Compute,
    data: Data,
    feature_cache: FeatureCache,
    /// A process group that has formed but has not yet broadcast its state.
    group: Option<c10d::ProcessGroup>,
    rank: Option<RankHandle>,
    warm_up: WarmUp,
    graph: StepGraph,
    micro_batches: MicroBatches,
    loss: Loss,
    epoch: Option<EpochRun>,
    /// A separate replica with the best weights, loaded once training is over.
    best: Option<Replica>,
    control: Control<Replica>,
}

impl Worker<'_> {
    /// Performs a task. If it runs out of memory, frees optional memory and retries a local copy, or else
    /// aborts the generation.
    fn perform_in_memory(&mut self, task: Task) -> Result<Done<Replica>, TrainError> {
        // These tasks only read local state, so they can be retried without the other ranks.
        let copies = matches!(
            task,
            Task::Upload(_) | Task::CopyWeights | Task::Checksum { .. }
        );
        let again = copies.then(|| task.clone());
        match (self.perform_caught(task), again) {
            (Err(TrainError::OutOfMemory(error)), again) if self.free_memory(&error) => match again
            {
                Some(task) => self.perform_caught(task),
                None => Err(TrainError::Collective(error)),
            },
            (done, _) => done,
        }
    }

    /// Drops the feature cache on the GPU, or else the CUDA graph. Returns whether there was anything to
    /// drop.
    fn free_memory(&mut self, error: &str) -> bool {
        if self.feature_cache.holds_gpu_memory() {
            self.feature_cache.close();
            tracing::warn!(%error, "out of memory: the feature cache is disabled from now on");
            return true;
        }
        let recorded = self.graph.give_up();
        if recorded {
            tracing::warn!(%error, "out of memory: CUDA graphs are disabled from now on");
        }
        recorded
    }

    /// Performs a task, and converts a panic to an error with libtorch's message.
    fn perform_caught(&mut self, task: Task) -> Result<Done<Replica>, TrainError> {
        catch_unwind(AssertUnwindSafe(|| self.perform(task)))
            .unwrap_or_else(|payload| Err(failure::panicked(payload.as_ref())))
    }

    fn perform(&mut self, task: Task) -> Result<Done<Replica>, TrainError> {
        match task {
            Task::Wait | Task::End(_) => {}
            Task::Scan(retained) => {
                self.data.cache.report_again();
                self.activity.enter(Activity::Idle);
                self.link.send(Outgoing::Scanned(Scanned {
                    fingerprint: self.data.manifest.fingerprint(),
                    manifest: Arc::clone(&self.data.manifest),
                    device: self.compute.name(),
                    native_bf16: self.compute.native_bf16,
                    gpu_uuid: self.compute.gpu_uuid.clone(),
                    processors: processors::of_this_process(),
                    locality: locality::of_this_process(),
                    cache: self.setup.cache.id,
                    cache_warning: self.data.cache_warning(self.settings.transform),
                    retained,
                }));
            }
            Task::Prepare(order) => return self.prepare(&order).map(Done::Prepared),
            Task::Leave => {
                self.end_epoch(Err("cancelled"));
                (self.group, self.rank, self.best) = (None, None, None);
                self.graph.forget();
            }
            Task::Rendezvous(assignment) => self.rendezvous(&assignment)?,
            Task::Create { pretrained } => return self.create(pretrained).map(Done::Created),
            Task::LoadCheckpoint(assignment) => self.load_checkpoint(&assignment)?,
            Task::Broadcast(assignment) => self.broadcast(&assignment)?,
            Task::Probe(order) => return no_grad(|| self.probe_candidate(&order)),
            Task::Trial(plan) => return self.run_trial(&plan).map(Done::TrialEnded),
            Task::Step { plan, index } => return self.step(&plan, index),
            Task::Checksum { statistics } => {
                return self.state()?.checksum(statistics).map(Done::Checksum);
            }
            Task::AverageBatchNorm => self.average_batch_norm()?,
            Task::Validate { plan, index } => return self.validate(&plan, index),
            Task::Settle => return self.settle(),
            Task::CopyWeights => {
                self.activity.enter(Activity::Idle);
                return Snapshot::take(self.state()?.saved_state()).map(Done::Copied);
            }
            Task::Upload(what) => self.upload(what)?,
            Task::Predict(samples) => {
                self.end_epoch(Err("stopped"));
                self.activity.enter(Activity::Validation);
                // Sample predictions are optional, so a failure does not fail the run.
                if let Err(error) = self.predict(&samples) {
                    tracing::warn!(reason = %error, "cannot compute the predictions");
                }
            }
            Task::Test(chunk) => {
                self.end_epoch(Err("stopped"));
                let sum = self.test(&chunk).inspect_err(|error| {
                    tracing::warn!(reason = %error, "cannot evaluate the test set");
                });
                return Ok(Done::Tested(sum.ok()));
            }
            Task::Report(report) => {
                match &report {
                    Report::EpochDone(report) => self.end_epoch(Ok(report)),
                    Report::Finished { .. } => {
                        self.end_epoch(Err("stopped"));
                        self.best = None;
                    }
                    _ => {}
                }
                self.link.send(Outgoing::Report(report));
            }
        }
        Ok(Done::Plain)
    }

    /// Returns the replica. `worker_control` only schedules tasks that need it once it exists.
    fn state(&mut self) -> Result<&mut Replica, TrainError> {
        let state = self.control.state_mut();
        state.ok_or_else(|| internal("there is no state"))
    }

    fn upload(&mut self, what: SaveState) -> Result<(), TrainError> {
        let upload = match what {
            SaveState::Checkpoint => {
                let probes = self.settings.training.head == settings::training::Head::Probe;
                let state = self.state()?;
                let snapshot = state.snapshot()?;
                let write = move || {
                    let mut entries = snapshot.tensors()?;
                    if probes {
                        checkpoint::remove_unused_state(&mut entries);
                    }
                    weights::to_safetensors(&entries, &BTreeMap::new()).map_err(internal)
                };
                Upload::Checkpoint {
                    position: state.position,
                    file: LazyFile::new(write),
                }
            }
            SaveState::Best(epoch) => {
                let best = self.control.best();
                let best = best.ok_or_else(|| internal("there is no copy of the best weights"))?;
                let file = best::to_file(
                    best,
                    &self.data.manifest.classes,
                    self.settings,
                    &self.data.supervision,
                )?;
                Upload::Best { epoch, file }
            }
        };
        self.link.send(Outgoing::Upload(upload));
        Ok(())
    }

    /// Downloads a blob from the coordinator, blocking until it has arrived.
    fn fetch(&self, blob: Download) -> Result<Vec<u8>, TrainError> {
        let (reply, answer) = std::sync::mpsc::channel();
        self.link.send(Outgoing::Fetch { blob, reply });
        match answer.recv() {
            Ok(Ok(bytes)) => Ok(bytes),
            Ok(Err(message)) => Err(TrainError::Collective(message)),
            Err(_) => Err(failure::collective("a download was aborted")),
        }
    }
}
