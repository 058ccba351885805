//! The prefetching data loader: background threads read, decode and augment batches while the training thread
//! computes. The caller determines their order; nothing is shuffled here.
//!
//! For a GPU, those threads end at pinned memory. Only the training thread queues work on the device, so that
//! nothing interferes with the capture of a CUDA graph.

use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};

use c10d::Upload;
use tch::{Device, Kind};

use super::{Augmentation, Augmented, Batch, Cache, DataError, Labels, Normaliser};

/// The number of prefetched batches. Two hide the loading time, and more would only use memory.
const DEPTH: usize = 2;

/// The source of a loader's images: the image cache, with or without augmentation.
#[derive(Debug)]
pub enum Images {
    Cached(Cache),
    /// Images augmented for a training epoch.
    Augmented(Augmented),
}

/// An iterator over prefetched batches, like PyTorch's `DataLoader`. The time spent blocked in `next` is the
/// time that training waits for data. Dropping the loader stops its threads.
#[derive(Debug)]
pub struct Loader {
    /// The queue of prefetched batches; `None` only while the loader is being dropped.
    ready: Option<Receiver<Prefetched>>,
    thread: Option<JoinHandle<()>>,
    uploader: Option<Uploader>,
}

/// A batch in host memory, with its samples. For a GPU, it has not passed the [`Finisher`] yet.
type Prefetched = Result<(Vec<u32>, Batch), DataError>;
/// The samples of a batch, and its pixels and labels on their way to a GPU.
type Uploading = Result<(Vec<u32>, Upload, Upload), DataError>;

/// The part of loading that runs on the device: normalisation, and the augmentations that follow it.
#[derive(Debug)]
struct Finisher(Normaliser, Augmented);

impl Finisher {
    fn apply(&mut self, samples: &[u32], mut batch: Batch) -> Result<Batch, DataError> {
        batch.images = self.0.apply(&batch.images)?;
        self.1.finish(samples, batch)
    }
}

/// Copies each batch to a GPU during the step of the batch before it, like timm's `PrefetchLoader`.
#[derive(Debug)]
struct Uploader {
    gpu: usize,
    finisher: Finisher,
    coming: Option<Uploading>,
}

impl Uploader {
    fn next(&mut self, ready: &Receiver<Prefetched>) -> Option<Result<Batch, DataError>> {
        let begin = |prefetched: Prefetched| -> Uploading {
            let (samples, batch) = prefetched?;
            let pixels = Upload::begin(batch.images, self.gpu)?;
            Ok((samples, pixels, Upload::begin(batch.labels, self.gpu)?))
        };
        let coming = self.coming.take();
        let now = coming.or_else(|| ready.recv().ok().map(begin))?;
        let batch = now.and_then(|(samples, pixels, labels)| {
            let batch = Batch::new(pixels.join()?, labels.join()?);
            self.finisher.apply(&samples, batch)
        });
        // This follows the joins, or the step would wait for the next batch too.
        self.coming = ready.try_recv().ok().map(begin);
        Some(batch)
    }
}

impl Loader {
    /// Starts prefetching `batches`, each a list of manifest indices.
    ///
    /// # Errors
    /// Fails if the thread cannot be started or the device is out of memory. An out-of-range index is
    /// reported as the error of its batch, and ends the iteration.
    pub fn new(
        images: Images,
        labels: Labels,
        batches: Vec<Vec<u32>>,
        device: Device,
        kind: Kind,
    ) -> Result<Self, DataError> {
        let images = match images {
            Images::Cached(cache) => Augmented::new(cache, Augmentation::NONE, 0, 0),
            Images::Augmented(augmented) => augmented,
        };
        let preprocessing = images.cache().transform().preprocessing;
        let normaliser = Normaliser::new(preprocessing, images.size(), device, kind)?;
        let mut finisher = Some(Finisher(normaliser, images.clone()));
        let uploader = match device {
            Device::Cuda(gpu) => finisher.take().map(|finisher| Uploader {
                gpu,
                finisher,
                coming: None,
            }),
            _ => None,
        };
        let (sender, ready) = mpsc::sync_channel(DEPTH);
        let thread = thread::Builder::new()
            .name("loader".into())
            .spawn(move || {
                let loaded = images.load(&batches, device, |samples, pixels| {
                    let labels = labels.batch(samples, |sample| images.cache().is_bad(sample))?;
                    let mut batch = Batch::new(pixels, labels);
                    if let Some(finisher) = &mut finisher {
                        batch = finisher.apply(samples, batch)?;
                    }
                    // A send fails once the loader is dropped.
                    Ok(sender.send(Ok((samples.to_vec(), batch))).is_ok())
                });
                if let Err(error) = loaded {
                    let _ = sender.send(Err(error));
                }
            })
            .map_err(|error| DataError::Threads {
                threads: 1,
                reason: error.to_string(),
            })?;
        Ok(Self {
            ready: Some(ready),
            thread: Some(thread),
            uploader,
        })
    }
}

impl Iterator for Loader {
    type Item = Result<Batch, DataError>;

    fn next(&mut self) -> Option<Self::Item> {
        let ready = self.ready.as_ref()?;
        let next = match &mut self.uploader {
            Some(uploader) => uploader.next(ready),
            None => ready.recv().ok().map(|prefetched| Ok(prefetched?.1)),
        };
        // If the prefetching thread has panicked, raise that here, as `DataLoader` does with a worker's exception.
        if next.is_none()
            && let Err(panic) = self.thread.take()?.join()
        {
            std::panic::resume_unwind(panic);
        }
        next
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{IGNORE_INDEX, Transform};

    fn loader(batches: Vec<Vec<u32>>) -> Loader {
        let images = Images::Cached(crate::cache::tests::noise(4, 1, Transform::squash(2)));
        let labels = Labels::Classes([0, 1, 2, 3, 4].into());
        Loader::new(images, labels, batches, Device::Cpu, Kind::Float).unwrap()
    }

    #[test]
    fn keeps_the_order_allows_an_empty_batch_and_ends() {
        let mut loader = loader(vec![vec![3, 0], vec![], vec![1, 1, 2]]);
        for labels in [&[3, 0][..], &[], &[1, 1, 2]] {
            let batch = loader.next().unwrap().unwrap();
            assert_eq!(batch.images.size(), [labels.len() as i64, 3, 2, 2]);
            assert_eq!(Vec::<i64>::try_from(batch.labels).unwrap(), labels);
        }
        assert!(loader.next().is_none());
    }

    #[test]
    fn an_index_without_image_is_the_last_answer() {
        let mut loader = loader(vec![vec![0], vec![5], vec![1]]);
        assert!(loader.next().unwrap().is_ok());
        let error = loader.next().unwrap().unwrap_err().to_string();
        assert_eq!(error, "image index 5 is out of range: there are 5 images");
        assert!(loader.next().is_none());
    }

    #[test]
    fn an_image_that_cannot_be_decoded_has_the_ignored_label() {
        let batch = loader(vec![vec![1, 4, 2]]).next().unwrap().unwrap();
        let labels = Vec::<i64>::try_from(batch.labels).unwrap();
        assert_eq!(labels, [1, IGNORE_INDEX, 2]);
    }

    #[test]
    #[should_panic(expected = "out of memory")]
    fn a_panic_of_its_thread_reaches_the_consumer() {
        let mut loader = loader(vec![]);
        loader.thread = Some(thread::spawn(|| panic!("out of memory")));
        loader.next();
    }

    #[test]
    fn dropped_early_it_joins_its_thread() {
        let mut loader = loader(vec![vec![0]; 10_000]);
        assert!(loader.next().unwrap().is_ok());
        // Would hang here if the thread kept sending.
        drop(loader);
    }
}
