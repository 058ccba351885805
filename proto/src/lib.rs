//! The gRPC contract, generated from `trainer/v1/trainer.proto`, and the constants that the
//! coordinator and the workers must agree on, such as the protocol version and the size limits.

mod convert;

/// The generated messages, client and server of `trainer.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; the .proto file documents them"
)]
pub mod v1 {
    tonic::include_proto!("trainer.v1");
}

/// The protocol version, checked in `Register`. Increase it with every change that an older peer would
/// misread.
pub const PROTOCOL_VERSION: u32 = 30;

/// The maximum message size that either side accepts, in bytes. Per-image values of a whole data set fit into
/// one message, but paths do not, so file lists are sent in parts.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The maximum number of files in one message of a file list.
const FILES_IN_MESSAGE: usize = 15_000;

/// The maximum number of warnings in a `Scanned` message.
pub const MAX_WARNINGS: usize = 16;

/// The maximum length of one warning in a `Scanned` message, in bytes.
pub const MAX_WARNING: usize = 1024;

/// The maximum number of data bytes in one [`v1::Chunk`].
pub const CHUNK_BYTES: usize = 1 << 20;

/// The environment variable by which a launcher tells a worker its local rank.
pub const LOCAL_RANK_VARIABLE: &str = "FINETUNE_LOCAL_RANK";

/// The key of the metadata in which a worker names its run.
pub const RUN_HEADER: &str = "finetune-run";

/// Converts as many files as fit into one message, starting at index `first`.
pub fn file_entries(files: &[protocol::DataFile], first: usize) -> Vec<v1::FileEntry> {
    let mut bytes = 0;
    // A target takes at most 8 bytes. The limit leaves room for one more file, and for the class names.
    let has_room = |file: &&protocol::DataFile| {
        let before = bytes;
        bytes += file.path.len() + 8 * file.targets.iter().len();
        before < MAX_MESSAGE_BYTES / 2
    };
    let files = files
        .iter()
        .skip(first)
        .take(FILES_IN_MESSAGE)
        .take_while(has_room);
    files.cloned().map(Into::into).collect()
}
