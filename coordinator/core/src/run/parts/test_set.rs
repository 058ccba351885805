//! Tracks the evaluation of the best weights on the test set after training: which worker has which chunks, and the
//! results so far.

use std::collections::{BTreeMap, BTreeSet};

use scoring::{Evaluator, Metric};

use crate::event::{TestFigures, ValidationSum, WorkerId};
use crate::shard::Chunk;
use crate::split::Pair;

#[derive(Debug, Default)]
pub(crate) struct TestSet {
    chunks: Vec<Chunk>,
    /// The results, by chunk index.
    sums: BTreeMap<u32, ValidationSum>,
    shares: BTreeMap<WorkerId, Share>,
    /// The workers that failed to evaluate their chunks of the test set.
    failed: BTreeSet<WorkerId>,
}

/// The chunks of the test set that are assigned to one worker.
#[derive(Debug, Default)]
struct Share {
    /// The indices of the chunks that have no result yet.
    chunks: BTreeSet<u32>,
    /// The number of `Finish` messages with test chunks that the worker has not answered. It gets a further one
    /// each time that it is assigned the chunks of a worker that was lost or has failed.
    requests: u32,
}

impl TestSet {
    pub(crate) fn new(chunks: Vec<Chunk>) -> Self {
        Self {
            chunks,
            ..Self::default()
        }
    }

    /// Distributes the chunks that have neither a result nor a worker among `workers`, round-robin. Returns the
    /// request to send to each worker that got any.
    pub(crate) fn distribute(
        &mut self,
        workers: &BTreeSet<WorkerId>,
    ) -> BTreeMap<WorkerId, Vec<Chunk>> {
        let assigned: usize = self.shares.values().map(|share| share.chunks.len()).sum();
        if assigned + self.sums.len() == self.chunks.len() {
            return BTreeMap::new();
        }
        let shared = self.shares.values().flat_map(|share| &share.chunks);
        let taken: BTreeSet<&u32> = shared.chain(self.sums.keys()).collect();
        let open = self
            .chunks
            .iter()
            .filter(|chunk| !taken.contains(&chunk.index));
        let mut requests: BTreeMap<WorkerId, Vec<Chunk>> = BTreeMap::new();
        for (chunk, worker) in open.zip(workers.iter().cycle()) {
            requests.entry(*worker).or_default().push(chunk.clone());
        }
        for (worker, chunks) in &requests {
            let share = self.shares.entry(*worker).or_default();
            share.chunks.extend(chunks.iter().map(|chunk| chunk.index));
            share.requests += 1;
        }
        requests
    }

    /// Records that `worker` has answered a request. If that was its last and chunks remain, it has failed.
    pub(crate) fn answered(&mut self, worker: WorkerId) {
        let Some(share) = self.shares.get_mut(&worker) else {
            return;
        };
        share.requests -= 1;
        if share.requests == 0 {
            if !share.chunks.is_empty() {
                self.failed.insert(worker);
            }
            self.release(worker);
        }
    }

    /// Takes back the chunks of `worker`.
    pub(crate) fn release(&mut self, worker: WorkerId) {
        self.shares.remove(&worker);
    }

    /// Returns whether `worker` has yet to answer a request.
    pub(crate) fn awaits(&self, worker: WorkerId) -> bool {
        self.shares.contains_key(&worker)
    }

    pub(crate) fn has_failed(&self, worker: WorkerId) -> bool {
        self.failed.contains(&worker)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.sums.len() == self.chunks.len()
    }

    pub(crate) fn samples(&self) -> u64 {
        let chunks = self.chunks.iter();
        chunks.map(|chunk| chunk.samples.len() as u64).sum()
    }

    /// Returns the samples of a chunk, if `worker` is to evaluate it.
    pub(crate) fn samples_of(&self, worker: WorkerId, chunk: u32) -> Option<&[u32]> {
        self.shares.get(&worker)?.chunks.get(&chunk)?;
        Some(&self.chunks.get(chunk as usize)?.samples)
    }

    /// Records the result of one of the chunks of `worker`.
    pub(crate) fn add(&mut self, worker: WorkerId, sum: ValidationSum) {
        let chunk = sum.chunk;
        self.sums.insert(chunk, sum);
        if let Some(share) = self.shares.get_mut(&worker) {
            share.chunks.remove(&chunk);
        }
    }

    /// Returns the test metrics for the weights of `epoch`, or `None` until all chunks are evaluated.
    pub(crate) fn figures(
        &self,
        epoch: u32,
        temperature: f64,
        evaluator: &Evaluator<'_>,
        duplicates: &[Pair],
    ) -> Option<TestFigures> {
        if !self.is_complete() {
            return None;
        }
        let samples = self.chunks.iter().map(|chunk| &chunk.samples[..]);
        let (loss, mut evaluation) = evaluator.test(
            &Vec::from_iter(samples.zip(self.sums.values())),
            duplicates,
            temperature,
        );
        // The format of a test result has no top-5 accuracy.
        evaluation.metrics.remove(&Metric::Top5Accuracy);
        (evaluation.samples > 0).then(|| TestFigures {
            epoch,
            loss,
            scores: evaluation.scores(),
            samples: evaluation.samples,
            evaluation: Some(evaluation),
        })
    }
}
