//! Measures the throughput of a trial.

use std::time::Instant;

/// A count of images over time. It leaves out the first batch, in which a device loads its kernels, unless that is
/// the only one.
pub(super) struct Throughput {
    since: Instant,
    /// The sizes of the batches so far.
    batches: Vec<usize>,
    first_seconds: f64,
}

impl Throughput {
    pub(super) fn start() -> Self {
        Self {
            since: Instant::now(),
            batches: Vec::new(),
            first_seconds: 0.0,
        }
    }

    pub(super) fn add(&mut self, images: usize) {
        if self.batches.is_empty() {
            self.first_seconds = self.since.elapsed().as_secs_f64();
            self.since = Instant::now();
        }
        self.batches.push(images);
    }

    pub(super) fn images_per_second(&self) -> f64 {
        let (images, seconds) = match &self.batches[..] {
            [_, later @ ..] if !later.is_empty() => (later, self.since.elapsed().as_secs_f64()),
            only => (only, self.first_seconds),
        };
        super::rounded(images.iter().sum::<usize>() as f64 / seconds.max(1e-9))
    }
}
