//! Serves the live page at `/`: its files, which are embedded in the binary, and `predictions.png`. No other
//! file of the run directory is accessible.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};
use rundir::PREDICTIONS;
use tokio::io::AsyncReadExt;

use super::{Audience, Shared, latest};

/// The `Cache-Control` value that lets a browser cache a response, but makes it revalidate before each use.
const REVALIDATE: &str = "no-cache";

/// The path, content type and text of each file.
pub(super) const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    ("/page.css", "text/css; charset=utf-8", report::html::STYLE),
    ("/page.js", JAVASCRIPT, include_str!("page.js")),
    ("/chart.js", JAVASCRIPT, report::html::CHART),
    ("/words.js", JAVASCRIPT, include_str!("words.js")),
    ("/favicon.svg", "image/svg+xml", include_str!("favicon.svg")),
];
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

pub(super) fn routes(prefix: &str) -> Router<Shared> {
    FILES
        .iter()
        .fold(Router::new(), |router, &(path, kind, text)| {
            let headers = [
                (header::CONTENT_TYPE, kind),
                (header::CACHE_CONTROL, REVALIDATE),
            ];
            router.route(
                &format!("{prefix}{path}"),
                get(move || async move { (headers, text) }),
            )
        })
        .route(&format!("{prefix}/{PREDICTIONS}"), get(predictions))
}

/// Completes an address that has lost its last slash, against which the page resolves its links.
pub(super) async fn add_slash(Extension(audience): Extension<Audience>, uri: Uri) -> Response {
    match audience {
        Audience::Owner => Redirect::temporary(&format!(".{}/", uri.path())).into_response(),
        Audience::Public => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn predictions(
    State(shared): State<Shared>,
    Extension(audience): Extension<Audience>,
    asked: HeaderMap,
) -> Response {
    if audience == Audience::Public {
        let text = "pictures need the address of the page that the coordinator has printed\n";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    let path = latest(&shared).about.local_directory.join(PREDICTIONS);
    let (image, written) = match read(&path).await {
        Ok(found) => found,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return (StatusCode::NOT_FOUND, "no predictions yet\n").into_response();
        }
        Err(error) => {
            tracing::warn!(target: "coordinator::admin::page", %error, "the predictions grid cannot be read");
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        }
    };
    let tag = format!("\"{:x}-{:x}\"", written.as_nanos(), image.len());
    let known = asked
        .get(header::IF_NONE_MATCH)
        .and_then(|tags| tags.to_str().ok())
        .is_some_and(|tags| tags.contains(&tag));
    let headers = [
        (header::ETAG, tag.as_str()),
        (header::CACHE_CONTROL, REVALIDATE),
        (header::CONTENT_TYPE, "image/png"),
    ];
    if known {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else {
        (headers, image).into_response()
    }
}

/// Returns a file's contents and its modification time since the Unix epoch. The two are consistent because
/// the file is replaced atomically.
async fn read(path: &Path) -> std::io::Result<(Vec<u8>, Duration)> {
    let mut file = tokio::fs::File::open(path).await?;
    let written = file.metadata().await?.modified()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).await?;
    Ok((
        bytes,
        written.duration_since(UNIX_EPOCH).unwrap_or_default(),
    ))
}
