//! Precise BN (Wu, Johnson: "Rethinking 'batch' in BatchNorm", 2021). The running statistics average the batches of the
//! last dozens of steps, whose weights were different. In a short run they therefore do not fit the final weights.
//!
//! Every rank recomputes them from the same images in the same ghost groups, in a copy of the network. That needs no
//! collective, and changes nothing of the replicated state, so ranks whose processors round differently stay in step.

use protocol::{EpochPlan, Grouping};
use worker_control::TrainError;
use worker_data::Batches;

use crate::trainer::context::Context;
use crate::trainer::data::feature_cache::FeatureCache;
use crate::trainer::data::{frozen, next_batch};
use crate::trainer::failure::catching;
use crate::trainer::replica::Replica;

/// The pass of one epoch over the images of precise BN. They are not augmented, like those that the model will predict.
pub(crate) struct PreciseBatchNorm {
    /// The samples of each forward pass.
    passes: Vec<Vec<u32>>,
    /// The number of ghost groups in a full pass.
    at_once: usize,
    batches: Batches,
}

impl PreciseBatchNorm {
    /// Begins the pass before the validation of `plan`. It has no groups while the head needs the initial statistics.
    pub(crate) fn begin(
        context: &Context<'_>,
        replica: &mut Replica,
        plan: &EpochPlan,
    ) -> Result<Self, TrainError> {
        let steps = plan.completed as usize + plan.local_counts.len();
        let samples = match context
            .settings
            .training
            .needs_initial_statistics(plan.epoch, steps)
        {
            true => &[][..],
            false => &plan.batch_norm_samples,
        };
        Self::over(context, replica, samples)
    }

    /// Copies the weights that are validated, and starts to load `samples`.
    pub(crate) fn over(
        context: &Context<'_>,
        replica: &mut Replica,
        samples: &[u32],
    ) -> Result<Self, TrainError> {
        replica.copy_for_validation()?;
        let at_once = replica.policy.precise_batch / Grouping::GHOST.size();
        Self::new(context, replica, samples, at_once.max(1))
    }

    fn new(
        context: &Context<'_>,
        replica: &Replica,
        samples: &[u32],
        at_once: usize,
    ) -> Result<Self, TrainError> {
        let pass = |first| Grouping::GHOST.samples(samples.len(), first..first + at_once);
        let firsts = (0..Grouping::GHOST.count(samples.len())).step_by(at_once);
        let passes = Vec::from_iter(firsts.map(|first| samples[pass(first)].to_vec()));
        Ok(Self {
            batches: context.batches(replica, passes.clone())?,
            passes,
            at_once,
        })
    }

    /// Adds the next group, which has this `index`. Groups that share a pass are all added with the first of them. The
    /// last pass completes the replica's validated state. If memory runs out, it starts again with one group in each pass.
    pub(crate) fn add_group(
        &mut self,
        context: &Context<'_>,
        replica: &mut Replica,
        cache: &mut FeatureCache,
        index: usize,
    ) -> Result<(), TrainError> {
        match catching(|| self.add_pass(context, replica, cache, index)) {
            // The first pass overwrites the statistics, so it can be repeated.
            Err(TrainError::OutOfMemory(_)) if self.at_once > 1 => {
                *self = Self::new(context, replica, &self.passes.concat(), 1)?;
                (0..=index).try_for_each(|index| self.add_pass(context, replica, cache, index))
            }
            done => done,
        }
    }

    fn add_pass(
        &mut self,
        context: &Context<'_>,
        replica: &mut Replica,
        cache: &mut FeatureCache,
        index: usize,
    ) -> Result<(), TrainError> {
        let pass = index / self.at_once;
        let Some(samples) = (self.passes.get(pass)).filter(|_| index.is_multiple_of(self.at_once))
        else {
            return Ok(());
        };
        let images = next_batch(&mut self.batches)?.images;
        // cuDNN keeps its first plan for a shape, which a training step may share.
        replica.expect_shapes(true);
        let inputs = if replica.validates_from_cache {
            frozen::outputs(cache, replica, samples, &images)?
        } else {
            replica.validated_frozen(&images)?
        };
        // With keys, an exported model runs in train mode. No epoch has the number 0, so each draws the same masks here.
        let keys = context.settings.sample_keys(0, samples, replica.device());
        replica.add_to_statistics(&inputs, keys.as_ref(), index)?;
        if pass + 1 == self.passes.len() {
            replica.keep_recomputed_statistics();
        }
        Ok(())
    }
}
