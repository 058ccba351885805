//! Writes a training state to a temporary file while it arrives, and learns on the way all that its commit needs.

use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::Digest;

use crate::blob::Blob;
use crate::checkpoint_files::sound::finite_check;
use crate::pieces::{Pieces, in_pieces, sha256};

/// The number of pieces by which writing may be ahead of the SHA-256.
const AHEAD: usize = 4;

/// A training state that can be committed as a checkpoint.
#[derive(Debug)]
pub struct StagedState {
    pub blob: Blob,
    pub(super) sha256: Digest,
    /// The first tensor of the model that contains NaN or infinite values.
    pub(crate) not_finite: Option<String>,
    /// The time that it took to receive and write the state.
    pub(crate) duration: Duration,
}

impl StagedState {
    /// Is like [`Blob::stage`]. The SHA-256 is the slowest part, so another thread computes it.
    pub fn stage(root: &Path, pieces: &mut Pieces<'_>) -> Self {
        let started = Instant::now();
        let mut finite = finite_check();
        let (to_hash, unhashed) = sync_channel(AHEAD);
        let (blob, sha256) = std::thread::scope(|scope| {
            let hashing = scope.spawn(|| sha256(unhashed));
            let mut pieces = pieces.inspect(|piece| {
                // Sending fails only after a panic, which the join propagates.
                let _ = to_hash.send(piece.clone());
                finite.add(piece);
            });
            let blob = Blob::stage(root, &mut pieces);
            drop(to_hash);
            let sha256 = hashing.join();
            (blob, sha256.unwrap_or_else(|panic| resume_unwind(panic)))
        });
        Self {
            blob,
            sha256,
            not_finite: finite.finish(),
            duration: started.elapsed(),
        }
    }

    /// Stages a copy of the state in `file`.
    pub(crate) fn copy(root: &Path, file: impl Read) -> io::Result<Self> {
        in_pieces(file, |pieces| Self::stage(root, pieces))
    }
}
