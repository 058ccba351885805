//! Errors in starting a worker process.

use std::path::PathBuf;

use coordinator_core::words::count;

#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error(
        "the worker program {path} does not exist or is not executable; build it with `cargo build --release` or name another with --worker-binary"
    )]
    NoBinary { path: PathBuf },
    #[error(
        "{} but {} visible; use {}--device cpu",
        need(*.workers),
        are_visible(*.gpus),
        if *.gpus == 0 { "" } else { "fewer --workers, or " }
    )]
    TooFewGpus { workers: usize, gpus: usize },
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

/// Formats a phrase such as `1 worker needs 1 GPU` or `2 workers need 2 GPUs`.
pub(super) fn need(workers: usize) -> String {
    let need = if workers == 1 { "needs" } else { "need" };
    format!(
        "{} {need} {}",
        count(workers, "worker"),
        count(workers, "GPU")
    )
}

/// Formats a GPU count with its verb (`none is`, `1 is`, `2 are`), to be followed by "visible".
pub(super) fn are_visible(count: usize) -> String {
    match count {
        0 => "none is".to_owned(),
        1 => "1 is".to_owned(),
        many => format!("{many} are"),
    }
}
