//! Plots `curves.png`: a run's loss and accuracy per epoch, with the best epoch marked.

use anyhow::ensure;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::words::count;

use super::panel::{self, Panel, Series};
use super::sheet::{BLUE, VERMILION};

/// Plots the losses and the accuracy of `epochs` side by side as an RGB PNG, with the stop reason `stop` in
/// the title. `best_epoch` is marked if it is among `epochs`. A non-finite value leaves a gap.
pub fn render(
    epochs: &[FinishedEpoch],
    best_epoch: Option<u32>,
    stop: &str,
) -> anyhow::Result<Vec<u8>> {
    ensure!(!epochs.is_empty(), "the run finished no epoch");
    let series = |name: &str, colour, value: fn(&FinishedEpoch) -> f64| Series {
        name: name.to_owned(),
        colour,
        // Hollow and filled markers distinguish the curves without relying on colour.
        filled: name != "training",
        points: epochs
            .iter()
            .map(|point| (point.epoch, value(point)))
            .collect(),
    };
    let best = |value: fn(&FinishedEpoch) -> f64| {
        let best = epochs.iter().find(|point| Some(point.epoch) == best_epoch);
        best.map(|point| (point.epoch, value(point)))
    };
    let both = vec![
        series("training", VERMILION, |point| point.train_loss),
        series("validation", BLUE, validation_loss),
    ];
    let caption = "Loss (mean cross entropy, nats)";
    let losses = Panel::of_losses(caption, both, best(validation_loss));
    let validation = vec![series("validation", BLUE, accuracy)];
    let accuracy = Panel::of_accuracy(validation, best(accuracy));
    let title = format!("{}, stopped: {stop}", count(epochs.len(), "epoch"));
    panel::side_by_side(&title, [losses, accuracy])
}

/// Returns an epoch's validation loss, in nats.
pub(super) fn validation_loss(epoch: &FinishedEpoch) -> f64 {
    epoch.validation_loss
}

/// Returns an epoch's validation accuracy, in percent.
pub(super) fn accuracy(epoch: &FinishedEpoch) -> f64 {
    100.0 * epoch.validation_accuracy
}

#[cfg(test)]
mod tests;
