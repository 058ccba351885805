//! Facts as lines of the console.

use super::{Progress, format, skipped};
use crate::observe::view::RunView;
use coordinator_core::Fact;
use coordinator_core::event::{StopReason, WaitReason};
use coordinator_core::words::count;
use input::text::printable;
use report::words;
use rundir::record::JournalEntry;

impl Progress {
    pub(in crate::observe) fn apply(&mut self, fact: &Fact, view: &RunView) {
        match fact {
            Fact::Joined {
                members, expected, ..
            } => self.note(format::joined(*members, *expected)),
            Fact::Waiting(reason @ WaitReason::SameFiles { .. }) => self.say(&format!(
                "waiting for {reason}; Ctrl-C ends this, and the run can be resumed later"
            )),
            Fact::Waiting(reason) => {
                self.note(format!("waiting for {reason}"));
                self.waiting(&reason.to_string());
            }
            Fact::Refused { member, reason } => self.say(&format!("refused {member}: {reason}")),
            Fact::LaunchFailed { local_rank, error } => {
                self.say(&format!("local worker {local_rank} {error}"));
            }
            Fact::Limits(all) => self.note(format!("time-outs: {}", format::limits(all))),
            Fact::CheckpointMissed => self.say(&format!(
                "the last checkpoint did not arrive within --grace; --resume continues from {}",
                view.durable
            )),
            Fact::RolledBack { position, .. } => self.say(&format!(
                "rolled back to {position}: no newer state available"
            )),
            Fact::BadFiles(bad) => skipped::lines(bad).iter().for_each(|line| self.say(line)),
            Fact::Preparing { done, total } => self.preparing(*done as u64, *total as u64),
            Fact::Fitting { done, total } => self.fitting(*done as u64, *total as u64),
            Fact::EpochEnded { epoch, .. } => {
                let best = view.record.best_epoch();
                self.epoch(epoch, view.epochs, best == Some(epoch.epoch));
            }
            Fact::Step { .. } => {
                if let Some(step) = view.completed() {
                    self.step(step);
                }
            }
            Fact::Stopping(StopReason::Interrupted) => {
                self.say(format::stopping(self.sentences));
                self.stopping = true;
            }
            Fact::Stopping(_) => self.begin("saving the results".to_owned()),
            Fact::EpochStarted {
                epoch,
                epochs,
                completed,
                steps,
                ..
            } => self.epoch_started(*epoch, *epochs, *completed, *steps),
            Fact::FilesListed { .. } => {}
            Fact::Probing { .. } | Fact::ModelSelected { .. } => self.selection(fact),
            Fact::Testing { .. } | Fact::Tested(_) | Fact::TestMissed => self.test(fact),
            Fact::SplitReady { .. } | Fact::GroupFormed { .. } => self.milestone(fact),
            Fact::Warned { .. }
            | Fact::TooManyThreads { .. }
            | Fact::NothingToTrainOn(_)
            | Fact::Repeated { .. } => self.warning(fact),
            Fact::Lost { .. } => {
                self.tell(fact);
                self.begin("recovering".to_owned());
            }
            Fact::Exited { .. }
            | Fact::Left { .. }
            | Fact::Stalled(_)
            | Fact::HostQuarantined { .. }
            | Fact::StatesDiffer { .. }
            | Fact::Rebalanced { .. }
            | Fact::Recovered { .. } => self.tell(fact),
        }
    }

    /// What the run can do with, and the user may want to mend.
    fn warning(&mut self, fact: &Fact) {
        match fact {
            Fact::Warned { host, warning } => self.warn(format!("on {host}: {warning}")),
            Fact::TooManyThreads {
                host,
                workers,
                threads,
                processors,
            } => self.warn(format::too_many_threads(
                host,
                *workers,
                *threads,
                *processors,
            )),
            Fact::NothingToTrainOn(classes) => {
                self.warn(printable(&format::nothing_to_train_on(classes)))
            }
            Fact::Repeated {
                images,
                trained,
                other,
            } => self.warn(printable(&format!(
                "{} to validate or test on are among the training images, such as {other} ({trained}): \
                 the accuracy counts them as new",
                count(*images, "image")
            ))),
            _ => {}
        }
    }

    /// Says what the journal has of it.
    fn tell(&mut self, fact: &Fact) {
        if let Some(entry) = JournalEntry::of(fact) {
            self.say(&words::event(&entry).to_string());
        }
    }

    fn selection(&mut self, fact: &Fact) {
        match fact {
            Fact::Probing { model, samples } => {
                let what = format!("probing {model} on {}", count(*samples, "training image"));
                self.say(&what);
                self.begin(what);
            }
            Fact::ModelSelected { .. } if self.sentences => self.tell(fact),
            Fact::ModelSelected {
                model, candidates, ..
            } => self.say(&format::candidates(model, candidates)),
            _ => {}
        }
    }

    fn test(&mut self, fact: &Fact) {
        match fact {
            Fact::Testing { samples } => {
                let images = count(*samples as usize, "test image");
                let what = format!("evaluating the best weights on {images}");
                self.say(&what);
                self.begin(what);
            }
            Fact::Tested(figures) => self.say(&format!(
                "test: loss {:.4}, accuracy {:.2}% of {} by the weights of epoch {}",
                figures.loss,
                100.0 * figures.accuracy,
                count(figures.samples as usize, "image"),
                figures.epoch
            )),
            Fact::TestMissed => {
                self.say("warning: the run ends without an evaluation of its test images");
            }
            _ => {}
        }
    }

    fn milestone(&mut self, fact: &Fact) {
        match fact {
            Fact::SplitReady { classes, split, .. } => self.say(&format!(
                "data: {} classes, {} training images, {} validation images{}",
                classes.len(),
                split.train.len(),
                split.validation.len(),
                match split.test.len() {
                    0 => String::new(),
                    test => format!(", {test} test images"),
                }
            )),
            Fact::GroupFormed {
                ranks,
                backend,
                precision,
                ..
            } => self.say(&format::group(ranks.len(), *backend, *precision)),
            _ => {}
        }
    }
}
