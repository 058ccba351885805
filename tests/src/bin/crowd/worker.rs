//! A simulated worker that sends a real worker's messages, with one step a second. It computes
//! nothing, and uploads one byte in place of weights.

use std::time::Duration;

use anyhow::{Context, bail};
use proto::v1;
use proto::v1::coordinator_message::Message as Down;
use proto::v1::trainer_client::TrainerClient;
use proto::v1::worker_message::Message as Up;
use protocol::SaveState;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

const HEARTBEAT: Duration = Duration::from_secs(1);
const STEP_TIME: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(200);
/// The file size that a simulated worker reports for each image.
const IMAGE_BYTES: u64 = 10_000;

/// Runs one simulated worker with so many `files`, and returns only if its session ends.
pub(crate) async fn session(url: String, files: usize, number: usize) -> anyhow::Result<()> {
    let (outbox, mut inbound, mut uploader) = loop {
        match register(&url, files, number).await {
            Ok(session) => break session,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    };
    let send = |message| send(&outbox, message);
    let mut heartbeats = tokio::time::interval(HEARTBEAT);
    let (mut plan, mut done, mut granted): (Option<v1::EpochPlan>, usize, u32) = (None, 0, 0);
    let mut steps = tokio::time::interval(STEP_TIME);
    loop {
        let may_step = plan.as_ref().is_some_and(|plan| {
            done < plan.local_counts.len() && plan.completed + (done as u32) < granted
        });
        let message = tokio::select! {
            message = inbound.message() => message?.and_then(|message| message.message),
            _ = heartbeats.tick() => {
                let generation = plan.as_ref().map_or(0, |plan| plan.generation);
                send(Up::Heartbeat(v1::Heartbeat { generation, ..Default::default() }))?;
                continue;
            }
            _ = steps.tick(), if may_step => {
                if let Some(plan) = &plan {
                    send(step(plan, done))?;
                    done += 1;
                    if done == plan.local_counts.len() {
                        send(epoch(plan))?;
                    }
                }
                continue;
            }
        };
        match message.context("the session was closed")? {
            Down::Prepare(_) => send(Up::Prepared(v1::Prepared::default()))?,
            Down::Assignment(assignment) => {
                let generation = assignment.generation;
                if assignment.rank == 0 {
                    send(Up::StoreListening(v1::StoreListening {
                        generation,
                        port: 1,
                        ..Default::default()
                    }))?;
                }
                send(Up::GroupReady(v1::GroupReady { generation }))?;
            }
            Down::EpochPlan(next) => {
                granted = next.granted;
                done = 0;
                plan = Some(next);
                steps.reset();
            }
            Down::StepGrant(grant) => granted = grant.granted,
            Down::AbortGeneration(abort) => {
                plan = None;
                let (generation, retained) = (abort.generation, None);
                send(Up::GenerationAborted(v1::GenerationAborted {
                    generation,
                    retained,
                }))?;
            }
            Down::Finish(finish) => send(Up::Finished(v1::Finished {
                generation: finish.generation,
                tested: !finish.test.is_empty(),
            }))?,
            Down::Shutdown(shutdown) => {
                bail!("the coordinator sent a shutdown: {}", shutdown.reason)
            }
            Down::SaveState(order) => uploader.upload(order, plan.as_ref()).await?,
            Down::TimingPlan(plan) => send(Up::Timed(v1::Timed {
                generation: plan.generation,
                timing: None,
            }))?,
            _ => {}
        }
    }
}

type Session = (
    mpsc::UnboundedSender<v1::WorkerMessage>,
    Streaming<v1::CoordinatorMessage>,
    Uploader,
);

/// Answers requests for the best weights and for checkpoints, without which training would wait.
struct Uploader {
    client: TrainerClient<Channel>,
    worker_id: u64,
}

impl Uploader {
    async fn upload(
        &mut self,
        order: v1::SaveState,
        plan: Option<&v1::EpochPlan>,
    ) -> anyhow::Result<()> {
        let (kind, epoch) = match order.try_into().map_err(anyhow::Error::msg)? {
            SaveState::Best(best) => (v1::BlobKind::BestState, best),
            SaveState::Checkpoint => (v1::BlobKind::Checkpoint, plan.map_or(1, |plan| plan.epoch)),
        };
        let label = v1::BlobHeader {
            worker_id: self.worker_id,
            kind: kind.into(),
            epoch,
            ..Default::default()
        };
        let chunks = common::blob::chunks(label, vec![0]);
        self.client.upload(tokio_stream::iter(chunks)).await?;
        Ok(())
    }
}

async fn register(url: &str, files: usize, number: usize) -> anyhow::Result<Session> {
    let channel = Endpoint::from_shared(url.to_owned())?.connect().await?;
    let mut client =
        TrainerClient::new(channel).max_decoding_message_size(proto::MAX_MESSAGE_BYTES);
    let (outbox, outgoing) = mpsc::unbounded_channel();
    let send = |message| send(&outbox, message);
    send(Up::Register(v1::Register {
        protocol_version: proto::PROTOCOL_VERSION,
        host: format!("host-{number}"),
        pid: number as u32 + 1,
        instance: number as u64 + 1,
        ..v1::Register::default()
    }))?;
    let answer = client
        .session(UnboundedReceiverStream::new(outgoing))
        .await?;
    let mut inbound = answer.into_inner();
    let first = inbound.message().await?.and_then(|message| message.message);
    let Some(Down::Registered(v1::Registered { worker_id, .. })) = first else {
        bail!("the first message was not Registered");
    };
    send(Up::Scanned(v1::Scanned {
        fingerprint: "simulated".to_owned(),
        classes: vec!["a".to_owned(), "b".to_owned()],
        files: (0..files)
            .map(|at| v1::FileEntry {
                path: format!("a/image_{at:05}.jpg"),
                size: IMAGE_BYTES,
                label: (at % 2) as u32,
                ..v1::FileEntry::default()
            })
            .collect(),
        device: "cpu".to_owned(),
        ..Default::default()
    }))?;
    Ok((outbox, inbound, Uploader { client, worker_id }))
}

fn send(outbox: &mpsc::UnboundedSender<v1::WorkerMessage>, message: Up) -> anyhow::Result<()> {
    let message = Some(message);
    let sent = outbox.send(v1::WorkerMessage { message });
    sent.ok().context("the session was closed")
}

fn step(plan: &v1::EpochPlan, done: usize) -> Up {
    let samples = plan.local_counts.get(done).copied().unwrap_or_default();
    let seconds = STEP_TIME.as_secs_f64();
    Up::StepReport(v1::StepReport {
        generation: plan.generation,
        epoch: plan.epoch,
        completed: plan.completed + done as u32 + 1,
        loss_sum: f64::from(samples),
        samples,
        micro_batch: 1,
        seconds,
        phases: Some(v1::PhaseSeconds {
            data_wait: 0.05 * seconds,
            forward_backward: 0.7 * seconds,
            allreduce_wait: 0.2 * seconds,
            optimizer: 0.05 * seconds,
            validation: 0.0,
        }),
    })
}

fn epoch(plan: &v1::EpochPlan) -> Up {
    let sum = |chunk: &v1::ValidationChunk| v1::ValidationSum {
        chunk: chunk.index,
        losses: vec![1.0; chunk.samples.len()],
        top5_correct: chunk.samples.len() as u32,
        predicted: vec![0; chunk.samples.len()],
        ..v1::ValidationSum::default()
    };
    Up::EpochReport(v1::EpochReport {
        generation: plan.generation,
        epoch: plan.epoch,
        loss_sum: f64::from(plan.global_counts.iter().sum::<u32>()),
        samples: plan.local_counts.iter().sum(),
        validation: plan.validation.iter().map(sum).collect(),
        phases: Some(v1::PhaseSeconds::default()),
        skipped_steps: 0,
        out_of_fold: None,
    })
}
