//! The image cache: decoded images in a file that all workers of a machine share, without a lock.
//!
//! An image that the cache lacks is decoded when a batch needs it, so training works with an empty or a small
//! cache, and gives the same bits. The cache keeps the first images of the manifest that fit its size limit, and
//! never evicts one. Every epoch reads each image once in random order, so no other policy would hit more often.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs::File;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dataset::image_file::ReadError;
use dataset::manifest::ManifestError;
use dataset::patience::{Patience, is_outage};
use dataset::storage::{REQUESTS_AT_ONCE, read_each};
use models::preprocessing::Preprocessing;
use protocol::signature::Signature;
use protocol::{Decoded, ImageSize, RESIZED};
use tch::{Device, Tensor};

use super::decode::{self, DecodeError, Transform};
use super::pipeline::{BATCHES_AHEAD, Pipeline, Work};
use super::{DataError, Manifest, Records, available_memory, checksum};

/// The least free memory in bytes with which an image is stored.
const MIN_FREE_MEMORY: u64 = 512 << 20;
/// The bytes of a record that follow the pixels: the checksum of the image's file.
const CHECKSUM_BYTES: usize = size_of::<u64>();
/// The number of images per batch, and so per download request, where the caller has no batches.
const CHUNK: usize = 64;
/// Small batches are prefetched beyond [`BATCHES_AHEAD`]: up to this many images per thread, and [`BYTES_AHEAD`] in all.
const IMAGES_AHEAD: usize = 64;
const BYTES_AHEAD: usize = 128 << 20;
const PATIENCE: Duration = if cfg!(test) {
    Duration::ZERO
} else {
    Patience::USUAL
};

/// The surroundings of on-demand decoding. The loader's threads call both methods.
pub trait OnDemand: Debug + Send + Sync {
    /// Makes the files of `samples` available on this machine.
    fn fetch(&self, samples: &[u32]) -> Result<(), DataError>;

    /// Receives the checksums and the corrupt files of the images that a batch had to decode, or that it
    /// was the first to read from the cache.
    fn decoded(&self, decoded: Decoded);
}

/// A handle to the cache of decoded images, indexed like the manifest, with a number of decoding threads.
#[derive(Debug, Clone)]
pub struct Cache {
    shared: Arc<Shared>,
    threads: usize,
}

#[derive(Debug)]
struct Shared {
    manifest: Arc<Manifest>,
    transform: Transform,
    records: Records,
    /// The number of images that fit the size limit.
    capacity: usize,
    /// The free memory in bytes below which no image is stored. Workers without a launcher each have a cache,
    /// and their limits add up to more than the machine has.
    min_free_memory: u64,
    on_demand: Box<dyn OnDemand>,
    patience: Patience,
    /// Whether the coordinator has been told each sample's checksum.
    reported: Vec<AtomicBool>,
    /// The samples that this process has failed to decode.
    bad: Mutex<BTreeSet<u32>>,
}

/// The result of reading one image from the cache or from its file. An image with an error is black.
struct Read {
    sample: u32,
    checksum: Option<NonZeroU64>,
    error: Option<DecodeError>,
    was_cached: bool,
}

/// The input of a decoding thread.
enum Source {
    Cached((Read, Vec<u8>)),
    File(Missing, Result<Vec<u8>, ReadError>),
}

/// An image that the cache lacks.
#[derive(Clone, Copy)]
struct Missing {
    sample: u32,
    /// Whether the cache has room for it.
    stores: bool,
}

impl Cache {
    /// Opens the cache in `file`, whose length is its size limit. It uses only the images that were stored
    /// with the same `transform` for the same `owner`. At the start of the file, it leaves room for copies of all
    /// images with the sizes in bytes `earlier_copies`.
    pub fn open(
        file: File,
        owner: &str,
        earlier_copies: &[u64],
        manifest: Arc<Manifest>,
        transform: Transform,
        on_demand: Box<dyn OnDemand>,
    ) -> Self {
        let limit = file.metadata().map_or(0, |file| file.len());
        let record = Records::size(transform.bytes() + CHECKSUM_BYTES);
        let copy = |bytes: &u64| Records::size(*bytes as usize + CHECKSUM_BYTES);
        let start = earlier_copies.iter().map(copy).sum::<u64>() * manifest.files.len() as u64;
        let shared = Shared {
            capacity: manifest
                .files
                .len()
                .min((limit.saturating_sub(start) / record) as usize),
            records: Records::new(file, &format!("{owner} {transform:?}")).starting_at(start),
            min_free_memory: MIN_FREE_MEMORY.max(available_memory().unwrap_or(0) / 4),
            reported: Vec::from_iter(manifest.files.iter().map(|_| AtomicBool::default())),
            manifest,
            transform,
            on_demand,
            patience: Patience::new(PATIENCE),
            bad: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            threads: 1,
        }
    }

    /// Returns another handle to the same cache, which decodes with `threads` threads.
    pub fn share(&self, threads: usize) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            threads: threads.max(1),
        }
    }

    /// Returns the number of images in the data set.
    pub fn images(&self) -> usize {
        self.shared.manifest.files.len()
    }

    /// Returns the number of images that the cache has room for.
    pub fn capacity(&self) -> usize {
        self.shared.capacity
    }

    pub fn size(&self) -> ImageSize {
        self.shared.transform.size()
    }

    pub fn transform(&self) -> Transform {
        self.shared.transform
    }

    /// Returns the pixels of `sample` at the cache's size, if it has them.
    pub fn cached(&self, sample: u32) -> Option<Vec<u8>> {
        let (_, mut pixels) = self.shared.get(sample)?;
        pixels.truncate(self.transform().preprocessing.bytes_at(self.size()));
        Some(pixels)
    }

    /// Returns whether a batch has found that `sample` cannot be decoded.
    pub fn is_bad(&self, sample: u32) -> bool {
        self.shared.bad().contains(&sample)
    }

    /// Records that another worker has found that `sample` cannot be decoded.
    pub fn mark_bad(&self, sample: u32) {
        self.shared.bad().insert(sample);
    }

    /// Makes batches report the checksums of cached images again, for a coordinator that may have lost them.
    pub fn report_again(&self) {
        for reported in &self.shared.reported {
            reported.store(false, Ordering::Relaxed);
        }
    }

    /// Decodes those of `samples` that the cache lacks. Returns the checksums and the errors of all, and what the
    /// decoding threads make of the pixels of each with `inspect`, or `None` for one that cannot be decoded.
    pub fn fill<T: Send>(
        &self,
        samples: &[u32],
        inspect: impl Fn(&[u8]) -> T + Sync,
    ) -> Result<(Decoded, Vec<Option<T>>), DataError> {
        let batches = Vec::from_iter(samples.chunks(CHUNK).map(Vec::from));
        let (mut all, mut results) = (Decoded::default(), Vec::new());
        let inspect = |_, pixels: Vec<u8>| inspect(&pixels);
        self.read(&batches, false, inspect, |reads, inspected| {
            for (read, result) in reads.iter().zip(inspected) {
                self.shared.note(read, &mut all);
                results.push(read.error.is_none().then_some(result));
            }
            Ok(true)
        })?;
        Ok((all, results))
    }

    /// Returns the signatures of `samples`, or of the first ones if the work no longer `goes_on`.
    pub fn signatures(
        &self,
        samples: &[u32],
        goes_on: impl Fn() -> bool,
    ) -> Result<Vec<Option<Signature>>, DataError> {
        let batches = Vec::from_iter(samples.chunks(CHUNK).map(Vec::from));
        let sign = |_, pixels: Vec<u8>| self.transform().signature(&pixels);
        let mut all = Vec::new();
        self.load(&batches, false, sign, |samples, signatures| {
            let signed = samples.iter().zip(signatures);
            all.extend(signed.map(|(sample, it)| (!self.is_bad(*sample)).then_some(it)));
            Ok(goes_on())
        })?;
        Ok(all)
    }

    /// Returns the result of `read` for the file of each of `samples` that can be read.
    pub fn map_files<T: Send>(
        &self,
        samples: &[u32],
        read: impl Fn(Vec<u8>) -> Option<T> + Sync,
    ) -> Result<Vec<T>, DataError> {
        let shared = &self.shared;
        in_range(samples, self.images())?;
        shared.on_demand.fetch(samples)?;
        let read = |sample: &u32| read(shared.read_file(*sample).ok()?);
        let results = match shared.manifest.is_in_bucket() {
            true => read_each(samples, read),
            false => samples.iter().map(read).collect(),
        };
        shared.check_bucket()?;
        Ok(results.into_iter().flatten().collect())
    }

    /// Returns the size of each of `samples` that can be decoded, before it is resized.
    pub fn file_sizes(&self, samples: &[u32]) -> Result<Vec<ImageSize>, DataError> {
        self.map_files(samples, |bytes| {
            decode::size(&bytes, self.shared.transform.preprocessing).ok()
        })
    }

    /// Returns the size of the file with the median area among `samples`, before it is resized. It is 0 if none can be
    /// decoded.
    pub fn median_file_size(&self, samples: &[u32]) -> Result<ImageSize, DataError> {
        let mut sizes = self.file_sizes(samples)?;
        sizes.sort_by_key(|size| size.area());
        Ok(sizes.get(sizes.len() / 2).copied().unwrap_or_default())
    }

    /// Returns the images of `samples`, in order, as uint8 of the [`batch_shape`] on the CPU.
    pub fn batch(&self, samples: &[u32]) -> Result<Tensor, DataError> {
        self.stack(
            &self.map(samples, |pixels| pixels)?,
            self.size(),
            Device::Cpu,
        )
    }

    /// Joins images of `size` into a batch in host memory, ready to be copied to `device`.
    pub(crate) fn stack(
        &self,
        images: &[Vec<u8>],
        size: ImageSize,
        device: Device,
    ) -> Result<Tensor, DataError> {
        let shape = batch_shape(images.len(), &self.shared.transform.preprocessing, size);
        Ok(cuda::stage(images, device)?.f_view(shape)?)
    }

    /// Applies `process` to the bytes of each sample on the decoding threads, and returns the results in order.
    pub fn map<T: Send>(
        &self,
        samples: &[u32],
        process: impl Fn(Vec<u8>) -> T + Sync,
    ) -> Result<Vec<T>, DataError> {
        let batches = Vec::from_iter(samples.chunks(CHUNK).map(Vec::from));
        let mut all = Vec::new();
        let keep = |_: &[u32], images: Vec<T>| {
            all.extend(images);
            Ok(true)
        };
        self.load(&batches, false, |_, pixels| process(pixels), keep)?;
        Ok(all)
    }

    /// Passes each batch's samples and images to `consume`, in order, for as long as it returns true. The decoding
    /// threads apply `process` to each sample and its pixels, which with `larger` are those of the larger copy, if
    /// the transform makes one. An image that cannot be decoded is black.
    ///
    /// # Errors
    /// Fails if a file cannot be fetched, or if reading it fails for a reason that may not last.
    pub(crate) fn load<T: Send>(
        &self,
        batches: &[Vec<u32>],
        larger: bool,
        process: impl Fn(u32, Vec<u8>) -> T + Sync,
        mut consume: impl FnMut(&[u32], Vec<T>) -> Result<bool, DataError>,
    ) -> Result<(), DataError> {
        self.read(batches, larger, process, |reads, images| {
            self.shared.report(&reads);
            let samples = Vec::from_iter(reads.iter().map(|read| read.sample));
            consume(&samples, images)
        })
    }

    /// Like [`load`](Self::load), but leaves the files' errors and checksums to `consume`.
    fn read<T: Send>(
        &self,
        batches: &[Vec<u32>],
        larger: bool,
        process: impl Fn(u32, Vec<u8>) -> T + Sync,
        mut consume: impl FnMut(Vec<Read>, Vec<T>) -> Result<bool, DataError>,
    ) -> Result<(), DataError> {
        let (shared, transform) = (&self.shared, self.transform());
        let size = transform
            .larger
            .filter(|_| larger)
            .unwrap_or(transform.size());
        let decode = |source| {
            let (read, mut image) = match source {
                Source::Cached(cached) => cached,
                Source::File(missing, bytes) => shared.decode(missing, bytes, size),
            };
            let length = transform.preprocessing.bytes_at(size);
            if larger {
                image.drain(..image.len().saturating_sub(length));
            }
            image.resize(length, 0);
            let image = process(read.sample, image);
            (read, image)
        };
        let images = (IMAGES_AHEAD * self.threads).min(BYTES_AHEAD / transform.bytes());
        let largest = batches.iter().map(Vec::len).fold(1, usize::max);
        let pipeline = Pipeline {
            threads: self.threads,
            min_readers: if shared.manifest.is_in_bucket() {
                REQUESTS_AT_ONCE
            } else {
                1
            },
            ahead: BATCHES_AHEAD.max(images / largest),
            read: &|file: Missing| Source::File(file, shared.read_file(file.sample)),
            decode: &decode,
        };
        pipeline.run(batches.iter().map(|batch| shared.find(batch)), |loaded| {
            for batch in loaded {
                let (reads, images): (Vec<Read>, _) = batch?.into_iter().unzip();
                if reads.iter().any(|read| read.error.is_some()) {
                    shared.check_bucket()?;
                    shared.check_reachable(&reads)?;
                }
                if !consume(reads, images)? {
                    break;
                }
            }
            Ok(())
        })
    }
}

impl Shared {
    /// Takes from the cache what it has of `samples`, and fetches the files of the others.
    fn find(&self, samples: &[u32]) -> Result<Vec<Work<Missing, Source>>, DataError> {
        in_range(samples, self.manifest.files.len())?;
        let (mut missing, has_memory) = (Vec::new(), LazyCell::new(|| self.has_free_memory()));
        let work = Vec::from_iter(samples.iter().map(|&sample| match self.get(sample) {
            Some(read) => Work::Decode(Source::Cached(read)),
            None => {
                missing.push(sample);
                let stores = (sample as usize) < self.capacity && *has_memory;
                let bytes = self.manifest.files[sample as usize].size;
                Work::Read(Missing { sample, stores }, bytes)
            }
        }));
        self.on_demand.fetch(&missing)?;
        Ok(work)
    }

    fn read_file(&self, sample: u32) -> Result<Vec<u8>, ReadError> {
        let is_bad = self.bad().contains(&sample);
        match is_bad {
            true => self.manifest.read(sample),
            false => self.patience.read(&self.manifest, sample),
        }
    }

    fn get(&self, sample: u32) -> Option<(Read, Vec<u8>)> {
        let length = self.transform.bytes();
        let fits = (sample as usize) < self.capacity;
        let mut image = fits.then(|| self.records.get(0, sample, length + CHECKSUM_BYTES))??;
        let checksum = NonZeroU64::new(u64::from_le_bytes(*image.last_chunk()?));
        image.truncate(length);
        let read = Read {
            sample,
            checksum,
            error: None,
            was_cached: true,
        };
        Some((read, image))
    }

    /// Decodes a file, and stores its image. If there is no room for that, only the copy of this `size` is made.
    fn decode(
        &self,
        file: Missing,
        bytes: Result<Vec<u8>, ReadError>,
        size: ImageSize,
    ) -> (Read, Vec<u8>) {
        let transform = match file.stores {
            true => self.transform,
            false => Transform::plain(self.transform.preprocessing.at(size)),
        };
        let bytes = bytes.map_err(DecodeError::from);
        let listed = self.manifest.files[file.sample as usize].size;
        let checksum =
            bytes
                .as_deref()
                .ok()
                .map(|bytes| match listed > 0 && bytes.len() as u64 != listed {
                    true => RESIZED,
                    false => checksum::of(bytes),
                });
        let stores = file.stores && checksum != Some(RESIZED);
        let mut pixels = bytes.and_then(|bytes| decode::decode_bytes(&bytes, transform));
        if let (Ok(record), Some(checksum), true) = (&mut pixels, checksum, stores) {
            record.reserve_exact(CHECKSUM_BYTES);
            record.extend(checksum.get().to_le_bytes());
            // An image that cannot be stored is decoded again when it is needed.
            let _ = self.records.put(0, file.sample, record);
            record.truncate(transform.bytes());
        }
        let (image, error) = match pixels {
            Ok(pixels) => (pixels, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let read = Read {
            sample: file.sample,
            checksum,
            error,
            was_cached: false,
        };
        (read, image)
    }

    /// Fails if a file is out of reach, as on a lost mount, which must not pass for a corrupt image.
    fn check_reachable(&self, batch: &[Read]) -> Result<(), DataError> {
        for read in batch {
            let file = &self.manifest.files[read.sample as usize];
            if let Some(DecodeError::Read(error @ ReadError::Io(cause))) = &read.error
                && is_outage(error, file.size)
                && !self.bad().contains(&read.sample)
            {
                let (path, reason) = (file.path.clone(), cause.to_string());
                return Err(DataError::Unreadable { path, reason });
            }
        }
        Ok(())
    }

    /// Reports the images that a batch had to decode, and the cached ones that have not been reported yet.
    fn report(&self, batch: &[Read]) {
        let mut new = Decoded::default();
        for read in batch {
            if !read.was_cached || !self.reported[read.sample as usize].load(Ordering::Relaxed) {
                self.note(read, &mut new);
            }
        }
        if !new.samples.is_empty() {
            self.on_demand.decoded(new);
        }
    }

    /// Adds an image's checksum and error to a report, and remembers whether it is bad.
    fn note(&self, read: &Read, report: &mut Decoded) {
        self.reported[read.sample as usize].store(true, Ordering::Relaxed);
        report.samples.push(read.sample);
        report.checksums.push(read.checksum);
        if let Some(error) = &read.error {
            self.bad().insert(read.sample);
            report.bad.push((read.sample, error.to_string()));
        }
    }

    /// Fails if a bucket has failed, which must not pass for a corrupt image.
    fn check_bucket(&self) -> Result<(), DataError> {
        Ok(self.manifest.check().map_err(ManifestError::from)?)
    }

    fn has_free_memory(&self) -> bool {
        available_memory().is_none_or(|free| free >= self.min_free_memory)
    }

    /// Locks the set, ignoring poisoning: a panic cannot leave a set of numbers inconsistent.
    fn bad(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.bad.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the shape of a batch of decoded images, whose layers lie below each other: `[B, layers * H, W, 3]`.
pub fn batch_shape(images: usize, preprocessing: &Preprocessing, size: ImageSize) -> [i64; 4] {
    let rows = preprocessing.layers() as i64 * i64::from(size.height);
    [images as i64, rows, size.width.into(), 3]
}

pub(crate) fn in_range(indices: &[u32], images: usize) -> Result<(), DataError> {
    match indices.iter().find(|&&index| index as usize >= images) {
        Some(&index) => Err(DataError::IndexOutOfRange { index, images }),
        None => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
