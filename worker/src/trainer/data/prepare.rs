//! Opens the feature cache, and decodes the images that the coordinator wants checked before training.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use protocol::signature::Signature;
use protocol::{Activity, Decoded, Prepared};
use worker_control::{Prepare, TrainError};
use worker_data::{Cache, DataError};

use super::feature_cache::FeatureCache;
use crate::trainer::context::Context;
use crate::trainer::failure::loading;
use crate::trainer::link::Outgoing;
use crate::trainer::recovery::warm_up::check_exported;
use crate::trainer::setup::Images;

/// The number of decoded images between two progress reports.
const PROGRESS_EVERY: usize = 32;

/// The number of images that are decoded a second time for their original size.
const MEASURED: usize = 5;

/// Computes the signatures of the `decoded` images on the cache's threads, which call `alive` now and then.
fn signatures(
    cache: &Cache,
    decoded: &Decoded,
    alive: impl Fn() + Sync,
) -> Result<Vec<Option<Signature>>, DataError> {
    let bad: BTreeSet<u32> = decoded.bad.iter().map(|(sample, _)| *sample).collect();
    let is_sound = |sample: &u32| !bad.contains(sample);
    let sound = Vec::from_iter(decoded.samples.iter().copied().filter(is_sound));
    let done = AtomicUsize::new(1);
    let sign = |pixels: Vec<u8>| {
        if done
            .fetch_add(1, Ordering::Relaxed)
            .is_multiple_of(PROGRESS_EVERY)
        {
            alive();
        }
        cache.transform().signature(&pixels)
    };
    let mut signatures = cache.map(&sound, sign)?.into_iter();
    let signature = |sample| is_sound(sample).then(|| signatures.next())?;
    Ok(decoded.samples.iter().map(signature).collect())
}

/// Decodes the assigned images. Returns the undecodable files, the checksums of
/// all files, and the signatures if the order asks for them. The step time is left for the warm-up to measure.
pub(crate) fn prepare(
    context: &mut Context<'_>,
    feature_cache: &mut FeatureCache,
    order: &Prepare,
) -> Result<Prepared, TrainError> {
    context.activity.enter(Activity::Preparing);
    context.compute.use_threads(order.threads);
    let setup = context.setup;
    check_exported(&setup.settings)?;
    if setup.settings.selects_model && setup.settings.pretrained.is_none() {
        context.download_backbones();
    }
    let (activity, link, total) = (context.activity, context.link, order.samples.len());
    let progress = |done: usize| {
        activity.renew();
        if done.is_multiple_of(PROGRESS_EVERY) || done == total {
            link.send(Outgoing::Preparing(done as u32));
        }
    };
    let cache = context.data.cache.share(context.compute.threads);
    let filled = cache.fill(&order.samples, progress).map_err(loading)?;
    // The demo set has no duplicates, although some of its shapes coincide.
    let signatures = match order.signatures && !matches!(setup.images, Images::Demo { .. }) {
        true => signatures(&cache, &filled, || progress(total)).map_err(loading)?,
        false => Vec::new(),
    };
    let measured = order
        .samples
        .iter()
        .step_by(total.div_ceil(MEASURED).max(1));
    // The size only improves the advice at the end of a run, so an error is of no consequence.
    let original_size = cache.median_file_size(&Vec::from_iter(measured.copied()));
    context.data.reset_location(order.streams);
    if setup.settings.training.frozen_stages(1) > 0 {
        *feature_cache = FeatureCache::of_model(context, setup.settings.training.model)?;
    }
    context.activity.renew();
    Ok(Prepared {
        bad: filled.bad,
        checksums: filled.checksums,
        signatures,
        step: Duration::ZERO,
        original_size: original_size.map_or([0; 2], |size| [size.width, size.height]),
    })
}
