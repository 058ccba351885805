//! Tests with disks that fill up, become read-only, or return corrupt data.

use std::path::{Path, PathBuf};

use integration_tests::baseline::Baseline;
use integration_tests::disk::Disk;
use integration_tests::{
    ENDLESS, Ended, Run, SMALL, STEADY, STEADY_STEPS, assert_contains, coordinator, pause, printed,
    sorted, unpause,
};

use super::recovery::steady_baseline;

fn arguments() -> Vec<&'static str> {
    [&["--workers=2"], SMALL, STEADY].concat()
}

/// Returns the path of the checkpoint that `checkpoints/latest` names.
fn latest(run_dir: &Path) -> Option<PathBuf> {
    let folder = run_dir.join("checkpoints");
    let name = std::fs::read_to_string(folder.join("latest")).ok()?;
    Some(folder.join(name))
}

/// Returns the names of all checkpoints, oldest first.
fn checkpoints(run_dir: &Path) -> Vec<String> {
    let folder = run_dir.join("checkpoints");
    let entries = folder.exists().then(|| sorted(&folder));
    let names = entries.into_iter().flatten();
    let names = names.filter_map(|path| path.file_name()?.to_str().map(str::to_owned));
    names.filter(|name| name.starts_with("epoch-")).collect()
}

/// Kills all processes of a run once it has two checkpoints. Returns the run and the names of the second
/// newest and the newest checkpoint.
fn killed_with_two_checkpoints() -> (Ended, String, String) {
    let arguments = [&arguments()[..], &["--checkpoint-every=2"]].concat();
    let mut run = Run::start(&arguments);
    run.until("a second checkpoint", |run| {
        let (newest, all) = (latest(&run.path()), checkpoints(&run.path()));
        all.len() >= 2 && newest.is_some_and(|newest| newest.ends_with(&all[1]))
    });
    let killed = run.kill_all();
    let all = checkpoints(&killed.path());
    let [.., before, newest] = all.as_slice() else {
        panic!("{all:?}");
    };
    let (before, newest) = (before.clone(), newest.clone());
    (killed, before, newest)
}

/// Resumes the run, checks its result, and returns its message about the corrupt checkpoint `name`.
fn resumed(killed: Ended, name: &str) -> String {
    let ended = killed.resume(&[]).finish().left_no_process();
    Baseline::of(STEADY).assert_same(&ended);
    let entries = ended.events("corrupt_checkpoint");
    let reasons = entries.iter().filter_map(|entry| entry["reason"].as_str());
    let reasons: Vec<&str> = reasons.filter(|reason| reason.contains(name)).collect();
    let [reason] = reasons[..] else {
        panic!("{reasons:?} about {name}:\n{}", ended.output);
    };
    let printed = ended.output.lines().filter(|line| *line == reason);
    assert_eq!(printed.count(), 1, "{}", ended.output);
    reason.to_owned()
}

#[test]
fn a_checkpoint_with_a_flipped_bit_is_skipped_for_the_one_before() {
    let (killed, before, newest) = killed_with_two_checkpoints();
    let folder = killed.path().join("checkpoints");
    let path = folder.join(&newest).join("state.safetensors");
    let mut bytes = std::fs::read(&path).expect("the state");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(&path, bytes).expect("the state again");
    let line = resumed(killed, &newest);
    assert_contains(&line, &["is corrupt: the sha256 of state.safetensors is "]);
    assert!(
        line.ends_with(&format!("{before} is used instead")),
        "{line}"
    );
}

#[test]
fn without_a_valid_checkpoint_the_run_starts_again() {
    let (killed, before, newest) = killed_with_two_checkpoints();
    let folder = killed.path().join("checkpoints");
    for name in checkpoints(&killed.path()) {
        if name < before {
            std::fs::remove_dir_all(folder.join(name)).expect("removed");
        }
    }
    std::fs::remove_file(folder.join(&before).join("manifest.json")).expect("removed");
    let state = folder.join(&newest).join("state.safetensors");
    let file = std::fs::File::options().write(true).open(state);
    let file = file.expect("the state");
    file.set_len(1000).expect("a shorter file");
    let line = resumed(killed, &newest);
    assert_contains(&line, &["is corrupt: state.safetensors has 1000 of "]);
    assert!(line.ends_with("there is no valid checkpoint"), "{line}");
}

#[test]
fn a_full_disk_ends_the_run_and_loses_nothing() {
    // Room for three checkpoints of 8 MB, one of them being written, and two copies of the best weights.
    let Some(disk) = Disk::of_mebibytes(60) else {
        return;
    };
    let arguments = [&arguments()[..], ENDLESS, &["--checkpoint-every=2"]].concat();
    let mut run = Run::start_on(Some(disk.clone()), &arguments, |_| {});
    run.until("a second epoch", |run| {
        let is_there = |name: &str| run.path().join(name).exists();
        let saved = is_there("checkpoints/latest") && is_there("best.safetensors");
        saved && run.steps() > STEADY_STEPS as u64
    });
    // With a checkpoint every two steps, one is written after the disk is full.
    pause(run.pid());
    disk.fill();
    unpause(run.pid());
    let stopped = run.wait().left_no_process();
    assert_eq!(stopped.code, 6, "{}", stopped.output);
    let errors: Vec<&str> = (stopped.output.lines())
        .filter(|line| line.starts_with("error: "))
        .collect();
    let [error] = errors.as_slice() else {
        panic!("not one error line: {errors:?}\n{}", stopped.output);
    };
    assert!(error.contains("No space left on device"), "{error}");
    // Complete files are kept, and incomplete ones are not.
    let newest = latest(&stopped.path()).expect("a checkpoint");
    assert!(newest.join("manifest.json").exists());
    stopped.weights();

    // Removing the incomplete files freed some space. Once that is filled too, the next coordinator reports
    // the same error.
    let filler = disk.fill();
    let still_full = stopped.resume(&[]).wait().left_no_process();
    still_full.assert_said(6, &["No space left"]);
    std::fs::remove_file(filler).expect("the filler");
    let end = still_full.two_more_epochs();
    let run = still_full.resume(&["--checkpoint-every=epoch", &end]);
    let ended = run.finish().left_no_process();
    steady_baseline(&end).assert_same(&ended);
}

#[test]
fn a_run_is_pruned_on_a_full_disk() {
    let Some(disk) = Disk::of_mebibytes(60) else {
        return;
    };
    let arguments = [SMALL, &["--workers=1", "--epochs=1"]].concat();
    let ended = Run::start_on(Some(disk.clone()), &arguments, |_| {}).finish();
    assert_ne!(checkpoints(&ended.path()), [""; 0]);
    disk.fill();
    let prune = ["cache", "prune", "--model-only", "--run"];
    printed(coordinator().args(prune).arg(ended.path()), 0);
    assert_eq!(checkpoints(&ended.path()), [""; 0]);
    ended.weights();
}

#[test]
fn a_run_directory_that_became_read_only_is_refused() {
    let Some(disk) = Disk::of_mebibytes(900) else {
        return;
    };
    let mut run = Run::start_on(Some(disk.clone()), &arguments(), |_| {});
    run.until("a second epoch", |run| run.steps() > STEADY_STEPS as u64);
    let stopped = run.interrupt().left_no_process();
    disk.make_read_only();
    let refused = stopped.resume(&[]).wait().left_no_process();
    assert_eq!(refused.code, 6, "{}", refused.output);
    let first = refused.output.lines().next().unwrap_or_default();
    assert!(first.starts_with("error: "), "{}", refused.output);
    let folder = disk.inside().display().to_string();
    assert_contains(first, &["Read-only file system", &folder]);
}
