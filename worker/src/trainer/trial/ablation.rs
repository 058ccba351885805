//! The trial of a linear probe on all stages of the backbone, and its variants.
//!
//! Features that only the earlier stages have show what fine-tuning could bring to the classifier (Evci et al.:
//! "Head2Toe: Utilizing intermediate representations for better transfer learning", 2022). They also follow
//! orientation and position more closely than the last stage's, so they notice an augmentation that changes an image.

use protocol::{Ablation, TrialScore};
use settings::augment::Augment;
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::Augmentation;

use super::{Trial, rounded};
use crate::trainer::all_reduce::group::RankHandle;

/// The scales of the stages' standardized features, beside the classifier's usual input, among which
/// cross-validation chooses. The first leaves them out.
const STAGE_WEIGHTS: [f64; 3] = [0.0, 0.3, 1.0];

impl Trial<'_> {
    pub(super) fn probe_all_stages(
        &self,
        rank: &RankHandle,
    ) -> Result<Option<TrialScore>, TrainError> {
        let gather = |augmentation| {
            let extract = &mut |_: &[u32], images: &Tensor| self.replica.stage_features(images);
            self.gather(rank, &self.setup.train, augmentation, extract)
        };
        let plain = gather(Augmentation::NONE)?;
        let mut augmented = Vec::new();
        for augmentation in self.augmentations() {
            augmented.push(gather(augmentation)?.features);
        }
        if rank.rank > 0 {
            return Ok(None);
        }
        let [classifier, _] = self.replica.model.head();
        let mut scores = Vec::new();
        for weight in STAGE_WEIGHTS {
            let scales = scales(&plain.features, classifier.size()[1], weight);
            let scaled = |features: &Tensor| features.narrow(1, 0, scales.size()[0]) * &scales;
            let variants = Vec::from_iter(augmented.iter().map(scaled));
            scores.push(self.cross_validate(scaled(&plain.features), variants)?);
        }
        let last_stage = scores[0].0.loss;
        let best = scores
            .into_iter()
            .min_by(|(one, _), (other, _)| one.loss.total_cmp(&other.loss));
        Ok(best.map(|(score, losses)| TrialScore {
            ablation: Some(Ablation {
                last_stage,
                hflip: rounded(losses[0]),
                vflip: rounded(losses[1]),
                affine: rounded(losses[2]),
            }),
            images_per_second: plain.images_per_second,
            ..score
        }))
    }

    /// Returns a horizontal flip, a vertical flip, and the affine transform of the trial's settings.
    fn augmentations(&self) -> [Augmentation; 3] {
        let flip = |hflip, vflip| Augmentation {
            kind: Augment::Flip,
            hflip,
            vflip,
            ..Augmentation::NONE
        };
        let affine = Augmentation {
            kind: Augment::Standard,
            affine_degrees: self.settings.training.affine_degrees,
            seed: self.settings.seed,
            ..Augmentation::NONE
        };
        [flip(1.0, 0.0), flip(0.0, 1.0), affine]
    }
}

/// Returns the factor of each column of `features` that a probe with this `weight` reads. The first `usual` columns
/// keep their proportions, as in an ordinary probe. The others differ widely between the stages, so each is
/// standardized.
fn scales(features: &Tensor, usual: i64, weight: f64) -> Tensor {
    let variances = features.var_dim(0, false, false) + 1e-8;
    let of_usual = variances.slice(0, 0, usual, 1);
    let of_usual = of_usual.mean(Kind::Float).rsqrt().expand_as(&of_usual);
    match weight {
        0.0 => of_usual,
        _ => Tensor::cat(
            &[
                of_usual,
                variances.slice(0, usual, None, 1).rsqrt() * weight,
            ],
            0,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_features_share_a_scale_and_each_other_has_the_weight_as_its_deviation() {
        let features =
            Tensor::from_slice2(&[[1_f32, 7.0, 100.0, 0.01], [-1.0, -7.0, -100.0, -0.01]]);
        let scaled = &features * scales(&features, 2, 0.3);
        let expected = Tensor::from_slice(&[0.2_f32, 1.4, 0.3, 0.3]);
        assert!(
            scaled.get(0).allclose(&expected, 1e-3, 0.0, false),
            "{scaled}"
        );
        assert_eq!(scales(&features, 2, 0.0).size(), [2]);
    }
}
