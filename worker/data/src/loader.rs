//! The prefetching data loader: background threads read, decode and augment batches while the training thread
//! computes. The caller determines their order; nothing is shuffled here.
//!
//! For a GPU, those threads end at pinned memory. Only the training thread queues work on the device, so that
//! nothing interferes with the capture of a CUDA graph.

use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};

use cuda::Upload;
use tch::{Device, Kind};

use super::finisher::{Finisher, RawBatch};
use super::{Augmented, Batch, DataError, Labels};

/// The number of prefetched batches. Two hide the loading time, and more would only use memory.
const DEPTH: usize = 2;

/// An iterator over prefetched batches, like PyTorch's `DataLoader`. The time spent blocked in `next` is the
/// time that training waits for data. Dropping the loader stops its threads.
#[derive(Debug)]
pub struct Loader {
    /// The queue of prefetched batches; `None` only while the loader is being dropped.
    queue: Option<Queue>,
    thread: Option<JoinHandle<()>>,
}

type Prefetched<T> = Receiver<Result<T, DataError>>;

#[derive(Debug)]
enum Queue {
    /// For a CPU, the loader's thread finishes the batches too.
    Cpu(Prefetched<Batch>),
    Gpu(Box<Uploader>),
}

/// Copies each batch to a GPU during the step of the batch before it, like timm's `PrefetchLoader`.
#[derive(Debug)]
struct Uploader {
    gpu: usize,
    pinned: Prefetched<RawBatch>,
    coming: Option<Result<RawBatch<Upload>, DataError>>,
    finisher: Finisher,
}

impl Uploader {
    fn next(&mut self) -> Option<Result<Batch, DataError>> {
        let begin = |pinned: Result<RawBatch, DataError>| {
            Ok(pinned?.try_map(|tensor| Upload::begin(tensor, self.gpu))?)
        };
        let coming = self.coming.take();
        let now = coming.or_else(|| self.pinned.recv().ok().map(begin))?;
        let batch = now.and_then(|uploads| self.finisher.apply(uploads.try_map(Upload::join)?));
        // This follows the joins, or the step would wait for the next batch too.
        self.coming = self.pinned.try_recv().ok().map(begin);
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
        images: Augmented,
        labels: Labels,
        batches: Vec<Vec<u32>>,
        device: Device,
        kind: Kind,
    ) -> Result<Self, DataError> {
        let mut finisher = Finisher::new(images.clone(), device, kind)?;
        let (queue, thread) = if let Device::Cuda(gpu) = device {
            let (pinned, thread) = prefetch(images, labels, batches, device, Ok)?;
            let uploader = Uploader {
                gpu,
                pinned,
                coming: None,
                finisher,
            };
            (Queue::Gpu(Box::new(uploader)), thread)
        } else {
            let (finished, thread) = prefetch(images, labels, batches, device, move |raw| {
                finisher.apply(raw)
            })?;
            (Queue::Cpu(finished), thread)
        };
        Ok(Self {
            queue: Some(queue),
            thread: Some(thread),
        })
    }
}

/// Starts a thread that loads `batches`, and queues what `then` makes of each.
fn prefetch<T: Send + 'static>(
    images: Augmented,
    labels: Labels,
    batches: Vec<Vec<u32>>,
    device: Device,
    mut then: impl FnMut(RawBatch) -> Result<T, DataError> + Send + 'static,
) -> Result<(Prefetched<T>, JoinHandle<()>), DataError> {
    let (sender, queue) = mpsc::sync_channel(DEPTH);
    let load = move || {
        let loaded = images.load(&batches, device, |samples, pixels| {
            let raw = RawBatch {
                samples: samples.to_vec(),
                pixels,
                rows: None,
                labels: labels.batch(samples, |sample| images.cache().is_bad(sample))?,
                warps: images.warps(samples)?,
            };
            // A send fails once the loader is dropped.
            Ok(sender.send(Ok(then(raw)?)).is_ok())
        });
        if let Err(error) = loaded {
            let _ = sender.send(Err(error));
        }
    };
    let thread = thread::Builder::new().name("loader".into()).spawn(load);
    let thread = thread.map_err(|error| DataError::Threads {
        threads: 1,
        reason: error.to_string(),
    })?;
    Ok((queue, thread))
}

impl Iterator for Loader {
    type Item = Result<Batch, DataError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = match self.queue.as_mut()? {
            Queue::Cpu(finished) => finished.recv().ok(),
            Queue::Gpu(uploader) => uploader.next(),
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
        self.queue = None;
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
        let images = Augmented::plain(crate::cache::tests::noise(4, 1, Transform::squash(2)));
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
