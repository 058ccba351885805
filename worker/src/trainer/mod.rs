//! The training thread. It owns every tensor and performs the tasks that `worker_control` schedules, one at a
//! time. It knows nothing of gRPC messages or sessions. `Worker::perform` leads from each task to its folder.

pub mod activity;
pub mod link;
pub mod setup;

mod all_reduce;
mod best;
mod context;
mod data;
mod failure;
mod head;
mod machine;
mod recovery;
mod replica;
mod step;
mod trial;
mod validation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use activity::ActivityTracker;
use all_reduce::group::{self, RankHandle};
use all_reduce::timing;
pub(crate) use best::cam_overlay;
use best::finish::BestModel;
use common::trace::Spans;
use context::Context;
use data::feature_cache::FeatureCache;
use data::prepare;
use failure::{catching, check_gpu, diagnose, internal};
use head::out_of_fold;
use link::{Download, LazyFile, Link, Outgoing, SharedInbox, Upload};
use machine::device;
pub(crate) use machine::device::free_gpu_memory;
pub use machine::processors;
use protocol::{
    Activity, Chunk, EpochPlan, EpochReport, ProbePlan, Report, SaveState, ValidationSum,
};
use recovery::warm_up::WarmUp;
use recovery::{checkpoint, form};
use replica::Replica;
pub use replica::{ema, optimizer};
use setup::{DeviceChoice, Setup};
use step::epoch::EpochRun;
use step::{Step, Stepper};
use tch::Device;
use trial::Trial;
pub(crate) use validation::evaluate::evaluate_sample;
use validation::precise_batch_norm::PreciseBatchNorm;
use worker_control::{Control, Done, Prepare, Task, TrainError};

use crate::model::{no_grad, weights};

/// Runs the training thread: performs tasks until one of them ends it.
pub fn run(
    setup: &Setup,
    inbox: &SharedInbox,
    link: &Link,
    activity: &ActivityTracker,
    spans: Option<&Spans>,
) -> Result<(), TrainError> {
    let settings = &setup.settings;
    let mut worker = Worker {
        context: Context::open(setup, inbox, link, activity)?,
        inbox,
        spans,
        feature_cache: FeatureCache::default(),
        group: None,
        rank: None,
        warm_up: WarmUp::default(),
        stepper: Stepper::new(settings),
        epoch: None,
        best: None,
        control: Control::new(settings.verify_every),
    };
    // Between tasks, the control flow undoes a failed step, which uses the GPU too.
    let result = catching(|| worker.perform_all()).map_err(|error| diagnose(error, worker.gpu()));
    if let Err(TrainError::Device(_)) = result {
        // libtorch may abort the process when it frees memory of a failed GPU, and the failure is not reported yet.
        std::mem::forget(worker);
    }
    result
}

/// Selects the device and sets the number of CPU threads, for a command that does not train.
pub fn choose_device(asked: DeviceChoice, threads: u32) -> Result<Device, TrainError> {
    let mut compute = device::choose(asked)?;
    compute.use_threads(threads);
    Ok(compute.device)
}

/// The state that outlives a task. Each task borrows the parts that it needs.
struct Worker<'a> {
    context: Context<'a>,
    inbox: &'a SharedInbox,
    /// The exporter of trace spans, if tracing is enabled.
    spans: Option<&'a Spans>,
    feature_cache: FeatureCache,
    /// A process group that has formed but has not yet broadcast its state.
    group: Option<c10d::ProcessGroup>,
    rank: Option<RankHandle>,
    warm_up: WarmUp,
    stepper: Stepper,
    epoch: Option<EpochRun>,
    best: Option<BestModel>,
    control: Control<Replica>,
}

impl Worker<'_> {
    fn gpu(&self) -> Option<u32> {
        self.context.compute.gpu()
    }

    /// Performs tasks until one of them ends the thread.
    fn perform_all(&mut self) -> Result<(), TrainError> {
        let activity = self.context.activity;
        let idle = || activity.enter(Activity::Idle);
        loop {
            let done = match self.inbox.next(&mut self.control, idle) {
                Task::End(result) => {
                    self.end_epoch(Err("the training thread ended"));
                    return result;
                }
                task => self.perform_in_memory(task),
            };
            match &done {
                // The epoch's tensors must not be freed.
                Err(error @ TrainError::Device(_)) => {
                    self.send_span(Err(&error.to_string()));
                    return done.map(drop);
                }
                Err(error) => {
                    tracing::warn!(reason = %error, "the process group broke or cannot be used");
                    self.end_epoch(Err(&error.to_string()));
                }
                Ok(_) => {}
            }
            self.control.done(done);
        }
    }

    /// Performs a task. If it runs out of memory, frees optional memory and retries a local copy, or else
    /// aborts the generation.
    fn perform_in_memory(&mut self, task: Task) -> Result<Done<Replica>, TrainError> {
        // These tasks only read local state, so they can be retried without the other ranks.
        let copies = matches!(task, Task::Upload(_) | Task::CopyWeights | Task::Checksum);
        let again = copies.then(|| task.clone());
        match (self.attempt(task), again) {
            (Err(TrainError::OutOfMemory(error)), again) if self.free_memory(&error)? => {
                match again {
                    Some(task) => self.attempt(task),
                    None => Err(TrainError::Collective(error)),
                }
            }
            (done, _) => done,
        }
    }

    /// Performs a task. Whatever error or panic it ends with, a failed GPU is named as the cause.
    fn attempt(&mut self, task: Task) -> Result<Done<Replica>, TrainError> {
        catching(|| self.perform(task)).map_err(|error| diagnose(error, self.gpu()))
    }

    /// Logs the error of work that the worker can go on without, and returns `None`. A failed GPU remains an error.
    fn tolerate<T>(
        &self,
        result: Result<T, TrainError>,
        work: &str,
    ) -> Result<Option<T>, TrainError> {
        if let Err(error) = &result {
            check_gpu(self.gpu())?;
            tracing::warn!(reason = %error, "cannot {work}");
        }
        Ok(result.ok())
    }

    /// Drops the feature cache on the GPU, or else the CUDA graph. Returns whether there was anything to
    /// drop.
    fn free_memory(&mut self, error: &str) -> Result<bool, TrainError> {
        if self.feature_cache.holds_gpu_memory() {
            self.feature_cache.close();
            tracing::warn!(%error, "out of memory: the feature cache is disabled from now on");
        } else if self.stepper.graph.give_up() {
            tracing::warn!(%error, "out of memory: CUDA graphs are disabled from now on");
        } else {
            return Ok(false);
        }
        self.context.compute.empty_cache()?;
        Ok(true)
    }

    fn perform(&mut self, task: Task) -> Result<Done<Replica>, TrainError> {
        let (context, control) = (&mut self.context, &mut self.control);
        match task {
            Task::Wait | Task::End(_) => {}
            Task::Scan(retained) => context.report_scan(retained),
            Task::Prepare(order) => return self.prepare(&order),
            Task::Sign(samples) => return prepare::sign(context, &samples).map(Done::Signed),
            Task::Leave => {
                // A state on a GPU that has failed while it was idle must not be offered to the next group.
                if control.state().is_some() {
                    check_gpu(context.compute.gpu())?;
                }
                self.end_epoch(Err("cancelled"));
                (self.group, self.rank, self.best) = (None, None, None);
                self.stepper.graph.forget();
            }
            Task::Rendezvous(assignment) => {
                form::enter(context, &assignment);
                context.compute.empty_cache()?;
                self.group =
                    group::rendezvous(context, self.inbox, &assignment, self.warm_up.step)?;
            }
            Task::Create { pretrained } => {
                let warmed_up = self.warm_up.replica.take();
                return form::create(context, warmed_up, pretrained).map(Done::Created);
            }
            Task::LoadCheckpoint(assignment) => {
                form::enter(context, &assignment);
                let blob = Download::Checkpoint(assignment.position);
                state(control)?.load_checkpoint(&context.link.fetch(blob)?)?;
            }
            Task::Broadcast(order) => {
                let (group, retains) = (self.group.take(), control.retained().retained.is_some());
                let (state, micro_batches) = (state(control)?, &mut self.stepper.micro_batches);
                let rank = form::broadcast(context, &order, group, state, retains, micro_batches)?;
                self.rank = Some(rank);
            }
            Task::Probe(plan) => return self.probe(&plan),
            Task::Time(plan) => {
                let precision = state(control)?.precision();
                return timing::time(context, self.inbox, rank(&mut self.rank)?, precision, &plan)
                    .map(Done::Timed);
            }
            Task::Step { plan, index } => return self.step(&plan, index),
            // A single rank has no other to differ from.
            Task::Checksum if rank(&mut self.rank)?.is_alone() => return Ok(Done::Checksum(0)),
            Task::Checksum => return state(control)?.checksum().map(Done::Checksum),
            Task::RecomputeBatchNorm { plan, index } => {
                return self.recompute_batch_norm(&plan, index);
            }
            Task::Validate { plan, index } => return self.validate(&plan, index),
            Task::Settle => return epoch(&mut self.epoch)?.settle(context, state(control)?),
            Task::CopyWeights => {
                context.activity.enter(Activity::Idle);
                let state = state(control)?;
                return state.snapshot_of(state.saved_state()).map(Done::Copied);
            }
            Task::Upload(what) => self.upload(what)?,
            Task::Predict(samples) => {
                let predicted = catching(|| self.predict(&samples));
                self.tolerate(predicted, "compute the predictions")?;
            }
            Task::Test(chunk) => {
                let sum = catching(|| self.test(&chunk));
                return Ok(Done::Tested(self.tolerate(sum, "evaluate the test set")?));
            }
            Task::Report(report) => self.report(report)?,
        }
        Ok(Done::Plain)
    }

    fn prepare(&mut self, order: &Prepare) -> Result<Done<Replica>, TrainError> {
        let is_new = self.control.state().is_none();
        let (context, cache) = (&mut self.context, &mut self.feature_cache);
        let mut prepared = prepare::prepare(context, cache, order, |context| {
            if is_new {
                self.warm_up.run(context, order.has_peers);
            }
        })?;
        if is_new {
            check_gpu(self.gpu())?;
        }
        prepared.step = self.warm_up.step;
        Ok(Done::Prepared(prepared))
    }

    fn probe(&mut self, plan: &ProbePlan) -> Result<Done<Replica>, TrainError> {
        let precision = state(&mut self.control)?.precision();
        let trial = Trial::new(&self.context, precision, &plan.setup)?;
        let score = no_grad(|| trial.probe(rank(&mut self.rank)?, plan))?;
        rank(&mut self.rank)?.end_first_step()?;
        Ok(score.map_or(Done::Plain, Done::TrialEnded))
    }

    /// Starts the epoch of `plan`, unless an earlier task has already started it.
    fn begin_epoch(&mut self, plan: &Arc<EpochPlan>) -> Result<(), TrainError> {
        if !self.epoch.as_ref().is_some_and(|epoch| epoch.runs(plan)) {
            let (rank, replica) = (rank(&mut self.rank)?, state(&mut self.control)?);
            let (context, cache) = (&mut self.context, &mut self.feature_cache);
            self.epoch = Some(EpochRun::begin(context, plan, rank, replica, cache)?);
        }
        Ok(())
    }

    fn end_epoch(&mut self, result: Result<&EpochReport, &str>) {
        self.send_span(result);
        self.epoch = None;
    }

    fn send_span(&self, result: Result<&EpochReport, &str>) {
        if let (Some(epoch), Some(spans)) = (&self.epoch, self.spans) {
            let rank = self.rank.as_ref().map_or(0, |rank| rank.rank);
            epoch.send_span(spans, rank, result);
        }
    }

    fn step(&mut self, plan: &Arc<EpochPlan>, index: usize) -> Result<Done<Replica>, TrainError> {
        self.begin_epoch(plan)?;
        let step = Step {
            context: &self.context,
            plan,
            index,
            epoch: epoch(&mut self.epoch)?,
            rank: rank(&mut self.rank)?,
            replica: state(&mut self.control)?,
            cache: &mut self.feature_cache,
        };
        let results = step.run(&mut self.stepper)?;
        rank(&mut self.rank)?.end_first_step()?;
        Ok(Done::Stepped(results))
    }

    fn recompute_batch_norm(
        &mut self,
        plan: &Arc<EpochPlan>,
        index: usize,
    ) -> Result<Done<Replica>, TrainError> {
        let started = Instant::now();
        self.context.activity.enter(Activity::Validation);
        self.begin_epoch(plan)?;
        let replica = state(&mut self.control)?;
        let pass = &mut epoch(&mut self.epoch)?.precise_batch_norm;
        if index == 0 {
            *pass = Some(PreciseBatchNorm::begin(&self.context, replica, plan)?);
        }
        let pass = pass
            .as_mut()
            .ok_or_else(|| internal("a ghost group without a loader"))?;
        pass.add_group(&self.context, replica, &mut self.feature_cache, index)?;
        Ok(Done::Validated {
            sums: Vec::new(),
            seconds: started.elapsed().as_secs_f64(),
        })
    }

    fn validate(
        &mut self,
        plan: &Arc<EpochPlan>,
        index: usize,
    ) -> Result<Done<Replica>, TrainError> {
        let started = Instant::now();
        self.context.activity.enter(Activity::Validation);
        self.begin_epoch(plan)?;
        let (replica, cache) = (state(&mut self.control)?, &mut self.feature_cache);
        let validation = &mut epoch(&mut self.epoch)?.validation;
        let sums = validation.validate(&self.context, replica, cache, &plan.validation, index)?;
        let seconds = started.elapsed().as_secs_f64();
        Ok(Done::Validated { sums, seconds })
    }

    /// Ends training and takes the best weights, which are downloaded for the first task that needs them.
    fn take_best(&mut self) -> Result<BestModel, TrainError> {
        self.end_epoch(Err("stopped"));
        self.context.activity.enter(Activity::Validation);
        let warmed_up = &mut self.warm_up.replica;
        let download = || BestModel::download(&self.context, warmed_up.take());
        self.best.take().map_or_else(download, Ok)
    }

    fn predict(&mut self, samples: &[u32]) -> Result<(), TrainError> {
        let best = self.take_best()?;
        let best = self.best.insert(best);
        best.predict(&self.context, self.control.state(), samples)
    }

    fn test(&mut self, chunk: &Chunk) -> Result<ValidationSum, TrainError> {
        let best = self.take_best()?;
        self.best.insert(best).test(&self.context, chunk)
    }

    fn report(&mut self, mut report: Report) -> Result<(), TrainError> {
        match &mut report {
            Report::EpochDone(report) => {
                if let Some(replica) = self.control.state_mut() {
                    report.skipped_steps = replica.optimizer.scaler.take_skipped_steps();
                    let is_first_rank = self.rank.as_ref().is_some_and(|rank| rank.rank == 0);
                    if let (Some(table), 1, true) =
                        (&replica.out_of_fold, report.epoch, is_first_rank)
                    {
                        *report.out_of_fold = out_of_fold::evaluate(table, &self.context.data)?;
                    }
                }
                self.end_epoch(Ok(report));
            }
            Report::Finished { .. } => {
                self.end_epoch(Err("stopped"));
                self.best = None;
            }
            _ => {}
        }
        self.context.link.send(Outgoing::Report(report));
        Ok(())
    }

    fn upload(&mut self, what: SaveState) -> Result<(), TrainError> {
        let upload = match what {
            SaveState::Checkpoint => {
                let probes = self.context.settings.training.head.is_probe();
                let state = state(&mut self.control)?;
                let snapshot = state.snapshot()?;
                let prepare = move || {
                    let mut entries = snapshot.tensors()?;
                    if probes {
                        checkpoint::remove_unused_state(&mut entries);
                    }
                    weights::SafetensorsFile::new(&entries, &BTreeMap::new()).map_err(internal)
                };
                Upload::Checkpoint {
                    position: state.position,
                    file: LazyFile::new(prepare),
                }
            }
            SaveState::Best(epoch) => {
                let best = self.control.best();
                let best = best.ok_or_else(|| internal("there is no copy of the best weights"))?;
                let file = best::to_file(best, &self.context)?;
                Upload::Best { epoch, file }
            }
        };
        self.context.link.send(Outgoing::Upload(upload));
        Ok(())
    }
}

/// Returns the replica. `worker_control` only schedules tasks that need it once it exists.
fn state(control: &mut Control<Replica>) -> Result<&mut Replica, TrainError> {
    let state = control.state_mut();
    state.ok_or_else(|| internal("there is no state"))
}

fn rank(rank: &mut Option<RankHandle>) -> Result<&mut RankHandle, TrainError> {
    rank.as_mut().ok_or_else(|| internal("there is no group"))
}

fn epoch(epoch: &mut Option<EpochRun>) -> Result<&mut EpochRun, TrainError> {
    epoch.as_mut().ok_or_else(|| internal("there is no epoch"))
}
