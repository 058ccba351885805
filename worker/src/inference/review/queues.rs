//! Fills the queues of a run's review from the features of its images.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};

use common::review::{Entry, Queues, Role};
use protocol::{Objective, SplitMix64};
use tch::{Kind, Tensor};

use super::audit::{Labelled, by_decreasing};
use super::selection::{choose, uncertainty};
use super::unknown::Neighbours;
use crate::inference::extract::{Extracted, Image};
use crate::inference::model::Trained;
use crate::inference::relations::Relations;
use crate::inference::{Result, rows_of, values};

/// The share of the training images that is shown, and of the held-out images for each of the two reasons.
const SUSPECT_SHARE: f64 = 0.15;
const HELD_OUT_SHARE: f64 = 0.075;
/// A small data set still gets this many suspects.
const MIN_SUSPECTS: usize = 10;
/// The number of classes or labels that an image has probabilities for.
const PREDICTIONS: i64 = 20;
const EXAMPLES_PER_CLASS: usize = 4;
const MAX_EXAMPLES: usize = 1000;
/// The number of images whose outputs are held at once.
const ROWS_AT_ONCE: usize = 1024;

/// What is known about the images of a run.
pub(super) struct Evidence<'a> {
    pub(super) trained: &'a Trained,
    pub(super) images: &'a [Image],
    pub(super) relations: &'a Relations,
    /// What the run's model has computed, with a row for each image.
    pub(super) extracted: &'a Extracted,
    /// The readable training and validation images, and the readable test images.
    pub(super) pooled: Vec<usize>,
    pub(super) test: Vec<usize>,
    pub(super) pretrained: PretrainedFeatures,
}

/// The features of the pooled images from a backbone that has not learned their labels by heart.
pub(super) enum PretrainedFeatures {
    /// The run is a linear probe, so they are its own.
    Own,
    Other(Tensor),
    Unavailable,
}

impl Evidence<'_> {
    /// Returns queues of at most `count` images, still without their pictures.
    pub(super) fn queues(&self, count: usize) -> Result<Queues> {
        let labelled = self.labelled(&self.pooled);
        let own = rows_of(&self.extracted.features, &self.pooled);
        let first = labelled.first_opinion(&own)?;
        let mut outputs = labelled.second_opinion(&first)?;
        let curve = match &self.pretrained {
            PretrainedFeatures::Own => labelled.learning_curve(&first)?,
            PretrainedFeatures::Other(features) => {
                // A fine-tuned backbone knows the domain better, but has also learned some of the wrong labels.
                let first = labelled.first_opinion(features)?;
                outputs = (outputs + labelled.second_opinion(&first)?) / 2.0;
                labelled.learning_curve(&first)?
            }
            PretrainedFeatures::Unavailable => None,
        };
        let mut doubts = labelled.doubts(&outputs);
        doubts.extend(self.labelled(&self.test).doubts(&self.outputs(&self.test)));
        let judged = [&self.pooled[..], &self.test].concat();
        let ranked = by_decreasing(&doubts).into_iter();
        let (held_out, train): (Vec<_>, Vec<_>) =
            ranked.partition(|row| self.images[judged[*row]].role.is_held_out());

        // The page adds the copies of a file, so one is chosen. Held-out images are considered first, and then those
        // that the report shows.
        let image = |row: &usize| &self.images[judged[*row]];
        let mut shown = HashSet::new();
        let mut open = |rows: &[usize]| -> (Vec<usize>, Vec<usize>) {
            let mut rows = rows.to_vec();
            rows.sort_by_key(|row| !image(row).is_reported);
            rows.retain(|row| !image(row).is_confirmed && shown.insert(image(row).checksum));
            rows.into_iter().partition(|row| image(row).is_reported)
        };
        let (reported, others) = open(&held_out);
        let each = share(HELD_OUT_SHARE, held_out.len()).max(reported.len());
        let disputed = |row: &usize| (judged[*row], image(row).is_reported || doubts[*row] > 0.0);
        let blind = blind_sample(
            reported.iter().chain(&others).map(disputed).collect(),
            each.min(count.div_ceil(4)),
        );
        let (reported, others) = open(&train);
        let wanted = share(SUSPECT_SHARE, train.len()).max(MIN_SUSPECTS);
        let chosen: HashSet<&usize> = reported.iter().chain(&others).collect();
        let is_due = |(rank, row): &(usize, &usize)| *rank < wanted || image(row).is_reported;
        let open = train.iter().filter(|row| chosen.contains(row));
        let suspects = open.enumerate().filter(is_due).take(count);
        Ok(Queues {
            suspects: suspects
                .map(|(_, row)| self.entry(judged[*row], &outputs.get(*row as i64)))
                .collect(),
            held_out: blind.into_iter().map(plain).collect(),
            unlabelled: self.unlabelled(count)?,
            examples: self.examples(
                train
                    .iter()
                    .rev()
                    .filter(|row| doubts[**row] < 0.0)
                    .map(|row| judged[*row]),
            ),
            curve,
            ..Queues::default()
        })
    }

    fn unlabelled(&self, count: usize) -> Result<Vec<Entry>> {
        let pool = &self.relations.offered;
        let of_rows = |rows| {
            Some(values(&uncertainty(
                self.trained.objective,
                &self.outputs(rows),
            )?))
        };
        let doubts: Option<Vec<Vec<f32>>> = pool.chunks(ROWS_AT_ONCE).map(of_rows).collect();
        let doubts = doubts.map(|parts| parts.concat());
        let (train, validation): (Vec<usize>, Vec<usize>) = self
            .pooled
            .iter()
            .partition(|at| self.images[**at].role == Role::Train);
        let chosen = choose(
            &self.extracted.features,
            pool,
            doubts.as_deref(),
            &train,
            count,
        );
        let neighbours =
            LazyCell::new(|| Neighbours::new(&self.extracted.features, &train, &validation));
        let entry = |at: usize| {
            let entry = self.entry(at, &self.outputs(&[at]).get(0));
            let features = rows_of(&self.extracted.features, &[at]);
            let by_centroids = match entry.predictions.first() {
                Some((class, _)) => self.trained.is_unknown(&features, (*class).into())?,
                None => None,
            };
            let by_neighbours = || {
                neighbours
                    .as_ref()
                    .is_some_and(|neighbours| neighbours.is_unknown(&features))
            };
            Ok(Entry {
                is_unknown: by_centroids.unwrap_or_else(by_neighbours),
                ..entry
            })
        };
        chosen.into_iter().map(entry).collect()
    }

    /// Takes the first few of the `trusted` images of each class or label, and one of each stratum of a regression.
    fn examples(&self, trusted: impl Iterator<Item = usize>) -> Vec<Entry> {
        let objective = self.trained.objective;
        let wanted = match objective {
            Objective::Regression => 1,
            _ => (MAX_EXAMPLES / self.trained.classes.len()).clamp(1, EXAMPLES_PER_CLASS),
        };
        let mut counts: HashMap<u32, usize> = HashMap::new();
        let is_needed = |at: &usize| {
            let image = &self.images[*at];
            let present = image
                .targets
                .iter()
                .filter_map(|(output, value)| value.map(|_| *output));
            let kinds = match objective {
                Objective::MultiLabel => present.collect(),
                _ => vec![image.label],
            };
            let mut is_needed = false;
            for kind in kinds {
                let count = counts.entry(kind).or_default();
                is_needed |= *count < wanted;
                *count += 1;
            }
            is_needed
        };
        trusted
            .filter(is_needed)
            .take(MAX_EXAMPLES)
            .map(plain)
            .collect()
    }

    /// Returns the calibrated outputs of the run's model for some images.
    fn outputs(&self, images: &[usize]) -> Tensor {
        let outputs = (self.extracted).outputs(&self.trained.model, |all| rows_of(all, images));
        outputs / self.trained.rule.temperature
    }

    fn entry(&self, image: usize, outputs: &Tensor) -> Entry {
        let most_probable = |probabilities: Tensor| {
            let (highest, indices) =
                probabilities.topk(PREDICTIONS.min(outputs.numel() as i64), 0, true, true);
            values(&indices)
                .into_iter()
                .map(|at| at as u32)
                .zip(values(&highest))
                .collect()
        };
        let mut predictions: Vec<(u32, f32)> = match self.trained.objective {
            Objective::SingleLabel => most_probable(outputs.softmax(0, Kind::Float)),
            Objective::MultiLabel => most_probable(outputs.sigmoid()),
            Objective::Regression => (0..).zip(values(outputs)).collect(),
        };
        predictions.retain(|(_, value)| value.is_finite());
        Entry {
            predictions,
            ..plain(image)
        }
    }

    fn labelled(&self, rows: &[usize]) -> Labelled {
        let images = rows.iter().map(|at| &self.images[*at]);
        let cell = |(output, value): &(u32, Option<f32>)| (*output, value.unwrap_or(f32::NAN));
        Labelled {
            objective: self.trained.objective,
            outputs: self.trained.classes.len(),
            labels: images.clone().map(|image| image.label).collect(),
            targets: images
                .map(|image| image.targets.iter().map(cell).collect())
                .collect(),
            groups: rows.iter().map(|at| self.relations.groups[*at]).collect(),
        }
    }
}

pub(super) fn plain(image: usize) -> Entry {
    Entry {
        image,
        ..Entry::default()
    }
}

fn share(share: f64, images: usize) -> usize {
    (share * images as f64).ceil() as usize
}

/// Mixes up to `each` disputed images with `each` random ones. `ranked` starts with the most doubtful image, and says
/// whether each is disputed.
fn blind_sample(mut ranked: Vec<(usize, bool)>, each: usize) -> Vec<usize> {
    let disputed = ranked
        .iter()
        .take(each)
        .take_while(|(_, is_disputed)| *is_disputed)
        .count();
    let mut random = SplitMix64::new(0);
    random.shuffle(&mut ranked[disputed..]);
    ranked.truncate(disputed + each);
    random.shuffle(&mut ranked);
    ranked.into_iter().map(|(image, _)| image).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disputed_held_out_images_hide_among_random_ones() {
        let sample = blind_sample((0..1000).map(|image| (image, image < 6)).collect(), 10);
        assert_eq!(sample.len(), 16);
        assert!((0..6).all(|image| sample.contains(&image)), "{sample:?}");
        assert!(sample[..6].iter().any(|image| *image > 100), "{sample:?}");
    }
}
