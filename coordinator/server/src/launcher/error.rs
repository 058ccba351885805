//! Errors in starting a worker process.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error(
        "the worker program {path} does not exist or is not executable; build it with `cargo build --release` or name another with --worker-binary"
    )]
    NoBinary { path: PathBuf },
    #[error("--device cuda needs a GPU, but none is visible; use --device cpu")]
    NoGpu,
    #[error("cannot create the worker log {path}: {source}")]
    Log {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot start {path}: {source}")]
    Spawn {
        path: PathBuf,
        source: std::io::Error,
    },
}
