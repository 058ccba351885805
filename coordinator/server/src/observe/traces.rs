//! The coordinator's OpenTelemetry spans: `run`, with the children `epoch` and `recovery`. A span is exported
//! when it ends, so unfinished spans are lost if the coordinator is killed.

use std::time::{Duration, SystemTime};

use common::trace::{Span, SpanId, Spans, TraceId};
use coordinator_core::Fact;
use coordinator_core::event::Outcome;
use rundir::record::prefixed;

#[derive(Debug)]
pub(super) struct Traces {
    spans: Spans,
    run: SpanId,
    started: SystemTime,
    generation: u64,
    /// The open span of the current epoch, which covers only the current generation.
    epoch: Option<Span>,
}

impl Traces {
    pub(super) fn new(spans: Spans, trace: TraceId) -> Self {
        let started = SystemTime::now();
        Self {
            spans,
            run: trace.run(started),
            started,
            generation: 0,
            epoch: None,
        }
    }

    pub(super) fn apply(&mut self, fact: &Fact) {
        let now = SystemTime::now();
        match fact {
            Fact::GroupFormed { generation, .. } => self.generation = *generation,
            Fact::EpochStarted {
                epoch,
                completed,
                world_size,
                ..
            } => {
                // A generation that was aborted to change the world size leaves its epoch span open.
                self.end_epoch(|span| span);
                let id = self.spans.trace().epoch(*epoch, self.generation);
                let span = Span::new("epoch", id, Some(self.run), now)
                    .count("epoch", *epoch)
                    .count("generation", self.generation)
                    .count("first_step", *completed)
                    .count("world_size", *world_size);
                self.epoch = Some(span);
            }
            Fact::EpochEnded {
                epoch, stopping, ..
            } => {
                let improved = stopping.best.is_some_and(|best| best.epoch == epoch.epoch);
                self.end_epoch(|span| {
                    let scores = prefixed("validation_", &epoch.scores);
                    let span = scores
                        .iter()
                        .fold(span, |span, (key, value)| span.with(key, *value));
                    span.with("train_loss", epoch.train_loss)
                        .with("validation_loss", epoch.validation_loss)
                        .with("improved", improved)
                });
            }
            Fact::Recovered {
                cause,
                seconds,
                steps_lost,
                ..
            } => {
                let took = Duration::try_from_secs_f64(*seconds).unwrap_or_default();
                let broke = now.checked_sub(took).unwrap_or(now);
                self.end_epoch(|span| span.ended(broke).failed(cause.label()));
                let id = self.spans.trace().recovery(self.generation);
                self.spans.send(
                    Span::new("recovery", id, Some(self.run), broke)
                        .with("cause", cause.label())
                        .with("seconds", *seconds)
                        .count("steps_lost", *steps_lost)
                        .count("generation", self.generation),
                );
            }
            _ => {}
        }
    }

    pub(super) fn ended(mut self, outcome: &Outcome) {
        self.end_epoch(|span| span);
        let span = Span::new("run", self.run, None, self.started);
        self.spans.send(match outcome {
            Ok(reason) => span.with("stop_reason", reason.label()),
            Err(error) => span.failed(&error.to_string()),
        });
    }

    /// Ends the open epoch span, if any, and exports it. `finish` may add attributes or change the end time.
    fn end_epoch(&mut self, finish: impl FnOnce(Span) -> Span) {
        if let Some(span) = self.epoch.take() {
            self.spans.send(finish(span.ended(SystemTime::now())));
        }
    }
}
