//! Decides whether a run that has ended can continue with the settings given for a resume.

use coordinator_config::{LrSchedule, Precision, RunConfig};
use coordinator_core::budget::ValidatedEpoch;
use coordinator_core::event::StopReason;
use coordinator_core::run::early_stopping_after;
use coordinator_core::words::count;
use report::words;
use rundir::study::StudyRecord;
use rundir::{Checkpoints, StoredRun};

use crate::exit::Failure;
use crate::run::spec;

pub(crate) struct Continuation<'a> {
    pub(crate) now: &'a RunConfig,
    pub(crate) saved: &'a RunConfig,
}

impl Continuation<'_> {
    /// Returns `None` if a run that stopped for `reason` after `epochs` can continue. Otherwise returns a
    /// message that says which setting to change.
    pub(crate) fn missing(&self, reason: StopReason, epochs: &[ValidatedEpoch]) -> Option<String> {
        let resume = self.now.resume_command();
        if reason == StopReason::NonFiniteLoss {
            let other = self.now.training_differs(self.saved);
            let is_fp16 = self.now.precision == Precision::Fp16;
            return (!other)
                .then(|| words::retry(&self.now.run_dir, &self.now.lower_lrs(), is_fp16));
        }
        let run_spec = spec::run_spec(self.now);
        let criterion = run_spec.metric.map_or("loss", scoring::Metric::title);
        let (standing, end) = early_stopping_after(&run_spec, epochs);
        // An earlier version may have stopped before a scheduled phase. Only another setting reopens such a run.
        let has_stopped = reason == StopReason::Patience
            && run_spec.stopping == spec::run_spec(self.saved).stopping;
        let wait = if has_stopped {
            // With more patience, the epochs of a short warmup count too.
            let best = standing.best.map_or(0, |best| best.epoch);
            (epochs.len() as u32).saturating_sub(best)
        } else {
            standing.wait
        };
        // The winner of a study has used up only its share of the time.
        let is_out_of_time =
            reason == StopReason::MaxTime && self.now.max_time == self.saved.max_time;
        match end.or((is_out_of_time || has_stopped).then_some(reason)) {
            None => None,
            Some(_) if self.saved.training.head == settings::training::Head::Multilayer => {
                Some("its multilayer head cannot be trained further".to_owned())
            }
            Some(StopReason::Patience) => Some(format!(
                "the last {} had no better validation {criterion}; `{resume} \
                 --patience N` with N above {wait} continues it",
                count(wait as usize, "epoch")
            )),
            Some(StopReason::MaxTime) => Some(format!(
                "another epoch would take it over --max-time; `{resume} \
                 --max-time TIME` with a longer one continues it"
            )),
            Some(_) => Some(format!(
                "it has trained {}; `{resume} --epochs N` with N above {} \
                 continues it",
                count(epochs.len(), "epoch"),
                epochs.len()
            )),
        }
    }

    /// Returns the messages that tell the user about the `changed` settings and their effect on the schedule.
    pub(crate) fn notes(&self, changed: &[String]) -> Vec<String> {
        let mut notes = Vec::new();
        if !changed.is_empty() {
            notes.push(format!(
                "changed for the rest of the run: {}",
                changed.join(", ")
            ));
        }
        let planned = |config: &RunConfig| (config.epochs, config.max_time);
        if planned(self.saved) != planned(self.now) && self.now.lr_schedule == LrSchedule::Cosine {
            let within = match self.now.max_time {
                Some(_) => " within --max-time",
                None => "",
            };
            notes.push(format!(
                "learning rates: from the next epoch on, as if {} epochs{within} had been planned at first",
                self.now.epochs
            ));
        }
        notes
    }
}

/// Returns a line that says why the run cannot continue with the settings `now`, if it has ended.
pub(crate) fn ended(run: &StoredRun, now: &RunConfig, saved: &RunConfig) -> Option<String> {
    let record = &run.record;
    let mut reason = record.end()?;
    // The job of a winner that has diverged has succeeded, but it can only continue as that winner could.
    let study = StudyRecord::read(&run.path).ok().flatten();
    if study.is_some_and(|study| study.winner_epochs.is_some()) {
        reason = StopReason::NonFiniteLoss;
    }
    let epochs: Vec<_> = record.epochs.iter().map(Into::into).collect();
    let missing = Continuation { now, saved }.missing(reason, &epochs)?;
    let (directory, reason) = (bucket::cache::origin(&now.run_dir), reason.label());
    let directory = directory.display();
    Some(format!(
        "the run in {directory} has ended ({reason}): {missing}"
    ))
}

pub(crate) fn refuse_ended(
    run: &StoredRun,
    now: &RunConfig,
    saved: &RunConfig,
) -> Result<(), Failure> {
    Checkpoints::open(&now.run_dir).check_not_removed()?;
    let refuse = |line| Failure::usage(format!("there is nothing to resume: {line}"));
    ended(run, now, saved).map_or(Ok(()), |line| Err(refuse(line)))
}

/// Returns the message that tells the user what a resume does with the `exports` in the run directory.
pub(crate) fn exports_note(exports: &[&str]) -> Option<String> {
    (!exports.is_empty()).then(|| {
        format!(
            "exports: better weights will move {} to {}/; export again after the run",
            exports.join(", "),
            rundir::exports::PREVIOUS
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(epochs: u32, patience: u32) -> RunConfig {
        let flags = format!("data = 'demo'\nepochs = {epochs}\npatience = {patience}");
        RunConfig::with(&flags).unwrap().config
    }

    #[test]
    fn more_epochs_or_patience_continue_a_run_and_the_same_do_not() {
        let missing = |reason, losses: [f64; 3], epochs, patience| {
            let (now, saved) = (&config(epochs, patience), &config(3, 2));
            let epochs = losses.map(|validation_loss| ValidatedEpoch {
                validation_loss,
                ..ValidatedEpoch::default()
            });
            Continuation { now, saved }.missing(reason, &epochs)
        };
        let (all, better) = (StopReason::MaxEpochs, [3.0, 2.0, 1.0]);
        let (patience, worse) = (StopReason::Patience, [1.0, 2.0, 3.0]);
        for (reason, losses, epochs, waits, expected) in [
            (all, better, 2, 2, "--epochs N` with N above 3"),
            (all, better, 3, 2, "--epochs N` with N above 3"),
            // A larger patience does not extend a run beyond `--epochs`.
            (all, better, 3, 9, "--epochs N` with N above 3"),
            (patience, worse, 3, 2, "--patience N` with N above 2"),
            (patience, worse, 9, 2, "--patience N` with N above 2"),
            (patience, worse, 9, 1, "--patience N` with N above 2"),
            (patience, worse, 3, 3, "--epochs N` with N above 3"),
        ] {
            let line = missing(reason, losses, epochs, waits).unwrap();
            assert!(line.contains(expected), "{line}");
        }
        assert_eq!(missing(all, better, 4, 2), None);
        assert_eq!(missing(patience, worse, 4, 3), None);
    }

    #[test]
    fn a_run_that_has_stopped_before_a_phase_stays_ended_until_its_rule_changes() {
        let config = |settings: &str| {
            let text = format!("data = 'demo'\nepochs = 9\nfreeze = 'stem'\n{settings}");
            RunConfig::with(&text).unwrap().config
        };
        let epochs = [1.0, 2.0, 3.0, 4.0].map(|validation_loss| ValidatedEpoch {
            validation_loss,
            ..ValidatedEpoch::default()
        });
        let missing = |saved, now| {
            let (saved, now) = (&config(saved), &config(now));
            Continuation { now, saved }.missing(StopReason::Patience, &epochs)
        };
        let late = "unfreeze-epoch = 6";
        let line = missing(late, late).unwrap();
        assert!(line.contains("--patience N` with N above 3"), "{line}");
        assert_eq!(missing(late, "unfreeze-epoch = 6\npatience = 4"), None);
        assert_eq!(missing("", "unfreeze-epoch = 5"), None);
        let impatient = "warmup-epochs = 1\npatience = 1";
        let line = missing(impatient, impatient).unwrap();
        assert!(line.contains("--patience N` with N above 3"), "{line}");
    }

    #[test]
    fn the_cosine_of_more_epochs_is_announced() {
        let (saved, mut now) = (config(3, 2), config(9, 2));
        let notes = |now: &RunConfig| Continuation { now, saved: &saved }.notes(&[]);
        assert_eq!(now.lr_schedule, LrSchedule::Cosine);
        let note = &notes(&now)[0];
        assert!(note.contains("as if 9 epochs"), "{note}");
        now.epochs = saved.epochs;
        assert_eq!(notes(&now), [""; 0]);
        now.max_time = Some(std::time::Duration::from_secs(600));
        let note = &notes(&now)[0];
        assert!(note.contains("as if 3 epochs within --max-time"), "{note}");
        now.lr_schedule = LrSchedule::Constant;
        assert_eq!(notes(&now), [""; 0]);
        assert_eq!(notes(&saved), [""; 0]);
    }
}
