//! Tests of the download of the CUDA libraries, from loopback package indexes with tiny wheels.

use std::io::{Cursor, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use anyhow::Error;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::{Reply, Server, client, names, sha256};
use crate::cuda::{Cache, Index, Pins, Wheel};

const WHEELS: [(&str, &[&str]); 2] = [
    (
        "torch-9.0-py3-none-any.whl",
        &[
            "torch/version.py",
            "torch/lib/libtorch_cuda.so",
            "torch/_C.so",
            "torch/nn.py",
            "torch/lib/../../../outside.so",
        ],
    ),
    (
        "nvidia_cu_blas-1.0-py3-none-any.whl",
        &["nvidia/cu13/lib/libcublas.so.13", "nvidia/cu13/cublas.h"],
    ),
];
const CUBLAS: &str = "nvidia/cu13/lib/libcublas.so.13";

/// Returns one of [`WHEELS`], each of whose files holds its own name.
fn wheel(position: usize) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for name in WHEELS[position].1 {
        zip.start_file(name, SimpleFileOptions::DEFAULT).unwrap();
        zip.write_all(name.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

fn pins() -> Pins {
    let pin = |position: usize| Wheel {
        file: WHEELS[position].0.to_owned(),
        size: 60_000_000,
        sha256: sha256(&wheel(position)),
    };
    Pins {
        build: "9.0+cu1".to_owned(),
        driver: 1,
        capability: (1, 0),
        unpacked: 1000,
        wheels: vec![pin(0), pin(1)],
    }
}

/// An index, and one server for each wheel.
struct Repository {
    index: Server,
    files: [Server; 2],
    cache: tempfile::TempDir,
}

impl Repository {
    /// `script(reply, n)` may change the reply to the request number `n` for the second wheel.
    fn start(script: impl Fn(Reply, usize) -> Reply + Send + 'static) -> Self {
        let files = [
            Server::start(|start, _| Reply::file(start, &wheel(0))),
            Server::start(move |start, request| script(Reply::file(start, &wheel(1)), request)),
        ];
        let link = |position: usize| {
            let (server, file) = (&files[position].url, WHEELS[position].0);
            format!("<a href=\"{server}/{file}#sha256=0\">{file}</a>")
        };
        let page = link(0) + &link(1);
        Self {
            index: Server::start(move |_, _| Reply::new("200 OK", page.as_bytes())),
            files,
            cache: tempfile::tempdir().unwrap(),
        }
    }

    fn folder(&self) -> PathBuf {
        self.cache.path().join("cuda")
    }

    fn fill(&self) -> Result<PathBuf, Error> {
        fill(&self.folder(), &pins(), &self.index.url, &mut |_| {})
    }

    /// Returns the number of requests for each wheel.
    fn downloads(&self) -> [usize; 2] {
        self.files.each_ref().map(|server| heads(server).len())
    }

    fn assert_complete(&self) {
        let library = std::fs::read_to_string(self.folder().join(CUBLAS));
        assert_eq!(library.unwrap(), CUBLAS);
        assert_eq!(names(&self.folder().join("torch")), ["lib", "version.py"]);
    }
}

fn fill(
    folder: &Path,
    pins: &Pins,
    url: &str,
    say: &mut dyn FnMut(&str),
) -> Result<PathBuf, Error> {
    let index = Index::new(url, "PIP_INDEX_URL".to_owned(), client())?;
    let folder = folder.to_owned();
    Cache { folder, pins }.fill(&index, &client(), say)
}

fn heads(server: &Server) -> Vec<String> {
    let requests = server.requests.lock().unwrap();
    requests.iter().map(|(head, _)| head.clone()).collect()
}

/// Asserts that an error is one line with these words, and without the flags of the other downloads.
fn assert_refused(result: Result<PathBuf, Error>, words: &[&str]) {
    let message = result.unwrap_err().to_string();
    for word in words {
        assert!(message.contains(word), "{word}: {message}");
    }
    for foreign in ["\n", "--sha256", "--data-dir", "Hugging Face", "s3cr"] {
        assert!(!message.contains(foreign), "{foreign}: {message}");
    }
}

#[test]
fn the_libraries_are_announced_and_downloaded_once() {
    let repository = Repository::start(|reply, _| reply);
    let mut said = Vec::new();
    for _ in 0..2 {
        let mut say = |line: &str| said.push((line.to_owned(), repository.downloads()));
        let torch = fill(
            &repository.folder(),
            &pins(),
            &repository.index.url,
            &mut say,
        );
        assert_eq!(torch.unwrap(), repository.folder().join("torch"));
    }
    let [(line, [0, 0])] = &said[..] else {
        panic!("{said:?}");
    };
    assert!(line.contains("0.1 GB from http://127.0.0.1"), "{line}");
    assert_eq!(repository.downloads(), [1, 1]);
    assert!(heads(&repository.index)[1].starts_with("get /file/nvidia-cu-blas/ "));
    repository.assert_complete();
    assert_eq!(names(repository.cache.path()), ["cuda"]);
    let records =
        ["nvidia_cu_blas-1.0", "torch-9.0"].map(|name| format!("{name}-py3-none-any.record"));
    let expected = ["lock", "nvidia", &records[0], "torch", &records[1]];
    assert_eq!(names(&repository.folder()), expected);
}

#[test]
fn an_interrupted_download_continues_within_its_wheel() {
    let repository = Repository::start(|reply, request| match request {
        0 => reply.cut_after(100),
        1 | 2 => reply.cut_after(0),
        _ => reply,
    });
    assert_refused(repository.fill(), &["gave up", "after the 100 bytes"]);
    repository.fill().unwrap();
    assert_eq!(repository.downloads(), [1, 4]);
    assert!(heads(&repository.files[1])[3].contains("range: bytes=100-"));
    repository.assert_complete();
}

#[test]
fn a_corrupt_wheel_is_not_unpacked() {
    let repository = Repository::start(|reply, request| match request {
        0 => Reply::file(None, &wheel(0)),
        _ => reply,
    });
    assert_refused(repository.fill(), &["wrong checksum", "PIP_INDEX_URL"]);
    assert!(!repository.folder().join("nvidia").exists());
    repository.fill().unwrap();
    repository.assert_complete();
}

#[test]
fn a_damaged_cache_gets_only_the_affected_wheel_again() {
    let repository = Repository::start(|reply, _| reply);
    repository.fill().unwrap();
    std::fs::write(repository.folder().join(CUBLAS), "cut").unwrap();
    repository.fill().unwrap();
    std::fs::remove_dir_all(repository.folder().join("nvidia")).unwrap();
    repository.fill().unwrap();
    assert_eq!(repository.downloads(), [1, 3]);
    repository.assert_complete();
}

#[test]
fn a_full_disk_is_named_before_the_download_or_when_it_fills() {
    let repository = Repository::start(|reply, _| reply);
    let huge = Pins {
        unpacked: 1 << 60,
        ..pins()
    };
    let refused = fill(
        &repository.folder(),
        &huge,
        &repository.index.url,
        &mut |_| {},
    );
    assert_refused(refused, &["GB are free", "XDG_CACHE_HOME"]);
    assert!(heads(&repository.index).is_empty());

    let part = repository.folder().join(format!("{CUBLAS}.part"));
    std::fs::create_dir_all(part.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/dev/full", &part).unwrap();
    assert_refused(repository.fill(), &["No space left", "XDG_CACHE_HOME"]);
    std::fs::remove_file(part).unwrap();
    repository.fill().unwrap();
    assert_eq!(repository.downloads(), [1, 1]);
    repository.assert_complete();
}

#[test]
fn two_processes_download_each_wheel_once() {
    let (repository, pins) = (Repository::start(|reply, _| reply), pins());
    let cache = Cache {
        folder: repository.folder(),
        pins: &pins,
    };
    let held = cache.lock(&mut |_| {}).unwrap();
    let (sender, said) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut say = |line: &str| sender.send(line.to_owned()).unwrap();
                fill(&repository.folder(), &pins, &repository.index.url, &mut say).unwrap();
                repository.assert_complete();
            });
            assert!(said.recv().unwrap().starts_with("waiting for another"));
        }
        drop(held);
    });
    assert_eq!(
        (said.try_iter().count(), repository.downloads()),
        (1, [1, 1])
    );
}

#[test]
fn credentials_go_to_the_index_alone_and_into_no_message() {
    let repository = Repository::start(|reply, _| reply);
    let with_user = |server: &Server| server.url.replace("//", "//me:s3cr%40t@");
    let mut say = |line: &str| assert!(!line.contains("s3cr"), "{line}");
    fill(
        &repository.folder(),
        &pins(),
        &with_user(&repository.index),
        &mut say,
    )
    .unwrap();
    // The test server records headers in lower case. This is `me:s3cr@t`.
    let header = "authorization: basic bWU6czNjckB0".to_lowercase();
    assert!(heads(&repository.index)[0].contains(&header));
    assert!(!heads(&repository.files[0])[0].contains("authorization"));

    for (status, words) in [
        ("401 Unauthorized", "refuses the user and password"),
        ("404 Not Found", "answers 404"),
        ("200 OK", "does not list torch-9.0-py3-none-any.whl"),
    ] {
        let index = Server::start(move |_, _| Reply::new(status, b""));
        let folder = repository.cache.path().join("other");
        let refused = fill(&folder, &pins(), &with_user(&index), &mut say);
        assert_refused(refused, &[words, "PIP_INDEX_URL"]);
    }
    let local = fill(&repository.folder(), &pins(), "file:///wheels", &mut say);
    assert_refused(local, &["PIP_INDEX_URL is not an http"]);
}
