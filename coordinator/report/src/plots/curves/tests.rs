//! Tests of the training curves, which inspect the rendered pixels.

use scoring::Metric;

use super::*;
use crate::plots::panel::{is_drawn, range_of, ticks};
use crate::plots::sheet::tests::count;

fn render(epochs: &[FinishedEpoch], best: Option<u32>, stop: &str) -> anyhow::Result<Vec<u8>> {
    super::render(Objective::SingleLabel, epochs, best, stop)
}

fn point(epoch: u32, train_loss: f64, validation_loss: f64) -> FinishedEpoch {
    FinishedEpoch {
        epoch,
        train_loss,
        validation_loss,
        scores: [(Metric::Accuracy, 0.9)].into(),
        ..FinishedEpoch::default()
    }
}

#[test]
fn training_is_vermilion_and_validation_blue_as_on_the_page_and_gaps_are_left_open() {
    let line: Vec<_> = (1..=15).map(|e| point(e, 1.0, 0.5)).collect();
    let whole = render(&line, Some(5), "patience").unwrap();
    let mut gap = line.clone();
    gap[6].train_loss = f64::NAN;
    gap[7].train_loss = f64::INFINITY;
    let gapped = render(&gap, Some(5), "patience").unwrap();
    // Three of fourteen equal segments are missing.
    let (all, left) = (count(&whole, VERMILION), count(&gapped, VERMILION));
    assert!(
        left < all * 9 / 10 && left > all * 6 / 10,
        "{left} of {all}"
    );
    assert_eq!(count(&whole, BLUE), count(&gapped, BLUE));
    assert!(count(&whole, BLUE) > 3 * all / 2, "loss and accuracy");
    // The image depends on the best epoch and the stop reason.
    assert_ne!(whole, render(&line, Some(6), "max_epochs").unwrap());
}

#[test]
fn one_epoch_many_epochs_and_no_finite_value_are_drawn() {
    let one = render(&[point(1, 0.7, 0.4)], Some(1), "max_epochs").unwrap();
    // A single point must add a marker to the pixels that the legend already has.
    let none = render(&[point(1, f64::NAN, 0.4)], Some(1), "").unwrap();
    assert!(count(&one, VERMILION) > count(&none, VERMILION));
    let many: Vec<_> = (1..=200)
        .map(|e| point(e, 4.0 / f64::from(e), 0.3))
        .collect();
    render(&many, Some(900), "max_epochs").unwrap();
    let lost = [point(1, f64::NAN, f64::NEG_INFINITY)];
    render(&lost, Some(1), "non_finite_loss").unwrap();
    for extreme in [0.0, -3.0, 1e-30, 1e30, 1e300, f64::MAX] {
        let points = [point(1, extreme, 0.1), point(2, 2.0, extreme)];
        render(&points, Some(2), "max_epochs").unwrap();
        let (low, high) = (0.1_f64.min(extreme), 0.1_f64.max(extreme));
        let range = range_of([extreme, 0.1], true);
        assert!(
            range.start < range.end && range.end.is_finite(),
            "{range:?}"
        );
        if is_drawn(extreme) {
            assert!(range.start <= low && high <= range.end, "{range:?}");
        }
    }
    let none = render(&[], None, "interrupted").unwrap_err();
    assert_eq!(none.to_string(), "the run finished no epoch");
}

#[test]
fn ticks_are_round_and_few() {
    assert_eq!(ticks(1, 1), [1]);
    assert_eq!(ticks(1, 8), [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(ticks(3, 57), [5, 10, 15, 20, 25, 30, 35, 40, 45, 50, 55]);
    assert!(ticks(1, 5000).len() <= 11);
    assert!(ticks(0, u32::MAX).len() <= 11);
}
