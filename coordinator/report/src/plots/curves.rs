//! Plots `curves.png`: a run's loss and headline metric per epoch, with the best epoch marked.

use anyhow::ensure;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::words::count;
use scoring::Objective;

use super::panel::{self, Panel, Series};
use super::sheet::{BLUE, VERMILION};

/// Plots the losses and the headline metric of `epochs` side by side as an RGB PNG, with the stop reason `stop` in
/// the title. `best_epoch` is marked if it is among `epochs`. A non-finite value leaves a gap.
pub fn render(
    objective: Objective,
    epochs: &[FinishedEpoch],
    best_epoch: Option<u32>,
    stop: &str,
) -> anyhow::Result<Vec<u8>> {
    ensure!(!epochs.is_empty(), "the run finished no epoch");
    let mut training = Series::new("training", VERMILION, epochs, |epoch| epoch.train_loss);
    // Hollow and filled markers distinguish the curves without relying on colour.
    training.filled = false;
    let validation = |value| Series::new("validation", BLUE, epochs, value);
    let best = |value: fn(&FinishedEpoch) -> f64| {
        let best = epochs.iter().find(|point| Some(point.epoch) == best_epoch);
        best.map(|point| (point.epoch, value(point)))
    };
    let both = vec![training, validation(validation_loss)];
    let losses = Panel::of_losses("Loss", objective, both, best(validation_loss));
    let headline = Panel::of_headline(objective, vec![validation(headline)], best(headline));
    let title = format!("{}, stopped: {stop}", count(epochs.len(), "epoch"));
    panel::side_by_side(&title, [losses, headline])
}

/// Returns an epoch's validation loss, in nats.
pub(super) fn validation_loss(epoch: &FinishedEpoch) -> f64 {
    epoch.validation_loss
}

/// Returns an epoch's headline metric, in percent if it is a fraction.
pub(super) fn headline(epoch: &FinishedEpoch) -> f64 {
    match epoch.scores.iter().next() {
        Some((metric, value)) if metric.is_fraction() => 100.0 * value,
        other => other.map_or(f64::NAN, |(_, value)| value),
    }
}

#[cfg(test)]
mod tests;
