//! Opens the feature cache, and decodes the images that the coordinator wants checked before training.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use protocol::signature::Signature;
use protocol::{Activity, Prepared};
use worker_control::{Prepare, TrainError};
use worker_data::{Cache, DataError};

use super::feature_cache::FeatureCache;
use super::upload::Upload;
use crate::trainer::activity::ActivityTracker;
use crate::trainer::context::Context;
use crate::trainer::failure::loading;
use crate::trainer::link::{Link, Outgoing};
use crate::trainer::machine::threads::side_by_side;
use crate::trainer::recovery::warm_up::check_exported;
use crate::trainer::setup::{Images, Setup};

/// The number of decoded images between two progress reports.
const PROGRESS_EVERY: usize = 32;

/// The number of images that are decoded a second time for their original size.
const MEASURED: usize = 5;

/// Decodes the assigned images, and runs `warm_up`. Returns the undecodable files, the checksums of all files, and the
/// signatures if the order asks for them. The step time is left for the warm-up to measure.
pub(crate) fn prepare(
    context: &mut Context<'_>,
    feature_cache: &mut FeatureCache,
    order: &Prepare,
    warm_up: impl FnOnce(&Context<'_>),
) -> Result<Prepared, TrainError> {
    context.activity.enter(Activity::Preparing);
    context.compute.use_threads(order.threads);
    let (setup, activity, link) = (context.setup, context.activity, context.link);
    check_exported(&setup.settings)?;
    if setup.settings.selects_model {
        context.download_backbones();
    }
    let signs = order.signatures && may_have_duplicates(setup);
    let cache = context.data.cache.share(context.compute.threads);
    context.data.reset_copies(order.streams);
    // If other workers decode a part of the images, the first epoch uploads them.
    let decodes_all = context.data.copies.is_none() && order.samples.len() == cache.images();
    let upload = (context.upload()).filter(|_| decodes_all && !setup.settings.selects_model);
    let decode = || -> Result<_, TrainError> {
        let prepared = decode(&cache, &order.samples, signs, activity, link).map_err(loading)?;
        // The coordinator decides what becomes of bad files. After an error, the first epoch tries again.
        let upload = upload.as_ref().filter(|_| prepared.bad.is_empty());
        Ok((prepared, upload.and_then(Upload::run_if_small)))
    };
    let (prepared, copies) = match context.policy.is_asynchronous {
        // A GPU takes seconds to create its context and to load its kernels, which leaves the processors idle.
        true => side_by_side("prepare", decode, || warm_up(context))?.0?,
        // On a CPU, decoding would distort the time of the warm-up.
        false => decode().inspect(|_| warm_up(context))?,
    };
    context.data.copies = copies.or(context.data.copies.take());
    if order.streams {
        // The coordinator keeps no checksum of a spot check.
        cache.report_again();
    }
    if setup.settings.training.frozen_stages(1) > 0 {
        *feature_cache = FeatureCache::of_model(
            context,
            setup.settings.training.model,
            setup.settings.training.head.readout(),
            setup.settings.transform,
        )?;
    }
    context.activity.renew();
    Ok(prepared)
}

/// The demo set has none, although some of its shapes coincide.
fn may_have_duplicates(setup: &Setup) -> bool {
    !matches!(setup.images, Images::Demo { .. })
}

/// Returns the signatures of `samples`, or of the first ones if an order cancels the work.
pub(crate) fn sign(
    context: &Context<'_>,
    samples: &[u32],
) -> Result<Vec<Option<Signature>>, TrainError> {
    if !may_have_duplicates(context.setup) {
        return Ok(vec![None; samples.len()]);
    }
    let (activity, inbox) = (context.activity, context.inbox);
    activity.enter(Activity::Preparing);
    let goes_on = || {
        activity.renew();
        inbox.is_empty()
    };
    let cache = context.data.cache.share(context.compute.threads);
    cache.signatures(samples, goes_on).map_err(loading)
}

/// Decodes `samples` into the cache, and reports the progress. If it `signs`, it also computes their signatures.
fn decode(
    cache: &Cache,
    samples: &[u32],
    signs: bool,
    activity: &ActivityTracker,
    link: &Link,
) -> Result<Prepared, DataError> {
    let done = AtomicUsize::new(1);
    let (filled, signatures) = cache.fill(samples, |pixels| {
        activity.renew();
        let done = done.fetch_add(1, Ordering::Relaxed);
        if done.is_multiple_of(PROGRESS_EVERY) || done == samples.len() {
            link.send(Outgoing::Preparing(done as u32));
        }
        signs.then(|| cache.transform().signature(pixels))
    })?;
    let measured = (samples.iter()).step_by(samples.len().div_ceil(MEASURED).max(1));
    // The size only improves the advice at the end of a run, so an error is of no consequence.
    let original_size = cache.median_file_size(&Vec::from_iter(measured.copied()));
    Ok(Prepared {
        bad: filled.bad,
        checksums: filled.checksums,
        signatures: match signs {
            true => signatures.into_iter().map(Option::flatten).collect(),
            false => Vec::new(),
        },
        step: Duration::ZERO,
        original_size: original_size.map_or([0; 2], |size| [size.width, size.height]),
    })
}
