//! Tests of which clients may join a run, and that a refused client does not affect it.

pub(crate) mod certificates;
mod rogue_client;
mod tokens;

use std::net::TcpStream;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use certificates::Authority;
use integration_tests::baseline::Baseline;
use integration_tests::{
    ENDLESS, Ended, Run, STEADY, assert_contains, assert_exited, journal, read, resident_kib,
    worker,
};
use rogue_client::{BUILD, RogueClient, until_closed};
use serde_json::Value;
use tonic::Code;

const ONE_EPOCH: &[&str] = &["--epochs=1"];
const SECRET: &str = "0123456789abcdef-of-this-test";

fn start(url: &str, arguments: &[String]) -> Child {
    let mut command = worker(url);
    let command = command.args(arguments).stdout(Stdio::null());
    let worker = command.stderr(Stdio::piped()).spawn();
    worker.expect("the worker starts")
}

/// Waits for a worker, checks its exit code and that its stderr contains these strings, and returns its
/// stderr.
fn ended(worker: Child, code: i32, words: &[&str]) -> String {
    let output = worker.wait_with_output().expect("a child of this process");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{said}");
    assert_contains(&said, words);
    said
}

/// Checks that a worker with the flag `token` is refused once its time to connect is over.
fn assert_other_token(url: &str, token: String) {
    let flags = [token, "--connect-timeout=0".to_owned()];
    ended(start(url, &flags), 1, &["another join token"]);
}

/// Starts a run that waits for two workers, and returns it with the URL at which they join.
fn waiting(arguments: &[&str]) -> (Run, String) {
    let mut run = Run::small(2, &[&["--no-spawn"], arguments].concat());
    let url = run.url();
    (run, url)
}

/// Checks that a run which refused clients has the same result as an undisturbed one.
fn undisturbed(ended: Ended) {
    Baseline::of(ONE_EPOCH).assert_same(&ended.succeeded());
}

fn token_file(folder: &Path, token: &str) -> String {
    let path = folder.join("token");
    std::fs::write(&path, format!("{token}\n")).expect("a file");
    format!("--token-file={}", path.display())
}

/// Returns the URL at which the run listens for remote workers.
fn tcp_url(run: &Run) -> String {
    let status = run.get("/status").expect("the endpoint answers");
    let status: Value = serde_json::from_str(&status).expect("JSON");
    let url = status["coordinator_url"].as_str().expect("an address");
    url.to_owned()
}

/// Returns the Unix socket through which the run's local workers connect.
fn socket(run: &Run) -> PathBuf {
    let arguments = read(format!("/proc/{}/cmdline", run.workers()[0]));
    let mut arguments = arguments.split('\0');
    let path = arguments.find_map(|word| word.strip_prefix("unix://"));
    PathBuf::from(path.expect("the address of a socket"))
}

/// Returns the journal's events of one kind since the run was last resumed.
fn since_resumed(run_dir: &Path, event: &str) -> Vec<Value> {
    let mut entries = journal(run_dir);
    let resumed = entries
        .iter()
        .rposition(|entry| entry["event"] == "resumed");
    let mut since = entries.split_off(resumed.unwrap_or(entries.len()));
    since.retain(|entry| entry["event"] == event);
    since
}

#[test]
fn a_run_that_starts_its_own_workers_takes_no_others() {
    let mut run = Run::small(2, ENDLESS);
    run.until("a first epoch", |run| run.epochs() >= 1);
    let workers = run.workers();
    assert_eq!(workers.len(), 2, "{}", run.output());
    let socket = std::fs::metadata(socket(&run)).expect("the socket");
    let owner = std::fs::metadata(format!("/proc/{}", run.pid())).expect("the coordinator");
    assert!(socket.file_type().is_socket());
    assert_eq!((socket.mode() & 0o777, socket.uid()), (0o600, owner.uid()));

    let url = tcp_url(&run);
    assert!(url.starts_with("http://127.0.0.1:"), "{url}");
    let client = RogueClient::at(&url, None);
    let refused = client.register(|_| ());
    assert_eq!(refused.code(), Code::Unauthenticated);
    assert!(refused.message().contains("join token"), "{refused}");
    assert_eq!(client.upload(0).code(), Code::Unauthenticated);
    assert_eq!(client.download(0).code(), Code::Unauthenticated);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let token = token_file(folder.path(), SECRET);
    assert_other_token(&url, token);
    ended(start(&url, &[]), 1, &["refused this worker", "join token"]);

    let steps = run.steps();
    run.until("an epoch after that", |run| run.steps() >= steps + 6);
    assert_eq!(run.workers(), workers, "{}", run.output());
    let ended = run.interrupt();
    ended.assert_said(130, &["refused 127.0.0.1:"]);
    assert!(ended.events("lost").is_empty(), "{}", ended.output);
}

#[test]
fn only_workers_with_the_token_and_the_same_build_join_and_invalid_input_changes_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let token = token_file(folder.path(), SECRET);
    let (mut run, url) = waiting(&["--epochs=1", &token]);
    let host = url.strip_prefix("http://").expect("an address").to_owned();

    for words in [
        &b"\x00\xff\x16\x03 garbage\r\n\r\n"[..],
        b"PRI * HTTP/2.0\r\n\r\nXX",
        b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n",
    ] {
        until_closed(&host, words);
    }
    let other = tempfile::tempdir().expect("a temporary folder");
    let other = token_file(other.path(), "another-token-than-that-one");
    assert_other_token(&url, other);
    run.until_said("its join token does not match");
    ended(start(&url, &[]), 1, &["requires a join token"]);
    let unknown = RogueClient::at(&url, None);
    assert_eq!(unknown.register(|_| ()).code(), Code::Unauthenticated);
    let known = RogueClient::at(&url, Some(SECRET));
    let other = known.register(|message| message.protocol_version += 1);
    assert_eq!(other.code(), Code::FailedPrecondition, "{other}");
    let long = known.register(|message| message.host = "x".repeat(300));
    assert_eq!(long.code(), Code::InvalidArgument, "{long}");
    let huge = known.register(|message| message.host = "x".repeat(proto::MAX_MESSAGE_BYTES + 1));
    assert_eq!(huge.code(), Code::OutOfRange, "{huge}");
    assert_eq!(known.without_register().code(), Code::InvalidArgument);
    assert_eq!(known.silent().code(), Code::DeadlineExceeded);
    assert_eq!(known.upload(0).code(), Code::NotFound);
    assert_eq!(known.download(0).code(), Code::NotFound);

    let first = start(&url, std::slice::from_ref(&token));
    run.until("the first worker", |run| !run.events("joined").is_empty());
    let foreign = known.register(|message| message.build = "0.0.1+0".into());
    assert_eq!(foreign.code(), Code::FailedPrecondition, "{foreign}");
    assert_contains(foreign.message(), &["0.0.1+0", &BUILD]);

    // These exceed the limit on pending connections. They are closed within seconds, and the worker retries.
    let crowd: Vec<_> = (0..100).map(|_| TcpStream::connect(&host)).collect();
    let workers = [first, start(&url, &[token])];
    let end = run.wait();
    for name in ["config.toml", "events.jsonl"] {
        let text = read(end.path().join(name));
        assert!(!text.is_empty() && !text.contains(SECRET), "{text}");
    }
    assert!(!end.output.contains(SECRET), "{}", end.output);
    undisturbed(end);
    drop(crowd);
    for worker in workers {
        let said = ended(worker, 0, &[]);
        assert!(!said.contains(SECRET), "{said}");
    }
}

#[test]
fn certificates_let_workers_in_and_are_renewed_while_the_run_goes_on() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = |name: &str| folder.path().join(name);
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let coordinator = ours.issue(&at("coordinator"));
    let tls: Vec<_> = coordinator.iter().map(String::as_str).collect();
    let (mut run, url) = waiting(&[&["--epochs=1", "--listen=0.0.0.0:0"], &tls[..]].concat());
    let port = url.rsplit_once(':').expect("a port").1.to_owned();
    assert!(url.starts_with("https://"), "{}", run.output());
    assert!(run.output().contains("--tls-cert FILE"), "{}", run.output());

    ended(start(&url, &[]), 2, &["--tls-cert"]);
    let plain = url.replace("https://", "http://");
    let hasty = "--connect-timeout=1".to_owned();
    let refused = start(&plain, std::slice::from_ref(&hasty));
    ended(refused, 12, &["http:// or https://"]);
    // This worker trusts the coordinator, but its own certificate is from another CA.
    let mut foreign = theirs.issue(&at("foreign")).to_vec();
    foreign[2] = coordinator[2].clone();
    foreign.push(hasty.clone());
    ended(start(&url, &foreign), 12, &["alert", "--tls-ca"]);
    let anonymous = certificates::anonymous(&format!("127.0.0.1:{port}"), &ours);
    assert!(anonymous.contains("CertificateRequired"), "{anonymous}");
    let name = "--tls-server-name=other.example".to_owned();
    let mut misled = ours.issue(&at("misled")).to_vec();
    misled.extend([name, hasty]);
    ended(start(&url, &misled), 12, &["certificate", "other.example"]);

    // An invalid certificate does not replace the valid one.
    let valid = read(at("coordinator/cert.pem"));
    std::fs::write(at("coordinator/cert.pem"), "half a certif").expect("a file");
    let first = start(&url, &ours.issue(&at("first")));
    run.until("a worker", |run| {
        let status = run.get("/status").unwrap_or_default();
        run.output().contains("is kept") && status.contains("1 more worker")
    });
    std::fs::write(at("coordinator/cert.pem"), valid).expect("a file");
    // Rotate to a new CA. The worker that has already joined stays connected.
    let next = Authority::new("next");
    next.issue(&at("coordinator"));
    let second = start(&url, &next.issue(&at("second")));
    undisturbed(run.wait());
    for worker in [first, second] {
        ended(worker, 0, &[]);
    }
}

#[test]
fn the_runs_own_workers_need_no_certificate_and_find_the_next_coordinator() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let ours = Authority::new("ours").issue(&folder.path().join("coordinator"));
    let tls: Vec<_> = ours.iter().map(String::as_str).collect();
    let arguments = [STEADY, &["--listen=0.0.0.0:0"], &tls[..]].concat();
    let mut run = Run::small(2, &arguments);
    run.until("a first epoch", |run| run.epochs() >= 1);
    let (workers, socket) = (run.workers(), socket(&run));
    let mut run = run.kill().resume(&[]);
    run.until("both workers to be back", |run| {
        let joined = since_resumed(&run.path(), "joined").into_iter();
        joined.filter(|entry| entry["local_rank"].is_u64()).count() == 2
    });
    assert_eq!(run.workers(), workers, "{}", run.output());
    let ended = run.finish();
    let lost = since_resumed(&ended.path(), "lost");
    assert!(lost.is_empty(), "{lost:?}");
    Baseline::of(STEADY).assert_same(&ended);
    assert!(!socket.exists(), "the socket outlives the run");
    assert_exited(&workers);
}

#[test]
fn a_worker_started_by_hand_may_come_through_the_socket() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let token = token_file(folder.path(), SECRET);
    let (run, _) = waiting(&["--epochs=1", &token]);
    // The user who owns the socket needs no token.
    let url = format!("unix://{}", run.path().join("workers.sock").display());
    let workers = [0, 1].map(|_| start(&url, &[]));
    undisturbed(run.wait());
    for worker in workers {
        ended(worker, 0, &[]);
    }
}

#[test]
fn what_cannot_protect_a_run_is_refused_before_it_starts() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let ours = Authority::new("ours");
    let [cert, key, ca] = ours.issue(&folder.path().join("valid"));
    let other = ours.issue(&folder.path().join("other"));
    let short = token_file(folder.path(), "short");
    let missing = format!("--tls-key={}/none.pem", folder.path().display());
    let refused = |arguments: &[&str], words: &[&str]| {
        let ended = Run::small(2, arguments).wait();
        ended.assert_said(2, words);
        assert!(!ended.path().exists(), "it made a run directory");
    };
    let listen = "--listen=0.0.0.0:0";
    refused(&[listen], &["--tls-cert", "--token-file", "--insecure"]);
    refused(&[listen, &cert, &key], &["add --tls-ca"]);
    refused(&[&cert, &missing, &ca], &["none.pem", "--tls-key"]);
    let mismatch = ["is not that of the certificate", "other/key.pem"];
    refused(&[&cert, &other[1], &ca], &mismatch);
    refused(&[&short], &["shorter than 16 bytes", "/token"]);
    refused(&["--token-file=/no/such/token"], &["/no/such/token"]);
    // With --insecure, the coordinator listens anyway. It also warns if other users can read the token file.
    let ended = Run::small(1, &[listen, "--insecure", "--epochs=1"]).wait();
    ended.assert_said(0, &["every process that reaches"]);
    let token = token_file(folder.path(), "0123456789abcdef");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    std::fs::set_permissions(folder.path().join("token"), mode).expect("a mode");
    let ended = Run::small(1, &["--epochs=1", &token]).wait();
    ended.assert_said(0, &["chmod 600"]);
}

#[test]
fn a_flood_of_messages_slows_down_its_own_session_only() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let token = token_file(folder.path(), SECRET);
    let listen = "--listen=127.0.0.1:0";
    // Leave room for one more worker, so that the flooding session is not refused for another reason.
    let room = "--max-workers=3";
    // Epochs have 50 steps. At the end of each, the coordinator holds a checkpoint in memory, so few
    // of them may end between the two memory measurements.
    let long = "--limit-per-class=100";
    let mut run = Run::small(2, &[ENDLESS, &[&token, listen, room, long]].concat());
    run.until("a first epoch, and what it saves", |run| {
        let is_there = |name: &str| run.path().join(name).exists();
        is_there("best.safetensors") && is_there("checkpoints/latest") && run.steps() > 52
    });
    for pid in run.workers() {
        for shown in ["cmdline", "environ"] {
            let shown = read(format!("/proc/{pid}/{shown}"));
            assert!(!shown.is_empty() && !shown.contains(SECRET), "{shown}");
        }
    }
    let url = tcp_url(&run);
    let (before, steps) = (resident_kib(run.pid()), run.steps());
    let flood = RogueClient::at(&url, Some(SECRET)).flood();
    run.until("a flood, and ten steps meanwhile", |run| {
        flood.sent() > 4_000 && run.steps() >= steps + 10
    });
    assert_contains(&run.get("/status").unwrap(), &["\"workers\""]);
    let (after, sent) = (resident_kib(run.pid()), flood.sent());
    flood.stop();
    assert!(after < before + (64 << 10), "{sent} messages: {after} KiB");
    let twice = RogueClient::at(&url, Some(SECRET)).register_twice();
    assert_eq!(twice.code(), Code::InvalidArgument, "{twice}");
    run.interrupt();
}
