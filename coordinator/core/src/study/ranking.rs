//! Orders the configurations of a study by their validation loss or a metric, and tells which differences are noise.

use std::iter::zip;

use scoring::Metric;

/// The 97.5th percentile of Student's t-distribution, for 1 to 9 degrees of freedom. The last also serves for more.
const T: [f64; 9] = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26];

/// The results of a finished candidate on its validation set.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Score {
    /// The loss, after temperature scaling where that applies. This makes a linear probe comparable with a model that
    /// was trained with label smoothing.
    pub loss: f64,
    /// The metric of `--metric`, or else the objective's headline metric.
    pub metric: f64,
    /// The metric's 95 % confidence interval.
    pub interval: Option<[f64; 2]>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Standing {
    /// The index of the candidate that trained this configuration, or its first fold under cross-validation.
    pub candidate: usize,
    /// With cross-validation, the means over the folds, and the interval of the mean.
    pub score: Score,
    /// Whether the leader's metric lies within this configuration's interval.
    pub is_within_noise: bool,
}

/// Returns the configurations whose candidates have all finished, the best first. Each has `folds` consecutive
/// `scores`. Of two with the same loss, the earlier one leads. The first place goes to the best candidate that `may_win`.
/// If the scores are of a chosen `metric`, the loss decides only its ties.
pub fn rank(
    scores: &[Option<Score>],
    folds: usize,
    metric: Option<Metric>,
    may_win: impl Fn(usize) -> bool,
) -> Vec<Standing> {
    let standing = |(candidate, scores): (usize, &[Option<Score>])| {
        Some(Standing {
            candidate,
            score: mean(&scores.iter().copied().collect::<Option<Vec<_>>>()?),
            is_within_noise: false,
        })
    };
    let configurations = zip((0..).step_by(folds), scores.chunks(folds));
    let mut standings = Vec::from_iter(configurations.filter_map(standing));
    let cost = |standing: &Standing| {
        let cost = metric.map(|metric| metric.cost(standing.score.metric));
        cost.filter(|cost| !cost.is_nan()).unwrap_or(f64::INFINITY)
    };
    standings.sort_by(|one, other| {
        cost(one)
            .total_cmp(&cost(other))
            .then(one.score.loss.total_cmp(&other.score.loss))
    });
    if let Some(place) = standings.iter().position(|one| may_win(one.candidate)) {
        standings[..=place].rotate_right(1);
    }
    if let [leader, others @ ..] = &mut standings[..] {
        for Standing {
            score,
            is_within_noise,
            ..
        } in others
        {
            let [low, high] = score.interval.unwrap_or([score.metric; 2]);
            *is_within_noise = (low..=high).contains(&leader.score.metric);
        }
    }
    standings
}

fn mean(folds: &[Score]) -> Score {
    if let [only] = folds {
        return *only;
    }
    let count = folds.len() as f64;
    let mean = |value: fn(&Score) -> f64| folds.iter().map(value).sum::<f64>() / count;
    let metric = mean(|fold| fold.metric);
    let squares: f64 = folds
        .iter()
        .map(|fold| (fold.metric - metric).powi(2))
        .sum();
    let margin = T[(folds.len() - 2).min(T.len() - 1)] * (squares / (count - 1.0) / count).sqrt();
    Score {
        loss: mean(|fold| fold.loss),
        metric,
        interval: (margin > 0.0).then_some([metric - margin, metric + margin]),
    }
}
