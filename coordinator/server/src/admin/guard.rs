//! Middleware that adds security headers to every response, rejects DNS rebinding, and finds the [`Audience`] of a
//! request.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::Audience;

/// The Content Security Policy. The page may load scripts, styles, images and its stream only from its own
/// origin.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

#[derive(Clone)]
pub(super) struct Guard {
    /// Whether the server listens on a loopback address.
    pub(super) is_local: bool,
    pub(super) secret: Arc<str>,
}

/// Adds the security headers to the response. On a loopback address, it also rejects requests whose
/// `Host` is neither `localhost` nor an IP address, which prevents DNS rebinding. On other addresses, any
/// host name is accepted, and a web site that rebinds its name lacks the secret.
pub(super) async fn guard(
    State(guard): State<Guard>,
    mut request: Request,
    next: Next,
) -> Response {
    let mut response = if guard.is_local && !names_this_machine(request.headers()) {
        let text = "the Host header must be localhost or an IP address\n";
        (StatusCode::MISDIRECTED_REQUEST, text).into_response()
    } else {
        let audience = Audience::of(request.uri().path(), &guard.secret);
        request.extensions_mut().insert(audience);
        next.run(request).await
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

fn names_this_machine(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST) else {
        // Every browser sends `Host`, so this request cannot be DNS rebinding.
        return true;
    };
    host.to_str().is_ok_and(|host| {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
            _ => host,
        };
        let address = name.trim_start_matches('[').trim_end_matches(']');
        name.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_no_stranger_can_own_are_this_machine() {
        let named = |host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, host.parse().unwrap());
            names_this_machine(&headers)
        };
        for own in [
            "127.0.0.1:9095",
            "127.0.0.1",
            "[::1]:80",
            "[::1]",
            "LOCALHOST:1",
        ] {
            assert!(named(own), "{own}");
        }
        for strange in [
            "evil.example",
            "evil.example:9095",
            "localhost.evil",
            "1.evil:9",
        ] {
            assert!(!named(strange), "{strange}");
        }
    }
}
