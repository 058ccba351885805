//! Tracks the evaluation of the best weights on the test set after training: which worker has which chunks, and the
//! results so far.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::{Confusion, TestFigures, WorkerId};
use crate::run::Now;
use crate::shard::Chunk;

#[derive(Debug)]
pub(crate) struct TestSet {
    chunks: Vec<Chunk>,
    /// The summed loss, and the numbers of correct and of evaluated samples, by chunk index.
    sums: BTreeMap<u32, (f64, u64, u64)>,
    shares: BTreeMap<WorkerId, Share>,
    /// The workers that failed to evaluate their chunks of the test set. They are assigned no further chunks.
    failed: BTreeSet<WorkerId>,
}

/// The chunks of the test set that are assigned to one worker.
#[derive(Debug, Default)]
struct Share {
    /// The indices of the chunks that have no result yet.
    chunks: BTreeSet<u32>,
    /// The time by which the next result has to arrive.
    deadline: Now,
    /// The number of `Finish` messages with test chunks that the worker has not answered. It gets a further one
    /// each time that it is assigned the chunks of a worker that was lost or has failed.
    requests: u32,
}

impl TestSet {
    pub(crate) fn new(chunks: Vec<Chunk>) -> Self {
        Self {
            chunks,
            sums: BTreeMap::new(),
            shares: BTreeMap::new(),
            failed: BTreeSet::new(),
        }
    }

    /// Distributes the chunks that have neither a result nor a worker among `workers`, round-robin. Returns the
    /// request to send to each worker that got any.
    pub(crate) fn distribute(
        &mut self,
        workers: &BTreeSet<WorkerId>,
        deadline: Now,
    ) -> BTreeMap<WorkerId, Vec<Chunk>> {
        let shared = self.shares.values().flat_map(|share| &share.chunks);
        let taken: BTreeSet<&u32> = shared.chain(self.sums.keys()).collect();
        let open = self
            .chunks
            .iter()
            .filter(|chunk| !taken.contains(&chunk.index));
        let mut requests: BTreeMap<WorkerId, Vec<Chunk>> = BTreeMap::new();
        for (chunk, worker) in open.zip(workers.difference(&self.failed).cycle()) {
            requests.entry(*worker).or_default().push(chunk.clone());
        }
        for (worker, chunks) in &requests {
            let share = self.shares.entry(*worker).or_default();
            share.chunks.extend(chunks.iter().map(|chunk| chunk.index));
            share.deadline = deadline;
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

    /// Returns the earliest deadline for a result, and its worker.
    pub(crate) fn next_deadline(&self) -> Option<(Now, WorkerId)> {
        let busy = self
            .shares
            .iter()
            .filter(|(_, share)| !share.chunks.is_empty());
        busy.map(|(worker, share)| (share.deadline, *worker)).min()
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

    /// Records the result of one of the chunks of `worker`, and sets the `deadline` for its next.
    pub(crate) fn add(
        &mut self,
        worker: WorkerId,
        chunk: u32,
        loss_sum: f64,
        judged: &Confusion,
        deadline: Now,
    ) {
        self.sums
            .insert(chunk, (loss_sum, judged.correct(), judged.samples()));
        if let Some(share) = self.shares.get_mut(&worker) {
            share.chunks.remove(&chunk);
            share.deadline = deadline;
        }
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
