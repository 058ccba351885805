//! Tests of uploads that are complete, damaged, interrupted or delayed, and of the files that may be downloaded.

use futures_util::{StreamExt, stream};
use tonic::Code;
use v1::BlobKind::{BestState, Checkpoint};

use super::*;
use crate::rpc::admission::LiveSession;
use crate::runtime::channels::{Inbox, mailbox};

/// The handler of a run in a new directory, in which worker 1 has a session.
struct Bench {
    blobs: Blobs,
    inbox: Inbox,
    run_dir: tempfile::TempDir,
    _session: LiveSession,
}

impl Bench {
    fn new() -> Self {
        let (admission, run_dir) = (Admission::default(), tempfile::tempdir().unwrap());
        let (mailbox, inbox) = mailbox();
        Self {
            _session: admission.live(1),
            blobs: Blobs {
                admission,
                mailbox,
                run_dir: Directory::open(run_dir.path()).unwrap(),
                pretrained: vec!["offered".to_owned()],
                chunk_timeout: Duration::from_secs(3600),
            },
            inbox,
            run_dir,
        }
    }

    /// Returns the next upload that has reached the driver.
    fn upload(&mut self) -> Option<Upload> {
        std::iter::from_fn(|| self.inbox.try_recv()).find_map(|input| match input {
            DriverInput::Upload { upload, .. } => Some(upload),
            _ => None,
        })
    }
}

/// Returns the size of each file in `folder`.
fn sizes(folder: impl AsRef<Path>) -> Vec<u64> {
    let size = |entry: io::Result<std::fs::DirEntry>| entry.unwrap().metadata().unwrap().len();
    let files = std::fs::read_dir(folder).unwrap();
    files
        .filter(|file| file.as_ref().unwrap().file_name() != rundir::LOCK)
        .map(size)
        .collect()
}

/// Returns the chunks of a blob of 100 different pieces of 10 bytes.
fn sent(kind: v1::BlobKind) -> Vec<Result<v1::Chunk, Status>> {
    let header = v1::BlobHeader {
        worker_id: 1,
        kind: kind.into(),
        epoch: 1,
        bytes: 1000,
        ..Default::default()
    };
    blob::streamed(header, (0..100).map(|piece| Ok(vec![piece; 10]))).collect()
}

#[tokio::test]
async fn an_upload_reaches_the_disk_while_it_arrives_and_an_unwanted_one_leaves_nothing() {
    for kind in [BestState, Checkpoint] {
        let mut bench = Bench::new();
        let chunks = stream::iter(sent(kind).into_iter().enumerate()).map(|(index, chunk)| {
            let written = sizes(&bench.run_dir).iter().sum::<u64>() as usize / 10;
            // Besides the queue, there are the header and the piece that is being written.
            assert!(index <= written + QUEUED_CHUNKS + 2, "{written} of {index}");
            chunk
        });
        bench.blobs.receive(chunks).await.unwrap();
        let upload = bench.upload().unwrap();
        assert_eq!(sizes(&bench.run_dir), [1000]);
        drop(upload);
        assert_eq!(sizes(&bench.run_dir), [0; 0]);
    }
}

#[tokio::test]
async fn a_damaged_or_interrupted_upload_is_refused_and_leaves_nothing() {
    type Damage = fn(&mut Vec<Result<v1::Chunk, Status>>);
    let cases: [(Damage, &str); 5] = [
        (|chunks| chunks.swap(7, 8), "checksum of the bytes differs"),
        (|chunks| chunks.truncate(51), "500 bytes arrived"),
        (|chunks| chunks.truncate(101), "without a checksum"),
        (|chunks| chunks.insert(7, chunks[7].clone()), "1010 bytes"),
        (
            |chunks| chunks[50] = Err(Status::unavailable("lost")),
            "lost",
        ),
    ];
    let mut bench = Bench::new();
    for kind in [BestState, Checkpoint] {
        for (damage, words) in cases {
            let mut chunks = sent(kind);
            damage(&mut chunks);
            let refused = bench.blobs.receive(stream::iter(chunks)).await.unwrap_err();
            crate::assert_contains(refused.message(), &[words]);
            assert!(bench.upload().is_none(), "{words}");
            assert_eq!(sizes(&bench.run_dir), [0; 0], "{words}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_run_learns_how_long_an_upload_waits_for_the_disk() {
    let mut bench = Bench::new();
    let mut chunks = sent(Checkpoint).into_iter();
    let mut arrival = Arrival::begin(chunks.next().unwrap().ok()).unwrap();
    let (disk, _stalled) = mpsc::channel(QUEUED_CHUNKS);
    let forwarding = bench
        .blobs
        .forward(&mut arrival, stream::iter(chunks), disk);
    assert!(
        timeout(Duration::from_millis(3500), forwarding)
            .await
            .is_err()
    );
    let delays = std::iter::from_fn(|| bench.inbox.try_recv()).map(|input| match input {
        DriverInput::Event(Event::UploadDelayed { by, .. }) => by.as_secs(),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(delays), [1, 1, 1]);
}

#[tokio::test]
async fn only_offered_weights_can_be_requested() {
    let bench = Bench::new();
    // Without a driver, a request that passes the check of its path fails as the run is over.
    drop(bench.inbox);
    for (path, code) in [
        ("offered", Status::from(RunOver).code()),
        ("Cargo.toml", Code::InvalidArgument),
    ] {
        let request = v1::DownloadRequest {
            worker_id: 1,
            kind: v1::BlobKind::Pretrained.into(),
            position: None,
            path: path.to_owned(),
        };
        assert_eq!(bench.blobs.send(request).await.unwrap_err().code(), code);
    }
}
