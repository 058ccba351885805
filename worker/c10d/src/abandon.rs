//! Lets a caller give up on a call that blocks on the network, where libtorch offers no way to interrupt it.

use std::sync::mpsc::{RecvTimeoutError, SendError, sync_channel};
use std::time::Duration;

use crate::error::{Error, failed};

const POLL: Duration = Duration::from_millis(10);

/// Runs `call` on a thread of its own, and returns its result, or [`Error::Aborted`] once `is_cancelled`. An abandoned
/// thread ends at the timeout of `call`, or passes a late success to `discard`.
pub(crate) fn abandonable<T: Send + 'static>(
    operation: &'static str,
    is_cancelled: impl Fn() -> bool,
    call: impl FnOnce() -> Result<T, Error> + Send + 'static,
    discard: fn(T),
) -> Result<T, Error> {
    // Without a buffer, a result reaches either the caller or `discard`.
    let (sender, result) = sync_channel(0);
    let run = move || {
        if let Err(SendError(Ok(late))) = sender.send(call()) {
            discard(late);
        }
    };
    let thread = std::thread::Builder::new().name("rendezvous".to_owned());
    let spawned = thread.spawn(run);
    spawned.map_err(|error| failed(operation, error))?;
    loop {
        match result.recv_timeout(POLL) {
            Ok(result) => return result,
            Err(RecvTimeoutError::Timeout) if !is_cancelled() => {}
            Err(RecvTimeoutError::Timeout) => return Err(Error::Aborted { operation }),
            Err(RecvTimeoutError::Disconnected) => {
                return Err(failed(operation, "its thread panicked"));
            }
        }
    }
}
