//! The image cache: all decoded images as one uint8 tensor `[N, S, S, 3]` on the CPU. It is either private to
//! this process or a file that all workers of a host map, so that each image is decoded once. For random
//! crops, a second tensor holds larger copies.
//!
//! The caller chooses which images a worker decodes, and where the file is.

use std::fs::OpenOptions;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::mpsc;

use dataset::manifest::ManifestError;
use rayon::prelude::*;
use rayon::{ThreadPool, ThreadPoolBuilder};
use tch::{Device, Kind, Tensor};

use super::decode::{self, DecodeError, Transform};
use super::{DataError, Manifest, bytes_needed, checksum};

/// The cache of decoded images, indexed like the manifest.
#[derive(Debug)]
pub struct Cache {
    /// The images as a contiguous uint8 tensor `[N, S, S, 3]`.
    pixels: Tensor,
    /// The larger copies for random crops, if the transform makes them.
    larger: Option<Tensor>,
    images: usize,
    transform: Transform,
}

/// The result of [`Cache::fill`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FillResult {
    /// The files that could not be decoded, sorted by index.
    pub bad: Vec<BadFile>,
    /// The checksum of each file, in the order of the requested indices; `None` for an unreadable file.
    pub checksums: Vec<Option<NonZeroU64>>,
}

/// The result of decoding one file, sent from a decoder thread to the collecting thread.
struct Decoded {
    /// The file's position in the list of requested indices.
    at: usize,
    checksum: Option<NonZeroU64>,
    image: Result<Vec<u8>, DecodeError>,
}

/// A file that could not be decoded; its pixels in the cache are black.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadFile {
    pub index: u32,
    /// The file's path relative to the directory that contains the classes.
    pub path: String,
    /// The error message, worded to follow the path, as in "is empty".
    pub reason: String,
}

impl Cache {
    /// Opens a cache for `images` images of the sizes in `transform`. Without `file` it is in memory.
    /// Otherwise it maps that file, which is created or extended as needed, and whose old content remains
    /// until [`fill`](Self::fill) overwrites it.
    pub fn open(
        file: Option<&Path>,
        images: usize,
        transform: Transform,
    ) -> Result<Self, DataError> {
        let bytes = bytes_needed(images, transform.sides());
        let options = (Kind::Uint8, Device::Cpu);
        let flat = match file {
            None => Tensor::f_zeros([bytes as i64], options)?,
            Some(path) => {
                reserve(path, bytes)?;
                let name = path
                    .to_str()
                    .ok_or_else(|| DataError::from(ManifestError::NotUtf8(path.to_path_buf())))?;
                Tensor::f_from_file(name, true, bytes as i64, options)?
            }
        };
        let copies = |start: u64, side: u32| {
            let length = bytes_needed(images, [side]) as i64;
            let shape = [images as i64, side.into(), side.into(), 3];
            flat.f_narrow(0, start as i64, length)?.f_view(shape)
        };
        let first = bytes_needed(images, [transform.size]);
        let larger = transform.larger.map(|side| copies(first, side));
        Ok(Self {
            pixels: copies(0, transform.size)?,
            larger: larger.transpose()?,
            images,
            transform,
        })
    }

    /// Returns a handle on the same pixels for another thread, without copying them.
    pub fn share(&self) -> Self {
        Self {
            pixels: self.pixels.shallow_clone(),
            larger: self.larger.as_ref().map(Tensor::shallow_clone),
            ..*self
        }
    }

    /// The number of images in the cache.
    pub fn images(&self) -> usize {
        self.images
    }

    /// Returns all images as a uint8 tensor `[N, S, S, 3]` on the CPU.
    pub(crate) fn pixels(&self) -> &Tensor {
        &self.pixels
    }

    /// Returns the tensor of images, followed by the tensor of larger copies if there is one.
    pub(crate) fn copies(&self) -> impl Iterator<Item = &Tensor> {
        [&self.pixels].into_iter().chain(&self.larger)
    }

    /// Returns the side length S of the images in pixels.
    pub fn size(&self) -> i64 {
        i64::from(self.transform.size)
    }

    /// Decodes the images with these manifest indices on a pool of `threads` threads, and stores them; the
    /// calling thread only copies. `progress` receives the number of images done. Files that cannot be
    /// decoded are stored as black images.
    pub fn fill(
        &self,
        manifest: &Manifest,
        indices: &[u32],
        threads: usize,
        progress: impl Fn(usize) + Sync,
    ) -> Result<FillResult, DataError> {
        let images = self.images.min(manifest.files.len());
        in_range(indices, images)?;
        let pool = pool(threads, "decode")?;

        let transform = self.transform;
        // Bounded, so that decoded images do not pile up behind a slow disk.
        let (sender, receiver) = mpsc::sync_channel(4 * threads.max(1));
        pool.in_place_scope(|scope| {
            scope.spawn(move |_| {
                // A send fails once the collector has returned with an error: then stop.
                let _ = indices.par_iter().enumerate().try_for_each_with(
                    sender,
                    |sender, (at, &index)| {
                        let read = manifest.read(index).map_err(DecodeError::from);
                        sender.send(Decoded::new(at, read, transform))
                    },
                );
            });
            self.collect(manifest, indices, receiver, progress)
        })
    }

    fn collect(
        &self,
        manifest: &Manifest,
        indices: &[u32],
        decoded: mpsc::Receiver<Decoded>,
        progress: impl Fn(usize),
    ) -> Result<FillResult, DataError> {
        let (mut bad, mut checksums) = (Vec::new(), vec![None; indices.len()]);
        for (done, decoded) in decoded.into_iter().enumerate() {
            let index = indices[decoded.at];
            checksums[decoded.at] = decoded.checksum;
            let places = self
                .copies()
                .map(|copies| copies.f_select(0, i64::from(index)));
            match decoded.image {
                Ok(bytes) => {
                    let mut left = &bytes[..];
                    for place in places {
                        let mut place = place?;
                        let (copy, others) = left.split_at(place.numel());
                        place.f_copy_(&Tensor::f_from_slice(copy)?.f_view_as(&place)?)?;
                        left = others;
                    }
                }
                Err(error) => {
                    // Overwrite any stale image that an earlier run left in the cache file.
                    for place in places {
                        let _ = place?.f_zero_()?;
                    }
                    let path = manifest.files[index as usize].path.clone();
                    bad.push(BadFile {
                        index,
                        path,
                        reason: error.to_string(),
                    });
                }
            }
            progress(done + 1);
        }
        bad.sort_unstable_by_key(|file| file.index);
        Ok(FillResult { bad, checksums })
    }

    /// Returns a copy of the images with these indices, in order, as uint8 `[B, S, S, 3]` on the CPU.
    pub fn batch(&self, indices: &[u32]) -> Result<Tensor, DataError> {
        in_range(indices, self.images)?;
        let indices: Vec<i64> = indices.iter().map(|&index| i64::from(index)).collect();
        Ok(self
            .pixels
            .f_index_select(0, &Tensor::f_from_slice(&indices)?)?)
    }

    /// Copies one image into `place`, which must have the image's length.
    pub(crate) fn read(&self, index: u32, place: &mut [u8]) -> Result<(), DataError> {
        let image = self.pixels.f_select(0, i64::from(index))?;
        Ok(image.f_copy_data_u8(place, place.len())?)
    }

    /// Replaces the contents of `place` with an image's larger copy, or with the regular image if there are
    /// no larger copies. Returns its side length.
    pub(crate) fn read_larger(&self, index: u32, place: &mut Vec<u8>) -> Result<u32, DataError> {
        let images = self.larger.as_ref().unwrap_or(&self.pixels);
        let image = images.f_select(0, i64::from(index))?;
        place.resize(image.numel(), 0);
        image.f_copy_data_u8(place, image.numel())?;
        Ok(self.transform.larger.unwrap_or(self.transform.size))
    }
}

impl Decoded {
    fn new(at: usize, read: Result<Vec<u8>, DecodeError>, transform: Transform) -> Self {
        let (checksum, image) = match read {
            Ok(bytes) => (
                Some(checksum::of(&bytes)),
                decode::decode_bytes(&bytes, transform),
            ),
            Err(error) => (None, Err(error)),
        };
        Self {
            at,
            checksum,
            image,
        }
    }
}

pub(crate) fn pool(threads: usize, name: &'static str) -> Result<ThreadPool, DataError> {
    ThreadPoolBuilder::new()
        .num_threads(threads.max(1))
        .thread_name(move |number| format!("{name}-{number}"))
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

/// Grows the file to at least `bytes` and allocates its disk blocks. Writing to a mapped page without a block
/// kills the process, so a full disk must be detected here.
fn reserve(path: &Path, bytes: u64) -> Result<(), DataError> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(DataError::io("open the image cache", path))?;
    let no_room = |error: rustix::io::Errno| DataError::NoRoom {
        path: path.to_path_buf(),
        bytes,
        source: error.into(),
    };
    match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(()),
        // Some network file systems cannot allocate blocks: check how many are free instead.
        Err(rustix::io::Errno::OPNOTSUPP) => {
            let room = rustix::fs::fstatvfs(&file).map_err(no_room)?;
            if room.f_bavail.saturating_mul(room.f_frsize) < bytes {
                return Err(no_room(rustix::io::Errno::NOSPC));
            }
            let length = file
                .metadata()
                .map_err(DataError::io("inspect", path))?
                .len();
            file.set_len(length.max(bytes))
                .map_err(DataError::io("grow", path))
        }
        Err(error) => Err(no_room(error)),
    }
}

#[cfg(test)]
mod tests;
