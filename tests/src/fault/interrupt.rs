//! Handles Ctrl-C and SIGTERM by ending every wait, so that processes and namespaces are cleaned up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::within;

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Starts a thread that watches for SIGINT and SIGTERM.
pub fn watch() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    std::thread::spawn(move || {
        runtime.block_on(async {
            let signals = (
                signal(SignalKind::interrupt()),
                signal(SignalKind::terminate()),
            );
            if let (Ok(mut interrupt), Ok(mut terminate)) = signals {
                tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
                eprintln!("interrupted: ending what was started");
                INTERRUPTED.store(true, Ordering::Relaxed);
                // Keep the handlers installed, so that a second signal does not cut the cleanup short.
                std::future::pending::<()>().await;
            }
        });
    });
    Ok(())
}

/// Whether SIGINT or SIGTERM has been received.
pub fn interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Sleeps for `time`, or until an interruption.
pub(super) fn sleep(time: Duration) {
    within(time, interrupted);
}
