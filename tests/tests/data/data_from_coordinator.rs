//! Tests of workers without a local data set, which download the images from the coordinator once.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Child;

use integration_tests::{
    ENDLESS, PATIENT, Run, assert_contains, assert_succeeded, copied, demo_set, flag, kill,
    printed, sorted, worker,
};

const SENT: &str = "finetune_data_sent_bytes_total";

/// Starts a run on `data` that waits for two workers.
fn waiting(data: &Path, arguments: &[&str]) -> Run {
    let own = ["--no-spawn", "--epochs=1", &flag("data", data)];
    Run::small(2, &[&own, arguments].concat())
}

fn without_data(run: &mut Run, cache: &Path) -> Child {
    run.join(&["--data=coordinator", &flag("cache-dir", cache)])
}

/// Returns the contents of the files in a directory of class directories, by relative path.
fn files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let classes = sorted(root).into_iter().filter(|path| path.is_dir());
    let files = classes.flat_map(|class| sorted(&class));
    let relative = |file: &Path| file.strip_prefix(root).map(Path::to_owned);
    let read = |file: PathBuf| Some((relative(&file).ok()?, std::fs::read(&file).ok()?));
    files.filter_map(read).collect()
}

/// Returns the images in a worker's download cache, by relative path.
fn cached(cache: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let lists = std::fs::read_dir(cache.join("images"));
    let list = lists.into_iter().flatten().flatten().next();
    list.map_or_else(BTreeMap::new, |list| files(&list.path()))
}

#[test]
fn images_are_downloaded_once_and_cached_for_the_next_run() {
    let data = demo_set();
    let caches = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    let mut losses = Vec::new();
    for again in [false, true] {
        let mut run = waiting(&data, &["--metrics-linger=2"]);
        let caches = caches.each_ref().map(tempfile::TempDir::path);
        let workers = caches.map(|cache| without_data(&mut run, cache));
        run.until("a step", |run| run.steps() > 0);
        let bytes = run.metric(SENT).expect("the metrics are there");
        let ended = run.finish();
        assert_succeeded(workers);
        losses.push(ended.column("validation_loss"));
        let there = files(&data);
        let cached = caches.map(cached);
        for cached in &cached {
            assert!(cached.len() >= 100, "{} images", cached.len());
            let same = |(path, bytes)| there.get(path) == Some(bytes);
            assert!(cached.iter().all(same));
        }
        let images = cached.iter().flat_map(BTreeMap::values);
        let once: usize = images.map(Vec::len).sum();
        assert_eq!(bytes, if again { 0.0 } else { once as f64 });
    }
    assert_eq!(losses[0], losses[1]);
}

#[test]
fn the_workers_of_a_launcher_download_each_image_once() {
    let data = copied(&[12, 12]);
    let once: usize = files(data.path()).values().map(Vec::len).sum();
    for streaming in ["--streaming=off", "--streaming=on"] {
        let mut run = waiting(data.path(), &[ENDLESS, &[streaming]].concat());
        let cache = tempfile::tempdir().expect("a temporary folder");
        let launcher = run.join_with(|command| {
            command.env("CUDA_VISIBLE_DEVICES", "");
            command.args(["--nproc-per-node=2", "--data=coordinator", "--cache-dir"]);
            command.arg(cache.path());
        });
        run.until("two epochs", |run| run.epochs() > 1);
        assert_eq!(run.metric(SENT), Some(once as f64), "{streaming}");
        run.interrupt();
        assert_succeeded([launcher]);
    }
}

#[test]
fn a_worker_that_was_killed_downloads_only_the_rest() {
    let data = copied(&[150, 150, 150, 150]);
    let size = |files: BTreeMap<_, Vec<u8>>| files.values().map(Vec::len).sum::<usize>() as f64;
    let total = size(files(data.path()));
    let path = flag("data", data.path());
    // The download takes seconds, at 1 MiB per second.
    let arguments = [&path, "--limit-per-class=150", "--data-bandwidth=1"];
    let mut run = Run::small(1, &[ENDLESS, PATIENT, &arguments].concat());
    let cache = tempfile::tempdir().expect("a temporary folder");
    let mut first = without_data(&mut run, cache.path());
    run.until("some of the images", |_| cached(cache.path()).len() > 100);
    kill(first.id());
    first.wait().expect("a child of this process");
    run.until("the loss", |run| !run.events("lost").is_empty());
    let sent = |run: &Run| run.metric(SENT).expect("the metrics are there");
    let (kept, before) = (size(cached(cache.path())), sent(&run));
    assert!(kept < total, "the download was complete");
    let again = without_data(&mut run, cache.path());
    run.until("a step", |run| run.steps() > 0);
    // Images that the coordinator had read ahead for the killed worker may be counted late.
    let rest = sent(&run) - before;
    let expected = total - kept..total - kept / 2.0;
    assert!(
        expected.contains(&rest),
        "{rest} bytes after {kept} of {total}"
    );
    run.interrupt();
    assert_succeeded([again]);
}

#[test]
fn a_coordinator_without_a_data_folder_reports_it() {
    let empty = tempfile::tempdir().expect("a temporary folder");
    let mut run = waiting(&empty.path().join("absent"), &[]);
    let cache = tempfile::tempdir().expect("a temporary folder");
    let flags = ["--data=coordinator", &flag("cache-dir", &cache)];
    let [_, words] = printed(worker(&run.url()).args(flags), 1);
    assert_contains(&words, &["no data folder at", "absent"]);
    drop(run);
}

#[test]
fn a_data_set_beyond_the_download_limit_is_refused_before_any_download() {
    let data = copied(&[150, 150]);
    let blocks = files(data.path())
        .into_values()
        .map(|file| file.len().div_ceil(4096));
    let needed = blocks.sum::<usize>().div_ceil(256);
    let mut run = waiting(data.path(), &["--workers=1", "--limit-per-class=150"]);
    let cache = tempfile::tempdir().expect("a temporary folder");
    let url = run.url();
    let launch = |limit: usize, code| {
        let mut launcher = worker(&url);
        launcher.args(["--nproc-per-node=1", "--data=coordinator", "--cache-dir"]);
        launcher.arg(cache.path()).env("CUDA_VISIBLE_DEVICES", "");
        printed(launcher.arg(format!("--download-limit={limit}")), code)
    };
    let [_, words] = launch(needed - 1, 2);
    assert!(words.contains(&format!("needs {needed} MiB")), "{words}");
    assert!(cached(cache.path()).is_empty());
    launch(needed, 0);
    assert_eq!(run.wait().code, 0);
}
