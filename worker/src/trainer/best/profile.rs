//! Profiles the training images for the metadata of the best weights.
//!
//! The sample depends only on the list of files, so every worker and a resumed run find the same profile. It leaves out
//! the data set's own validation and test images, but not those that the coordinator holds out of the others.

use std::sync::{Arc, OnceLock};

use dataset::storage::read_each;
use protocol::Part;
use raster::profile::Profile;
use worker_data::decode::observe;
use worker_data::{Cache, DataFile, Manifest, OnDemand};

use crate::trainer::data::images::ImageLink;
use crate::trainer::link::Link;
use crate::trainer::setup::{Images, Setup};

/// The most files that are read, and the bytes beyond which there are fewer, but at least [`MIN_FILES`].
const MAX_FILES: usize = 256;
const MAX_BYTES: u64 = 64 << 20;
const MIN_FILES: usize = 32;
/// The number of files that are requested from a bucket at once.
const REQUESTS: usize = 16;

/// The profile as JSON, which is computed once.
#[derive(Default)]
pub(in crate::trainer) struct InputProfile(Arc<OnceLock<Option<String>>>);

impl InputProfile {
    /// Returns a function that computes the profile, so that an upload does it and training goes on.
    pub(super) fn deferred(
        &self,
        setup: &Setup,
        link: &Link,
        manifest: &Arc<Manifest>,
        cache: Cache,
    ) -> impl FnOnce() -> Option<String> + use<> {
        let known = Arc::clone(&self.0);
        let manifest = Arc::clone(manifest);
        let samples = match known.get() {
            Some(_) => Vec::new(),
            None => sample(&manifest.files),
        };
        let is_downloaded = matches!(setup.images, Images::Coordinator(_));
        let link = ImageLink {
            link: link.clone(),
            downloaded: is_downloaded.then(|| Arc::clone(&manifest)),
        };
        // The agent may be waiting for the upload, and would then not answer a request from it.
        let fetched = link.fetch(&samples);
        move || match fetched {
            Ok(()) => (known.get_or_init(|| compute(&manifest, &samples, &cache))).clone(),
            Err(error) => {
                tracing::warn!(%error, "cannot profile the training images for these weights");
                None
            }
        }
    }
}

/// Returns evenly spaced training files. They are sorted by class, so the sample is stratified.
fn sample(files: &[DataFile]) -> Vec<u32> {
    let may_train = |(_, file): &(u32, &DataFile)| matches!(file.part, Part::Any | Part::Train);
    let candidates = Vec::from_iter((0..).zip(files).filter(may_train));
    let bytes: u64 = candidates.iter().map(|(_, file)| file.size).sum();
    let affordable = (MAX_BYTES * candidates.len() as u64 / bytes.max(1)) as usize;
    let count = affordable.clamp(MIN_FILES, MAX_FILES).min(candidates.len());
    Vec::from_iter((0..count).map(|at| candidates[at * candidates.len() / count].0))
}

fn compute(manifest: &Manifest, samples: &[u32], cache: &Cache) -> Option<String> {
    let at_once = if manifest.is_in_bucket() { REQUESTS } else { 1 };
    let read = |samples: &[u32]| read_each(samples, |sample| manifest.read(*sample).ok());
    let files = samples.iter().zip(samples.chunks(at_once).flat_map(read));
    let preprocessing = cache.transform().preprocessing;
    let observations = files
        .filter_map(|(sample, file)| observe(&file?, cache.cached(*sample), preprocessing).ok());
    Some(Profile::of(&Vec::from_iter(observations))?.to_json())
}
