//! Loads the images of several batches at once, and returns the batches in order, for training and for inference.
//!
//! ```text
//! feeder ─ files ─▶ readers ─ bytes ─▶ decoders ─ images ─▶ the calling thread
//!    └──────── cached pixels ─────────────▲
//! ```
//!
//! Images pass through one by one, and only readers wait for storage, so a slow file delays no other. The feeder
//! bounds the memory: it stops at a number of unfinished batches, and at a number of undecoded bytes.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::thread::{self, Scope};

use super::DataError;

/// The minimum number of prefetched batches, like `prefetch_factor` of a `DataLoader`.
pub const BATCHES_AHEAD: usize = 2;
/// The concurrent reads per decoding thread, and in all. At 10 ms per read, each gives 100 files per second.
const READERS_PER_THREAD: usize = 16;
const MAX_READERS: usize = 128;
/// The bytes per decoding thread of the files that are read ahead. Two files per thread are always allowed.
const FILE_BYTES_PER_THREAD: u64 = 32 << 20;

/// The next thing to do for an image.
pub enum Work<F, D> {
    /// Read a file of this many bytes.
    Read(F, u64),
    /// Decode what needs no reader.
    Decode(D),
}

/// The stages of the pipeline, and its size.
pub struct Pipeline<'a, F, D, T> {
    /// The number of decoding threads.
    pub threads: usize,
    /// The least number of concurrent reads, for storage with a long latency.
    pub min_readers: usize,
    /// The number of batches that are loaded beyond the one that the caller waits for.
    pub ahead: usize,
    /// Reads a file, on a reader.
    pub read: &'a (dyn Fn(F) -> D + Sync),
    /// Makes an image of it, on a decoder.
    pub decode: &'a (dyn Fn(D) -> T + Sync),
}

/// An image's position in its batch, and the image or the panic of a stage.
type Done<T> = (usize, thread::Result<T>);
type Loaded<'a, T> = dyn Iterator<Item = Result<Vec<T>, DataError>> + 'a;

/// Accompanies an image through the stages.
struct Ticket<T> {
    position: usize,
    batch: Sender<Done<T>>,
    _file: Option<Lease>,
}

/// Gives the bytes of a file back to the [`Budget`] when it is dropped.
struct Lease(u64, Sender<u64>);

impl Drop for Lease {
    fn drop(&mut self) {
        let _ = self.1.send(self.0);
    }
}

/// Counts the files that are not yet decoded.
struct Budget {
    files: usize,
    bytes: u64,
    returned: (Sender<u64>, Receiver<u64>),
}

impl Budget {
    /// Waits until there is room for a file of `bytes`.
    fn lease(&mut self, bytes: u64, threads: usize) -> Lease {
        self.files += 1;
        self.bytes += bytes;
        while self.files > 2 * threads && self.bytes > FILE_BYTES_PER_THREAD * threads as u64 {
            self.bytes -= self.returned.1.recv().unwrap_or(0);
            self.files -= 1;
        }
        Lease(bytes, self.returned.0.clone())
    }
}

/// The jobs that the threads of a stage share.
struct Queue<'a, J>(Mutex<Receiver<J>>, &'a AtomicBool);

impl<J> Queue<'_, J> {
    /// Waits for a job. Once the pipeline is stopped, it discards them.
    fn next(&self) -> Option<J> {
        let jobs = self.0.lock().ok()?;
        jobs.iter().find(|_| !self.1.load(Ordering::Relaxed))
    }
}

impl<F: Send, D: Send, T: Send> Pipeline<'_, F, D, T> {
    /// Passes the loaded `batches` to `consume`, up to the first error. When that returns, the reads in progress
    /// are awaited, and all other work is dropped.
    ///
    /// # Errors
    /// Returns the error of `consume`, and fails if a thread cannot be started.
    pub fn run<R>(
        &self,
        batches: impl Iterator<Item = Result<Vec<Work<F, D>>, DataError>> + Send,
        consume: impl FnOnce(&mut Loaded<'_, T>) -> Result<R, DataError>,
    ) -> Result<R, DataError> {
        let stopped = AtomicBool::new(false);
        let (to_read, unread) = channel::<(Ticket<T>, F)>();
        let (to_decode, undecoded) = channel::<(Ticket<T>, thread::Result<D>)>();
        let unread = &Queue(unread.into(), &stopped);
        let undecoded = Queue(undecoded.into(), &stopped);
        let decoder = || {
            while let Some((ticket, data)) = undecoded.next() {
                let image = data.and_then(|data| caught(self.decode, data));
                let _ = ticket.batch.send((ticket.position, image));
            }
        };
        thread::scope(|scope| {
            let after_reading = to_decode.clone();
            let reader = move || {
                while let Some((ticket, file)) = unread.next() {
                    let _ = after_reading.send((ticket, caught(self.read, file)));
                }
            };
            let mut readers =
                0..(READERS_PER_THREAD * self.threads).clamp(self.min_readers, MAX_READERS);
            let mut budget = Budget {
                files: 0,
                bytes: 0,
                returned: channel(),
            };
            let mut start = move |images: Vec<Work<F, D>>| {
                let (batch, done) = channel();
                for (position, work) in images.into_iter().enumerate() {
                    let ticket = |_file| Ticket {
                        position,
                        batch: batch.clone(),
                        _file,
                    };
                    match work {
                        Work::Decode(data) => drop(to_decode.send((ticket(None), Ok(data)))),
                        Work::Read(file, bytes) => {
                            // Cached images need no reader, so readers start on demand.
                            if readers.next().is_some() {
                                self.spawn(scope, "read", reader.clone())?;
                            }
                            let lease = budget.lease(bytes, self.threads);
                            let _ = to_read.send((ticket(Some(lease)), file));
                        }
                    }
                }
                Ok(done)
            };
            (0..self.threads).try_for_each(|_| self.spawn(scope, "decode", decoder))?;
            let (to_collect, started) = sync_channel(self.ahead.saturating_sub(1));
            self.spawn(scope, "feed", move || {
                for batch in batches {
                    let batch = batch.and_then(&mut start);
                    let failed = batch.is_err();
                    if to_collect.send(batch).is_err() || failed {
                        return;
                    }
                }
            })?;
            let result = consume(&mut started.into_iter().map(|batch| batch.map(in_order)));
            stopped.store(true, Ordering::Relaxed);
            result
        })
    }

    fn spawn<'s>(
        &self,
        scope: &'s Scope<'s, '_>,
        name: &str,
        work: impl FnOnce() + Send + 's,
    ) -> Result<(), DataError> {
        let spawned = thread::Builder::new()
            .name(name.into())
            .spawn_scoped(scope, work);
        spawned.map(drop).map_err(|error| DataError::Threads {
            threads: self.threads,
            reason: error.to_string(),
        })
    }
}

fn caught<A, B>(stage: impl Fn(A) -> B, input: A) -> thread::Result<B> {
    catch_unwind(AssertUnwindSafe(|| stage(input)))
}

/// Waits for all images of a batch.
fn in_order<T>(batch: Receiver<Done<T>>) -> Vec<T> {
    let mut images = Vec::from_iter(batch);
    images.sort_unstable_by_key(|(position, _)| *position);
    let image = |(_, image): Done<T>| image.unwrap_or_else(|panic| resume_unwind(panic));
    images.into_iter().map(image).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::SeqCst;

    use super::*;

    /// Takes ten batches of eight numbers from an endless supply of files of `bytes`, with one decoding thread,
    /// and checks their order and how far the pipeline runs ahead.
    fn load(bytes: u64, read: impl Fn(u32) + Sync, decode: impl Fn(u32) + Sync) {
        let pipeline = Pipeline {
            threads: 1,
            min_readers: 1,
            ahead: 3,
            read: &|file| {
                read(file);
                file
            },
            decode: &|file| {
                decode(file);
                file
            },
        };
        let (files, newest) = (|batch: u32| 8 * batch..8 * batch + 8, AtomicU32::new(0));
        let batches = (0..).map(|batch| {
            newest.store(batch, SeqCst);
            Ok(files(batch).map(|file| Work::Read(file, bytes)).collect())
        });
        let taken = pipeline.run(batches, |loaded| {
            for batch in 0..10 {
                assert_eq!(loaded.next().unwrap()?, Vec::from_iter(files(batch)));
                assert!(newest.load(SeqCst) <= batch + 3);
            }
            Ok(())
        });
        taken.unwrap();
    }

    fn meet(barrier: &Barrier, condition: bool) {
        if condition {
            barrier.wait();
        }
    }

    #[test]
    fn all_other_images_of_four_batches_are_decoded_while_the_first_file_hangs() {
        let (both, decoded) = (Barrier::new(2), AtomicU32::new(1));
        let decode = |_| meet(&both, decoded.fetch_add(1, SeqCst) == 31);
        load(1, |file| meet(&both, file == 0), decode);
    }

    #[test]
    fn one_decoding_thread_has_sixteen_reads_in_progress() {
        let all = Barrier::new(16);
        load(1, |file| meet(&all, file < 16), drop);
    }

    #[test]
    fn large_files_are_read_only_as_others_are_decoded() {
        for (bytes, most) in [(FILE_BYTES_PER_THREAD / 4, 4), (1 << 40, 2)] {
            let decoded = AtomicU32::new(0);
            let read = |file| assert!(file < decoded.load(SeqCst) + most);
            load(bytes, read, |_| _ = decoded.fetch_add(1, SeqCst));
        }
    }

    #[test]
    #[should_panic(expected = "a fault")]
    fn a_panic_reaches_the_caller_and_leaves_no_thread_waiting() {
        load(1 << 40, drop, |file| assert!(file != 11, "a fault"));
    }
}
