//! `/status/stream`: the status as server-sent events, to which browsers reconnect automatically. Every
//! message holds the complete status, so none depends on an earlier one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::{Audience, Shared};
use crate::observe::status::Snapshot;

/// The minimum interval between two status messages.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a change before the unchanged status is resent as a keep-alive.
const KEEP_ALIVE: Duration = Duration::from_secs(4);
/// The maximum number of concurrent status streams, one per open page.
pub(super) const MAX_STREAMS: usize = 64;

pub(super) async fn stream(
    State(shared): State<Shared>,
    Extension(audience): Extension<Audience>,
) -> Response {
    let Ok(place) = Arc::clone(&shared.places).try_acquire_owned() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "too many pages are open\n").into_response();
    };
    let (sender, messages) = mpsc::channel(1);
    tokio::spawn(send(shared, audience, sender, place));
    let unbuffered = HeaderName::from_static("x-accel-buffering");
    (
        [(unbuffered, "no"), (header::CACHE_CONTROL, "no-store")],
        Sse::new(ReceiverStream::new(messages)),
    )
        .into_response()
}

async fn send(
    shared: Shared,
    audience: Audience,
    messages: mpsc::Sender<Result<Event, Infallible>>,
    _place: OwnedSemaphorePermit,
) {
    let Shared {
        dashboard,
        mut plan,
        mut closed,
        ..
    } = shared;
    loop {
        let last = *closed.borrow();
        let mut status = dashboard.borrow().status.clone();
        let newest = Arc::clone(&status.borrow_and_update());
        let snapshot = Snapshot::of(&newest, &plan.borrow_and_update());
        let text = audience.status(&snapshot).to_string();
        let sent = messages.send(Ok(Event::default().data(text))).await;
        if sent.is_err() || last {
            return;
        }
        let news = async {
            tokio::time::sleep(MIN_INTERVAL).await;
            // The status is sent again after a change, a timeout or the end of a run.
            tokio::select! {
                _ = status.changed() => {}
                _ = plan.changed() => {}
                () = tokio::time::sleep(KEEP_ALIVE) => {}
            }
        };
        tokio::select! {
            () = news => {}
            // Dropping the sender also closes the stream, but without a final status.
            change = closed.wait_for(|closed| *closed) => if change.is_err() { return },
            () = messages.closed() => return,
        }
    }
}
