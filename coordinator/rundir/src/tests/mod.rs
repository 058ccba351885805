//! Tests that writes are atomic, that a run never overwrites another, and that it writes only to its own
//! directory.

mod formats;
mod resume;

use std::os::unix::fs::PermissionsExt;

use coordinator_core::calibration::Calibration;
use coordinator_core::event::{Phases, Span};
use scoring::Metric;

use super::*;
use crate::record::JournalEntry;

pub(crate) fn new_store() -> (tempfile::TempDir, RunStore) {
    let parent = tempfile::tempdir().unwrap();
    let store = RunStore::create(&parent.path().join("runs/one")).unwrap();
    (parent, store)
}

pub(crate) fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

pub(crate) fn at(epoch: u32, completed: u32) -> Position {
    Position { epoch, completed }
}

/// Stages a state in several pieces.
pub(crate) fn staged(bytes: &[u8]) -> checkpoints::StagedState {
    let mut pieces = bytes
        .chunks(bytes.len() / 3 + 1)
        .map(|piece| piece.to_vec().into());
    checkpoints::StagedState::stage(&std::env::temp_dir(), &mut pieces)
}

/// Builds a safetensors file that has only `header`.
fn weights_file(header: &str) -> Vec<u8> {
    [&(header.len() as u64).to_le_bytes(), header.as_bytes()].concat()
}

/// Builds a safetensors file with the epoch in its metadata, as a worker writes it, but without tensors.
pub(crate) fn weights(epoch: impl std::fmt::Display) -> Vec<u8> {
    weights_file(&format!(r#"{{"__metadata__":{{"epoch":"{epoch}"}}}}"#))
}

pub(crate) fn record(epoch: u32, validation_loss: f64) -> FinishedEpoch {
    FinishedEpoch {
        metric: None,
        epoch,
        train_loss: 0.5,
        validation_loss,
        one_worker_images_per_second: None,
        scores: [(Metric::Accuracy, 0.75), (Metric::Top5Accuracy, 1.0)].into(),
        calibration: Some(Calibration {
            chooses_epoch: false,
            lowest_loss: None,
            temperature: 2.0,
            error_before: 0.25,
            error: 0.125,
        }),
        lrs: (models::Model::RESNET18.groups().into_iter())
            .zip([1e-5, 2e-5, 3e-5, 4e-4, 5e-4, 1e-3])
            .collect(),
        images_per_second: 100.0,
        phases: Phases {
            data_wait: 0.25,
            forward_backward: 1.5,
            allreduce_wait: 0.125,
            optimizer: 0.5,
            validation: 0.0625,
        },
        seconds: 2.5,
        regrouping_seconds: 0.0,
        gpu: None,
        run_seconds: 12.5,
        world_size: 2,
        generation: 1,
        ledger: vec![Span {
            generation: 1,
            world_size: 2,
            first: 0,
            end: 7,
        }],
    }
}

#[test]
fn a_directory_with_content_and_an_impossible_one_are_refused() {
    let (parent, store) = new_store();
    let again = RunStore::create(store.root()).unwrap_err();
    assert!(matches!(again, StoreError::Active { .. }), "{again}");
    // The directory of a run that failed during startup can be reused.
    let mut journal = Journal::open(store.directory()).unwrap();
    journal.append(JournalEntry::a_start()).unwrap();
    std::fs::write(store.root().join(".partial-1"), "half of it").unwrap();
    let root = store.root().to_owned();
    drop(store);
    let store = RunStore::create(&root).unwrap();
    assert!(
        Journal::open(store.directory())
            .unwrap()
            .lines()
            .unwrap()
            .is_empty()
    );
    store.write(CONFIG, b"epochs = 1\n").unwrap();
    drop(store);
    let begun = RunStore::create(&root).unwrap_err();
    assert!(matches!(begun, StoreError::NotEmpty { .. }), "{begun}");
    // The directory of a run that failed before training can be reused too.
    let log = root.join(LOGS).join("worker-0.log");
    for file in [&log, &root.join(LABELS)] {
        std::fs::write(file, "text").unwrap();
    }
    release_failed_run(&Directory::open(&root).unwrap()).unwrap();
    assert!(log.exists());
    drop(RunStore::create(&root).unwrap());
    assert!(!log.exists());
    let foreign = parent.path().join("foreign");
    std::fs::create_dir_all(foreign.join(LOGS)).unwrap();
    let refused = RunStore::create(&foreign).unwrap_err();
    assert!(matches!(refused, StoreError::NotEmpty { .. }), "{refused}");
    assert!(!foreign.join(LOCK).exists());

    let file = parent.path().join("file");
    std::fs::write(&file, "mine").unwrap();
    for path in [file.clone(), file.join("below")] {
        let refused = RunStore::create(&path).unwrap_err();
        assert!(matches!(refused, StoreError::Create { .. }), "{refused}");
    }
    assert_eq!(std::fs::read_to_string(file).unwrap(), "mine");

    let empty = parent.path().join("empty");
    std::fs::create_dir(&empty).unwrap();
    RunStore::create(&empty).unwrap();
}

#[test]
fn runs_that_begin_at_the_same_moment_get_a_directory_each() {
    let parent = tempfile::tempdir().unwrap();
    let first = parent.path().join("runs/20251231-235959");
    let start = std::sync::Barrier::new(8);
    let claimed = std::thread::scope(|scope| {
        let claim = || {
            start.wait();
            let store = RunStore::create(&claim(&first).unwrap()).unwrap();
            store.root().to_owned()
        };
        let threads = [(); 8].map(|()| scope.spawn(claim));
        HashSet::from(threads.map(|thread| thread.join().unwrap()))
    });
    assert_eq!(claimed.len(), 8, "{claimed:?}");
    assert!(claimed.contains(&first));
    assert!(claimed.contains(&parent.path().join("runs/20251231-235959-8")));
}

#[test]
fn the_metrics_file_has_the_documented_keys_and_grows_by_lines() {
    let (_parent, mut store) = new_store();
    store.append_epoch(record(1, 0.25)).unwrap();
    store.append_epoch(record(2, f64::NAN)).unwrap();
    let text = std::fs::read_to_string(store.root().join(METRICS)).unwrap();
    let line = |epoch: u32, validation_loss: &str| {
        format!(
            "{{\"epoch\":{epoch},\"train_loss\":0.5,\"validation_loss\":{validation_loss},\
             \"validation_accuracy\":0.75,\"validation_top5_accuracy\":1.0,\
             \"calibration\":{{\"temperature\":2.0,\"error_before\":0.25,\"error\":0.125}},\
             \"learning_rates\":{{\"fc\":0.001,\"layer1\":0.00002,\
             \"layer2\":0.00003,\"layer3\":0.0004,\"layer4\":0.0005,\"stem\":0.00001}},\
             \"images_per_second\":100.0,\"seconds\":{{\"allreduce_wait\":0.125,\
             \"data_wait\":0.25,\"forward_backward\":1.5,\"optimizer\":0.5,\"total\":2.5,\
             \"validation\":0.0625}},\"run_seconds\":12.5,\"world_size\":2,\"generation\":1,\"ledger\":\
             [{{\"generation\":1,\"world_size\":2,\"first\":0,\"end\":7}}]}}\n"
        )
    };
    assert_eq!(text, line(1, "0.25") + &line(2, "null"));
}

#[test]
fn a_failed_write_leaves_no_litter_and_does_not_return_with_the_next() {
    let (_parent, mut store) = new_store();
    store.write(CURVES, b"whole").unwrap();

    // The final rename fails if a directory has the file's name.
    std::fs::create_dir(store.root().join(METRICS)).unwrap();
    assert!(store.append_epoch(record(1, 0.5)).is_err());
    assert_eq!(
        names(store.root()),
        [CHECKSUMS, CURVES, LOCK, LOGS, METRICS]
    );
    std::fs::remove_dir(store.root().join(METRICS)).unwrap();
    store.append_epoch(record(1, 0.5)).unwrap();
    let text = std::fs::read_to_string(store.root().join(METRICS)).unwrap();
    assert_eq!(text.lines().count(), 1, "the failed line is back: {text}");
}

#[test]
fn others_may_read_a_file_as_far_as_the_umask_lets_them() {
    let (_parent, store) = new_store();
    store.write(BEST_WEIGHTS, b"old").unwrap();
    store.write(BEST_WEIGHTS, b"new").unwrap();
    let path = store.root().join(BEST_WEIGHTS);
    assert_eq!(std::fs::read(&path).unwrap(), b"new");
    assert_eq!(names(store.root()), [BEST_WEIGHTS, CHECKSUMS, LOCK, LOGS]);
    // The permissions equal those of any new file.
    let plain = store.root().join("plain");
    std::fs::write(&plain, "").unwrap();
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode();
    assert_eq!(mode(&path), mode(&plain));
}

#[test]
fn only_the_weights_of_a_sweep_are_removed() {
    let (_parent, store) = new_store();
    let checkpoints = Checkpoints::open(store.root());
    let state = staged(b"state");
    checkpoints.commit(Position::start_of(2), state).unwrap();
    for name in [BEST_WEIGHTS, LR_FINDER] {
        std::fs::write(store.root().join(name), "").unwrap();
    }
    remove_weights(store.directory()).unwrap();
    assert_eq!(checkpoints.bytes(), 0);
    let left = names(store.root());
    assert!(!left.iter().any(|name| name == BEST_WEIGHTS), "{left:?}");
    assert!(left.iter().any(|name| name == LR_FINDER), "{left:?}");
}

#[test]
fn a_damaged_byte_does_not_erase_the_list_of_bad_files() {
    let (_parent, store) = new_store();
    let file = store.root.join(BAD_FILES);
    std::fs::write(&file, b"old.jpg\n\xff\n").unwrap();
    let (path, error) = ("new.jpg".to_owned(), String::new());
    store.add_bad_files(&[BadFile { path, error }]).unwrap();
    let text = std::fs::read_to_string(file).unwrap();
    assert!(text.starts_with("old.jpg\n") && text.contains("new.jpg"));
}
