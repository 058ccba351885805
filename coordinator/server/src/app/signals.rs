//! Handles SIGINT, SIGTERM and SIGHUP. The first signal stops the run at the next step boundary. A later one
//! exits immediately, unless it is a SIGHUP, because closing a terminal may send several.

use std::time::{Duration, Instant};

use common::signals::{EndSignal, EndSignals};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;
use crate::launcher::Children;

/// Signals within this time of the first count as the same request. A terminal sends Ctrl-C to the whole
/// foreground job, and wrappers such as `timeout` and npm forward it again.
const ONE_REQUEST: Duration = Duration::from_millis(500);

/// Forwards the first signal to `interrupts`. A later signal kills `children` and exits the process.
pub(super) fn watch_signals(
    interrupts: mpsc::UnboundedSender<()>,
    children: Option<Children>,
) -> Result<(), Failure> {
    let mut signals = Signals::install().map_err(Failure::internal)?;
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

#[derive(Debug)]
struct Signals {
    interrupt: Signal,
    end: EndSignals,
    asked: Option<Instant>,
}

impl Signals {
    /// Installs handlers for SIGINT, SIGTERM and SIGHUP, which then no longer terminate the process. Must be
    /// called within a Tokio runtime.
    fn install() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            end: EndSignals::watch()?,
            asked: None,
        })
    }

    /// Waits for the next signal that counts as a request to stop, and returns whether it is the first.
    async fn next_is_first(&mut self) -> bool {
        loop {
            let signal = tokio::select! {
                _ = self.interrupt.recv() => EndSignal::Terminate,
                signal = self.end.recv() => signal,
            };
            let Some(asked) = self.asked else {
                self.asked = Some(Instant::now());
                return true;
            };
            if signal != EndSignal::Hangup && asked.elapsed() >= ONE_REQUEST {
                return false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn only_a_later_signal_that_is_no_hangup_is_a_further_one() {
        let mut signals = Signals::install().unwrap();
        let send = |signal| kill_process(getpid(), signal).unwrap();
        send(Signal::INT);
        assert!(signals.next_is_first().await);
        send(Signal::INT);
        let further = tokio::time::timeout(ONE_REQUEST, signals.next_is_first()).await;
        assert!(further.is_err(), "{further:?}");
        send(Signal::HUP);
        let further = tokio::time::timeout(ONE_REQUEST / 4, signals.next_is_first()).await;
        assert!(further.is_err(), "{further:?}");
        send(Signal::TERM);
        assert!(!signals.next_is_first().await);
    }
}
