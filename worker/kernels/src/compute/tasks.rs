//! Divides work into tasks, and runs them on libtorch's threads.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::threads;

/// Runs `body` for each task below `count`. Each thread that gets a task calls `memory` once for its scratch memory.
///
/// A thread first takes its own range of tasks, whose input it probably wrote and still has in its cache, and then helps
/// slower threads. The result of a task must therefore not depend on the thread.
pub(super) fn each<M>(
    count: usize,
    memory: impl Fn() -> M + Sync,
    body: impl Fn(&mut M, usize) + Sync,
) {
    share_out(count, &|tasks| {
        let mut own = None;
        for task in tasks {
            body(own.get_or_insert_with(&memory), task);
        }
    });
}

/// Runs `body` for each item and its index. Items are typically disjoint parts of an output.
pub(super) fn each_item<T: Send>(items: impl Iterator<Item = T>, body: impl Fn(usize, T) + Sync) {
    let items = Vec::from_iter(items.map(|item| Mutex::new(Some(item))));
    share_out(items.len(), &|tasks| {
        for task in tasks {
            let item = lock(&items[task]).take();
            item.into_iter().for_each(|item| body(task, item));
        }
    });
}

fn share_out(count: usize, work: &(dyn Fn(&mut dyn Iterator<Item = usize>) + Sync)) {
    let threads = threads::count();
    if threads == 1 || count <= 1 {
        return work(&mut (0..count));
    }
    let queues = (0..threads).map(|thread| Mutex::new(share(count, threads, thread)));
    let queues = Vec::from_iter(queues);
    threads::run(threads, &|thread| {
        let own = std::iter::from_fn(|| lock(&queues[thread]).next());
        let others = queues[thread + 1..].iter().chain(&queues[..thread]);
        let stolen = others.flat_map(|queue| std::iter::from_fn(|| lock(queue).next_back()));
        work(&mut own.chain(stolen));
    });
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns one of `parts` consecutive ranges of about equal length that cover `0..total`.
pub(super) fn share(total: usize, parts: usize, part: usize) -> Range<usize> {
    total * part / parts..total * (part + 1) / parts
}

/// Cuts a range into pieces of `length`, of which the last may be shorter.
pub(super) fn pieces(
    range: Range<usize>,
    length: usize,
) -> impl Iterator<Item = Range<usize>> + Clone {
    let end = range.end;
    (range.step_by(length)).map(move |start| start..end.min(start + length))
}

/// One side of a matrix, divided into blocks of whole units.
#[derive(Clone, Copy)]
pub(super) struct Side {
    length: usize,
    unit: usize,
    pub(super) blocks: usize,
}

impl Side {
    /// Divides `length` into blocks of about equal size, which are at most `most`, rounded up to a `unit`.
    pub(super) fn new(length: usize, unit: usize, most: usize) -> Self {
        Self {
            length,
            unit,
            blocks: length.div_ceil(most.next_multiple_of(unit)),
        }
    }

    pub(super) fn block(self, index: usize) -> Range<usize> {
        let units = share(self.length.div_ceil(self.unit), self.blocks, index);
        units.start * self.unit..self.length.min(units.end * self.unit)
    }

    /// Returns the length of the largest block, in whole units.
    pub(super) fn most(self) -> usize {
        self.length.div_ceil(self.unit * self.blocks.max(1)) * self.unit
    }

    /// Divides the longer of two sides further, until `repeats` times all their blocks give the threads about equal
    /// shares.
    pub(super) fn balance(mut sides: [Self; 2], repeats: usize) -> [Self; 2] {
        const SHORTEST: usize = 24;
        let threads = threads::count();
        loop {
            let tasks = repeats * sides[0].blocks * sides[1].blocks;
            let divided = |side: &Self| match side.blocks < side.length.div_ceil(side.unit) {
                true => side.length / (side.blocks + 1),
                false => 0,
            };
            let longer = usize::from(divided(&sides[1]) >= divided(&sides[0]));
            let is_even = tasks.is_multiple_of(threads) || tasks >= 8 * threads;
            if is_even || divided(&sides[longer]) < SHORTEST {
                return sides;
            }
            sides[longer].blocks += 1;
        }
    }
}

/// Writes the sum of the parts, which begin `stride` floats apart, adding them in their order.
pub(super) fn add_parts(parts: &[f32], stride: usize, to: &mut [f32]) {
    const CHUNK: usize = 4096;
    each_item(to.chunks_mut(CHUNK), |chunk, sums| {
        sums.fill(0.0);
        for part in parts.chunks(stride) {
            for (sum, term) in sums.iter_mut().zip(&part[chunk * CHUNK..]) {
                *sum += term;
            }
        }
    });
}
