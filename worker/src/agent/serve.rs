//! Serves an open session by relaying messages between the coordinator and the training thread. It makes no
//! training decisions.

use std::time::Duration;

use common::trace::Spans;
use proto::v1;
use proto::v1::coordinator_message::Message as Down;
use proto::v1::worker_message::Message as Up;
use protocol::{NcclFeature, Report};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::Streaming;
use worker_control::{Effect, Order, Session as Control, TrainError};

use super::gpu_monitor::GpuMonitor;
use super::leaving::LeaveRequests;
use super::links::{Checks, Listener};
use super::session::{Outbox, Session, next};
use super::transfer::Transfers;
use super::waits::{ABORT_GRACE, AbortHandles};
use super::{Ended, convert};
use crate::error::AgentError;
use crate::trainer;
use crate::trainer::activity::ActivityTracker;
use crate::trainer::link::{Link, Outgoing, SharedInbox};
use crate::trainer::setup::Setup;

/// How long a worker that was asked to leave waits for the coordinator to release it.
const DRAIN_GRACE: Duration = Duration::from_secs(20);
const HEARTBEAT: Duration = Duration::from_secs(1);

/// The agent's handle to the training thread, which outlives individual sessions.
pub(super) struct Trainer {
    inbox: SharedInbox,
    pub(super) activity: ActivityTracker,
    outgoing: mpsc::UnboundedReceiver<Outgoing>,
    end: oneshot::Receiver<Result<(), TrainError>>,
    /// The preflight warnings about this machine.
    warnings: Vec<String>,
    waits: AbortHandles,
    listener: Listener,
    /// `None` on a CPU, and until the training thread has chosen its device.
    monitor: Option<GpuMonitor>,
}

impl Trainer {
    pub(super) async fn start(
        setup: Setup,
        warnings: Vec<String>,
        spans: Option<Spans>,
    ) -> Result<Self, AgentError> {
        let ip = setup.address.ip;
        let cannot_listen = |error| AgentError::Training(format!("cannot listen on {ip}: {error}"));
        let listener = Listener::bind(ip).await.map_err(cannot_listen)?;
        // The channel is bounded in practice, because the thread waits for step grants.
        let (link, outgoing) = mpsc::unbounded_channel();
        let (ended, end) = oneshot::channel();
        let (inbox, activity) = (SharedInbox::default(), ActivityTracker::default());
        let (orders, tracker) = (inbox.clone(), activity.clone());
        std::thread::Builder::new()
            .name("train".to_owned())
            .spawn(move || {
                let result = trainer::run(&setup, &orders, &Link(link), &tracker, spans.as_ref());
                // Sending fails only if the agent has stopped waiting, and then the process is about to exit.
                let _ = ended.send(result);
            })
            .map_err(|error| AgentError::Training(format!("cannot start a thread: {error}")))?;
        Ok(Self {
            waits: AbortHandles::new(inbox.clone()),
            inbox,
            activity,
            outgoing,
            end,
            warnings,
            listener,
            monitor: None,
        })
    }

    /// Serves a session until the run or the session ends.
    pub(super) async fn serve(
        &mut self,
        session: Session,
        asked_to_end: &mut LeaveRequests,
    ) -> Result<Ended, AgentError> {
        // Messages that are still queued belong to the previous session.
        while let Ok(stale) = self.outgoing.try_recv() {
            self.waits.keep(stale);
        }
        let worker_id = session.registered.worker_id;
        let control = self.inbox.change(Control::open);
        let (report_gpu, failed_gpu) = mpsc::unbounded_channel();
        let conversation = Conversation {
            transfers: Transfers::new(
                session.client,
                worker_id,
                session.outbox.clone(),
                report_gpu,
            ),
            failed_gpu,
            checks: Checks::default(),
            outbox: session.outbox,
            trainer: self,
            control,
            finished: Vec::new(),
            drained_by: None,
            refused: None,
            run_failed: false,
            restart_without: None,
            job_continues: false,
        };
        conversation.run(session.inbound, asked_to_end).await
    }

    /// Ends the training thread between two sessions.
    pub(super) async fn stop(self) {
        self.inbox.change(|inbox| inbox.push(Order::Shutdown));
        let _ = tokio::time::timeout(ABORT_GRACE, self.end).await;
    }
}

/// The state of the session that is being served.
struct Conversation<'a> {
    trainer: &'a mut Trainer,
    control: Control,
    outbox: Outbox,
    transfers: Transfers,
    checks: Checks,
    /// The failure of the GPU, if an upload meets it before the training thread does.
    failed_gpu: mpsc::UnboundedReceiver<TrainError>,
    /// The pending `Finished` reports, one for each `Finish`. They are held back until all uploads have arrived,
    /// because they promise that those have.
    finished: Vec<Report>,
    drained_by: Option<Instant>,
    /// The coordinator's reason for refusing this worker, if it has sent one.
    refused: Option<String>,
    /// Whether the coordinator has said that the run has failed.
    run_failed: bool,
    /// The feature of NCCL without which the coordinator has asked this worker to restart.
    restart_without: Option<NcclFeature>,
    /// Whether another run of the job follows this one.
    job_continues: bool,
}

impl Conversation<'_> {
    async fn run(
        mut self,
        mut inbound: Streaming<v1::CoordinatorMessage>,
        asked_to_end: &mut LeaveRequests,
    ) -> Result<Ended, AgentError> {
        let mut heartbeats = tokio::time::interval(HEARTBEAT);
        let result = loop {
            tokio::select! {
                biased;
                // If the outbox is full, this is checked again at the next heartbeat.
                Some(outgoing) = self.trainer.outgoing.recv(), if self.outbox.has_room() => {
                    self.pass_on(outgoing);
                }
                result = &mut self.trainer.end => break result,
                Some(error) = self.failed_gpu.recv() => break Ok(Err(error)),
                Some(results) = self.checks.results(), if self.outbox.has_room() => {
                    self.send(Up::LinksChecked(results));
                }
                settled = self.transfers.settled(), if !self.finished.is_empty() => {
                    self.finish(settled);
                }
                () = asked_to_end.recv() => match self.control.asked_to_end() {
                    Effect::Drain => {
                        self.send(Up::Draining(v1::Draining {}));
                        self.drained_by = Some(Instant::now() + DRAIN_GRACE);
                    }
                    _ => {
                        if self.control.is_over() {
                            // Let the training thread end first: exiting destroys what other threads and
                            // peers still use.
                            let end = &mut self.trainer.end;
                            let _ = tokio::time::timeout(ABORT_GRACE, end).await;
                        }
                        return Ok(Ended::AskedToEnd);
                    }
                },
                () = at(self.drained_by) => return Ok(Ended::AskedToEnd),
                () = self.trainer.waits.aborted(), if self.trainer.waits.are_aborting() => {}
                // After its `Shutdown` the coordinator closes the session, which is expected.
                message = next(&mut inbound), if self.reads() => match message {
                    Ok(Down::CheckLinks(request)) => self.checks.start(request),
                    Ok(message) => {
                        let shutdown = self.shutdown(&message);
                        match self.receive(message) {
                            Effect::Exit => {
                                return self.abort_and_exit(shutdown.unwrap_or_default()).await;
                            }
                            Effect::AbortCollectives => self.trainer.waits.abort(),
                            Effect::None | Effect::Drain => {}
                        }
                    }
                    Err(cause) => return self.broken(cause),
                },
                _ = heartbeats.tick() => if self.outbox.has_room() {
                    let gpu = self.trainer.monitor.as_mut().and_then(GpuMonitor::take);
                    self.send(convert::heartbeat(&self.trainer.activity.snapshot(), gpu));
                }
            }
        };
        self.end(result, &mut inbound, asked_to_end).await
    }

    fn reads(&self) -> bool {
        !self.control.is_over() && !self.trainer.waits.are_aborting()
    }

    /// Returns the coordinator's reason if `message` is a `Shutdown`, and records a refusal or a failure.
    fn shutdown(&mut self, message: &Down) -> Option<String> {
        let Down::Shutdown(shutdown) = message else {
            return None;
        };
        let reason = shutdown.reason.clone();
        tracing::info!("the coordinator ended the session: {reason}");
        self.refused = shutdown.refused.then(|| reason.clone());
        self.run_failed = shutdown.failed;
        self.restart_without = shutdown.restart_without().into();
        self.job_continues = shutdown.job_continues;
        Some(reason)
    }

    /// Aborts this worker's collectives, which will never complete, and fails with `reason`.
    async fn abort_and_exit(self, reason: String) -> Result<Ended, AgentError> {
        self.trainer.waits.abort();
        let _ = tokio::time::timeout(ABORT_GRACE, &mut self.trainer.end).await;
        Err(self.failure(reason))
    }

    fn failure(&self, reason: String) -> AgentError {
        if self.run_failed {
            AgentError::RunLost(reason)
        } else {
            AgentError::Training(reason)
        }
    }

    fn send(&self, message: impl Into<Up>) {
        self.outbox.send(message.into());
    }

    fn receive(&mut self, message: Down) -> Effect {
        match convert::message(message) {
            Ok(Some(message)) => {
                let control = &mut self.control;
                let inbox = &self.trainer.inbox;
                inbox.change(|inbox| control.receive(message, inbox))
            }
            Ok(None) => Effect::None,
            Err(error) => {
                self.send(convert::failure(&TrainError::Internal(error)));
                Effect::None
            }
        }
    }

    fn broken(self, cause: String) -> Result<Ended, AgentError> {
        let ended = self.orderly_end();
        let inbox = &self.trainer.inbox;
        match inbox.change(|inbox| self.control.broken(inbox)) {
            Effect::Exit => Ok(ended),
            _ => {
                self.trainer.waits.abort();
                Err(AgentError::Broken(cause))
            }
        }
    }

    fn pass_on(&mut self, outgoing: Outgoing) {
        match outgoing {
            Outgoing::Store(_) | Outgoing::Group(_) => self.trainer.waits.keep(outgoing),
            Outgoing::Scanned(scanned) => {
                self.trainer.waits.release();
                if self.trainer.monitor.is_none() && !scanned.gpu_uuid.is_empty() {
                    self.trainer.monitor = Some(GpuMonitor::start(scanned.gpu_uuid.clone()));
                }
                let (warnings, listener) = (&self.trainer.warnings, &self.trainer.listener);
                let messages = convert::scanned(scanned, warnings, listener.address);
                messages.into_iter().for_each(|message| self.send(message));
            }
            Outgoing::Preparing(done) => self.send(Up::Preparing(v1::Preparing { done })),
            Outgoing::StoreListening {
                generation,
                port,
                host,
            } => self.send(Up::StoreListening(v1::StoreListening {
                generation,
                port: port.into(),
                host: host.unwrap_or_default(),
            })),
            Outgoing::Report(report @ Report::Finished { .. }) => self.finished.push(report),
            Outgoing::Report(report) => {
                if let Report::GenerationAborted { .. } | Report::Failed { .. } = report {
                    self.trainer.waits.release();
                }
                convert::report(report)
                    .into_iter()
                    .for_each(|part| self.send(part));
            }
            Outgoing::Upload(upload) => self.transfers.upload(upload),
            Outgoing::Fetch { blob, reply } => {
                let activity = self.trainer.activity.clone();
                let download = self.transfers.download(blob, activity, reply);
                self.trainer.waits.for_download(download);
            }
            Outgoing::Images { wanted, reply } => {
                let activity = self.trainer.activity.clone();
                self.transfers.images(wanted, activity, reply);
            }
        }
    }

    fn orderly_end(&self) -> Ended {
        match self.restart_without {
            _ if self.drained_by.is_some() => Ended::AskedToEnd,
            Some(feature) => Ended::Without(feature),
            None if self.job_continues => Ended::JobContinues,
            None => Ended::ByCoordinator,
        }
    }

    fn finish(&mut self, settled: Result<(), String>) {
        let reports = std::mem::take(&mut self.finished);
        match settled {
            Ok(()) => reports.into_iter().for_each(|report| self.send(report)),
            Err(error) => self.send(convert::failure(&TrainError::Internal(error))),
        }
    }

    /// Handles the end of the training thread: completes the uploads, or reports its failure.
    async fn end(
        mut self,
        result: Result<Result<(), TrainError>, oneshot::error::RecvError>,
        inbound: &mut Streaming<v1::CoordinatorMessage>,
        asked_to_end: &mut LeaveRequests,
    ) -> Result<Ended, AgentError> {
        while let Ok(outgoing) = self.trainer.outgoing.try_recv() {
            self.pass_on(outgoing);
        }
        let error = match result {
            Ok(Ok(())) => {
                tokio::select! {
                    settled = self.transfers.settled() => match (settled, &self.finished[..]) {
                        (Err(error), []) => tracing::error!("{error}"),
                        (settled, _) => self.finish(settled),
                    },
                    () = asked_to_end.recv() => return Ok(Ended::AskedToEnd),
                }
                let ended = self.orderly_end();
                return self
                    .refused
                    .map_or(Ok(ended), |why| Err(AgentError::Refused(why)));
            }
            Ok(Err(error)) => error,
            Err(_) => TrainError::Internal("the training thread panicked".to_owned()),
        };
        self.send(convert::failure(&error));
        // Give the coordinator time to read the failure and answer with `Shutdown`.
        let answer = async {
            while let Ok(message) = next(inbound).await {
                if let Down::Shutdown(shutdown) = message {
                    self.run_failed = shutdown.failed;
                    break;
                }
            }
        };
        let _ = tokio::time::timeout(ABORT_GRACE, answer).await;
        Err(self.failure(error.to_string()))
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn at(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
