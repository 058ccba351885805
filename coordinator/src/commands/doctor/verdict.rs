//! Judges the results of the doctor's runs.

use std::fmt;

use coordinator_core::event::{NcclCause, NcclFeature};
use rundir::record::JournalEntry;

/// The difference between losses that another order of summation in fp32 may cause, relative to the first loss.
pub(super) const ROUNDING: f64 = 1e-3;
/// The same for mixed precision. It allows for the first steps, which the loss scaling of fp16 skips.
pub(super) const MIXED_PRECISION: f64 = 0.1;

/// What a run that has finished leaves behind.
#[derive(Debug, Clone, Default)]
pub(super) struct Trained {
    /// The training loss and the validation loss of each epoch.
    pub(super) losses: Vec<[f64; 2]>,
    /// The log of each worker.
    pub(super) logs: Vec<String>,
}

/// A finished run, or the cause of its failure.
pub(super) type Outcome = Result<Trained, String>;

/// Returns the first failure in a run's journal. A run recovers from these, so its losses do not show them.
pub(super) fn undisturbed<'a>(
    journal: impl IntoIterator<Item = &'a JournalEntry>,
) -> Result<(), String> {
    journal.into_iter().try_for_each(|entry| match entry {
        JournalEntry::Lost {
            who, when, cause, ..
        } => Err(format!("{who} was lost {when}: {cause}")),
        JournalEntry::Stalled { line, .. } => Err(line.clone()),
        JournalEntry::StatesDiffer { .. } => Err("the workers' weights differ".to_owned()),
        JournalEntry::WithoutP2p { .. } => Err(format!(
            "the GPUs hang unless {} is set; set it for the workers",
            NcclFeature::P2p.assignment()
        )),
        JournalEntry::WithoutCumemHost { .. } => Err(format!(
            "the GPUs cannot share host memory unless {} is set; set it for the workers",
            NcclFeature::CumemHost.assignment()
        )),
        JournalEntry::Recovered { broken, .. } => Err(format!("the process group broke: {broken}")),
        _ => Ok(()),
    })
}

impl Trained {
    /// Returns the rest of the first line of the logs that has `words`.
    fn logged(&self, words: &str) -> Option<&str> {
        let mut lines = self.logs.iter().flat_map(|log| log.lines());
        lines.find_map(|line| Some(line.split_once(words)?.1.trim()))
    }

    /// Checks that every worker has replayed a step as CUDA graphs.
    fn replayed(&self) -> Result<(), String> {
        if let Some(rest) = self.logged("cannot capture a CUDA graph") {
            let reason = rest
                .split_once("reason=")
                .map_or(rest, |(_, reason)| reason);
            return Err(format!("the capture fails: {reason}"));
        }
        let is_eager = |log: &String| !log.contains("replaying the training step as CUDA graphs");
        match self.logs.iter().position(is_eager) {
            Some(worker) => Err(format!("worker {worker} has replayed no graph")),
            None => Ok(()),
        }
    }

    /// Returns the training losses of the first and the last epoch, unless the model has failed to learn.
    fn progress(&self) -> Result<[f64; 2], String> {
        let ends = [self.losses.first(), self.losses.last()];
        let [first, last] = ends.map(|epoch| epoch.map_or(f64::NAN, |[training, _]| *training));
        if self.losses.iter().flatten().any(|loss| !loss.is_finite()) {
            return Err("a loss is infinite or NaN".to_owned());
        }
        match last < first {
            true => Ok([first, last]),
            false => Err(format!(
                "the loss does not fall: it goes from {first:.3} to {last:.3}"
            )),
        }
    }
}

/// One line of the doctor's report.
#[derive(Debug)]
pub(super) struct Check {
    name: String,
    result: Result<String, String>,
}

impl Check {
    pub(super) fn failed(name: &str, cause: String) -> Self {
        Self::new(name, Err(cause))
    }

    fn new(name: &str, result: Result<String, String>) -> Self {
        let name = name.to_owned();
        Self { name, result }
    }

    /// Passes if the loss falls.
    pub(super) fn learns(name: &str, outcome: &Outcome) -> Self {
        let progress = outcome.clone().and_then(|run| run.progress());
        let fall = |[first, last]: [f64; 2]| format!("the loss falls from {first:.3} to {last:.3}");
        Self::new(name, progress.map(fall)).naming_libtorch(outcome)
    }

    /// Passes if the loss falls, and all losses are within `tolerance` of those `expected`, which `whose` names.
    pub(super) fn agrees(
        name: &str,
        outcome: &Outcome,
        expected: &Trained,
        whose: &str,
        tolerance: f64,
    ) -> Self {
        let compare = |run: Trained| {
            run.progress()?;
            let [first, _] = expected.progress()?;
            let pairs = run
                .losses
                .iter()
                .flatten()
                .zip(expected.losses.iter().flatten());
            let largest = pairs
                .map(|(loss, other)| (loss - other).abs() / first)
                .fold(0.0, f64::max);
            let difference = format!("the losses differ from {whose} by {:.4} %", largest * 100.0);
            match largest <= tolerance {
                true => Ok(difference),
                false => Err(format!(
                    "{difference}, and at most {} % is expected",
                    tolerance * 100.0
                )),
            }
        };
        Self::new(name, outcome.clone().and_then(compare))
    }

    /// Passes if a run has replayed CUDA graphs, and agrees with the `eager` one.
    pub(super) fn replays(name: &str, outcome: &Outcome, eager: &Trained) -> Self {
        let outcome = outcome.clone().and_then(|run| run.replayed().map(|()| run));
        Self::agrees(name, &outcome, eager, "those without graphs", ROUNDING)
    }

    /// Adds the libtorch that the run has loaded.
    pub(super) fn naming_libtorch(mut self, outcome: &Outcome) -> Self {
        if let Some(file) = outcome
            .as_ref()
            .ok()
            .and_then(|run| run.logged("libtorch: "))
        {
            let (Ok(text) | Err(text)) = &mut self.result;
            *text += &format!(", with {file}");
        }
        self
    }

    /// Adds `advice` to a failure.
    pub(super) fn advising(self, advice: &str) -> Self {
        let result = self.result.map_err(|cause| format!("{cause}; {advice}"));
        Self { result, ..self }
    }

    /// Adds the usual remedy to a failed all-reduce between GPUs, unless its cause names a remedy already.
    pub(super) fn suspecting_p2p(self) -> Self {
        let has_remedy = |cause: &str| {
            let is_named = |feature: &NcclFeature| cause.contains(&feature.assignment());
            NcclFeature::ALL.iter().any(is_named)
                || NcclCause::of(cause).and_then(NcclCause::remedy).is_some()
        };
        match &self.result {
            Err(cause) if !has_remedy(cause) => {
                self.advising(&format!("try {}", NcclFeature::P2p.assignment()))
            }
            _ => self,
        }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.result.is_ok()
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.result {
            Ok(seen) => write!(f, "ok      {}: {seen}", self.name),
            Err(cause) => write!(f, "FAILED  {}: {cause}", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trained(losses: [[f64; 2]; 2], logs: &[&str]) -> Trained {
        let (losses, logs) = (
            losses.to_vec(),
            logs.iter().map(|&log| log.into()).collect(),
        );
        Trained { losses, logs }
    }

    #[test]
    fn a_run_must_learn_and_agree_in_every_loss() {
        let expected = trained([[2.0, 1.9], [1.5, 1.4]], &[]);
        for (losses, verdict, words) in [
            ([[2.0, 1.9], [1.501, 1.4]], "ok ", "by 0.0500 %"),
            (
                [[2.0, 1.9], [1.5, 1.41]],
                "FAILED",
                "by 0.5000 %, and at most 0.1 %",
            ),
            ([[2.0, f64::NAN], [1.5, 1.4]], "FAILED", "NaN"),
            ([[0.0, 2.3], [0.0, 2.3]], "FAILED", "does not fall"),
        ] {
            let outcome = Ok(trained(losses, &[]));
            let line = Check::agrees("GPU", &outcome, &expected, "the CPU's", ROUNDING).to_string();
            assert!(line.starts_with(verdict) && line.contains(words), "{line}");
        }
    }

    #[test]
    fn equal_losses_do_not_hide_a_worker_without_graphs() {
        let eager = trained([[2.0, 1.9], [1.5, 1.4]], &[]);
        let check = |logs: &[&str]| {
            let outcome = Ok(trained([[2.0, 1.9], [1.5, 1.4]], logs));
            Check::replays("graphs", &outcome, &eager).naming_libtorch(&outcome)
        };
        let replayed = "INFO replaying the training step as CUDA graphs\n";
        assert!(check(&[replayed, replayed]).has_passed());
        assert_eq!(
            check(&[replayed, ""]).to_string(),
            "FAILED  graphs: worker 1 has replayed no graph"
        );
        let log =
            "INFO libtorch: /a\nWARN cannot capture a CUDA graph of the step reason=refused\n";
        assert_eq!(
            check(&[replayed, log]).to_string(),
            "FAILED  graphs: the capture fails: refused, with /a"
        );
    }

    #[test]
    fn a_recovery_does_not_hide_a_failure() {
        let formed = r#"{"event": "formed", "generation": 1, "world_size": 2}"#;
        let judge = |line: &str| {
            let journal: [JournalEntry; 2] =
                [formed, line].map(|line| serde_json::from_str(line).unwrap());
            undisturbed(&journal)
        };
        assert_eq!(judge(formed), Ok(()));
        for (line, cause) in [
            (
                r#"{"event": "lost", "who": "rank 1", "when": "at the end", "cause": "it died"}"#,
                "rank 1 was lost at the end: it died",
            ),
            (
                r#"{"event": "without_p2p", "hosts": ["a"], "cause": "hang"}"#,
                "the GPUs hang unless NCCL_P2P_DISABLE=1 is set; set it for the workers",
            ),
            (
                r#"{"event": "stalled", "line": "rank 1 hangs"}"#,
                "rank 1 hangs",
            ),
            (
                r#"{"event": "states_differ", "epoch": 1, "completed": 8, "who": [], "agreeing": 0}"#,
                "the workers' weights differ",
            ),
            (
                r#"{"event": "recovered", "generation": 2, "world_size": 2, "epoch": 1, "completed": 3,
                    "seconds": 1, "steps_lost": 0, "broken": "it timed out"}"#,
                "the process group broke: it timed out",
            ),
        ] {
            assert_eq!(judge(line), Err(cause.to_owned()));
        }
    }
}
