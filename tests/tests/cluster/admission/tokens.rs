//! Tests of the generated join token, and of what a token does for a connection.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use integration_tests::{
    ENDLESS, PATIENT, Run, SMALL, assert_succeeded, events, flag, printed, sorted, two_classes,
    worker,
};
use tonic::Code;

use super::certificates::Authority;
use super::rogue_client::RogueClient;
use super::{SECRET, assert_other_token, ended, start, token_file};
use crate::training::own_models::MODEL;

/// Forwards connections to a coordinator, and keeps the bytes of each direction of each connection.
struct Relay {
    url: String,
    streams: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Relay {
    fn to(url: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            streams: Arc::default(),
        };
        let (target, streams) = (url.replace("http://", ""), Arc::clone(&relay.streams));
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let far = TcpStream::connect(&target).unwrap();
                let copies = (far.try_clone().unwrap(), near.try_clone().unwrap());
                for (from, to) in [(near, far), copies] {
                    let streams = Arc::clone(&streams);
                    std::thread::spawn(move || forward(from, to, &streams));
                }
            }
        });
        relay
    }

    fn saw(&self, wanted: &[u8]) -> bool {
        let streams = self.streams.lock().unwrap();
        let mut parts = streams.iter().flat_map(|bytes| bytes.windows(wanted.len()));
        parts.any(|part| part == wanted)
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, streams: &Mutex<Vec<Vec<u8>>>) {
    let index = {
        let mut streams = streams.lock().unwrap();
        streams.push(Vec::new());
        streams.len() - 1
    };
    to.set_nodelay(true).unwrap();
    let mut buffer = vec![0; 1 << 16];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        streams.lock().unwrap()[index].extend_from_slice(&buffer[..read]);
        if to.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}

#[test]
fn a_relay_sees_images_and_weights_only_in_an_insecure_run_and_never_the_token() {
    let folder = tempfile::tempdir().unwrap();
    let token = token_file(folder.path(), SECRET);
    let images = two_classes();
    let data = flag("data", images.path());
    for (protection, own) in [("--insecure", None), (token.as_str(), Some(&token))] {
        // The relay's bytes are searched several times, so the model has few weights.
        let mut run = Run::small(
            1,
            &[
                MODEL,
                "--image-size=36",
                "--no-spawn",
                "--epochs=1",
                &data,
                protection,
            ],
        );
        let relay = Relay::to(&run.url());
        let cache = tempfile::tempdir().unwrap();
        let mut flags = vec![
            "--data=coordinator".to_owned(),
            flag("cache-dir", cache.path()),
        ];
        flags.extend(own.cloned());
        let worker = start(&relay.url, &flags);
        let finished = run.finish();
        ended(worker, 0, &[]);

        let weights = std::fs::read(finished.path().join("best.safetensors")).unwrap();
        // Zeros would prove nothing.
        let mut pieces = weights[weights.len() / 2..].chunks(16);
        let piece = pieces.find(|piece| !piece.contains(&0)).unwrap();
        assert_eq!(relay.saw(piece), own.is_none());
        let downloads = sorted(&cache.path().join("images")).remove(0);
        let class = sorted(&downloads).into_iter().find(|path| path.is_dir());
        let image = sorted(&class.unwrap()).remove(0);
        let pixels = std::fs::read(&image).unwrap();
        let name = image.file_name().unwrap().as_encoded_bytes();
        // A short piece, because HTTP/2 splits a file into frames.
        assert_eq!(relay.saw(&pixels[pixels.len() / 2..][..16]), own.is_none());
        assert_eq!(relay.saw(name), own.is_none());
        // HTTP/2 would compress the token in a header, so check that no HTTP/2 is visible at all.
        assert_eq!(relay.saw(b"PRI * HTTP/2.0"), own.is_none());
        assert!(!relay.saw(SECRET.as_bytes()));
    }
}

#[test]
fn without_a_token_file_only_workers_that_can_read_the_generated_token_join() {
    let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let flags = [SMALL, &["--workers=1", "--no-spawn", "--epochs=1"]].concat();
    let of = |state: &tempfile::TempDir| {
        Run::start_with(&flags, |command| {
            command.env("XDG_STATE_HOME", state.path());
        })
    };
    let (mut run, mut other) = (of(&ours), of(&theirs));
    let url = run.url();
    other.url();
    other.interrupt();
    let stranger = RogueClient::at(&url, None);
    assert_eq!(stranger.register(|_| ()).code(), Code::Unauthenticated);
    let [_, said] = printed(worker(&url).env("XDG_STATE_HOME", theirs.path()), 1);
    assert!(said.contains("generated for its user"), "{said}");
    run.until_said("generated for its user");

    let worker = run.join_with(|command| {
        command.env("XDG_STATE_HOME", ours.path());
        command.current_dir(theirs.path());
    });
    run.finish();
    assert_succeeded([worker]);
}

#[test]
fn a_worker_with_a_token_never_falls_back_to_a_coordinator_without_it() {
    let folder = tempfile::tempdir().unwrap();
    let token = token_file(folder.path(), SECRET);
    let flags = [ENDLESS, PATIENT, &["--hold-timeout=170"]].concat();
    let mut run = Run::small(1, &flags);
    let url = run.url();
    let mut joined = start(&url, &[]);
    run.until("a first step", |run| run.steps() > 0);
    let resumed = run.kill().resume(&["--insecure"]);
    // A worker of the run keeps trying, because the token may be in rotation.
    let said = BufReader::new(joined.stderr.take().unwrap()).lines();
    let mut said = said.map_while(Result::ok);
    assert!(said.any(|line| line.contains("another join token")));
    assert_other_token(&url, token);
    assert_eq!(events(&resumed.path(), "joined").len(), 1);
    joined.kill().unwrap();
    joined.wait().unwrap();
    resumed.interrupt();
}

#[test]
fn a_worker_that_starts_during_a_rotation_joins_once_the_coordinator_has_the_new_token() {
    let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let former = token_file(ours.path(), "the-token-before-the-rotation");
    let mut run = Run::small(1, &["--no-spawn", "--epochs=1", &former]);
    let flags = [
        token_file(theirs.path(), SECRET),
        "--connect-timeout=170".to_owned(),
    ];
    let mut worker = start(&run.url(), &flags);
    let said = BufReader::new(worker.stderr.take().unwrap()).lines();
    let mut said = said.map_while(Result::ok);
    assert!(said.any(|line| line.contains("another join token")));
    token_file(ours.path(), SECRET);
    run.finish();
    assert!(
        worker.wait().unwrap().success(),
        "{:?}",
        Vec::from_iter(said)
    );
}

#[test]
fn a_run_with_certificates_and_a_token_requires_both() {
    let folder = tempfile::tempdir().unwrap();
    let certificates = Authority::new("ours").issue(folder.path());
    let token = token_file(folder.path(), SECRET);
    let both = [&certificates[..], std::slice::from_ref(&token)].concat();
    let flags: Vec<_> = both.iter().map(String::as_str).collect();
    let mut run = Run::small(1, &[&["--no-spawn", "--epochs=1"], &flags[..]].concat());
    let url = run.url();
    ended(start(&url, &certificates), 1, &["requires a join token"]);
    let plain = url.replace("https://", "http://");
    let hasty = [token, "--connect-timeout=1".to_owned()];
    ended(start(&plain, &hasty), 12, &["http:// or https://"]);
    let worker = start(&url, &both);
    run.finish();
    ended(worker, 0, &[]);
}
