//! Tracks the evaluation of the best weights on the test set after training.

use std::collections::BTreeMap;

use crate::event::{Confusion, TestFigures};
use crate::shard::Chunk;

/// The chunks of the test set, and the results of the chunks evaluated so far.
#[derive(Debug)]
pub(crate) struct TestSet {
    chunks: Vec<Chunk>,
    /// The summed loss, and the numbers of correct and of evaluated samples, by chunk index.
    sums: BTreeMap<u32, (f64, u64, u64)>,
}

impl TestSet {
    pub(crate) fn new(chunks: Vec<Chunk>) -> Self {
        Self {
            chunks,
            sums: BTreeMap::new(),
        }
    }

    pub(crate) fn left(&self) -> Vec<Chunk> {
        let left = self.chunks.iter();
        left.filter(|chunk| !self.sums.contains_key(&chunk.index))
            .cloned()
            .collect()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.sums.len() == self.chunks.len()
    }

    pub(crate) fn samples(&self) -> u64 {
        let chunks = self.chunks.iter();
        chunks.map(|chunk| chunk.samples.len() as u64).sum()
    }

    pub(crate) fn samples_of(&self, chunk: u32) -> Option<&[u32]> {
        let mut chunks = self.chunks.iter();
        let chunk = chunks.find(|of| of.index == chunk)?;
        Some(&chunk.samples)
    }

    /// Records the result of a chunk. Returns whether that chunk had no result yet.
    pub(crate) fn add(&mut self, chunk: u32, loss_sum: f64, judged: &Confusion) -> bool {
        let sums = (loss_sum, judged.correct(), judged.samples());
        self.sums.insert(chunk, sums).is_none()
    }

    /// Returns the test metrics for the weights of `epoch`, or `None` until all chunks are evaluated.
    pub(crate) fn figures(&self, epoch: u32) -> Option<TestFigures> {
        let sums = || self.sums.values();
        let samples: u64 = sums().map(|(.., samples)| samples).sum();
        let correct: u64 = sums().map(|(_, correct, _)| correct).sum();
        (self.is_complete() && samples > 0).then(|| TestFigures {
            epoch,
            // Summed in chunk order, so that the result does not depend on which worker evaluated which
            // chunk.
            loss: sums().map(|(loss, ..)| loss).sum::<f64>() / samples as f64,
            accuracy: correct as f64 / samples as f64,
            samples,
        })
    }
}
