//! Early stopping on the validation loss, or on the metric of `--metric`, which is aggregated over all ranks.

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Rule {
    /// The number of consecutive epochs without improvement after which training stops.
    pub patience: u32,
    /// A loss counts as an improvement only if it is strictly below `best - min_delta`.
    pub min_delta: f64,
    /// The first epoch that later ones are compared with. It replaces any earlier best epoch, which only a run
    /// that ends before it keeps.
    pub start_epoch: u32,
    /// The first epoch that counts towards `patience`. An earlier one may still be the best.
    pub patience_start: u32,
}

impl Rule {
    /// Returns the epoch after which training stops if none improves, when `done` epochs have left the patience at `wait`.
    pub fn last_epoch(&self, done: u32, wait: u32) -> u32 {
        let uncounted = done.max(self.start_epoch);
        let uncounted = uncounted.max(self.patience_start.saturating_sub(1));
        uncounted.saturating_add(self.patience.saturating_sub(wait))
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct EarlyStopping {
    rule: Rule,
    state: EarlyStoppingState,
    /// The cost of the best epoch.
    cost: Option<f64>,
}

/// The state of early stopping: the best epoch so far, and the number of epochs since then.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct EarlyStoppingState {
    pub best: Option<Best>,
    /// The number of epochs since the best epoch that count towards the patience.
    pub wait: u32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Best {
    pub epoch: u32,
    pub loss: f64,
}

impl EarlyStopping {
    pub fn new(rule: Rule) -> Self {
        Self {
            rule,
            state: EarlyStoppingState::default(),
            cost: None,
        }
    }

    /// Records the validation loss of the next epoch, and returns whether it is the best so far. NaN is never
    /// an improvement. If a metric or temperature scaling gives the epochs a `cost`, that takes the place of the loss, which then decides ties.
    pub fn observe(&mut self, epoch: u32, loss: f64, cost: Option<f64>) -> bool {
        let min_delta = self.rule.min_delta;
        let improved = match self.state.best {
            Some(best) if epoch != self.rule.start_epoch => match cost.zip(self.cost) {
                Some((own, lowest)) if own != lowest || min_delta > 0.0 => {
                    loss.is_finite() && own < lowest - min_delta
                }
                _ => loss < best.loss - min_delta,
            },
            _ => loss.is_finite(),
        };
        if improved {
            self.prefer(epoch, loss, cost);
        } else if epoch >= self.rule.patience_start.max(self.rule.start_epoch) {
            self.state.wait += 1;
        }
        improved
    }

    /// Makes `epoch` the best epoch regardless of earlier losses, and resets the patience counter.
    pub fn prefer(&mut self, epoch: u32, loss: f64, cost: Option<f64>) {
        self.cost = cost;
        self.state = EarlyStoppingState {
            best: Some(Best { epoch, loss }),
            wait: 0,
        };
    }

    /// Returns whether `patience` epochs have passed without an improvement.
    pub fn is_out_of_patience(&self) -> bool {
        self.state.wait >= self.rule.patience
    }

    pub fn state(&self) -> EarlyStoppingState {
        self.state
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_metric_decides_and_the_loss_breaks_its_ties() {
        let mut stopping = EarlyStopping::new(Rule::default());
        let epochs = [
            (1.0, -0.5),
            (2.0, -0.6),
            (0.1, -0.5),
            (1.5, -0.6),
            (1.6, -0.6),
            (f64::NAN, -0.9),
        ];
        let improved = (1..)
            .zip(epochs)
            .map(|(epoch, (loss, cost))| stopping.observe(epoch, loss, Some(cost)));
        assert_eq!(
            Vec::from_iter(improved),
            [true, true, false, true, false, false]
        );
    }

    #[test]
    fn no_epoch_before_the_start_stays_the_best_or_uses_up_patience() {
        let mut stopping = EarlyStopping::new(Rule {
            patience: 1,
            min_delta: 0.0,
            start_epoch: 3,
            patience_start: 1,
        });
        let states = (1..).zip([0.1, 0.5, 0.9, 0.8]).map(|(epoch, loss)| {
            stopping.observe(epoch, loss, None);
            (
                stopping.state().best.unwrap().epoch,
                stopping.is_out_of_patience(),
            )
        });
        assert_eq!(
            Vec::from_iter(states),
            [1, 1, 3, 4].map(|best| (best, false))
        );
        assert!(!stopping.observe(5, 0.85, None) && stopping.is_out_of_patience());
    }

    #[test]
    fn a_late_phase_gets_the_whole_patience_and_an_earlier_epoch_stays_the_best() {
        let mut stopping = EarlyStopping::new(Rule {
            patience: 2,
            min_delta: 0.0,
            start_epoch: 1,
            patience_start: 5,
        });
        let last = (1..).find(|epoch| {
            stopping.observe(*epoch, f64::from(*epoch), None);
            stopping.is_out_of_patience()
        });
        assert_eq!(last, Some(6));
        assert_eq!(stopping.state().best.unwrap().epoch, 1);
    }

    #[test]
    fn the_published_curve_stops_after_epoch_eight_with_epoch_five_as_best() {
        let mut stopping = EarlyStopping::new(Rule {
            start_epoch: 1,
            patience_start: 1,
            patience: 3,
            min_delta: 0.0,
        });
        let curve = [0.361, 0.306, 0.264, 0.222, 0.208, 0.252, 0.358, 0.300];
        let judged = curve.iter().zip(1..).map(|(&loss, epoch)| {
            let improved = stopping.observe(epoch, loss, None);
            (improved, stopping.is_out_of_patience())
        });
        let judged: Vec<_> = judged.collect();
        let waits = (false, false);
        assert_eq!(judged[4..], [(true, false), waits, waits, (false, true)]);
        let best = stopping.state().best.unwrap();
        assert_eq!((best.epoch, best.loss), (5, 0.208));
    }

    proptest! {
        #[test]
        fn the_last_epoch_is_known_in_advance(patience in 1u32..5, start_epoch in 1u32..9, patience_start in 1u32..9) {
            let rule = Rule { patience, min_delta: 0.0, start_epoch, patience_start };
            let (mut stopping, mut foreseen) = (EarlyStopping::new(rule), Vec::new());
            let last = (1..).find(|epoch| {
                stopping.observe(*epoch, 1.0, None);
                foreseen.push(rule.last_epoch(*epoch, stopping.state().wait));
                stopping.is_out_of_patience()
            });
            prop_assert!(foreseen.iter().all(|epoch| Some(*epoch) == last), "{foreseen:?} {last:?}");
        }

        /// Compares with a direct implementation of the rule: stop after `patience` consecutive epochs that
        /// do not beat the best earlier loss by more than `min_delta`.
        #[test]
        fn agrees_with_the_rule_in_words(
            losses in prop::collection::vec(0u32..12, 1..40), patience in 1u32..6, delta in 0u32..3,
        ) {
            let losses: Vec<f64> = losses.into_iter().map(f64::from).collect();
            let delta = f64::from(delta);
            let mut kept = f64::INFINITY;
            let improved: Vec<bool> = losses.iter().map(|&loss| {
                let better = loss < kept - delta;
                if better { kept = loss; }
                better
            }).collect();
            let expected = (0..losses.len()).find(|&at| {
                at + 1 >= patience as usize
                    && improved[at + 1 - patience as usize..=at].iter().all(|better| !better)
            });
            let mut stopping = EarlyStopping::new(Rule { patience, min_delta: delta, start_epoch: 1, patience_start: 1 });
            let found = losses.iter().enumerate().position(|(at, &loss)| {
                stopping.observe(at as u32 + 1, loss, None);
                stopping.is_out_of_patience()
            });
            prop_assert_eq!(found, expected);
        }
    }
}
