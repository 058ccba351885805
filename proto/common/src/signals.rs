//! The signals that request a graceful shutdown, besides Ctrl-C: SIGTERM, and SIGHUP, which is sent when a
//! terminal or connection closes.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives the SIGTERM and SIGHUP signals sent to this process after [`EndSignals::watch`].
#[derive(Debug)]
pub struct EndSignals {
    terminate: Signal,
    /// The SIGHUP stream, or `None` under `nohup`.
    hangup: Option<Signal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndSignal {
    Terminate,
    /// SIGHUP. The shell and the kernel may each send one when a terminal closes.
    Hangup,
}

impl EndSignals {
    /// Installs the signal handlers, so that the signals no longer terminate the process. If the process was
    /// started with SIGHUP ignored, as by `nohup`, it stays ignored. Must be called within a tokio runtime.
    pub fn watch() -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let hangup = if ignores_hangup(&status) {
            None
        } else {
            Some(signal(SignalKind::hangup())?)
        };
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            hangup,
        })
    }

    pub async fn recv(&mut self) -> EndSignal {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => EndSignal::Terminate,
            _ = hangup => EndSignal::Hangup,
        }
    }
}

/// Whether the process with this `/proc/PID/status` ignores SIGHUP, which is the lowest bit of `SigIgn`.
fn ignores_hangup(status: &str) -> bool {
    let mut lines = status.lines();
    let mask = lines.find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn both_signals_come() {
        let mut signals = EndSignals::watch().unwrap();
        kill_process(getpid(), Signal::TERM).unwrap();
        assert_eq!(signals.recv().await, EndSignal::Terminate);
        kill_process(getpid(), Signal::HUP).unwrap();
        assert_eq!(signals.recv().await, EndSignal::Hangup);
    }

    #[test]
    fn what_nohup_ignores_is_seen() {
        for (mask, ignored) in [
            ("0000000000000001", true),
            ("0000000000001001", true),
            ("0000000000001000", false),
            ("0000000000000002", false),
            ("", false),
        ] {
            let status = format!("Name:\tworker\nSigIgn:\t{mask}\nSigCgt:\t0000000000000001\n");
            assert_eq!(ignores_hangup(&status), ignored, "{mask}");
        }
    }
}
