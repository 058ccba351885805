//! Keeps the writes of one key apart at stores that allow only one per second, such as Google's and Cloudflare's.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use ureq::http::Uri;

/// The time from the end of one write to the start of the next.
pub(crate) const GAP: Duration = Duration::from_millis(1100);
const LIMITED_HOSTS: [&str; 2] = ["storage.googleapis.com", ".r2.cloudflarestorage.com"];

/// The time from which a key may be written again at a limited store. The lock is held during a write.
type Turn = Arc<tokio::sync::Mutex<Instant>>;

#[derive(Default)]
pub(crate) struct Pace {
    /// Whether the store has answered a write with HTTP 429.
    was_limited: AtomicBool,
    /// The keys that are being written, or were a moment ago.
    turns: Mutex<HashMap<String, Turn>>,
}

impl Pace {
    /// Performs a `write` of `uri` when its turn has come. `is_limited` recognizes a refusal for the rate.
    pub(crate) async fn write<T>(
        &self,
        uri: &Uri,
        write: impl Future<Output = T>,
        is_limited: impl FnOnce(&T) -> bool,
    ) -> T {
        let host = uri.host().unwrap_or_default();
        let is_known = LIMITED_HOSTS.iter().any(|end| host.ends_with(end));
        let mut free = self.turn(uri).lock_owned().await;
        if is_known || self.was_limited.load(Ordering::Relaxed) {
            sleep_until(*free).await;
        }
        // A write that is abandoned may still arrive.
        *free = Instant::now() + GAP;
        let reply = write.await;
        *free = Instant::now() + GAP;
        self.was_limited
            .fetch_or(is_limited(&reply), Ordering::Relaxed);
        reply
    }

    fn turn(&self, uri: &Uri) -> Turn {
        let now = Instant::now();
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| {
            Arc::strong_count(turn) > 1 || turn.try_lock().is_ok_and(|free| *free > now)
        });
        // The parts of one upload differ in their queries, and are not limited.
        let turn = turns.entry(uri.to_string());
        Arc::clone(turn.or_insert_with(|| Arc::new(now.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_writes_of_one_key_at_a_limited_store_wait() {
        for (host, expected) in [
            ("storage.googleapis.com", GAP),
            ("account.eu.r2.cloudflarestorage.com", GAP),
            ("s3.us-east-1.amazonaws.com", Duration::ZERO),
        ] {
            let (pace, start) = (Pace::default(), Instant::now());
            let mut times = Vec::new();
            for key in ["index", "other", "index"] {
                let uri = format!("https://{host}/{key}").parse().unwrap();
                times.push(pace.write(&uri, async { start.elapsed() }, |_| false).await);
            }
            assert_eq!(times, [Duration::ZERO, Duration::ZERO, expected], "{host}");
        }
    }
}
