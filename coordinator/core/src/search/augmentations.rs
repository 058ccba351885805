//! Finds the flips and the affine transforms that leave the targets of a data set as they are.

use super::evidence::{Evidence, Found, NOISE_MARGIN};
use super::plan::{MIN_TRIAL_IMAGES, Plan};
use super::{Augmentations, Choice, Space, Trial, TrialKind, TrialScore};

/// The factor by which affine transforms may raise the loss of a probe. Unlike a flip, they blur an image and repeat its
/// border, which costs every probe something. Images that are aligned with their axes, such as plots, lose far more.
const AFFINE_TOLERANCE: f64 = 2.0;
/// The share of the gap between two classes from which a flip turns one into the other. A flip that only leaves a
/// class unrecognisable reverses up to half.
const FLIP_REVERSAL: f64 = 0.6;
/// The same for the largest rotation. The ranges of two classes overlap long before it swaps them.
const ROTATION_REVERSAL: f64 = 0.4;
/// The forward passes per image of the test of symmetries: unchanged, with each flip and with both, and rotated each way.
const SYMMETRY_PASSES: f64 = 6.0;
/// The share of a time limit for that test.
const SYMMETRIES_SHARE: f64 = 0.05;

/// Returns the augmentations that the user has not set and that pass the ablation of a probe on all stages.
/// That judges the mean loss, so they must also leave each class, label and target as it is.
pub(super) fn harmless(
    space: &Space,
    plan: &Plan<'_>,
    evidence: &mut Evidence<'_>,
    tuning: &Choice,
) -> Found<Augmentations> {
    let open = space.constraints.tunes;
    if open == Augmentations::default() {
        return Ok(open);
    }
    let score = evidence.all_stages(tuning)?;
    // A probe that is no better than the baseline cannot tell whether an augmentation changes the targets.
    let can_tell = evidence.is_lower_by(score.loss, score.baseline_loss, NOISE_MARGIN);
    let Some(ablation) = score.ablation.filter(|_| can_tell) else {
        return Ok(Augmentations::default());
    };
    let is_harmless = |loss, factor| !evidence.is_lower_by(score.loss, loss, factor);
    let usable = Augmentations {
        hflip: open.hflip && is_harmless(ablation.hflip, NOISE_MARGIN),
        vflip: open.vflip && is_harmless(ablation.vflip, NOISE_MARGIN),
        affine: open.affine && is_harmless(ablation.affine, AFFINE_TOLERANCE),
    };
    if usable == Augmentations::default() {
        return Ok(usable);
    }
    let Some(reversals) = symmetries(space, plan, evidence, tuning)?.reversals else {
        return Ok(Augmentations::default());
    };
    let hflip = usable.hflip && reversals.hflip < FLIP_REVERSAL;
    // The user's own setting may flip horizontally too.
    let turns_over = (hflip || !open.hflip) && reversals.both_flips >= FLIP_REVERSAL;
    Ok(Augmentations {
        hflip,
        vflip: usable.vflip && reversals.vflip < FLIP_REVERSAL && !turns_over,
        affine: usable.affine && reversals.rotation < ROTATION_REVERSAL,
    })
}

/// Returns the trial that measures whether a flip or a rotation turns one class into another. It uses the backbone and
/// the image size of `tuning`.
fn symmetries(
    space: &Space,
    plan: &Plan<'_>,
    evidence: &mut Evidence<'_>,
    tuning: &Choice,
) -> Found<TrialScore> {
    let forward = space.forward(tuning);
    let affordable = SYMMETRIES_SHARE * plan.budget.total / (SYMMETRY_PASSES * forward);
    let most = match plan.job.time {
        Some(_) => MIN_TRIAL_IMAGES.max(affordable as usize),
        None => usize::MAX,
    };
    evidence.result(Trial {
        choice: Choice {
            fine_tuning: None,
            ..tuning.clone()
        },
        kind: TrialKind::Symmetries,
        images: [plan.job.balanced_sample.min(most), 0],
    })
}
