//! The signals that request a graceful shutdown: Ctrl-C, SIGTERM, the SIGHUP of a closing terminal, and
//! SIGUSR1 and SIGUSR2, with which schedulers such as Slurm warn a job before they end it.

use std::io;
use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals within this time of the first count as the same request. A terminal sends Ctrl-C to the whole
/// foreground job, and wrappers such as `timeout` and npm forward it again. Slurm may send SIGTERM twice.
pub const ONE_REQUEST: Duration = Duration::from_millis(500);

/// Receives the SIGTERM, SIGHUP, SIGUSR1 and SIGUSR2 sent to this process after [`EndSignals::watch`].
#[derive(Debug)]
pub struct EndSignals {
    terminate: Signal,
    /// The SIGHUP stream, or `None` under `nohup`.
    hangup: Option<Signal>,
    warnings: [Signal; 2],
    /// The last signal that was not ignored.
    last: Option<EndSignal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndSignal {
    Terminate,
    /// SIGHUP. The shell and the kernel may each send one when a terminal closes.
    Hangup,
    /// SIGUSR1 or SIGUSR2.
    Warning,
}

impl EndSignals {
    /// Installs the signal handlers, so that the signals no longer terminate the process. If the process was
    /// started with SIGHUP ignored, as by `nohup`, it stays ignored. Must be called within a tokio runtime.
    pub fn watch() -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let hangup = (!ignores_hangup(&status)).then(|| signal(SignalKind::hangup()));
        Ok(Self {
            hangup: hangup.transpose()?,
            terminate: signal(SignalKind::terminate())?,
            warnings: [
                signal(SignalKind::user_defined1())?,
                signal(SignalKind::user_defined2())?,
            ],
            last: None,
        })
    }

    /// Waits for the next request. A warning counts only as the first one, and the SIGTERM that follows it is
    /// part of the same request, so that it does not interrupt the checkpoint. This is cancel-safe.
    pub async fn recv(&mut self) -> EndSignal {
        loop {
            let signal = self.next().await;
            if signal == EndSignal::Warning && self.last.is_some() {
                continue;
            }
            if self.last.replace(signal) != Some(EndSignal::Warning) {
                return signal;
            }
        }
    }

    async fn next(&mut self) -> EndSignal {
        let [first, second] = &mut self.warnings;
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => EndSignal::Terminate,
            _ = hangup => EndSignal::Hangup,
            _ = first.recv() => EndSignal::Warning,
            _ = second.recv() => EndSignal::Warning,
        }
    }
}

/// The requests to stop a process that has workers: Ctrl-C and the signals of [`EndSignals`]. The first asks
/// for a graceful stop, and a later SIGINT or SIGTERM for an immediate one.
#[derive(Debug)]
pub struct StopRequests {
    interrupt: Signal,
    end: EndSignals,
    asked: Option<Instant>,
}

impl StopRequests {
    /// Installs handlers for the signals, which then no longer terminate the process. Must be called within
    /// a tokio runtime.
    pub fn watch() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            end: EndSignals::watch()?,
            asked: None,
        })
    }

    /// Waits for the next signal that counts as a request to stop, and returns whether it is the first.
    pub async fn next_is_first(&mut self) -> bool {
        loop {
            let signal = tokio::select! {
                _ = self.interrupt.recv() => EndSignal::Terminate,
                signal = self.end.recv() => signal,
            };
            let Some(asked) = self.asked else {
                self.asked = Some(Instant::now());
                return true;
            };
            if is_further_request(signal, asked.elapsed()) {
                return false;
            }
        }
    }
}

/// Whether a signal that arrives `delay` after the first request asks for an immediate stop.
fn is_further_request(signal: EndSignal, delay: Duration) -> bool {
    signal == EndSignal::Terminate && delay >= ONE_REQUEST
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

    /// Serializes the tests that signal this process, which they share under `cargo test`.
    static SIGNALS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    #[tokio::test]
    async fn both_signals_come() {
        let _alone = SIGNALS.lock().await;
        let mut signals = EndSignals::watch().unwrap();
        kill_process(getpid(), Signal::TERM).unwrap();
        assert_eq!(signals.recv().await, EndSignal::Terminate);
        kill_process(getpid(), Signal::HUP).unwrap();
        assert_eq!(signals.recv().await, EndSignal::Hangup);
    }

    #[tokio::test]
    async fn a_warning_and_the_sigterm_that_follows_it_are_one_request() {
        let _alone = SIGNALS.lock().await;
        let send = |signal| kill_process(getpid(), signal).unwrap();
        for warning in [Signal::USR1, Signal::USR2] {
            let mut signals = EndSignals::watch().unwrap();
            send(warning);
            assert_eq!(signals.recv().await, EndSignal::Warning);
            send(warning);
            send(Signal::TERM);
            while signals.last != Some(EndSignal::Terminate) {
                let further = tokio::time::timeout(ONE_REQUEST / 10, signals.recv()).await;
                assert!(further.is_err(), "{further:?}");
            }
            send(Signal::TERM);
            assert_eq!(signals.recv().await, EndSignal::Terminate);
        }
    }

    #[tokio::test]
    async fn only_a_later_signal_that_is_no_hangup_is_a_further_one() {
        let _alone = SIGNALS.lock().await;
        assert!(!is_further_request(EndSignal::Terminate, ONE_REQUEST / 2));
        assert!(!is_further_request(EndSignal::Hangup, ONE_REQUEST));
        let mut signals = StopRequests::watch().unwrap();
        let send = |signal| kill_process(getpid(), signal).unwrap();
        send(Signal::INT);
        assert!(signals.next_is_first().await);
        signals.asked = signals.asked.map(|asked| asked - ONE_REQUEST);
        send(Signal::TERM);
        assert!(!signals.next_is_first().await);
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
