//! Tests of the HTTP server over a real socket.

use std::path::PathBuf;

use prometheus::{IntCounter, Registry};
use rundir::record::RunRecord;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::assert_contains;
use crate::net::bind::{bind, bind_or_free};
use crate::observe::stages::Stages;
use crate::observe::status::About;
use crate::observe::view::RunView;

mod page;

const ANY: &str = "127.0.0.1:0";
/// The path of the page of every test's server.
const OWN: &str = "/00000000000000000000000000000abc";

async fn start() -> (AdminServer, watch::Sender<Arc<Status>>, IntCounter) {
    start_with(PathBuf::from("/nowhere")).await
}

async fn start_with(
    local_directory: PathBuf,
) -> (AdminServer, watch::Sender<Arc<Status>>, IntCounter) {
    let registry = Registry::new();
    let counter = IntCounter::new("finetune_test_total", "A test.").unwrap();
    registry.register(Box::new(counter.clone())).unwrap();
    let about = About {
        run: "one".to_owned(),
        workers_expected: 2,
        local_directory,
        ..About::default()
    };
    let view = RunView::new(15, 2, RunRecord::default());
    let (publish, status) = watch::channel(Arc::new(Status::of(&about, &view)));
    let listener = TcpListener::bind(ANY).await.unwrap();
    let (_, dashboard) = watch::channel(Dashboard { status, registry });
    let server =
        AdminServer::start(listener, 0xabc, dashboard, Stages::default().subscribe()).unwrap();
    (server, publish, counter)
}

async fn get_page(address: SocketAddr, path: &str) -> (String, String) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n");
    ask(address, &request).await
}

async fn head_of(server: &AdminServer, path: &str) -> String {
    get_page(server.address(), path).await.0
}

/// Sends `request`, which lacks only its final blank line, and returns the response's headers and body.
async fn ask(address: SocketAddr, request: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("{request}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

#[tokio::test]
async fn pages_show_what_was_published() {
    let (mut server, publish, counter) = start().await;
    counter.inc_by(7);
    let (head, body) = get_page(server.address(), "/metrics").await;
    assert_contains(&head, &["200 OK", "text/plain; version=0.0.4"]);
    assert!(body.contains("finetune_test_total 7"), "{body}");
    assert_eq!(get_page(server.address(), "/healthz").await.1, "ok\n");

    let (head, body) = get_page(server.address(), "/readyz").await;
    assert_contains(&head, &["503"]);
    assert_contains(&body, &["waiting for 2 more workers"]);
    publish.send_modify(|status| {
        let status = Arc::make_mut(status);
        status.waiting_for = None;
        status.epoch = 3;
    });
    assert!(head_of(&server, "/readyz").await.contains("200 OK"));
    let (_, body) = get_page(server.address(), "/status").await;
    let status: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(status["epoch"], 3);
    assert_eq!(status["workers_expected"], 2);
    assert!(head_of(&server, "/nothing").await.contains("404"));
    let address = server.address();
    server.stop().await;
    let closed = TcpStream::connect(address).await;
    assert!(closed.is_err(), "still open after stop");
}

#[tokio::test]
async fn it_lingers_as_long_as_asked_or_where_it_was_read() {
    let (server, _publish, _) = start().await;
    assert_eq!(server.linger(None, true), Duration::ZERO);
    get_page(server.address(), "/status").await;
    let ignored = server.linger(None, true);
    assert_eq!(ignored, Duration::ZERO, "only /metrics counts");
    get_page(server.address(), "/metrics").await;
    assert_eq!(server.linger(None, true), DEFAULT_LINGER);
    let (short, year) = (Duration::from_secs(3), Duration::from_secs(31_536_000));
    for asked in [short, year] {
        assert_eq!(server.linger(Some(asked), true), asked);
    }
    // An incomplete run will be resumed, so its linger time is capped.
    assert_eq!(server.linger(Some(short), false), short);
    assert_eq!(server.linger(Some(year), false), DEFAULT_LINGER);
}

#[tokio::test]
async fn a_taken_address_names_its_flag_and_the_way_out() {
    let holder = bind(ANY.parse().unwrap(), "--listen").await.unwrap();
    let address = holder.local_addr().unwrap();
    let again = |asked| bind_or_free(address, "--metrics-listen", asked);
    let refused = again(true).await.unwrap_err().to_string();
    let expected = [&address.to_string(), "--metrics-listen", "port 0"];
    assert_contains(&refused, &expected);
    let other = again(false).await.unwrap();
    assert_ne!(other.local_addr().unwrap(), address);

    let foreign = bind("192.0.2.1:80".parse().unwrap(), "--listen")
        .await
        .unwrap_err();
    assert_contains(&foreign.to_string(), &["cannot listen on 192.0.2.1:80"]);
}
