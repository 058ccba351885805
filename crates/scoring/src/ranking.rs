//! How well the probability of each class ranks the images: one-vs-rest ROC AUC, and the precision-recall curve.

use std::iter::zip;

use serde::{Deserialize, Serialize};

/// The number of classes that keep their curve, and the number of recalls at which it is sampled.
const PLOTTED: (usize, f64) = (12, 100.0);

/// An image's probability for one class, and whether it has that class.
pub(crate) type Ranked = (f64, bool);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClassRanking {
    pub class: u32,
    pub auroc: f64,
    pub average_precision: f64,
    /// The recall and the precision at descending thresholds. Only the classes with the lowest average precision have it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub curve: Vec<[f32; 2]>,
}

/// The softmax of rows of logits. It is computed one class at a time, which needs little memory.
pub(crate) struct Softmax<'a> {
    logits: &'a [f32],
    classes: usize,
    temperature: f64,
    /// The highest logit and the denominator of each row.
    scales: Vec<(f64, f64)>,
}

impl<'a> Softmax<'a> {
    pub(crate) fn new(logits: &'a [f32], classes: usize, temperature: f64) -> Self {
        let scale = |row: &[f32]| {
            let highest = f64::from(row.iter().copied().fold(f32::MIN, f32::max));
            let weight = |logit: &f32| ((f64::from(*logit) - highest) / temperature).exp();
            (highest, row.iter().map(weight).sum())
        };
        Self {
            logits,
            classes,
            temperature,
            scales: logits.chunks(classes).map(scale).collect(),
        }
    }

    pub(crate) fn column(&self, class: u32) -> impl Iterator<Item = f64> {
        let logits = self
            .logits
            .iter()
            .skip(class as usize)
            .step_by(self.classes);
        zip(logits, &self.scales).map(|(logit, (highest, sum))| {
            ((f64::from(*logit) - highest) / self.temperature).exp() / sum
        })
    }
}

/// Ranks each class that some but not all of the images with these `labels` have.
pub(crate) fn rank_classes(softmax: &Softmax<'_>, labels: &[u32]) -> Vec<ClassRanking> {
    let rank = |class: u32| {
        let has_class = labels.iter().map(|label| *label == class);
        rank_class(class, zip(softmax.column(class), has_class).collect())
    };
    let mut all = Vec::from_iter((0..softmax.classes as u32).filter_map(rank));
    all.sort_by(|one, other| one.average_precision.total_cmp(&other.average_precision));
    for strong in all.iter_mut().skip(PLOTTED.0) {
        strong.curve = Vec::new();
    }
    all.sort_by_key(|ranking| ranking.class);
    all
}

pub(crate) fn rank_class(class: u32, mut images: Vec<Ranked>) -> Option<ClassRanking> {
    let all_positives = images.iter().filter(|(_, has_class)| *has_class).count() as f64;
    if all_positives == 0.0 || all_positives == images.len() as f64 {
        return None;
    }
    images.sort_unstable_by(|one, other| other.0.total_cmp(&one.0));
    let (mut positives, mut negatives, mut precisions, mut ordered_pairs) = (0.0, 0.0, 0.0, 0.0);
    let step = |positives: f64| (PLOTTED.1 * positives / all_positives).floor();
    let mut curve = Vec::new();
    for tie in images.chunk_by(|one, other| one.0 == other.0) {
        let positive = tie.iter().filter(|(_, has_class)| *has_class).count() as f64;
        let negative = tie.len() as f64 - positive;
        ordered_pairs += negative * (positives + positive / 2.0);
        positives += positive;
        negatives += negative;
        let precision = positives / (positives + negatives);
        precisions += positive * precision;
        if step(positives) > step(positives - positive) {
            curve.push([(positives / all_positives) as f32, precision as f32]);
        }
    }
    Some(ClassRanking {
        class,
        auroc: ordered_pairs / (positives * negatives),
        average_precision: precisions / positives,
        curve,
    })
}
