//! Tests that a job never writes into a run directory that is no longer its own.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use integration_tests::{
    ENDLESS, Run, SMALL, coordinator, flag, pause, printed, sorted, unpause, worker,
};

fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in sorted(folder) {
        if path.is_dir() {
            files.extend(contents(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

#[test]
fn a_job_whose_directory_is_removed_leaves_its_successor_alone() {
    let mut old = Run::small(1, ENDLESS);
    old.until_written("best.safetensors");
    let (name, processes) = (old.path(), [old.workers()[0], old.pid()]);
    processes.into_iter().for_each(pause);
    // The last write of the paused coordinator may still add a file.
    old.until("the removal", |_| fs::remove_dir_all(&name).is_ok());

    let mut new = coordinator();
    new.args(SMALL)
        .args(["--workers=1", "--epochs=1", "--seed=5"]);
    printed(new.arg(flag("run-dir", &name)), 0);
    let before = contents(&name);
    processes.into_iter().for_each(unpause);
    let old = old.wait();
    old.assert_said(6, &["has been removed, renamed or replaced"]);
    assert!(contents(&name) == before, "{:?}", sorted(&name));
}

#[test]
fn a_worker_whose_coordinator_died_while_it_started_does_not_call_the_successor() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket");
    let successor = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    successor.set_nonblocking(true).unwrap();
    // Its standard input has ended, as it does with the coordinator.
    let mut orphan = worker(&format!("unix://{}", socket.display()));
    let said = printed(orphan.env(proto::LOCAL_RANK_VARIABLE, "0"), 1).concat();
    assert!(
        said.contains("that started this worker has exited"),
        "{said}"
    );
    assert!(successor.accept().is_err(), "the orphan has connected");
}
