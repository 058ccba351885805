//! Formats numbers, durations and events as plain text for the console, the live page and the report. Text
//! from workers is not escaped, so callers that produce markup must escape it.

use std::fmt;
use std::path::Path;

use coordinator_core::event::{FinishedEpoch, NcclFeature, Position, RestartCause, StopReason};
use coordinator_core::search::{Decision, TrialKind, TrialResult};
use coordinator_core::words::{count, few};
use input::text::quoted;
use rundir::record::{CandidateScore, JournalEntry};
use scoring::{Metric, Objective};
use serde::Serialize;

pub use crate::scores::{DASH, capitalized, duration, loss, number, percent};
use crate::scores::{format_score, format_value};
use crate::trials;

/// Formats the learning rate of a parameter group.
pub fn lr(value: f64) -> String {
    match value {
        0.0 => "frozen".to_owned(),
        _ => format!("{value:.2e}"),
    }
}

pub fn bytes(count: u64) -> String {
    let count = count as f64;
    match count {
        1e9.. => format!("{:.1} GB", count / 1e9),
        1e6.. => format!("{:.1} MB", count / 1e6),
        _ => format!("{:.0} kB", (count / 1e3).ceil()),
    }
}

/// Says how to continue after a loss that is not finite. In fp16, an overflow is the first suspect.
pub fn retry(run_dir: &Path, lower_lrs: &str, is_fp16: bool) -> String {
    let resume = format!(
        "coordinator train --resume {}",
        quoted(&run_dir.to_string_lossy())
    );
    let continues = "continues from the last epoch with a finite loss";
    if is_fp16 {
        format!(
            "the model may overflow in fp16, so first try --precision fp32: `{resume} --precision fp32` \
             {continues}; if that fails too, add `--lr {lower_lrs}`"
        )
    } else {
        format!("`{resume} --lr {lower_lrs}` {continues}, with lower learning rates")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Tone {
    /// The event is neither good nor bad news.
    #[default]
    #[serde(rename = "")]
    Neutral,
    Good,
    Bad,
}

impl Tone {
    /// Returns the name that the style sheets use for this tone.
    pub fn name(self) -> &'static str {
        match self {
            Self::Neutral => "",
            Self::Good => "good",
            Self::Bad => "bad",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EventDescription {
    pub tone: Tone,
    pub title: &'static str,
    pub text: String,
}

/// Formats the event as one line: `lost: rank 1 on node-2 in step 4 of epoch 3: killed by signal 9`.
impl fmt::Display for EventDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.title.to_lowercase(), self.text)
    }
}

pub fn event(entry: &JournalEntry, objective: Objective) -> EventDescription {
    let (tone, title) = heading(entry);
    let mut text = details(entry, Metric::headline(objective));
    if let JournalEntry::Recovered { broken, .. } = entry
        && !broken.is_empty()
    {
        text = format!("{text}; the previous process group failed: {broken}");
    }
    EventDescription { tone, title, text }
}

fn selected(model: &str, samples: usize, candidates: &[CandidateScore], metric: Metric) -> String {
    let score = |candidate: &CandidateScore| {
        let value = format_value(metric, candidate.metric);
        format!("{} {value} (loss {:.3})", candidate.model, candidate.loss)
    };
    let scores = Vec::from_iter(candidates.iter().map(score)).join(", ");
    let images = count(samples, "image");
    format!("{model}, by linear probes on {images}: {scores}")
}

/// Describes a trial and its score.
fn trial(TrialResult { trial, score }: &TrialResult, metric: Metric) -> String {
    if let Some(reversals) = score.reversals {
        return trials::reversals(reversals);
    }
    let scored = match trial.kind {
        TrialKind::Short | TrialKind::Finished => trial.images[1],
        _ => trial.images.iter().sum(),
    };
    let stages = if trial.kind == TrialKind::AllStages {
        ", on all stages"
    } else {
        ""
    };
    let images = count(scored, "image");
    format!(
        "{}{stages}: {} {} and loss {} on {images}",
        trials::choice(&trial.choice),
        metric.title(),
        format_value(metric, score.metric),
        loss(score.loss)
    )
}

fn decision(decision: &Decision) -> String {
    format!(
        "{}. {}",
        trials::choice(&decision.choice),
        trials::reason(decision)
    )
}

fn sample(train: &[u32], validation: &[u32]) -> String {
    let validation = count(validation.len(), "validation image");
    format!("{} training and {validation}", train.len())
}

fn quarantined(host: &str, losses: u32, seconds: u64) -> String {
    format!(
        "{host}, which lost {} in {}: its workers are refused for a while (--quarantine); check its \
         memory, its GPU and its network",
        count(losses as usize, "worker"),
        duration(seconds as f64)
    )
}

fn heading(entry: &JournalEntry) -> (Tone, &'static str) {
    match entry {
        JournalEntry::Started { .. } => (Tone::Neutral, "Started"),
        JournalEntry::Resumed { .. } => (Tone::Neutral, "Resumed"),
        JournalEntry::Formed { .. } => (Tone::Neutral, "Group formed"),
        JournalEntry::Joined { .. } => (Tone::Good, "Joined"),
        JournalEntry::Lost { .. } => (Tone::Bad, "Lost"),
        JournalEntry::Exited { .. } => (Tone::Bad, "Process ended"),
        JournalEntry::Recovered { .. } => (Tone::Good, "Recovered"),
        JournalEntry::ModelSelected { .. } => (Tone::Good, "Model selected"),
        JournalEntry::TrialSample { .. } => (Tone::Neutral, "Sample for trials"),
        JournalEntry::Warning(_) => (Tone::Bad, "Warning"),
        JournalEntry::Trial(_) => (Tone::Neutral, "Trial"),
        JournalEntry::RecipeChosen { .. } => (Tone::Good, "Recipe chosen"),
        JournalEntry::Study { .. } => (Tone::Neutral, "Study"),
        JournalEntry::Candidate { state, .. } if state == "failed" => (Tone::Bad, "Candidate"),
        JournalEntry::Candidate { .. } => (Tone::Neutral, "Candidate"),
        JournalEntry::Timed { network, .. } if network.is_empty() => (Tone::Neutral, "Timed"),
        JournalEntry::Timed { .. } => (Tone::Neutral, "Network"),
        JournalEntry::Rebalanced { .. } => (Tone::Neutral, "Rebalanced"),
        JournalEntry::Left { .. } => (Tone::Neutral, "Left"),
        JournalEntry::Stalled { .. } => (Tone::Bad, "Stalled"),
        JournalEntry::LeftOut { .. } => (Tone::Bad, "Left out"),
        JournalEntry::Quarantined { .. } => (Tone::Bad, "Quarantined"),
        JournalEntry::WithoutP2p { .. } => (Tone::Bad, "Peer-to-peer disabled"),
        JournalEntry::WithoutCumemHost { .. } => (Tone::Bad, "Host allocator changed"),
        JournalEntry::StatesDiffer { .. } => (Tone::Bad, "States differ"),
        JournalEntry::Checkpoint { .. } => (Tone::Neutral, "Checkpoint"),
        JournalEntry::CorruptCheckpoint { .. } => (Tone::Bad, "Corrupt checkpoint"),
        JournalEntry::Ended { ok: true, .. } => (Tone::Good, "Ended"),
        JournalEntry::Ended { ok: false, .. } => (Tone::Bad, "Failed"),
    }
}

fn details(entry: &JournalEntry, metric: Metric) -> String {
    match entry {
        JournalEntry::Started { workers, .. } => {
            format!("waiting for {}", count(*workers, "worker"))
        }
        JournalEntry::Resumed {
            position, changed, ..
        } => resumed(*position, changed),
        JournalEntry::Formed {
            generation,
            world_size,
            ..
        } => format!("{}, generation {generation}", count(*world_size, "rank")),
        JournalEntry::Joined { worker, host, .. } => format!("worker {worker} on {host}"),
        JournalEntry::Lost {
            who, when, cause, ..
        } => format!("{who} {when}: {cause}"),
        JournalEntry::Exited { local_rank, how } => format!("local worker {local_rank} {how}"),
        JournalEntry::Recovered {
            world_size,
            position,
            seconds,
            steps_lost,
            ..
        } => recovered(*world_size, *position, *seconds, *steps_lost),
        JournalEntry::ModelSelected {
            model,
            samples,
            candidates,
        } => selected(model, *samples, candidates, metric),
        JournalEntry::TrialSample { train, validation } => sample(train, validation),
        JournalEntry::Trial(result) => trial(&result.into(), metric),
        JournalEntry::RecipeChosen(record) => decision(&record.into()),
        JournalEntry::Timed {
            one_worker_images_per_second,
            network,
            ..
        } => timed(*one_worker_images_per_second, network),
        JournalEntry::Rebalanced {
            epoch,
            samples,
            gain,
            ..
        } => rebalanced(*epoch, samples, *gain),
        JournalEntry::Study {
            candidates,
            workers_per_candidate,
        } => study(*candidates, *workers_per_candidate),
        JournalEntry::Candidate {
            number,
            state,
            text,
        } => format!("{number} {state}: {text}"),
        JournalEntry::Left { who } => format!("{who}, after draining"),
        JournalEntry::Stalled { line, .. } | JournalEntry::LeftOut { line, .. } => line.clone(),
        JournalEntry::Warning(warning) => warning.to_string(),
        JournalEntry::Quarantined {
            host,
            losses,
            seconds,
        } => quarantined(host, *losses, *seconds),
        JournalEntry::WithoutP2p { hosts, cause } => without(NcclFeature::P2p, hosts, cause),
        JournalEntry::WithoutCumemHost { hosts, cause } => {
            without(NcclFeature::CumemHost, hosts, cause)
        }
        JournalEntry::StatesDiffer {
            position,
            who,
            agreeing,
        } => states_differ(who, *position, *agreeing),
        JournalEntry::Checkpoint {
            position,
            bytes: size,
            seconds,
        } => format!("at {position}, {} in {}", bytes(*size), duration(*seconds)),
        JournalEntry::CorruptCheckpoint { reason } => reason.clone(),
        JournalEntry::Ended { reason, .. } => stopped(reason).to_owned(),
    }
}

fn resumed(position: Position, changed: &[String]) -> String {
    let first = format!("by a new coordinator, from {position}");
    [&[first], changed].concat().join("; ")
}

fn without(feature: NcclFeature, hosts: &[String], cause: &str) -> String {
    let cause = match feature {
        _ if cause == RestartCause::Disagreement.label() => "some workers already do without it",
        NcclFeature::P2p => {
            "the GPUs hung before their first step, as they can with PCIe ACS or an IOMMU"
        }
        NcclFeature::CumemHost => {
            "NCCL could not share host memory between the GPUs, as happens with an old driver or uneven NUMA nodes"
        }
    };
    let effect = match feature {
        NcclFeature::P2p => "may slow the all-reduce down",
        NcclFeature::CumemHost => "makes NCCL use /dev/shm",
    };
    format!(
        "on {}, {cause}; the workers restart with {}, which {effect}; set it yourself to skip this restart",
        few(hosts),
        feature.assignment()
    )
}

fn study(candidates: usize, workers: usize) -> String {
    format!(
        "of {}, with {} each",
        count(candidates, "candidate"),
        count(workers, "worker")
    )
}

fn timed(one_worker: f64, network: &str) -> String {
    match network {
        "" => format!("one worker alone trains {} images/s", number(one_worker, 1)),
        _ => network.to_owned(),
    }
}

fn rebalanced(epoch: u32, samples: &[u32], gain: f64) -> String {
    format!(
        "from epoch {epoch} on, the per-rank batch sizes are {}: steps are expected to be {:.0} % shorter",
        few(samples),
        100.0 * gain
    )
}

fn states_differ(who: &[String], at: Position, agreeing: usize) -> String {
    let then = match agreeing {
        0 => "no majority agrees, so the run rolls back to the last checkpoint".to_owned(),
        1 => "replaced, as 1 other rank agrees".to_owned(),
        agreeing => format!("replaced, as {agreeing} other ranks agree"),
    };
    let who = who.join(", ");
    format!("{who} at {at}: {then}; check the memory and the GPU of that machine")
}

fn recovered(world_size: usize, from: Position, seconds: f64, steps_lost: u32) -> String {
    let s = if world_size == 1 { "s" } else { "" };
    let lost = match steps_lost {
        0 => "no step lost".to_owned(),
        lost => format!("{} to repeat", count(lost as usize, "step")),
    };
    let (ranks, time) = (count(world_size, "rank"), duration(seconds));
    format!("{ranks} continue{s} from {from} after {time}; {lost}")
}

pub fn stopped(reason: &str) -> &str {
    match StopReason::named(reason) {
        Some(StopReason::Patience) => "the model no longer improved on the validation set",
        Some(StopReason::MaxEpochs) => "all epochs are done",
        Some(StopReason::MaxTime) => "another epoch would have exceeded --max-time",
        Some(StopReason::NonFiniteLoss) => "the loss became NaN or infinite",
        Some(StopReason::Interrupted | StopReason::ModelSelected) => {
            "interrupted; it can be resumed"
        }
        None => reason,
    }
}

/// Describes the training curves for screen readers: the trend over the finished epochs, and the best epoch.
pub fn curves(
    objective: Objective,
    epochs: &[FinishedEpoch],
    best: Option<&FinishedEpoch>,
    start_epoch: u32,
) -> String {
    let (Some(first), Some(last)) = (epochs.first(), epochs.last()) else {
        return "No epoch has finished yet.".to_owned();
    };
    let metric = Metric::headline(objective);
    let [from, to] = [first, last].map(|epoch| format_score(metric, &epoch.scores));
    let name = metric.title();
    if epochs.len() == 1 {
        let loss = loss(last.validation_loss);
        return format!("1 epoch done, with a validation loss of {loss} and an {name} of {to}.");
    }
    let trend = format!(
        "{} done. The validation loss went from {} to {}, the {name} from {from} to {to}.",
        count(epochs.len(), "epoch"),
        loss(first.validation_loss),
        loss(last.validation_loss),
    );
    let Some(best) = best else { return trend };
    let (epoch, loss) = (best.epoch, loss(best.validation_loss));
    let verdict = match start_epoch {
        start if start <= 1 || epoch < start => format!("Epoch {epoch} is the best"),
        start => format!(
            "The losses count from epoch {start} on, and epoch {epoch} is the best of those"
        ),
    };
    let reason = match (best.metric, best.cost()) {
        (Some(metric), _) => format!(
            " by its {} of {}",
            metric.title(),
            format_score(metric, &best.scores)
        ),
        (None, Some(calibrated)) => format!(
            " by its loss of {} after temperature scaling",
            self::loss(calibrated)
        ),
        (None, None) => String::new(),
    };
    format!("{trend} {verdict}{reason}, with a loss of {loss}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_digits_that_matter() {
        let losses = [12.345, 1.2345, 0.12345, f64::NAN].map(loss);
        assert_eq!(losses, ["12.35", "1.234", "0.1235", "–"]);
        assert_eq!([percent(0.98765), lr(3e-4)], ["98.77 %", "3.00e-4"]);
        assert_eq!(lr(0.0), "frozen");
        let sizes = [1, 134_000_000, 2_500_000_000].map(bytes);
        assert_eq!(sizes, ["1 kB", "134.0 MB", "2.5 GB"]);
    }

    #[test]
    fn times_read_as_people_say_them() {
        for (seconds, expected) in [
            (0.0, "0.0 s"),
            (9.94, "9.9 s"),
            (9.96, "10 s"),
            (59.4, "59 s"),
            (59.6, "1 min 00 s"),
            (3599.4, "59 min 59 s"),
            (3725.0, "1 h 02 min"),
            (f64::INFINITY, DASH),
            (f64::NAN, DASH),
            (-1.0, DASH),
        ] {
            assert_eq!(duration(seconds), expected);
        }
    }

    #[test]
    fn an_event_is_told_with_its_tone() {
        let recovered = |world_size, steps_lost, broken: &str| {
            let (epoch, completed) = (3, 4);
            let entry = JournalEntry::Recovered {
                generation: 2,
                world_size,
                position: Position { epoch, completed },
                seconds: 0.9,
                steps_lost,
                cause: String::new(),
                broken: broken.to_owned(),
            };
            event(&entry, Objective::SingleLabel)
        };
        let one = recovered(1, 0, "");
        assert_eq!((one.tone, one.title), (Tone::Good, "Recovered"));
        let said = "1 rank continues from step 4 of epoch 3 after 0.9 s; no step lost";
        assert_eq!(one.text, said);
        assert_eq!(one.to_string(), format!("recovered: {}", one.text));
        let two = "2 ranks continue from step 4 of epoch 3 after 0.9 s; 1 step to repeat";
        assert_eq!(recovered(2, 1, "").text, two);
        let timed_out = format!("{two}; the previous process group failed: rank 0 timed out");
        assert_eq!(recovered(2, 1, "rank 0 timed out").text, timed_out);
        assert_eq!(stopped("max_epochs"), "all epochs are done");
        assert_eq!(stopped("the disk is full"), "the disk is full");
    }

    #[test]
    fn the_curves_are_a_sentence() {
        let epoch = |epoch, validation_loss| FinishedEpoch {
            epoch,
            validation_loss,
            scores: [(Metric::Accuracy, 1.0 - validation_loss)].into(),
            ..FinishedEpoch::default()
        };
        assert_eq!(
            curves(Objective::SingleLabel, &[], None, 1),
            "No epoch has finished yet."
        );
        let epochs = [epoch(1, 0.5), epoch(2, 0.25)];
        let text = curves(Objective::SingleLabel, &epochs, epochs.last(), 1);
        assert_eq!(
            text,
            "2 epochs done. The validation loss went from 0.5000 to 0.2500, the accuracy from 50.00 % to \
             75.00 %. Epoch 2 is the best, with a loss of 0.2500."
        );
    }
}
