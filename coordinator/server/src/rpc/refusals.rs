//! Rate-limited logging of refused connections, with at most one line per reason and interval.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The minimum interval between two log lines with the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Handshake,
    Protocol,
    Credentials,
    Overload,
    /// A client offered a join token to a run that has none. That is no cause for a warning: a worker without
    /// `--token-file` first tries its user's generated token, and then comes back without it.
    UnusedToken,
}

const REASONS: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<[Lines; REASONS]>);

#[derive(Debug, Default, Clone, Copy)]
struct Lines {
    last: Option<Instant>,
    suppressed: u64,
}

impl Refusals {
    /// Logs a refusal, unless one with the same reason was logged within the last [`LOG_INTERVAL`].
    pub(super) fn say(&self, reason: Reason, remote: impl Display, why: &str) {
        match self.suppressed(reason, Instant::now()) {
            None => {}
            Some(_) if reason == Reason::UnusedToken => {
                tracing::info!(target: "coordinator::rpc::refusals", "{remote}: {why}")
            }
            Some(0) => {
                tracing::warn!(target: "coordinator::rpc::refusals", "refused {remote}: {why}")
            }
            Some(more) => {
                tracing::warn!(target: "coordinator::rpc::refusals", "refused {remote}: {why} ({more} more suppressed)")
            }
        }
    }

    /// Returns the number of lines suppressed since the last one, or `None` if this line must be suppressed
    /// too.
    fn suppressed(&self, reason: Reason, now: Instant) -> Option<u64> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lines = all.get_mut(reason as usize)?;
        if lines.last.is_some_and(|last| now < last + LOG_INTERVAL) {
            lines.suppressed += 1;
            return None;
        }
        lines.last = Some(now);
        Some(std::mem::take(&mut lines.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_one_line_and_a_count() {
        let refusals = Refusals::default();
        let start = Instant::now();
        assert_eq!(refusals.suppressed(Reason::Credentials, start), Some(0));
        for _ in 0..1000 {
            assert_eq!(refusals.suppressed(Reason::Credentials, start), None);
        }
        assert_eq!(refusals.suppressed(Reason::Overload, start), Some(0));
        let after = |time| refusals.suppressed(Reason::Credentials, start + time);
        assert_eq!(after(LOG_INTERVAL), Some(1000));
        assert_eq!(after(LOG_INTERVAL * 2), Some(0));
    }
}
