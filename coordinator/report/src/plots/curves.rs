//! Plots `curves.png`: a run's loss and headline metric per epoch, with the best epoch marked.

use anyhow::ensure;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::words::count;
use scoring::Objective;

use super::panel::{self, Series, headline, validation_loss};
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
    let best = epochs.iter().find(|epoch| Some(epoch.epoch) == best_epoch);
    let losses = vec![training, validation(validation_loss)];
    let series = [losses, vec![validation(headline)]];
    let title = format!("{}, stopped: {stop}", count(epochs.len(), "epoch"));
    panel::side_by_side(&title, objective, "Loss", series, best)
}

#[cfg(test)]
mod tests;
