//! Closes a connection whose peer has been silent for longer than `--grace`.
//!
//! Both sides send HTTP/2 pings, so a peer that runs is never silent. HTTP/2's own timeout is not used: it is fixed
//! before a worker knows the run's settings, and it blames the peer for the time in which this process was paused.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// The time without incoming data after which the peer is pinged.
pub const PING_INTERVAL: Duration = Duration::from_secs(2);
/// A ping timeout for HTTP/2 that never expires in practice, because it cannot be turned off.
pub const NO_PING_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);
/// The shortest time that a peer gets to answer a ping.
pub const MIN_TIMEOUT: Duration = Duration::from_secs(3);

const TICK: Duration = Duration::from_secs(1);

/// The time that a peer gets to answer a ping. Clones share the value, so a change applies to open connections.
#[derive(Debug, Clone)]
pub struct KeepaliveTimeout(Arc<AtomicU64>);

impl KeepaliveTimeout {
    pub fn new(timeout: Duration) -> Self {
        Self(Arc::new(AtomicU64::new(timeout.as_secs())))
    }

    pub fn set(&self, timeout: Duration) {
        self.0.store(timeout.as_secs(), Ordering::Relaxed);
    }

    fn longest_silence(&self) -> Duration {
        let timeout = Duration::from_secs(self.0.load(Ordering::Relaxed));
        PING_INTERVAL.saturating_add(timeout.max(MIN_TIMEOUT))
    }
}

/// Measures how long this process has waited. A pause of the process counts as one second, however long it was.
#[derive(Debug)]
struct Stopwatch {
    ticks: Interval,
    elapsed: Duration,
}

impl Stopwatch {
    fn start() -> Self {
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let elapsed = Duration::ZERO;
        Self { ticks, elapsed }
    }

    /// Completes once more than `limit` has elapsed.
    fn poll_past(&mut self, context: &mut Context<'_>, limit: Duration) -> Poll<()> {
        while self.elapsed <= limit {
            ready!(self.ticks.poll_tick(context));
            self.elapsed += TICK;
        }
        Poll::Ready(())
    }
}

/// Sleeps until this process has run for more than `duration`.
pub async fn sleep_while_running(duration: Duration) {
    let mut stopwatch = Stopwatch::start();
    std::future::poll_fn(|context| stopwatch.poll_past(context, duration)).await;
}

/// A stream whose reads fail once the peer has been silent for too long.
#[derive(Debug)]
pub struct KeepaliveStream<S> {
    stream: S,
    timeout: KeepaliveTimeout,
    silence: Stopwatch,
}

impl<S> KeepaliveStream<S> {
    /// Wraps `stream`. Must be called within a tokio runtime.
    pub fn new(stream: S, timeout: KeepaliveTimeout) -> Self {
        Self {
            stream,
            timeout,
            silence: Stopwatch::start(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for KeepaliveStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            self.silence.elapsed = Duration::ZERO;
            return read;
        }
        let limit = self.timeout.longest_silence();
        ready!(self.silence.poll_past(context, limit));
        let message = format!("no answer for {} s", limit.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for KeepaliveStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn connected(timeout: &KeepaliveTimeout) -> (KeepaliveStream<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(8);
        (KeepaliveStream::new(near, timeout.clone()), far)
    }

    /// Returns whether the stream is still open after `seconds` of silence in virtual time.
    async fn survives(stream: &mut KeepaliveStream<DuplexStream>, seconds: u64) -> bool {
        let read = tokio::time::timeout(Duration::from_secs(seconds), stream.read_u8());
        read.await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_may_be_silent_for_the_current_timeout_after_each_message() {
        let timeout = KeepaliveTimeout::new(Duration::ZERO);
        let (mut stream, mut peer) = connected(&timeout);
        assert!(survives(&mut stream, 5).await);
        timeout.set(Duration::from_secs(120));
        assert!(survives(&mut stream, 115).await);
        peer.write_u8(1).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
        assert!(survives(&mut stream, 120).await);
        assert!(!survives(&mut stream, 4).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_this_process_is_no_silence_of_its_peer() {
        let (mut stream, _peer) = connected(&KeepaliveTimeout::new(MIN_TIMEOUT));
        assert!(survives(&mut stream, 1).await);
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert!(survives(&mut stream, 2).await);
        assert!(!survives(&mut stream, 4).await);
    }
}
