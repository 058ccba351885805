//! The wire contract of the system, generated from `trainer/v1/trainer.proto` by `make proto`, and the
//! things both ends must agree on beyond it: its version, its sizes, and how they prove to each
//! other who they are.

mod convert;

/// The generated messages, client and server of `trainer.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; the .proto file documents them"
)]
pub mod v1 {
    include!("trainer.v1.rs");
}

/// Raised with every change that an older peer would misread; checked in `Register`.
pub const PROTOCOL_VERSION: u32 = 11;

/// The largest message either side accepts, in bytes. What is said of each image of a run fits, but not its
/// path: lists of these are sent in parts.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// Files in a message that lists them: they fit, however long their paths are.
pub const FILES_IN_MESSAGE: usize = 15_000;

/// The most warnings in a `Scanned`.
pub const MAX_WARNINGS: usize = 16;

/// Bytes of one of them, at most.
pub const MAX_WARNING: usize = 1024;

/// Data bytes in one [`v1::Chunk`].
pub const CHUNK_BYTES: usize = 1 << 20;

/// The environment variable by which a launcher tells a worker its local rank.
pub const LOCAL_RANK_VARIABLE: &str = "FINETUNE_LOCAL_RANK";

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    #[test]
    fn the_generated_code_is_that_of_the_contract() {
        let digest = Sha256::digest(include_bytes!("../trainer/v1/trainer.proto"));
        let generated = include_str!("trainer.v1.sha256");
        assert_eq!(format!("{digest:x}"), generated, "run `make proto`");
    }
}
