//! Lets the training thread wait for the GPU while another thread reads files.

use std::panic::resume_unwind;
use std::thread;

use worker_control::TrainError;

use crate::trainer::failure::environment;

/// Runs `background` on a thread of this `name` while the calling thread runs `foreground`, and waits for both.
pub(crate) fn side_by_side<A: Send, B>(
    name: &str,
    background: impl FnOnce() -> A + Send,
    foreground: impl FnOnce() -> B,
) -> Result<(A, B), TrainError> {
    thread::scope(|scope| {
        let other = (thread::Builder::new().name(name.into()))
            .spawn_scoped(scope, background)
            .map_err(|error| environment(format!("cannot start a thread: {error}")))?;
        let own = foreground();
        let other = other.join().unwrap_or_else(|panic| resume_unwind(panic));
        Ok((other, own))
    })
}
