//! A minimal client for the coordinator's HTTP server.

use std::io::{Error, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Sends a GET request for `path` to `address` (`HOST:PORT`), and returns the response body.
pub fn get(address: &str, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    match text.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(Error::other(text)),
    }
}

/// Returns the value of a time series in a scrape. `series` is the metric's name, with its labels if it has
/// any.
pub fn value(scraped: &str, series: &str) -> Option<f64> {
    scraped.lines().find_map(|line| {
        let value = line.strip_prefix(series)?.strip_prefix(' ')?;
        value.parse().ok()
    })
}
