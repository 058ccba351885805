use std::fs;

use super::*;
use crate::journal::EVENTS;
use crate::record::JournalEntry;
use crate::tests::{at, new_store, record, staged, weights};
use crate::{BEST_WEIGHTS, CONFIG, Journal, METRICS, MODEL_CARD, SPLIT, Split, StoreError};

/// Returns a stopped run with one epoch.
fn stopped_run() -> (tempfile::TempDir, std::path::PathBuf) {
    let (parent, mut store) = new_store();
    let mut journal = Journal::open(store.directory()).unwrap();
    journal.append(JournalEntry::a_start()).unwrap();
    store.write(CONFIG, b"epochs = 1\nseed = 2\n").unwrap();
    store.write_split(&Split::default()).unwrap();
    store.append_epoch(record(1, 0.5)).unwrap();
    store.write(BEST_WEIGHTS, &weights(1)).unwrap();
    store.write(MODEL_CARD, b"# Model\n").unwrap();
    store.checkpoints().commit(at(2, 0), staged(b"a")).unwrap();
    (parent, store.root().to_owned())
}

#[test]
fn only_an_essential_file_that_is_deleted_cut_or_edited_blocks_a_resume() {
    let (_parent, root) = stopped_run();
    let state = "checkpoints/epoch-0002-step-00000/state.safetensors";
    let essential = [CONFIG, EVENTS, SPLIT, METRICS, BEST_WEIGHTS];
    for name in essential.into_iter().chain([MODEL_CARD, CHECKSUMS, state]) {
        let path = root.join(name);
        let sound = fs::read(&path).unwrap();
        let mut edited = sound.clone();
        edited[sound.len() * 3 / 4] ^= 1;
        for damaged in [None, Some(&sound[..sound.len() / 2]), Some(&edited)] {
            match damaged {
                Some(bytes) => fs::write(&path, bytes).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            let named = verify(&root).err().map(|error| match error {
                StoreError::Missing { path } | StoreError::Changed { path } => path,
                other => panic!("{other}"),
            });
            assert_eq!(named.as_ref(), essential.contains(&name).then_some(&path));
        }
        fs::write(&path, sound).unwrap();
    }
    verify(&root).unwrap();
}

#[test]
fn edited_settings_pass_and_incomplete_ones_do_not() {
    let (_parent, root) = stopped_run();
    for (text, is_edit) in [
        ("epochs = 7\nseed = 2", true),
        ("epochs = 1\r\nseed=31\r\n# Mine\r\n", true),
        ("epochs = 1\n", false),
        ("epochs = 1\nseed = ", false),
    ] {
        fs::write(root.join(CONFIG), text).unwrap();
        let found = [has_edited_settings(&root), verify(&root).is_ok()];
        assert_eq!(found, [is_edit; 2], "{text}");
    }
}

#[test]
fn a_crash_before_or_after_a_write_leaves_a_sound_run() {
    let (_parent, root) = stopped_run();
    // Each write starts from what the crash before it has left.
    for (text, takes_effect) in [("a", true), ("b", false), ("c", true), ("d", false)] {
        let crash = || {
            if takes_effect {
                fs::write(root.join(CONFIG), text)?;
            }
            Err::<(), _>(io::Error::other("crash"))
        };
        declare::writing(&root, &[(CONFIG, text.as_bytes())], crash).unwrap_err();
        verify(&root).unwrap();
    }
    fs::write(root.join(CONFIG), "a").unwrap();
    verify(&root).unwrap_err();
}

#[test]
fn a_removal_by_the_run_is_told_from_any_other() {
    let (_parent, root) = stopped_run();
    let state = |epoch| format!("checkpoints/epoch-{epoch:04}-step-00000/state.safetensors");
    for epoch in [3, 4] {
        let checkpoints = crate::Checkpoints::open(&root);
        checkpoints.commit(at(epoch, 0), staged(b"a")).unwrap();
    }
    fs::remove_dir_all(root.join(CHECKPOINTS)).unwrap();
    fs::remove_file(root.join(BEST_WEIGHTS)).unwrap();
    let names = [state(2), state(3), state(4), BEST_WEIGHTS.to_owned()];
    let removed = || {
        let checksums = Checksums::read(&root).unwrap();
        names.each_ref().map(|name| checksums.is_removed(name))
    };
    assert_eq!(removed(), [true, false, false, false]);
    crate::remove_weights(&crate::Directory::open(&root).unwrap()).unwrap();
    assert_eq!(removed(), [true; 4]);
    verify(&root).unwrap();
}

#[test]
fn a_run_without_checksums_gets_them_for_its_intact_files() {
    let (_parent, root) = stopped_run();
    let written = Checksums::read(&root).unwrap().files;
    fs::remove_file(root.join(CHECKSUMS)).unwrap();
    fs::write(root.join(SPLIT), "{").unwrap();
    fs::write(root.join("notes.txt"), "mine").unwrap();
    adopt(&root).unwrap();
    let mut adopted = Checksums::read(&root).unwrap().files;
    assert_eq!(adopted.insert(SPLIT.into(), written[SPLIT].clone()), None);
    assert_eq!(adopted, written);
    let older = "checkpoints/epoch-0001-step-00001/state.safetensors";
    assert!(Checksums::read(&root).unwrap().is_removed(older));
}

#[test]
fn damaged_weights_are_refused_and_another_model_is_not() {
    let (_parent, root) = stopped_run();
    let own = [weights(1), b"tensors".to_vec()].concat();
    crate::write_file(&root, BEST_WEIGHTS, &own).unwrap();
    for (bytes, is_sound) in [
        (own.clone(), true),
        ([weights(1), b"tenSors".to_vec()].concat(), false),
        (own[..20].to_vec(), false),
        ([weights(2), b"others".to_vec()].concat(), true),
    ] {
        fs::write(root.join(BEST_WEIGHTS), bytes).unwrap();
        assert_eq!(verify_weights(&root).is_ok(), is_sound);
    }
}
