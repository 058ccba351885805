//! Runs the trials of `--recipe auto` and `--model auto`. A trial has a replica of its own, and its score does not
//! depend on the number of workers.
//!
//! All ranks share the forward pass of a linear `probe`, and `ablation` scores variants of one. `multilayer` scores
//! that head in its place. `symmetry` tests flips and rotations on each class.

mod ablation;
mod multilayer;
mod probe;
mod symmetry;
mod throughput;

use models::preprocessing::{Preprocessing, Resize};
use protocol::{Activity, Precision, TrialSetup};
use settings::training::Head;
use tch::Tensor;
use worker_control::TrainError;
use worker_data::{Augmentation, Augmented, Cache, Loader, Transform};

use super::context::Context;
use super::failure::{internal, loading};
use super::replica::Replica;
use super::setup::Settings;
use crate::objective::Subset;
use crate::probe::logistic::Samples;

/// The number of image files whose area is measured.
const MEASURED_FILES: usize = 7;
/// The factor by which a file must be scaled down for that to hide the blur of having been enlarged first.
const HIDES_BLUR: u32 = 2;

pub(super) struct Trial<'a> {
    context: &'a Context<'a>,
    setup: &'a TrialSetup,
    settings: Settings,
    replica: Replica,
    /// The run's image cache, or images that are decoded for this trial alone.
    images: Cache,
    /// The labels of the trial's samples, and the weights in the loss.
    subset: Subset,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        context: &'a Context<'a>,
        precision: Precision,
        setup: &'a TrialSetup,
    ) -> Result<Self, TrainError> {
        context.activity.enter(Activity::Forward);
        let mut settings = context.settings.clone();
        settings.training = settings::read(setup.training.clone()).map_err(internal)?;
        let own = &mut settings.transform.preprocessing;
        own.image_size = setup.image_size;
        if setup.is_letterboxed {
            own.resize = Resize::Letterbox;
        }
        // On a CPU, a multilayer trial preprocesses exactly as training will, so that training can reuse its cached features.
        let is_multilayer = settings.training.head == Head::Multilayer;
        let is_reused = is_multilayer && !context.policy.has_own_memory;
        let may_scale = !is_reused || *own == context.settings.transform.preprocessing;
        let images = match may_scale && can_use_cache(context, *own, &setup.train)? {
            true => context.data.cache.clone(),
            false => context
                .data
                .uncached(context.setup, context.link, Transform::plain(*own))?,
        };
        // A linear probe has no use for an exponential moving average (EMA) of the weights.
        settings.training.ema = 0.0;
        let supervision = &context.data.supervision;
        let subset = supervision.subset(&setup.train, settings.training.class_weights);
        let mut replica = Replica::new(&settings, subset.weights.len(), context.compute.device);
        supervision.initialize_head(replica.model.head(), &settings.training);
        let weights = context.pretrained(&setup.weights)?;
        replica.load_pretrained(weights, &settings, &[])?;
        replica.compute_in(if is_multilayer {
            Precision::Fp32
        } else {
            precision
        });
        Ok(Self {
            context,
            setup,
            settings,
            replica,
            images,
            subset,
        })
    }

    /// Returns a loader of `batches`, which scales the cached images down to the trial's size.
    fn load(
        &self,
        batches: Vec<Vec<u32>>,
        mut augmentation: Augmentation,
    ) -> Result<Loader, TrainError> {
        let (context, size) = (self.context, self.setup.image_size);
        augmentation.smaller = (size != self.images.size()).then_some(size);
        let cache = self.images.share(context.compute.threads);
        let images = Augmented::new(cache, augmentation, 0, self.subset.weights.len() as u32);
        let (labels, kind) = (self.subset.labels.clone(), self.replica.image_kind());
        let device = self.replica.device();
        Loader::new(images, labels, batches, device, kind).map_err(loading)
    }

    /// Pairs the `features` of `samples` with their targets, for the images that could be decoded. Returns those
    /// images too.
    fn labelled(
        &self,
        samples: &[u32],
        features: Tensor,
    ) -> Result<(Vec<u32>, Samples), TrainError> {
        let data = &self.context.data;
        let (sound, features) = data.without_skipped(samples, features);
        let labelled = data.subset_samples(&self.subset, &sound, features)?;
        Ok((sound, labelled))
    }
}

/// Returns whether a trial on `samples` with its `own` preprocessing can read the run's image cache, which it scales down
/// if necessary. That saves decoding large files in every pass. But the cache has enlarged small files, and scaling them
/// back would blur details that a run at the trial's size keeps.
fn can_use_cache(
    context: &Context<'_>,
    own: Preprocessing,
    samples: &[u32],
) -> Result<bool, TrainError> {
    let cached = context.settings.transform.preprocessing;
    if own == cached {
        return Ok(true);
    }
    let are_squares = own.image_size.is_square() && cached.image_size.is_square();
    if !are_squares || own.resize != cached.resize {
        return Ok(false);
    }
    let measured = &samples[..samples.len().min(MEASURED_FILES)];
    let file_size = context.data.cache.median_file_size(measured);
    let file_side = file_size.map_err(loading)?.side();
    let is_enlarged = file_side < cached.image_size.side();
    Ok(!is_enlarged || file_side >= HIDES_BLUR * own.image_size.side())
}

/// Rounds to five significant digits. A short decimal is read back from the journal's JSON exactly, so a resumed
/// search compares the same numbers.
fn rounded(value: f64) -> f64 {
    format!("{value:.4e}").parse().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_losses_keep_their_digits() {
        assert_eq!(
            [0.001_234_567, 2.345_678].map(rounded),
            [0.001_234_6, 2.3457]
        );
    }
}
