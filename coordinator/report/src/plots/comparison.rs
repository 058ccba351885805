//! Plots the validation curves of several runs in one image.

use anyhow::ensure;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::words::count;
use plotters::prelude::RGBColor;
use scoring::Objective;

use super::panel::{self, Series, headline, validation_loss};
use super::sheet::{BLUE, GREEN, INK, VERMILION};

/// The Okabe-Ito palette without yellow, which is too light on white.
const COLOURS: [RGBColor; 7] = [
    BLUE,
    VERMILION,
    GREEN,
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0xe6, 0x9f, 0x00),
    RGBColor(0x56, 0xb4, 0xe9),
    INK,
];

/// The grey of the runs that have no colour of their own.
const OTHERS: RGBColor = RGBColor(0xb8, 0xbf, 0xc8);

#[derive(Debug, Clone, Copy)]
pub struct Compared<'a> {
    pub name: &'a str,
    pub epochs: &'a [FinishedEpoch],
}

/// Plots the validation loss and headline metric of `runs` as an RGB PNG. If there are more runs than colours, the
/// best runs are coloured and the others are grey.
pub fn render(objective: Objective, runs: &[Compared]) -> anyhow::Result<Vec<u8>> {
    ensure!(
        runs.iter().any(|run| !run.epochs.is_empty()),
        "no run has finished an epoch, so there is nothing to draw"
    );
    let best = best(runs);
    let (named, others): (Vec<_>, Vec<_>) = (0..runs.len()).partition(|run| best.contains(run));
    let series = |value: fn(&FinishedEpoch) -> f64| {
        let drawn = |name, colour, epochs| Series::new(name, colour, epochs, value);
        let grey = |run: &usize| drawn("", OTHERS, runs[*run].epochs);
        // The best runs are drawn last, on top of the others.
        let grey = others.iter().map(grey);
        let coloured = named.iter().map(|run| runs[*run]).zip(COLOURS);
        let coloured = coloured.map(|(run, colour)| drawn(run.name, colour, run.epochs));
        let key = (!others.is_empty()).then(|| drawn("other runs", OTHERS, &[]));
        grey.chain(coloured).chain(key).collect()
    };
    let series = [series(validation_loss), series(headline)];
    let title = match others.len() {
        0 => count(runs.len(), "run").to_string(),
        _ => format!(
            "{} runs, the {} with the lowest validation loss in colour",
            runs.len(),
            named.len()
        ),
    };
    panel::side_by_side(&title, objective, "Validation loss", series, None)
}

fn best(runs: &[Compared]) -> Vec<usize> {
    let lowest = |run: &usize| {
        let losses = runs[*run].epochs.iter().map(validation_loss);
        // `f64::min` ignores NaN, so a run without a valid loss sorts last.
        losses.fold(f64::INFINITY, f64::min)
    };
    let mut all: Vec<usize> = (0..runs.len()).collect();
    all.sort_by(|a, b| lowest(a).total_cmp(&lowest(b)));
    all.truncate(COLOURS.len());
    all
}

#[cfg(test)]
mod tests {
    use super::super::sheet::tests::count;
    use super::*;

    fn has(png: &[u8], colour: RGBColor) -> bool {
        count(png, colour) > 300
    }

    fn epochs(last: u32, loss: f64) -> Vec<FinishedEpoch> {
        let epoch = |epoch| FinishedEpoch {
            epoch,
            validation_loss: loss / f64::from(epoch),
            scores: [(scoring::Metric::Accuracy, 1.0 - loss / 10.0)].into(),
            ..FinishedEpoch::default()
        };
        (1..=last).map(epoch).collect()
    }

    fn run(epochs: &[FinishedEpoch]) -> Compared<'_> {
        Compared { name: "a", epochs }
    }

    #[test]
    fn each_run_has_a_colour_and_its_own_epochs() {
        let (long, short) = (epochs(9, 1.0), epochs(4, 2.0));
        let runs = [run(&long), run(&[]), run(&short)];
        let drawn = render(Objective::SingleLabel, &runs).unwrap();
        assert!(has(&drawn, BLUE) && has(&drawn, GREEN) && !has(&drawn, COLOURS[3]));
        assert_ne!(drawn, render(Objective::SingleLabel, &runs[..2]).unwrap());
    }

    #[test]
    fn of_a_sweep_the_best_runs_have_the_colours() {
        let all: Vec<_> = (1..=12).map(|run| epochs(3, f64::from(run))).collect();
        let runs: Vec<_> = all.iter().map(|epochs| run(epochs)).collect();
        assert_eq!(best(&runs), [0, 1, 2, 3, 4, 5, 6]);
        let drawn = render(Objective::SingleLabel, &runs).unwrap();
        assert!(COLOURS.iter().all(|colour| has(&drawn, *colour)));
    }

    #[test]
    fn without_an_epoch_there_is_nothing_to_draw() {
        for runs in [vec![], vec![run(&[])]] {
            let error = render(Objective::SingleLabel, &runs).unwrap_err();
            assert!(error.to_string().contains("no run has finished"), "{error}");
        }
    }
}
