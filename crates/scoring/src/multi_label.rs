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

/// A change of a label's threshold. Each field has the numbers of positive and of negative samples.
struct Move {
    all: [f64; 2],
    /// The samples that reach the default threshold.
    from: [f64; 2],
    /// The samples that reach the new threshold.
    to: [f64; 2],
}

impl Move {
    /// Returns the F1 after the move, where the count of the mistakes that it corrects is reduced by its standard error.
    /// So a single image never moves the default threshold, and of 100 corrections 90 count.
    fn f1(&self) -> f64 {
        let error = |corrected: f64| corrected.max(0.0).sqrt();
        let true_positives = self.to[0] - error(self.to[0] - self.from[0]);
        let false_positives = self.to[1] + error(self.from[1] - self.to[1]);
        2.0 * true_positives / (true_positives + false_positives + self.all[0]).max(1.0)
    }

    /// Returns whether the selected positive samples exceed those of a random selection by two standard deviations.
    /// Without this test, the highest F1 of a label that the model has not learned is to predict it for most images.
    fn beats_chance(&self) -> bool {
        let (samples, selected) = (self.all[0] + self.all[1], self.to[0] + self.to[1]);
        let frequency = self.all[0] / samples;
        let variance =
            selected * frequency * (1.0 - frequency) * (samples - selected) / (samples - 1.0);
        self.to[0] - selected * frequency > 2.0 * variance.sqrt()
    }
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

    /// Moves the threshold from its default only as far as the evidence allows: to the highest [`Move::f1`] among the
    /// moves that select clearly more positive samples than chance would. It lies halfway between the probabilities
    /// on its two sides.
    fn calibrate(&self, column: &[Cell], stats: &mut OutputStats) {
        stats.threshold = Some(OutputStats::DEFAULT_THRESHOLD);
        let by_default = column.partition_point(|cell| self.predicts(cell, stats));
        let (all, from) = (tally(column, |_| 1), tally(&column[..by_default], |_| 1));
        let mut best = Move {
            all,
            from,
            to: from,
        }
        .f1();
        let (mut to, mut predicted) = ([0.0; 2], 0);
        for tie in ties(column) {
            let [positives, negatives] = tally(tie, |_| 1);
            to = [to[0] + positives, to[1] + negatives];
            predicted += tie.len();
            let candidate = Move { all, from, to };
            if let Some(next) = column.get(predicted)
                && candidate.f1() > best
                && candidate.beats_chance()
            {
                best = candidate.f1();
                stats.threshold = Some(
                    self.activate(tie[0].output)
                        .midpoint(self.activate(next.output)),
                );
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
        // A label without positive or without negative samples is left out of all means, so that they cover the same
        // labels. Without negatives, any model has an AP and a precision of 1.
        let is_defined = positives > 0.0 && negatives > 0.0;
        metrics
            .map(|value| if is_defined { value } else { f64::NAN })
            .into()
    }
}
