//! Tests of objects that are transferred in parts.

use std::fs::File;

use twox_hash::XxHash3_64;

use super::*;
use crate::LocalFile;
use crate::transport::RETRIES;

const BEGUN: &str =
    "<InitiateMultipartUploadResult><UploadId>7</UploadId></InitiateMultipartUploadResult>";
const COMPLETED: &str =
    "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>";

fn local(contents: &[u8]) -> LocalFile {
    let mut file: File = tempfile::tempfile().unwrap();
    file.write_all(contents).unwrap();
    LocalFile {
        file: Arc::new(file),
        bytes: contents.len() as u64,
        path: "state".into(),
    }
}

fn in_memory() -> Bucket {
    Bucket::in_memory(Url::of("s3://b/run").unwrap().unwrap())
}

#[tokio::test]
async fn parts_arrive_in_their_order_and_an_incomplete_upload_replaces_nothing() {
    let (bucket, contents) = (in_memory(), Vec::from_iter(0..=255));
    let mut file = local(&contents);
    bucket.write_in_parts("state", &file, 10).await.unwrap();
    assert_eq!(bucket.read("state", None, None).await.unwrap().0, contents);

    file.bytes += 1;
    let error = bucket.write_in_parts("state", &file, 10).await.unwrap_err();
    assert_eq!(error.kind, Kind::Local, "{error}");
    assert_eq!(bucket.read("state", None, None).await.unwrap().0, contents);
}

#[tokio::test]
async fn the_parts_of_a_failed_upload_are_deleted() {
    let (deleted, mut deletions) = tokio::sync::mpsc::unbounded_channel();
    let server = Server::start(move |request, _| match request.method() {
        "POST" => reply(200, "", BEGUN),
        "PUT" if request.has("partNumber=2") => reply(403, "", ""),
        "PUT" => reply(200, "", ""),
        _ => {
            deleted.send(request.clone()).unwrap();
            reply(204, "", "")
        }
    });
    let bucket = s3(&server.url, &[]).await;
    let error = bucket
        .write_in_parts("state", &local(b"abc"), 2)
        .await
        .unwrap_err();
    assert_eq!(error.kind, Kind::Refused, "{error}");
    let deletion = deletions.recv().await.unwrap();
    assert!(
        deletion.has("DELETE /b/run/state?uploadId=7"),
        "{deletion:?}"
    );
    assert_eq!(methods(&server), "POST PUT PUT DELETE");
}

/// Uploads three parts to a store that answers the requests with `text` by `failure`, so many `times`. Returns the result
/// and the number of requests for each part.
async fn upload_despite(
    text: &'static str,
    times: usize,
    failure: fn() -> String,
) -> (Result<(), Error>, [usize; 3]) {
    let count = |requests: &[RecordedRequest], text: &str| {
        requests.iter().filter(|request| request.has(text)).count()
    };
    let server = Server::start(move |request, earlier| match request.method() {
        _ if request.has(text) && count(earlier, text) < times => failure(),
        "POST" if request.has("uploadId") => reply(200, "", COMPLETED),
        "POST" => reply(200, "", BEGUN),
        _ => reply(200, "", ""),
    });
    let bucket = s3(&server.url, &[]).await;
    let result = bucket.write_in_parts("state", &local(b"abc"), 1).await;
    let sent = |part| count(&server.requests(), &format!("partNumber={part}"));
    (result, [1, 2, 3].map(sent))
}

/// `object_store` reads the real clock.
#[tokio::test]
async fn a_part_that_fails_slowly_is_the_only_one_to_be_sent_again() {
    let slow_failure = || {
        std::thread::sleep(RETRIES.retry_timeout);
        reply(500, "", "")
    };
    let (result, sent) = upload_despite("partNumber=2", 1, slow_failure).await;
    result.unwrap();
    assert_eq!(sent, [1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_upload_outlasts_a_short_outage_at_its_end_but_not_an_endless_one() {
    let (completion, failure) = ("POST /b/run/state?uploadId", || reply(500, "", ""));
    let (result, sent) = upload_despite(completion, RETRIES.max_retries + 1, failure).await;
    result.unwrap();
    assert_eq!(sent, [1, 1, 1]);
    let (result, _) = upload_despite("partNumber=2", usize::MAX, failure).await;
    assert_eq!(result.unwrap_err().kind, Kind::Unavailable);
}

#[tokio::test]
async fn an_object_is_hashed_whole_whatever_size_is_expected() {
    let (bucket, contents) = (in_memory(), b"seven b".repeat(3 << 20));
    bucket.write_file("state", &local(&contents)).await.unwrap();
    let whole = (contents.len() as u64, XxHash3_64::oneshot(&contents));
    for expected in [1, whole.0, 1 << 30] {
        assert_eq!(bucket.hash("state", expected).await.unwrap(), whole);
    }
}
