//! Tests of downloads from a loopback HTTP server: dropped connections, servers with and without range
//! support, wrong content and incomplete archives.

mod cuda;
mod hub;

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Error;
use data_encoding::HEXLOWER;
use proxies::Proxies;
use sha2::{Digest, Sha256};
use tar::EntryType::{Directory, Regular};

use super::download::Client;
use super::sources::{Checksum, Source, Target};
use super::{extract, lock, unwritable};

const FILE: &[u8] = b"here";

fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap().flatten();
    let mut names: Vec<_> = entries
        .flat_map(|entry| entry.file_name().into_string())
        .collect();
    names.sort();
    names
}

fn content() -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(1);
    (0..1_200_000).map(|_| random.u8(..)).collect()
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

/// Returns a reader of an environment that has only these variables.
pub(crate) fn environment(set: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
    |name| {
        Some(
            set.iter()
                .find(|(variable, _)| *variable == name)?
                .1
                .to_owned(),
        )
    }
}

/// Resolves `target` for ResNet18, with these flags and variables.
pub(crate) fn resolve(
    target: Target,
    url: Option<&str>,
    sum: Option<&str>,
    set: &[(&str, &str)],
) -> Result<Source, Error> {
    let [url, sum] = [url, sum].map(|given| given.map(str::to_owned));
    Source::resolve(target, models::Model::RESNET18, url, sum, environment(set))
}

fn source(target: Target, url: &str, sha256: String) -> Source {
    Source::new(target, url, Checksum::Sha256(sha256), "weights.pth", "MIT")
}

/// Returns a client without proxies and timeouts, which does not wait between its attempts.
fn client() -> Client {
    Client {
        agent: ureq::Agent::new_with_defaults(),
        proxies: Proxies::default(),
        attempts: 3,
        sleep: Box::new(drop),
        quiet: true,
        brief: false,
    }
}

fn obtain(source: &Source, directory: &Path) -> Result<PathBuf, Error> {
    let place = directory.join(source.target.folder());
    super::obtain(source, &place, &client())
}

struct Reply {
    /// The status line without the protocol, and any further headers.
    status: String,
    body: Vec<u8>,
    /// The number of body bytes after which the server closes the connection, regardless of `content-length`.
    cut: usize,
}

impl Reply {
    fn new(status: &str, body: &[u8]) -> Self {
        Self {
            status: status.to_owned(),
            body: body.to_vec(),
            cut: usize::MAX,
        }
    }

    /// Returns the reply of a server with range support to a request for `content` from offset `start`.
    fn file(start: Option<usize>, content: &[u8]) -> Self {
        match start {
            None => Self::new("200 OK", content),
            Some(start) if start < content.len() => {
                Self::new("206 Partial Content", &content[start..])
            }
            Some(_) => Self::new("416 Range Not Satisfiable", b""),
        }
    }

    fn cut_after(self, cut: usize) -> Self {
        Self { cut, ..self }
    }
}

/// The head of a request, and the offset at which its range starts.
type RecordedRequest = (String, Option<usize>);

/// An HTTP server that records every request and runs until the process exits.
struct Server {
    url: String,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
}

impl Server {
    /// Starts a server that answers with `script(start, n)`, where `start` is the requested range's offset
    /// and `n` counts the requests from 0.
    fn start(script: impl Fn(Option<usize>, usize) -> Reply + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/file", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&requests);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                // A TLS handshake (record type 22) has no header lines to wait for. Read it to the end,
                // because closing earlier would reset the connection.
                let mut first = [0];
                if stream.peek(&mut first).is_ok() && first == [22] {
                    let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
                    let _ = stream.shutdown(Shutdown::Write);
                    let _ = std::io::copy(&mut stream, &mut std::io::sink());
                    continue;
                }
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = lines.take_while(|line| !line.is_empty());
                let head = head.collect::<Vec<_>>().join("\n").to_lowercase();
                let range = head.split_once("range: bytes=");
                let range = range.and_then(|(_, range)| range.split('-').next()?.parse().ok());
                let reply = script(range, seen.lock().unwrap().len());
                seen.lock().unwrap().push((head, range));
                let (status, length) = (&reply.status, reply.body.len());
                let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\n");
                let _ = write!(stream, "{head}content-length: {length}\r\n\r\n");
                let _ = stream.write_all(&reply.body[..reply.cut.min(length)]);
                let _ = stream.shutdown(Shutdown::Both);
            }
        });
        Self { url, requests }
    }

    /// Returns the source that expects [`FILE`] from this server.
    fn source(&self) -> Source {
        source(Target::Weights, &self.url, sha256(FILE))
    }

    fn starts(&self) -> Vec<Option<usize>> {
        let requests = self.requests.lock().unwrap();
        requests.iter().map(|(_, start)| *start).collect()
    }

    fn head(&self, n: usize) -> String {
        self.requests.lock().unwrap()[n].0.clone()
    }
}

/// Starts a server whose first `refusals` answers are `status`, and which then serves [`FILE`].
fn refusing(status: &'static str, refusals: usize) -> Server {
    Server::start(move |start, n| match n < refusals {
        true => Reply::new(status, b""),
        false => Reply::file(start, FILE),
    })
}

fn serving() -> Server {
    Server::start(|start, _| Reply::file(start, FILE))
}

/// Obtains `source` in a new directory, and returns the file's name or the error.
fn fetch(source: &Source, client: &Client) -> Result<String, String> {
    let home = tempfile::tempdir().unwrap();
    let path = crate::obtain(source, home.path(), client).map_err(|error| error.to_string())?;
    assert_eq!(std::fs::read(&path).unwrap(), FILE);
    Ok(path.file_name().unwrap().to_string_lossy().into_owned())
}

/// Builds a `.tar.gz` archive from `(name, type, content)` entries.
fn tar_gz(entries: &[(&str, tar::EntryType, &[u8])]) -> Vec<u8> {
    let gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mut tar = tar::Builder::new(gzip);
    for &(name, kind, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_path(name).unwrap();
        header.set_entry_type(kind);
        header.set_mode(if kind == Directory { 0o755 } else { 0o644 });
        header.set_size(content.len() as u64);
        header.set_cksum();
        tar.append(&header, content).unwrap();
    }
    tar.into_inner().unwrap().finish().unwrap()
}

fn zip_of(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for &(name, content) in entries {
        zip.start_file(name, zip::write::SimpleFileOptions::default())
            .unwrap();
        zip.write_all(content).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

#[test]
fn caltech101_is_downloaded_unpacked_and_then_left_alone() {
    let google = "./101_ObjectCategories/BACKGROUND_Google";
    let images = tar_gz(&[
        ("./101_ObjectCategories/", Directory, b""),
        (&format!("{google}/image_0001.jpg"), Regular, b"one"),
        (&format!("{google}/._image_0001.jpg"), Regular, b"finder"),
        ("101_ObjectCategories/crab/image_0001.jpg", Regular, b"two"),
        ("./elsewhere/image_0001.jpg", Regular, b"three"),
    ]);
    let zip = zip_of(&[
        ("__MACOSX/._101_ObjectCategories.tar.gz", b"finder"),
        ("caltech-101/101_ObjectCategories.tar.gz", &images),
        ("caltech-101/show_annotation.m", b"%"),
    ]);
    let sum = sha256(&zip);
    let server = Server::start(move |start, _| Reply::file(start, &zip));
    let home = tempfile::tempdir().unwrap();
    let place = home.path().join("caltech101");
    // Simulate the leftovers of a killed process.
    std::fs::create_dir_all(place.join(".unpacking/101_ObjectCategories/ant")).unwrap();
    let source = source(Target::Caltech101, &server.url, sum);

    assert_eq!(obtain(&source, home.path()).unwrap(), place);
    assert_eq!(names(&place), ["101_ObjectCategories"]);
    let folder = place.join("101_ObjectCategories");
    assert_eq!(names(&folder), ["BACKGROUND_Google", "crab"]);
    assert_eq!(names(&folder.join("BACKGROUND_Google")), ["image_0001.jpg"]);
    let crab = std::fs::read(folder.join("crab/image_0001.jpg")).unwrap();
    assert_eq!(crab, b"two");

    obtain(&source, home.path()).unwrap();
    assert_eq!(server.starts().len(), 1);
}

/// Asserts that unpacking `archive` in a new directory fails and leaves only the archive there.
fn not_unpacked(archive: &[u8]) {
    let home = tempfile::tempdir().unwrap();
    let place = home.path().join("place");
    std::fs::create_dir(&place).unwrap();
    let file = place.join("archive");
    std::fs::write(&file, archive).unwrap();
    let error = extract::unpack(&file, &place).unwrap_err();
    assert!(error.to_string().contains("expected archive"), "{error}");
    assert_eq!(names(&place), ["archive"], "{error}");
    assert_eq!(names(home.path()), ["place"], "{error}");
}

#[test]
fn archives_that_are_cut_damaged_or_something_else_leave_nothing() {
    let crab = "101_ObjectCategories/crab/image_0001.jpg";
    let whole = tar_gz(&[(crab, Regular, &content())]);
    not_unpacked(&whole[..whole.len() / 2]);
    // All entries are intact; only the checksum at the end of the gzip stream is wrong.
    let mut damaged = whole.clone();
    let crc = damaged.len() - 8;
    damaged[crc] ^= 1;
    not_unpacked(&damaged);
    not_unpacked(&zip_of(&[("readme", b"")]));
    not_unpacked(&tar_gz(&[]));
    not_unpacked(b"<html>");
    not_unpacked(b"");
}

/// Asserts that the fetch fails with a message that contains `expected`, and returns the message.
fn refused(source: &Source, directory: &Path, expected: &str) -> String {
    let line = obtain(source, directory).unwrap_err().to_string();
    assert!(line.contains(expected), "{line}");
    line
}

#[test]
fn a_cut_download_goes_on_where_it_stopped_and_a_second_fetch_does_nothing() {
    let body = content();
    for knows_ranges in [true, false] {
        let served = body.clone();
        let server = Server::start(move |start, n| {
            let reply = Reply::file(start.filter(|_| knows_ranges), &served);
            reply.cut_after(if n == 0 { 400_000 } else { usize::MAX })
        });
        let home = tempfile::tempdir().unwrap();
        let source = source(Target::Weights, &server.url, sha256(&body));
        let path = obtain(&source, home.path()).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), body);
        assert_eq!(names(&home.path().join("weights")), ["weights.pth"]);
        obtain(&source, home.path()).unwrap();
        assert_eq!(server.starts(), [None, Some(400_000)]);
        std::fs::write(&path, "tampered").unwrap();
        refused(&source, home.path(), "has the wrong checksum");
        assert!(path.exists(), "what others put there is theirs");
    }
}

#[test]
fn a_later_process_goes_on_and_starts_over_where_the_part_is_of_another_file() {
    let old = content();
    let new: Vec<u8> = old.iter().map(|byte| !byte).collect();
    for (then, starts) in [(&old, vec![Some(1000)]), (&new, vec![Some(1000), None])] {
        let (first, second) = (old.clone(), then.clone());
        let server = Server::start(move |start, n| match n {
            0..3 => Reply::file(start, &first).cut_after(if n == 0 { 1000 } else { 0 }),
            _ => Reply::file(start, &second),
        });
        let home = tempfile::tempdir().unwrap();
        let source = source(Target::Weights, &server.url, sha256(then));
        let line = refused(&source, home.path(), "after 3 attempts");
        assert!(line.contains("after the 1000 bytes of "), "{line}");
        let path = obtain(&source, home.path()).unwrap();
        assert_eq!(&std::fs::read(path).unwrap(), then);
        assert_eq!(server.starts()[3..], starts);
    }
}

#[test]
fn a_complete_part_is_recognised_by_416() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("weights");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("weights.pth.part"), "here").unwrap();
    let server = serving();
    obtain(&server.source(), home.path()).unwrap();
    assert_eq!(server.starts().len(), 1);
    assert_eq!(names(&folder), ["weights.pth"]);
}

#[test]
fn a_wrong_checksum_removes_the_download_and_names_both_sums() {
    let actual = sha256(b"other");
    let server = Server::start(move |start, _| Reply::file(start, b"other"));
    let home = tempfile::tempdir().unwrap();
    let source = source(Target::Weights, &server.url, "0123456789".into());
    let sums = format!("expected sha256 0123456789…, got {actual}");
    let line = refused(&source, home.path(), &sums);
    assert!(line.starts_with(&server.url), "{line}");
    assert!(names(&home.path().join("weights")).is_empty());
}

#[test]
fn a_404_and_broken_tls_are_final_a_503_is_not_and_silence_ends() {
    let home = tempfile::tempdir().unwrap();
    let source = |url: &str, sha256| source(Target::Weights, url, sha256);
    let zeros = || "0".repeat(64);

    let server = Server::start(|_, _| Reply::new("404 Not Found", b"gone"));
    refused(&source(&server.url, zeros()), home.path(), "404 Not Found");
    assert_eq!(server.starts().len(), 1);
    let https = server.url.replace("http:", "https:");
    refused(&source(&https, zeros()), home.path(), "cannot fetch");

    // A listener that never accepts: the kernel completes the connection, and no answer comes.
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/file", mute.local_addr().unwrap());
    let silence = Some(Duration::from_millis(50));
    let config = ureq::Agent::config_builder().timeout_recv_response(silence);
    let impatient = Client {
        agent: config.build().new_agent(),
        ..client()
    };
    let error = super::obtain(&source(&url, zeros()), home.path(), &impatient).unwrap_err();
    assert!(error.to_string().contains("same command again"), "{error}");

    let server = refusing("503 Service Unavailable", 1);
    obtain(&source(&server.url, sha256(FILE)), home.path()).unwrap();
}

#[test]
fn an_address_without_the_file_leaves_it_to_the_other_one() {
    for (status, body) in [("404 Not Found", ""), ("200 OK", "other")] {
        let wrong = Server::start(move |_, _| Reply::new(status, body.as_bytes()));
        let right = serving();
        let mut source = wrong.source();
        source.other = Some(right.url.clone());
        fetch(&source, &client()).unwrap();
        assert_eq!((wrong.starts().len(), right.starts().len()), (1, 1));
    }
}

#[test]
fn a_redirect_to_an_address_that_has_expired_is_asked_for_anew() {
    let server = Server::start(|start, n| match n {
        0 | 2 => Reply::new("302 Found\r\nlocation: /signed", b""),
        1 => Reply::new("403 Forbidden", b"expired"),
        _ => Reply::file(start, FILE),
    });
    fetch(&server.source(), &client()).unwrap();
    let [first, again] = [0, 2].map(|n| server.head(n));
    assert!(first.starts_with("get /file http"), "{first}");
    assert!(again.starts_with("get /file?time="), "{again}");
    assert!(again.contains("\ncache-control: no-cache"), "{again}");

    let server = Server::start(|_, _| Reply::new("403 Forbidden", b""));
    let line = fetch(&server.source(), &client()).unwrap_err();
    assert!(line.contains("403 Forbidden; check the address"), "{line}");
    assert_eq!(server.starts().len(), 1, "no redirect, no second attempt");
}

#[test]
fn a_second_fetch_waits_for_the_first() {
    let server = serving();
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("weights");
    std::fs::create_dir_all(&folder).unwrap();
    let (say, said) = std::sync::mpsc::channel();
    let first = lock(&folder, |_| ()).unwrap();
    assert!(first.is_some());
    let second = std::thread::spawn(move || {
        let lock = lock(&folder, |line| say.send(line).unwrap());
        lock.unwrap().is_some()
    });
    let line = said.recv().unwrap();
    assert!(line.contains("waiting for another fetch"), "{line}");
    assert!(!second.is_finished());
    drop(first);
    assert!(second.join().unwrap());
    obtain(&server.source(), home.path()).unwrap();
}

#[test]
fn trouble_with_the_disk_is_named_with_the_way_out() {
    let full = std::io::Error::from_raw_os_error(28);
    let line = unwritable(Path::new("data/x"))(full).to_string();
    for said in ["cannot write data/x: No space left", "free some space"] {
        assert!(line.contains(said), "{line}");
    }

    let server = serving();
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("file"), "").unwrap();
    refused(&server.source(), &home.path().join("file"), "cannot write");
    assert!(server.starts().is_empty());
}
