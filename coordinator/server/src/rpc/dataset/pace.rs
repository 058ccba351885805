//! The bandwidth limit shared by all image streams.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A rate limiter for bytes, which serves callers in FIFO order.
#[derive(Debug)]
pub(super) struct RateLimiter {
    bytes_per_second: f64,
    /// The time at which all bytes admitted so far will have been sent.
    free: Mutex<Option<Instant>>,
}

impl RateLimiter {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second: bytes_per_second as f64,
            free: Mutex::new(None),
        }
    }

    /// Waits until `bytes` bytes may be sent.
    pub(super) async fn acquire(&self, bytes: u64) {
        let now = Instant::now();
        let took = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        let begin = {
            // Ignore poisoning: a panic cannot leave an `Instant` inconsistent.
            let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
            let begin = free.map_or(now, |free| free.max(now));
            *free = Some(begin + took);
            begin
        };
        tokio::time::sleep_until(begin).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn streams_share_one_rate() {
        let limiter = RateLimiter::new(1_000);
        let started = Instant::now();
        let stream = || async {
            for _ in 0..10 {
                limiter.acquire(100).await;
            }
        };
        tokio::join!(stream(), stream());
        // The last of the 20 chunks starts when the first 19 have been sent.
        assert_eq!(started.elapsed().as_millis(), 1_900);
        tokio::time::advance(Duration::from_secs(60)).await;
        let again = Instant::now();
        limiter.acquire(5_000).await;
        assert!(again.elapsed().is_zero(), "an unused rate is not saved up");
    }
}
