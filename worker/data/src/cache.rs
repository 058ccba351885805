//! The image cache: decoded images in a file that all workers of a machine share, without a lock.
//!
//! An image that the cache lacks is decoded when a batch needs it, so training works with an empty or a small
//! cache, and gives the same bits. The cache keeps the first images of the manifest that fit its size limit, and
//! never evicts one. Every epoch reads each image once in random order, so no other policy would hit more often.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs::File;
use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dataset::image_file::ReadError;
use protocol::Decoded;
use rayon::prelude::*;
use rayon::{ThreadPool, ThreadPoolBuilder};
use tch::Tensor;

use super::decode::{self, DecodeError, Transform};
use super::{DataError, Manifest, Records, available_memory, bytes_needed, checksum};

/// The least free memory in bytes with which an image is stored.
const MIN_FREE_MEMORY: u64 = 512 << 20;
/// The bytes of a record that follow the pixels: the checksum of the image's file.
const CHECKSUM_BYTES: usize = size_of::<u64>();

/// The surroundings of on-demand decoding. The loader's thread calls both methods.
pub trait OnDemand: Debug + Send + Sync {
    /// Makes the files of `samples` available on this machine.
    fn fetch(&self, samples: &[u32]) -> Result<(), DataError>;

    /// Receives the checksums and the corrupt files of the images that a batch had to decode, or that it
    /// was the first to read from the cache.
    fn decoded(&self, decoded: Decoded);
}

/// A handle to the cache of decoded images, indexed like the manifest, with its own pool of threads.
#[derive(Debug)]
pub struct Cache {
    shared: Arc<Shared>,
    pool: ThreadPool,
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
    /// Whether the coordinator has been told each sample's checksum.
    reported: Vec<AtomicBool>,
    /// The samples that this process has failed to decode.
    bad: Mutex<BTreeSet<u32>>,
}

/// The result of reading one image from the cache or from its file.
struct Read {
    checksum: Option<NonZeroU64>,
    pixels: Result<Vec<u8>, DecodeError>,
}

impl Cache {
    /// Opens the cache in `file`, whose length is its size limit. It uses only the images that were stored
    /// with the same `transform` by a worker of the same `run`.
    pub fn open(
        file: File,
        run: &str,
        manifest: Arc<Manifest>,
        transform: Transform,
        on_demand: Box<dyn OnDemand>,
    ) -> Result<Self, DataError> {
        let limit = file.metadata().map_or(0, |file| file.len());
        let record = Records::size(pixel_bytes(transform) + CHECKSUM_BYTES);
        let shared = Shared {
            capacity: manifest.files.len().min((limit / record) as usize),
            records: Records::new(file, &format!("{run} {transform:?}")),
            min_free_memory: MIN_FREE_MEMORY.max(available_memory().unwrap_or(0) / 4),
            reported: manifest
                .files
                .iter()
                .map(|_| AtomicBool::default())
                .collect(),
            manifest,
            transform,
            on_demand,
            bad: Mutex::default(),
        };
        let (shared, pool) = (Arc::new(shared), pool(1)?);
        Ok(Self { shared, pool })
    }

    /// Returns another handle to the same cache, which works with `threads` threads.
    pub fn share(&self, threads: usize) -> Result<Self, DataError> {
        let (shared, pool) = (Arc::clone(&self.shared), pool(threads)?);
        Ok(Self { shared, pool })
    }

    /// Returns the number of images in the data set.
    pub fn images(&self) -> usize {
        self.shared.manifest.files.len()
    }

    /// Returns the number of images that the cache has room for.
    pub fn capacity(&self) -> usize {
        self.shared.capacity
    }

    /// Returns the side length S of the images in pixels.
    pub fn size(&self) -> i64 {
        i64::from(self.shared.transform.size)
    }

    pub fn transform(&self) -> Transform {
        self.shared.transform
    }

    pub(crate) fn pool(&self) -> &ThreadPool {
        &self.pool
    }

    /// Returns whether a batch has found that `sample` cannot be decoded.
    pub fn is_bad(&self, sample: u32) -> bool {
        self.shared.bad().contains(&sample)
    }

    /// Makes batches report the checksums of cached images again, for a coordinator that may have lost them.
    pub fn report_again(&self) {
        for reported in &self.shared.reported {
            reported.store(false, Ordering::Relaxed);
        }
    }

    /// Decodes those of `samples` that the cache lacks, and returns the checksums and the errors of all.
    /// Their files must be on this machine. `progress` receives the number of images done.
    pub fn fill(
        &self,
        samples: &[u32],
        progress: impl Fn(usize) + Sync,
    ) -> Result<Decoded, DataError> {
        in_range(samples, self.images())?;
        let (shared, done) = (&self.shared, AtomicUsize::new(0));
        let fill = |samples: &[u32]| -> Vec<Read> {
            let stores = shared.has_free_memory();
            let one = |sample: &u32| {
                let read = shared.get(*sample);
                let mut read = read.unwrap_or_else(|| shared.decode(*sample, stores));
                read.pixels = read.pixels.map(|_| Vec::new());
                progress(done.fetch_add(1, Ordering::Relaxed) + 1);
                read
            };
            samples.par_iter().map(one).collect()
        };
        let read: Vec<Read> = self
            .pool
            .install(|| samples.par_chunks(64).flat_map(fill).collect());
        Ok(shared.outcome(samples, &read))
    }

    /// Returns the images of `samples`, in order, as uint8 `[B, S, S, 3]` on the CPU.
    pub fn batch(&self, samples: &[u32]) -> Result<Tensor, DataError> {
        let (images, size) = (self.load(samples)?, self.size());
        let length = 3 * (size * size) as usize;
        let images: Vec<&[u8]> = images.iter().map(|image| &image[..length]).collect();
        let pixels = Tensor::f_from_slice(&images.concat())?;
        Ok(pixels.f_view([samples.len() as i64, size, size, 3])?)
    }

    /// Returns the pixels of each sample, followed by those of its larger copy if the transform makes one. An
    /// image that cannot be decoded is black.
    ///
    /// # Errors
    /// Fails if a file cannot be fetched, or if reading it fails for a reason that may not last.
    pub(crate) fn load(&self, samples: &[u32]) -> Result<Vec<Vec<u8>>, DataError> {
        in_range(samples, self.images())?;
        let shared = &self.shared;
        let get = |sample: &u32| shared.get(*sample);
        let cached: Vec<_> = self.pool.install(|| samples.par_iter().map(get).collect());
        shared.report_cached(samples, &cached);
        let missing = samples
            .iter()
            .zip(&cached)
            .filter(|(_, read)| read.is_none());
        let missing: Vec<u32> = missing.map(|(sample, _)| *sample).collect();
        let mut decoded = self.decode(&missing)?.into_iter();
        let black = || vec![0; pixel_bytes(shared.transform)];
        let pixels = |read: Option<Read>| read.or_else(|| decoded.next())?.pixels.ok();
        let pixels = cached.into_iter().map(pixels);
        Ok(pixels.map(|pixels| pixels.unwrap_or_else(black)).collect())
    }

    /// Fetches, decodes and reports the `samples` that a batch did not find in the cache.
    fn decode(&self, samples: &[u32]) -> Result<Vec<Read>, DataError> {
        if samples.is_empty() {
            return Ok(Vec::new());
        }
        let (shared, stores) = (&self.shared, self.shared.has_free_memory());
        shared.on_demand.fetch(samples)?;
        let decode = |sample: &u32| shared.decode(*sample, stores);
        let read: Vec<Read> = self
            .pool
            .install(|| samples.par_iter().map(decode).collect());
        for (sample, read) in samples.iter().zip(&read) {
            let file = &shared.manifest.files[*sample as usize];
            // A list may name a file that does not exist, which the manifest gives the size 0. Any other I/O
            // error, such as a lost mount, must not pass for a corrupt image.
            if let Err(DecodeError::Read(ReadError::Io(error))) = &read.pixels
                && file.size > 0
                && error.kind() != ErrorKind::PermissionDenied
                && !self.is_bad(*sample)
            {
                let (path, reason) = (file.path.clone(), error.to_string());
                return Err(DataError::Unreadable { path, reason });
            }
        }
        shared.on_demand.decoded(shared.outcome(samples, &read));
        Ok(read)
    }
}

impl Shared {
    fn get(&self, sample: u32) -> Option<Read> {
        let length = pixel_bytes(self.transform);
        let fits = (sample as usize) < self.capacity;
        let mut pixels = fits.then(|| self.records.get(0, sample, length + CHECKSUM_BYTES))??;
        let checksum = u64::from_le_bytes(*pixels.last_chunk()?);
        pixels.truncate(length);
        Some(Read {
            checksum: NonZeroU64::new(checksum),
            pixels: Ok(pixels),
        })
    }

    /// Decodes the file of `sample`. If `stores`, the image is stored if it fits.
    fn decode(&self, sample: u32, stores: bool) -> Read {
        let bytes = self.manifest.read(sample).map_err(DecodeError::from);
        let checksum = bytes.as_deref().ok().map(checksum::of);
        let pixels = bytes.and_then(|bytes| decode::decode_bytes(&bytes, self.transform));
        if let (Ok(pixels), Some(checksum)) = (&pixels, checksum)
            && stores
            && (sample as usize) < self.capacity
        {
            let record = [pixels, &checksum.get().to_le_bytes()[..]].concat();
            // An image that cannot be stored is decoded again when it is needed.
            let _ = self.records.put(0, sample, record);
        }
        Read { checksum, pixels }
    }

    /// Collects the checksums and the errors of `samples`, for a report, and remembers which are bad.
    fn outcome(&self, samples: &[u32], read: &[Read]) -> Decoded {
        let error = |(sample, read): (&u32, &Read)| {
            Some((*sample, read.pixels.as_ref().err()?.to_string()))
        };
        let bad: Vec<(u32, String)> = samples.iter().zip(read).filter_map(error).collect();
        self.bad().extend(bad.iter().map(|(sample, _)| sample));
        for sample in samples {
            self.reported[*sample as usize].store(true, Ordering::Relaxed);
        }
        Decoded {
            samples: samples.to_vec(),
            checksums: read.iter().map(|read| read.checksum).collect(),
            bad,
        }
    }

    fn has_free_memory(&self) -> bool {
        available_memory().is_none_or(|free| free >= self.min_free_memory)
    }

    /// Reports the checksums of those `cached` images that have not been reported yet.
    fn report_cached(&self, samples: &[u32], cached: &[Option<Read>]) {
        let mut new = Decoded::default();
        for (sample, read) in samples.iter().zip(cached) {
            if let Some(read) = read
                && !self.reported[*sample as usize].swap(true, Ordering::Relaxed)
            {
                new.samples.push(*sample);
                new.checksums.push(read.checksum);
            }
        }
        if !new.samples.is_empty() {
            self.on_demand.decoded(new);
        }
    }

    /// Locks the set, ignoring poisoning: a panic cannot leave a set of numbers inconsistent.
    fn bad(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.bad.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pixel_bytes(transform: Transform) -> usize {
    bytes_needed(1, transform.sides()) as usize
}

fn pool(threads: usize) -> Result<ThreadPool, DataError> {
    ThreadPoolBuilder::new()
        .num_threads(threads.max(1))
        .thread_name(|number| format!("decode-{number}"))
        .build()
        .map_err(|error| DataError::Threads {
            threads,
            reason: error.to_string(),
        })
}

pub(crate) fn in_range(indices: &[u32], images: usize) -> Result<(), DataError> {
    match indices.iter().find(|&&index| index as usize >= images) {
        Some(&index) => Err(DataError::IndexOutOfRange { index, images }),
        None => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
