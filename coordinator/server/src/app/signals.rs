//! Handles the signals that stop a run. The first stops it at the next step boundary, and a later SIGINT or
//! SIGTERM exits immediately.

use common::signals::StopRequests;
use processes::Children;
use tokio::sync::mpsc;

use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;

/// Forwards the first signal to `interrupts`. A later signal kills `children` and exits the process.
pub(super) fn watch_signals(
    interrupts: mpsc::UnboundedSender<()>,
    children: Option<Children>,
) -> Result<(), Failure> {
    let mut signals = StopRequests::watch().map_err(Failure::internal)?;
    tokio::spawn(async move {
        loop {
            if signals.next_is_first().await {
                // Sending fails only if the run has already ended.
                let _ = interrupts.send(());
                continue;
            }
            if let Some(children) = &children {
                children.kill();
            }
            std::process::exit(ExitCode::Interrupted.code().into());
        }
    });
    Ok(())
}
