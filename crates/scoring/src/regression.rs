//! The loss, the prediction interval and the metrics of one numeric target.

use protocol::OutputStats;

use crate::column::{Cell, Scorer};

/// The nominal coverage of a prediction interval, in percent.
const COVERAGE: usize = 90;

pub(crate) struct Regression;

fn absolute_error(cell: &Cell) -> f64 {
    (f64::from(cell.output) - f64::from(cell.truth)).abs()
}

impl Scorer for Regression {
    fn loss(&self, cell: Cell, stats: &OutputStats) -> f64 {
        (absolute_error(&cell) / stats.std).powi(2)
    }

    fn activate(&self, output: f32) -> f64 {
        output.into()
    }

    fn baseline(&self, stats: &OutputStats) -> f32 {
        stats.mean as f32
    }

    fn is_mistake(&self, cell: Cell, _: &OutputStats) -> bool {
        cell.output != cell.truth
    }

    /// Split conformal prediction (Lei et al.: "Distribution-free predictive inference for regression", 2018).
    fn calibrate(&self, column: &[Cell], stats: &mut OutputStats) {
        let mut errors = Vec::from_iter(column.iter().map(absolute_error));
        errors.sort_unstable_by(f64::total_cmp);
        let rank = ((errors.len() + 1) * COVERAGE).div_ceil(100);
        stats.margin = errors.get(rank - 1).copied();
    }

    fn metrics(&self, column: &[Cell], stats: &OutputStats, counts: &[u8]) -> Vec<f64> {
        let sum = |value: &dyn Fn(&Cell) -> f64| -> f64 {
            column
                .iter()
                .map(|cell| f64::from(counts[cell.row as usize]) * value(cell))
                .sum()
        };
        let samples = sum(&|_| 1.0);
        let mean = sum(&|cell| cell.truth.into()) / samples;
        let squares = sum(&|cell| absolute_error(cell).powi(2));
        let covered = |margin| sum(&|cell| (absolute_error(cell) <= margin).into());
        vec![
            sum(&absolute_error) / samples,
            (squares / samples).sqrt(),
            1.0 - squares / sum(&|cell| (f64::from(cell.truth) - mean).powi(2)),
            stats.margin.map_or(f64::NAN, covered) / samples,
        ]
    }
}
