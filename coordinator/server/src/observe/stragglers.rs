//! Straggler detection: each rank's median busy time per step, divided by the median over all ranks.

use std::collections::VecDeque;

/// The number of recent steps over which a rank's median busy time is computed.
const WINDOW: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Stragglers(Vec<VecDeque<f64>>);

impl Stragglers {
    pub(super) fn of(ranks: usize) -> Self {
        Self(vec![VecDeque::with_capacity(WINDOW); ranks])
    }

    /// Records a rank's step. `busy_seconds` excludes the time that the rank waited for other ranks.
    pub(super) fn add(&mut self, rank: usize, busy_seconds: f64) {
        if let Some(steps) = self.0.get_mut(rank) {
            if steps.len() == WINDOW {
                steps.pop_front();
            }
            steps.push_back(busy_seconds);
        }
    }

    /// Returns each rank's straggler ratio, or an empty list until every rank has completed a step.
    pub(super) fn ratios(&self) -> Vec<f64> {
        let medians: Option<Vec<f64>> = self.0.iter().map(|steps| median(steps.iter())).collect();
        let Some(medians) = medians else {
            return Vec::new();
        };
        let group = median(medians.iter()).filter(|group| *group > 0.0);
        let ratio = |rank: &f64| group.map_or(1.0, |group| rank / group);
        medians.iter().map(ratio).collect()
    }
}

/// Returns the median. For an even number of values, it is the lower of the two middle values.
fn median<'a>(values: impl Iterator<Item = &'a f64>) -> Option<f64> {
    let mut sorted: Vec<f64> = values.copied().collect();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slow_rank_stands_out_and_one_slow_step_does_not() {
        let mut stragglers = Stragglers::of(3);
        assert!(stragglers.ratios().is_empty());
        for step in 0..100 {
            let hiccup = if step == 90 { 9.0 } else { 1.0 };
            stragglers.add(0, 0.1 * hiccup);
            stragglers.add(1, 0.15);
            stragglers.add(2, 0.1);
        }
        let ratios = stragglers.ratios();
        assert!((ratios[1] - 1.5).abs() < 1e-9, "{ratios:?}");
        assert!((ratios[0] - 1.0).abs() < 1e-9, "{ratios:?}");
        stragglers.add(9, 1.0);
    }
}
