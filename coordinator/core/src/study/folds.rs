//! Chooses the epoch with which each fold of a cross-validation predicts the images that it has held out.
//!
//! A fold's best epoch is the luckiest on these very images, so its figures are too good. Its last epoch is no better a
//! choice: it may have overfitted, and after early stopping it is one that these images have found wanting. So the other
//! folds choose.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoldEpochs {
    /// The epoch with the lowest loss on the fold's held-out images.
    pub best: u32,
    /// The last epoch with a finite loss.
    pub last: u32,
}

/// Returns the median of the best epochs of all `folds` but the one with this `index`, or that fold's last epoch if it has
/// stopped sooner. Of two middle epochs, it takes the later. There are at least two folds.
pub fn pooled_epoch(folds: &[FoldEpochs], index: usize) -> u32 {
    let mut others: Vec<u32> = folds.iter().map(|fold| fold.best).collect();
    others.remove(index);
    others.sort_unstable();
    others[others.len() / 2].min(folds[index].last)
}

#[cfg(test)]
mod tests {
    use protocol::SplitMix64;

    use super::*;

    #[test]
    fn the_other_folds_choose_among_the_epochs_that_a_fold_has() {
        let folds = [(2, 4), (9, 11), (5, 7), (7, 9)].map(|(best, last)| FoldEpochs { best, last });
        let chosen = [0, 1, 2, 3].map(|index| pooled_epoch(&folds, index));
        assert_eq!(chosen, [4, 5, 7, 5]);
    }

    /// All epochs are equally good, and their losses are noise around 0.5. A fold stops after two without improvement.
    #[test]
    fn with_early_stopping_the_pooled_epoch_is_less_biased_than_the_best_and_the_last() {
        let mut random = SplitMix64::new(0);
        let mut train = || {
            let mut losses: Vec<f64> = Vec::new();
            let mut best = 0;
            while losses.len() <= best + 2 {
                losses.push(random.below(1001) as f64 / 1000.0);
                if losses[losses.len() - 1] < losses[best] {
                    best = losses.len() - 1;
                }
            }
            let epochs = FoldEpochs {
                best: best as u32 + 1,
                last: losses.len() as u32,
            };
            (epochs, losses)
        };
        let mut biases = [0.0; 3];
        for _ in 0..4000 {
            let (folds, losses): (Vec<_>, Vec<_>) = (0..5).map(|_| train()).unzip();
            let epochs = [folds[0].best, folds[0].last, pooled_epoch(&folds, 0)];
            for (bias, epoch) in biases.iter_mut().zip(epochs) {
                *bias += (losses[0][epoch as usize - 1] - 0.5) / 4000.0;
            }
        }
        let [best, last, pooled] = biases;
        assert!(best < -0.25 && last > 0.08, "{biases:?}");
        // A fold that stops before the chosen epoch gives its last, which leaves a little pessimism.
        assert!((0.0..last / 4.0).contains(&pooled), "{biases:?}");
    }
}
