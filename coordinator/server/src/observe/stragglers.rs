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

    /// Records a rank's step. `busy_seconds` excludes the time that the rank waited for other ranks. A step without
    /// `samples` says nothing about the rank's speed.
    pub(super) fn add(&mut self, rank: usize, busy_seconds: f64, samples: u32) {
        if let Some(steps) = self.0.get_mut(rank).filter(|_| samples > 0) {
            if steps.len() == WINDOW {
                steps.pop_front();
            }
            steps.push_back(busy_seconds);
        }
    }

    /// Returns each rank's straggler ratio, or an empty list before the first step. A rank without recorded steps has
    /// the ratio 1.
    pub(super) fn ratios(&self) -> Vec<f64> {
        let medians = Vec::from_iter(self.0.iter().map(|steps| median(steps.iter())));
        let Some(group) = median(medians.iter().flatten()) else {
            return Vec::new();
        };
        let ratio = |rank: &Option<f64>| {
            rank.filter(|_| group > 0.0)
                .map_or(1.0, |rank| rank / group)
        };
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
            stragglers.add(0, 0.1 * hiccup, 16);
            stragglers.add(1, 0.15, 16);
            stragglers.add(2, 0.1, 16);
        }
        let ratios = stragglers.ratios();
        assert!((ratios[1] - 1.5).abs() < 1e-9, "{ratios:?}");
        assert!((ratios[0] - 1.0).abs() < 1e-9, "{ratios:?}");
        stragglers.add(9, 1.0, 16);
    }

    #[test]
    fn idle_ranks_do_not_make_the_others_stragglers() {
        let mut stragglers = Stragglers::of(4);
        for (rank, (seconds, samples)) in [(0.01, 0), (0.2, 16)].repeat(2).into_iter().enumerate() {
            stragglers.add(rank, seconds, samples);
        }
        assert_eq!(stragglers.ratios(), [1.0; 4]);
    }
}
