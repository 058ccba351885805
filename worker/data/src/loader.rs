//! The prefetching data loader: a background thread gathers and normalises batches while the training thread
//! computes, and decodes the images that the cache lacks. The caller determines their order; nothing is shuffled here.

use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};

use tch::{Device, Kind, Tensor};

use super::{Augmented, Batch, Cache, DataError, Labels, Normaliser};

/// The number of prefetched batches. Two hide the loading time, and more would only use memory.
const DEPTH: usize = 2;

/// The source of a loader's images: the image cache, with or without augmentation.
#[derive(Debug)]
pub enum Images {
    Cached(Cache),
    /// Images augmented for a training epoch.
    Augmented(Augmented),
}

impl Images {
    fn cache(&self) -> &Cache {
        match self {
            Self::Cached(cache) => cache,
            Self::Augmented(augmented) => augmented.cache(),
        }
    }

    fn size(&self) -> i64 {
        match self {
            Self::Cached(cache) => cache.size(),
            Self::Augmented(augmented) => augmented.size(),
        }
    }

    /// Returns the images with these indices as uint8 `[B, S, S, 3]` on the CPU.
    fn batch(&mut self, indices: &[u32]) -> Result<Tensor, DataError> {
        match self {
            Self::Cached(cache) => cache.batch(indices),
            Self::Augmented(augmented) => augmented.batch(indices),
        }
    }
}

/// An iterator over prefetched batches, like PyTorch's `DataLoader`. The time spent blocked in `next` is the
/// time that training waits for data. Dropping the loader stops its thread.
#[derive(Debug)]
pub struct Loader {
    /// The queue of prefetched batches; `None` only while the loader is being dropped.
    ready: Option<Receiver<Result<Batch, DataError>>>,
    thread: Option<JoinHandle<()>>,
}

impl Loader {
    /// Starts prefetching `batches`, each a list of manifest indices.
    ///
    /// # Errors
    /// Fails if the thread cannot be started or the device is out of memory. An out-of-range index is
    /// reported as the error of its batch, and ends the iteration.
    pub fn new(
        mut images: Images,
        labels: Labels,
        batches: Vec<Vec<u32>>,
        device: Device,
        kind: Kind,
    ) -> Result<Self, DataError> {
        let preprocessing = images.cache().transform().preprocessing;
        let normaliser = Normaliser::new(preprocessing, images.size(), device, kind)?;
        let (sender, ready) = mpsc::sync_channel(DEPTH);
        let thread = thread::Builder::new()
            .name("loader".into())
            .spawn(move || {
                for indices in batches {
                    let batch = assemble(&mut images, &labels, &indices, &normaliser);
                    let failed = batch.is_err();
                    // A send fails once the loader is dropped.
                    if sender.send(batch).is_err() || failed {
                        return;
                    }
                }
            })
            .map_err(|error| DataError::Threads {
                threads: 1,
                reason: error.to_string(),
            })?;
        Ok(Self {
            ready: Some(ready),
            thread: Some(thread),
        })
    }
}

impl Iterator for Loader {
    type Item = Result<Batch, DataError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.ready.as_ref()?.recv().ok()
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        // Dropping the receiver makes the thread's next send fail. Join the thread, so that no batch stays on
        // the device after the loader is gone.
        self.ready = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn assemble(
    images: &mut Images,
    labels: &Labels,
    indices: &[u32],
    normaliser: &Normaliser,
) -> Result<Batch, DataError> {
    let pixels = normaliser.apply(&images.batch(indices)?)?;
    let labels = labels.batch(indices, |sample| images.cache().is_bad(sample))?;
    let batch = Batch {
        labels: labels.f_to_device(pixels.device())?,
        images: pixels,
        keys: None,
    };
    match images {
        Images::Cached(_) => Ok(batch),
        Images::Augmented(augmented) => augmented.finish(indices, batch),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{IGNORE_INDEX, Transform};

    fn loader(batches: Vec<Vec<u32>>) -> Loader {
        Loader::new(
            Images::Cached(crate::cache::tests::noise(4, 1, Transform::squash(2))),
            Labels::Classes([0, 1, 2, 3, 4].into()),
            batches,
            Device::Cpu,
            Kind::Float,
        )
        .unwrap()
    }

    #[test]
    fn keeps_the_order_allows_an_empty_batch_and_ends() {
        let batches: Vec<_> = loader(vec![vec![3, 0], vec![], vec![1, 1, 2]])
            .map(|batch| batch.unwrap())
            .map(|batch| {
                (
                    batch.images.size(),
                    Vec::<i64>::try_from(batch.labels).unwrap(),
                )
            })
            .collect();
        assert_eq!(
            batches,
            [
                (vec![2, 3, 2, 2], vec![3, 0]),
                (vec![0, 3, 2, 2], vec![]),
                (vec![3, 3, 2, 2], vec![1, 1, 2]),
            ]
        );
    }

    #[test]
    fn an_index_without_image_is_the_last_answer() {
        let mut loader = loader(vec![vec![0], vec![5], vec![1]]);
        assert!(loader.next().unwrap().is_ok());
        let error = loader.next().unwrap().unwrap_err();
        assert!(matches!(
            error,
            DataError::IndexOutOfRange {
                index: 5,
                images: 5
            }
        ));
        assert!(loader.next().is_none());
    }

    #[test]
    fn an_image_that_cannot_be_decoded_has_the_ignored_label() {
        let batch = loader(vec![vec![1, 4, 2]]).next().unwrap().unwrap();
        let labels = Vec::<i64>::try_from(batch.labels).unwrap();
        assert_eq!(labels, [1, IGNORE_INDEX, 2]);
    }

    #[test]
    fn dropped_early_it_joins_its_thread() {
        let mut loader = loader(vec![vec![0]; 10_000]);
        assert!(loader.next().unwrap().is_ok());
        // Would hang here if the thread kept sending.
        drop(loader);
    }
}
