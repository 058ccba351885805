//! Limits on the resources that clients can consume, and a server builder that enforces the HTTP/2 limits.
//! `transport`, `admission`, `validate` and the driver's bounded channels enforce the others.

use std::time::Duration;

use common::keepalive::{NO_PING_TIMEOUT, PING_INTERVAL, sleep_while_running};
use rustix::process::{Resource, getrlimit, setrlimit};
use tonic::Status;
use tonic::transport::Server;

/// The timeout from accepting a connection to its first authenticated RPC. A longer timeout would only help a
/// client that holds connections open to keep others out.
pub(super) const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of unauthenticated connections per listener.
pub(super) const MAX_PENDING: usize = 64;
/// The maximum number of connections across both listeners, if the file descriptor limit allows it.
const MAX_CONNECTIONS: usize = 4096;

pub const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the coordinator keeps reading a session after ending it, so that the worker can finish its
/// uploads.
pub const SESSION_DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of sessions that have not sent their `Register` yet.
pub(super) const MAX_SESSIONS_PENDING: usize = 64;
pub(super) const MAX_SESSIONS: usize = 4096;

/// The maximum number of concurrent uploads; others wait. Each may use as much disk space as the largest blob.
pub(super) const MAX_UPLOADS: usize = 4;
/// The maximum number of concurrent downloads, enough for all ranks of a multi-GPU machine.
pub(super) const MAX_DOWNLOADS: usize = 16;
/// The timeout for each chunk of an upload, unless `--grace` is longer.
pub const UPLOAD_STALL_LIMIT: Duration = Duration::from_secs(30);

/// The number of bytes that a client may send ahead on one stream.
const STREAM_WINDOW: u32 = 1 << 20;
/// Likewise for a whole connection. It is larger, so that an upload that waits for the disk does not block the session.
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// The maximum size of an HTTP/2 frame. With the default of 16 KiB, an upload spends much of its time in system calls.
const MAX_FRAME_BYTES: u32 = 256 << 10;
/// The maximum number of concurrent RPCs per connection: the session, uploads and downloads.
const MAX_STREAMS: u32 = 16;
/// The maximum size of a request's headers in bytes.
const MAX_HEADER_BYTES: u32 = 16 << 10;
/// The maximum number of streams that a client may reset before they are served (CVE-2023-44487), or cause to
/// fail.
const MAX_RESETS: usize = 32;

/// Raises the soft limit on file descriptors to the hard limit. Each worker needs a descriptor, and the soft
/// limit is usually 1,024.
pub fn raise_descriptors() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::debug!(target: "coordinator::rpc::limits", %error, "cannot raise the file descriptor limit");
    }
}

/// Returns the maximum number of connections across both listeners: at most half of the file descriptor
/// limit. The other half is for files, the live page and the standard input of each local worker.
pub(super) fn max_connections() -> usize {
    let descriptors = getrlimit(Resource::Nofile).current;
    let half = descriptors.map_or(MAX_CONNECTIONS, |limit| (limit / 2) as usize);
    half.min(MAX_CONNECTIONS)
}

/// Returns a gRPC server builder with per-connection limits, which pings a silent peer. See
/// [`common::keepalive`] for the timeout.
pub fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(NO_PING_TIMEOUT))
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .http2_max_pending_accept_reset_streams(Some(MAX_RESETS))
        .http2_max_local_error_reset_streams(Some(MAX_RESETS))
}

/// Awaits `future`, or fails with `DEADLINE_EXCEEDED` after `limit`, not counting pauses of this process.
/// `what` names the awaited message in the error.
pub(super) async fn within<T>(
    limit: Duration,
    what: &str,
    future: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        arrived = future => arrived,
        () = sleep_while_running(limit) => {
            let message = format!("{what} did not arrive within {limit:?}");
            Err(Status::deadline_exceeded(message))
        }
    }
}
