//! The rules of `--head multilayer`. Its backbone and its image size follow from the size of the files, because a trial
//! of a second backbone would cost as much as the rest of the job.
//!
//! docs/development/design-decisions.md describes how they were chosen.

use super::plan::{Plan, USUAL_SIZE, nearest_size};
use super::{Choice, Constraints, Effort, Space};

/// The side up to which files are small, and the image size of their head.
const SMALL_SIZE: u32 = 128;
/// The backbone for image files above 128 px, if it is among the models of the search.
const TRANSFORMER: &str = "vit_small_patch14_dinov2";
/// The image size of a Vision Transformer for larger files. A convolutional network needs the usual size.
const TRANSFORMER_SIZE: u32 = 168;
/// The share of a time limit for the head's forward pass.
const TIME_SHARE: f64 = 0.75;

/// Returns the multilayer head for typical files with this side, or for large ones if that is 0 and so unknown.
pub(super) fn head(space: &Space, plan: &Plan<'_>, file_side: u32) -> Choice {
    let is_small = (1..=SMALL_SIZE).contains(&file_side);
    let transformer = (space.backbones.iter()).find(|backbone| backbone.model == TRANSFORMER);
    let backbone = transformer
        .filter(|_| !is_small)
        .unwrap_or(&space.backbones[0]);
    let has_patches = backbone.size_multiple > 1;
    let size = match (is_small, has_patches) {
        (true, _) => SMALL_SIZE,
        (false, true) => TRANSFORMER_SIZE,
        (false, false) => USUAL_SIZE,
    };
    let limit = plan.budget.left.map(|_| TIME_SHARE * plan.budget.total);
    let size = nearest_size(backbone, size).min(plan.probe_size_within(backbone, limit));
    Choice {
        is_multilayer: true,
        ..plan.probe(backbone, size)
    }
}

/// Returns whether a job may do without fine-tuning if its head is good. It fine-tunes in any case if the data set is
/// large, if workers would be idle, or if the settings ask for several models.
pub(super) fn may_suffice(constraints: Constraints, plan: &Plan<'_>) -> bool {
    let wants_more = plan.job.is_large()
        || plan.lineup.has_idle_workers()
        || constraints.effort == Effort::Thorough
        || constraints.wants_ensemble;
    constraints
        .candidates
        .map_or(!wants_more, |asked| asked == 1)
}
