//! Reads and hashes a large file in pieces.

use std::io::{self, Read};

use aws_lc_rs::digest::{Context, Digest, SHA256};
use prost::bytes::Bytes;

/// The number of bytes that are read from a stored state at a time.
const PIECE_BYTES: u64 = 1 << 20;

/// The contents of a file, in order.
pub(crate) type Pieces<'a> = dyn Iterator<Item = Bytes> + 'a;

/// On processors without SHA instructions, AWS-LC is faster than the `sha2` crate.
pub(crate) fn sha256(pieces: impl IntoIterator<Item = Bytes>) -> Digest {
    let mut context = Context::new(&SHA256);
    for piece in pieces {
        context.update(&piece);
    }
    context.finish()
}

/// Returns what `consume` makes of the contents of `file`, unless a read error has ended its pieces.
pub(crate) fn in_pieces<T>(
    mut file: impl Read,
    consume: impl FnOnce(&mut Pieces<'_>) -> T,
) -> io::Result<T> {
    let mut read = Ok(0);
    let result = consume(&mut std::iter::from_fn(|| {
        let mut piece = Vec::with_capacity(PIECE_BYTES as usize);
        read = file.by_ref().take(PIECE_BYTES).read_to_end(&mut piece);
        matches!(read, Ok(1..)).then(|| piece.into())
    }));
    read.map(|_| result)
}
