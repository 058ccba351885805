//! An HTTP server on loopback that answers as a test tells it, and records the requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use tokio::time::Instant;

#[derive(Debug, Clone)]
pub(super) struct RecordedRequest {
    /// The request line and the headers.
    pub(super) head: String,
    /// The time of its arrival on the test's clock, which may be paused.
    pub(super) time: Instant,
}

impl RecordedRequest {
    pub(super) fn has(&self, text: &str) -> bool {
        self.head.contains(text)
    }

    pub(super) fn method(&self) -> &str {
        self.head.split(' ').next().unwrap()
    }
}

/// Returns a reply with the headers of an object. Each of the further `headers` ends with a line break.
pub(super) fn reply(status: u16, headers: &str, body: &str) -> String {
    let (length, headers) = (body.len(), headers.replace('\n', "\r\n"));
    format!(
        "HTTP/1.1 {status} Status\r\nConnection: close\r\nContent-Length: {length}\r\nETag: \"1\"\r\n\
         Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n{headers}\r\n{body}"
    )
}

pub(super) struct Server {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
}

impl Server {
    /// `answer` gets a request and those before it. An empty answer drops the connection.
    pub(super) fn start(
        answer: impl Fn(&RecordedRequest, &[RecordedRequest]) -> String + Send + 'static,
    ) -> Self {
        Self::with_tls(None, answer)
    }

    pub(super) fn with_tls(
        tls: Option<Arc<ServerConfig>>,
        answer: impl Fn(&RecordedRequest, &[RecordedRequest]) -> String + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<RecordedRequest>>>::default();
        let (log, runtime) = (Arc::clone(&requests), tokio::runtime::Handle::current());
        std::thread::spawn(move || {
            let _clock = runtime.enter();
            let record = |head| {
                let (mut log, time) = (log.lock().unwrap(), Instant::now());
                log.push(RecordedRequest { head, time });
                let (request, earlier) = log.split_last().unwrap();
                answer(request, earlier)
            };
            for mut stream in listener.incoming().flatten() {
                // A client that refuses the certificate ends the connection.
                let _ = match &tls {
                    None => serve(&mut stream, record),
                    Some(config) => {
                        let connection = ServerConnection::new(Arc::clone(config)).unwrap();
                        serve(StreamOwned::new(connection, &mut stream), record)
                    }
                };
            }
        });
        Self { url, requests }
    }

    pub(super) fn requests(&self) -> Vec<RecordedRequest> {
        self.requests.lock().unwrap().clone()
    }
}

fn serve(stream: impl Read + Write, answer: impl Fn(String) -> String) -> std::io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head)? > 2 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    stream.read_exact(&mut vec![
        0;
        length.map_or(0, |length| length.parse().unwrap())
    ])?;
    stream.get_mut().write_all(answer(head).as_bytes())?;
    stream.get_mut().flush()
}
