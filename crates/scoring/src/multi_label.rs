//! The loss, the decision threshold and the metrics of one label.

use protocol::OutputStats;

use crate::column::{Cell, Scorer};

pub fn sigmoid(logit: f64) -> f64 {
    1.0 / (1.0 + (-logit).exp())
}

pub(crate) struct MultiLabel;

impl MultiLabel {
    fn predicts(&self, cell: &Cell, stats: &OutputStats) -> bool {
        self.activate(cell.output) >= stats.threshold.unwrap_or(OutputStats::DEFAULT_THRESHOLD)
    }
}

/// Returns the runs of cells with equal logits, which no threshold separates.
fn ties(column: &[Cell]) -> impl Iterator<Item = &[Cell]> {
    column.chunk_by(|one, other| one.output == other.output)
}

/// Returns the numbers of positive and of negative samples.
fn tally(cells: &[Cell], count: impl Fn(&Cell) -> u8) -> [f64; 2] {
    let mut sums = [0_u32; 2];
    for cell in cells {
        sums[usize::from(cell.truth == 0.0)] += u32::from(count(cell));
    }
    sums.map(f64::from)
}

impl Scorer for MultiLabel {
    fn loss(&self, cell: Cell, _: &OutputStats) -> f64 {
        let logit = f64::from(cell.output);
        logit.max(0.0) - logit * f64::from(cell.truth) + (-logit.abs()).exp().ln_1p()
    }

    fn activate(&self, logit: f32) -> f64 {
        sigmoid(logit.into())
    }

    /// Any constant ranks the images as the label's frequency does. Always predicting the label has the best F1.
    fn baseline(&self, _: &OutputStats) -> f32 {
        f32::MAX
    }

    fn is_mistake(&self, cell: Cell, stats: &OutputStats) -> bool {
        self.predicts(&cell, stats) != (cell.truth != 0.0)
    }

    /// Chooses the threshold with the highest F1, halfway between the probabilities on its two sides.
    fn calibrate(&self, column: &[Cell], stats: &mut OutputStats) {
        stats.threshold = Some(OutputStats::DEFAULT_THRESHOLD);
        let [positives, negatives] = tally(column, |_| 1);
        let (mut true_positives, mut predicted, mut best) = (0.0, 0, 0.0);
        for tie in ties(column) {
            true_positives += tally(tie, |_| 1)[0];
            predicted += tie.len();
            let f1 = 2.0 * true_positives / (positives + predicted as f64);
            if f1 > best && negatives > 0.0 {
                let below = column
                    .get(predicted)
                    .map_or(0.0, |cell| self.activate(cell.output));
                (best, stats.threshold) = (f1, Some(self.activate(tie[0].output).midpoint(below)));
            }
        }
    }

    fn metrics(&self, column: &[Cell], stats: &OutputStats, counts: &[u8]) -> Vec<f64> {
        let count = |cell: &Cell| counts[cell.row as usize];
        let (mut positives, mut negatives, mut precisions, mut ordered_pairs) =
            (0.0, 0.0, 0.0, 0.0);
        for tie in ties(column) {
            let [positive, negative] = tally(tie, count);
            ordered_pairs += negative * (positives + positive / 2.0);
            positives += positive;
            negatives += negative;
            if positive > 0.0 {
                precisions += positive * positives / (positives + negatives);
            }
        }
        let predicted = column.partition_point(|cell| self.predicts(cell, stats));
        let [true_positives, false_positives] = tally(&column[..predicted], count);
        let metrics = [
            precisions / positives,
            ordered_pairs / (positives * negatives),
            true_positives / (true_positives + false_positives).max(1.0),
            true_positives / positives,
            2.0 * true_positives / (true_positives + false_positives + positives),
        ];
        // A label without positive samples is left out of all means, so that they cover the same labels.
        metrics
            .map(|value| if positives > 0.0 { value } else { f64::NAN })
            .into()
    }
}
