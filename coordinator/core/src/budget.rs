//! The number of epochs in a run: as many as were requested, or as many as fit into the time limit.
//!
//! The number depends on the records of validated epochs in the run directory, and never on a clock. A
//! resumed run therefore plans the same number of epochs, and an epoch has the same learning rates in every
//! generation.

use std::time::Duration;

use crate::event::FinishedEpoch;

/// The limits on the length of a run that does not stop early.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Budget {
    pub epochs: u32,
    /// The time limit, including the time before any resume. An epoch that would overrun it is cut short.
    pub time: Option<Duration>,
}

/// The results of an epoch that decide whether training continues.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ValidatedEpoch {
    pub validation_loss: f64,
    /// The validation loss after temperature scaling, where that applies.
    pub scaled_loss: f64,
    /// The objective's headline metric on the validation set.
    pub headline: f64,
    /// See [`FinishedEpoch::cost`].
    pub cost: Option<f64>,
    pub temperature: Option<f64>,
    /// The training and validation time in seconds. `None` if the epoch spanned several generations, because
    /// only the last generation is timed.
    pub seconds: Option<f64>,
    /// The run's total elapsed time at the end of the epoch, in seconds.
    pub run_seconds: f64,
}

impl From<&FinishedEpoch> for ValidatedEpoch {
    fn from(epoch: &FinishedEpoch) -> Self {
        let scaled_loss = epoch
            .calibration
            .and_then(|calibration| calibration.lowest_loss);
        Self {
            validation_loss: epoch.validation_loss,
            scaled_loss: scaled_loss.unwrap_or(epoch.validation_loss),
            headline: epoch.scores.headline().unwrap_or(f64::NAN),
            cost: epoch.cost(),
            temperature: epoch.calibration.map(|fitted| fitted.temperature),
            seconds: (epoch.ledger.len() == 1).then_some(epoch.seconds),
            run_seconds: epoch.run_seconds,
        }
    }
}

/// The number of recent epochs from which `--max-time` estimates how many more epochs fit. The estimate uses the slowest
/// of them, so that one unusually fast epoch does not stretch the learning rate schedule.
const MEASURED: usize = 2;

impl Budget {
    /// Returns the expected total number of epochs, given the `epochs` that are validated so far.
    pub fn expected(&self, epochs: &[ValidatedEpoch]) -> u32 {
        let (Some(time), Some(last)) = (self.time, epochs.last()) else {
            return self.epochs;
        };
        let measured = epochs.iter().rev().filter_map(|epoch| epoch.seconds);
        let longest = measured.take(MEASURED).fold(0.0, f64::max);
        // The cast maps negative values and NaN to 0, and saturates if no epoch was timed.
        let more = ((time.as_secs_f64() - last.run_seconds) / longest) as u32;
        let done = epochs.len() as u32;
        done.saturating_add(more).min(self.epochs)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns epochs with the given durations, after a startup of 5 seconds.
    fn after(seconds: &[f64]) -> Vec<ValidatedEpoch> {
        let mut run_seconds = 5.0;
        let epoch = |seconds: &f64| {
            run_seconds += seconds;
            ValidatedEpoch {
                validation_loss: 1.0,
                seconds: Some(*seconds),
                run_seconds,
                ..ValidatedEpoch::default()
            }
        };
        seconds.iter().map(epoch).collect()
    }

    fn budget(epochs: u32, seconds: u64) -> Budget {
        Budget {
            epochs,
            time: Some(Duration::from_secs(seconds)),
        }
    }

    #[test]
    fn whole_epochs_fit_into_the_time_that_is_left() {
        let minute = budget(15, 60);
        assert_eq!(minute.expected(&[]), 15, "nothing is measured yet");
        assert_eq!(minute.expected(&after(&[10.0])), 5);
        assert_eq!(minute.expected(&after(&[10.0, 20.0])), 3);
        assert_eq!(minute.expected(&after(&[10.0, 20.0, 10.0])), 3);
        assert_eq!(minute.expected(&after(&[70.0])), 1, "it cannot be undone");
        assert_eq!(budget(3, 60).expected(&after(&[10.0])), 3);
        let endless = Budget {
            epochs: 15,
            time: None,
        };
        assert_eq!(endless.expected(&after(&[1e9])), 15);
    }

    #[test]
    fn an_epoch_of_several_generations_tells_no_time_but_takes_some() {
        let mut epochs = after(&[10.0, 2.0]);
        epochs[1].seconds = None;
        assert_eq!(budget(15, 60).expected(&epochs), 6);
        epochs[0].seconds = None;
        assert_eq!(budget(15, 60).expected(&epochs), 15, "nothing is measured");
        epochs[1].run_seconds = 60.0;
        assert_eq!(budget(15, 60).expected(&epochs), 2);
    }

    proptest! {
        /// A cosine schedule would end well above 0 if the last epoch were dropped shortly before it starts.
        #[test]
        fn the_number_falls_only_when_an_epoch_takes_longer_than_those_before(
            seconds in prop::collection::vec(1u32..20, 2..30), time in 1u64..300,
        ) {
            let seconds: Vec<f64> = seconds.into_iter().map(f64::from).collect();
            let (epochs, budget) = (after(&seconds), budget(99, time));
            for done in 1..epochs.len() {
                let expected = budget.expected(&epochs[..done]);
                prop_assert!(expected >= done as u32);
                let before = &seconds[done.saturating_sub(MEASURED)..done];
                let no_longer = before.iter().any(|before| seconds[done] <= *before);
                if expected > done as u32 && no_longer {
                    prop_assert!(budget.expected(&epochs[..=done]) >= expected);
                }
            }
        }
    }
}
