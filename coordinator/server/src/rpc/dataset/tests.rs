//! Tests that a worker receives the image list and complete images, or an error that gives the reason.

use std::path::Path;

use common::blob::Assembly;
use prometheus::Registry;
use tonic::Code;

use super::*;

fn dataset(data: &Path) -> Dataset {
    let data = format!("data = {:?}", data.display().to_string());
    let config = RunConfig::with(&data).unwrap().config;
    let metrics = Metrics::new(&Registry::new(), &config).unwrap();
    Dataset {
        patience: Duration::ZERO,
        ..Dataset::new(&config, String::new(), metrics)
    }
}

fn folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (path, bytes) in [("a/1.jpg", 10), ("b/2.jpg", 3_000_000), ("b/3.jpg", 0)] {
        let path = folder.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, vec![7; bytes]).unwrap();
    }
    folder
}

async fn receive(mut images: Images) -> Result<Vec<(u32, usize)>, Status> {
    let mut received = Vec::new();
    while let Some(first) = images.recv().await {
        let mut assembly = Assembly::begin(Some(first?)).unwrap();
        while !assembly.is_whole() {
            assembly.add(images.recv().await.unwrap()?).unwrap();
        }
        let (header, bytes) = assembly.finish().unwrap();
        received.push((header.sample, bytes.len()));
    }
    Ok(received)
}

#[tokio::test]
async fn what_cannot_be_served_is_an_error() {
    let folder = folder();
    let given = Arc::new(dataset(folder.path()));
    let code = |status: Status| status.code();
    let received = receive(given.images(vec![2, 1, 0]).await.unwrap()).await;
    assert_eq!(received.unwrap(), [(2, 0), (1, 3_000_000), (0, 10)]);
    let beyond = given.images(vec![0, 3]).await.unwrap_err();
    assert_eq!(code(beyond), Code::OutOfRange);
    std::fs::write(folder.path().join("b/2.jpg"), "other").unwrap();
    let changed = receive(given.images(vec![0, 1]).await.unwrap()).await;
    let changed = changed.unwrap_err();
    crate::assert_contains(changed.message(), &["b/2.jpg: the file has 5 bytes"]);
    std::fs::remove_file(folder.path().join("b/2.jpg")).unwrap();
    let gone = receive(given.images(vec![1]).await.unwrap()).await;
    assert_eq!(code(gone.unwrap_err()), Code::DataLoss);

    let nothing = dataset(&folder.path().join("absent"));
    let absent = nothing.list().await.unwrap_err();
    assert!(absent.message().contains("no data folder at"), "{absent}");
    let demo = dataset(Path::new("demo")).list().await;
    assert_eq!(code(demo.unwrap_err()), Code::FailedPrecondition);
}
