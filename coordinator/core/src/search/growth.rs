//! How `--recipe auto` grows with the data set on GPUs: to larger batches, and to the larger backbones.
//!
//! A larger backbone gets the work and the image size of the usual one, and so about a third of its epochs. The job then
//! should take no longer, and fit the same time limit. No threshold in this file has been measured.

use super::plan::{MAX_EPOCHS, Plan, scaled};
use super::{
    Backbone, Choice, Constraints, Effort, FineTuning, Job, MAX_BATCH, MIN_IMAGES_PER_SAMPLE, Space,
};
use crate::scaling::BATCH_PER_GPU;

/// The batch size of all [`PAPER_RECIPES`].
const PAPER_BATCH: usize = 512;
/// The steps that an epoch must have for that batch size. The papers have 2,500.
const PAPER_BATCH_STEPS: usize = 1000;

/// The hyperparameters with which a paper fine-tunes a large backbone on ImageNet-1k with AdamW. They have not been tuned
/// here. A smaller batch keeps the learning rate, because its run has fewer steps than the paper's already.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PaperRecipe {
    pub model: &'static str,
    pub lr: f64,
    pub layer_decay: f64,
    pub weight_decay: f64,
    pub drop_path: f64,
}

/// The large backbones, in order of preference.
pub const PAPER_RECIPES: [PaperRecipe; 2] = [
    // Liu et al.: "A ConvNet for the 2020s", 2022, from ImageNet-22k at 224 px. Its decay applies to groups of three
    // blocks, and ours to stages, so our early layers get higher rates.
    PaperRecipe {
        model: "convnext_base",
        lr: 5e-5,
        layer_decay: 0.8,
        weight_decay: 1e-8,
        drop_path: 0.2,
    },
    // DINOv2 has published no such values. These are for the ViT-B of Bao et al.: "BEiT: BERT pre-training of image
    // transformers", 2022, from ImageNet-22k at 224 px.
    PaperRecipe {
        model: "vit_base_patch14_dinov2",
        lr: 2e-5,
        layer_decay: 0.85,
        weight_decay: 1e-8,
        drop_path: 0.1,
    },
];

impl PaperRecipe {
    pub fn of(model: &str) -> Option<Self> {
        PAPER_RECIPES
            .into_iter()
            .find(|recipe| recipe.model == model)
    }
}

impl Effort {
    /// Returns the number of images from which a large backbone is the first candidate.
    fn large_backbone_leads_from(self) -> usize {
        match self {
            Self::Quick => 250_000,
            Self::Normal => 50_000,
            Self::Thorough => super::LARGE_DATA,
        }
    }
}

impl Space {
    /// Returns this space with the batch sizes that suit the GPUs of `job`. The learning rates follow the square root rule.
    pub(super) fn with_batches_of(&self, job: &Job) -> Self {
        let mut space = self.clone();
        let constraints = self.constraints;
        if constraints.grows_batch(job) {
            let most = (job.images() / MIN_IMAGES_PER_SAMPLE).clamp(BATCH_PER_GPU, MAX_BATCH);
            for backbone in &mut space.backbones {
                let batch_size = backbone.batch_size.max(1 << most.ilog2());
                if constraints.tunes_lr {
                    let factor = (batch_size as f64 / backbone.batch_size as f64).sqrt();
                    backbone.schedule.base = backbone.schedule.base.map(|lr| scaled(lr, factor));
                }
                backbone.batch_size = batch_size;
            }
        }
        space
    }
}

/// Adds the large backbones to the ways to fine-tune, `members`, of which the first is the usual one. They follow it, unless
/// the data set is large enough for one of them to precede it. Each gets the epochs that `work` pays for, and is left out
/// if those are too few.
pub(super) fn add_large_backbones(
    members: &mut Vec<Choice>,
    space: &Space,
    constraints: Constraints,
    plan: &Plan<'_>,
    work: f64,
) {
    let job = plan.job;
    let Some((usual, tuning)) = members
        .first()
        .and_then(|usual| Some((usual, usual.fine_tuning?)))
    else {
        return;
    };
    let member = |recipe: &PaperRecipe| {
        let backbone = space
            .backbones
            .iter()
            .find(|backbone| backbone.model == recipe.model)?;
        let side = plan.size_near(backbone, usual.image_size.side(), false);
        // A backbone that the user has named costs the same with either recipe.
        let is_affordable = backbone.model == usual.model || plan.pays_for(backbone, side, work);
        is_affordable.then(|| Choice {
            fine_tuning: Some(FineTuning {
                epochs: plan.epochs(backbone, side, work, MAX_EPOCHS),
                lr: if constraints.tunes_lr {
                    recipe.lr
                } else {
                    backbone.lr()
                },
                batch_size: batch_size(backbone, constraints, job),
                follows_paper: true,
                ..tuning
            }),
            ..plan.probe(backbone, side)
        })
    };
    if job.on_gpu && job.is_large() {
        let large = Vec::from_iter(PAPER_RECIPES.iter().filter_map(member));
        let leads =
            !large.is_empty() && job.images() >= constraints.effort.large_backbone_leads_from();
        members.splice(1..1, large);
        if leads {
            members.swap(0, 1);
        }
    }
}

fn batch_size(backbone: &Backbone, constraints: Constraints, job: &Job) -> Option<usize> {
    let suits_paper = job.images() >= PAPER_BATCH_STEPS * PAPER_BATCH;
    let size = if suits_paper {
        PAPER_BATCH
    } else {
        backbone.batch_size
    };
    constraints.grows_batch(job).then_some(size)
}
