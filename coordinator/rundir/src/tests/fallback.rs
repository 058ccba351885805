//! Tests the change from a provisional fine-tuning to its fallback.

use super::*;
use crate::record::{JournalLine, RunRecord};

const FINE_TUNING: &str = r#"{"epochs":2,"lr":0.001,"hflip":false,"vflip":false}"#;

fn chosen(fine_tuning: &str, reason: &str) -> String {
    let choice = format!(r#"{{"model":"net","image_size":64,"fine_tuning":{fine_tuning}}}"#);
    format!(r#"{{"event":"recipe_chosen","choice":{choice},"reason":"{reason}","trials":[]}}"#)
}

/// Settles a run that has fine-tuned for an epoch, and whose journal has these `events` after the provisional choice.
/// Returns its settings, and whether it still has the fallback and the results of fine-tuning.
fn settled(events: &[&str]) -> (String, bool, bool) {
    let (_parent, mut store) = new_store();
    store.write(CONFIG, b"fine-tuning").unwrap();
    store.write(FALLBACK, b"probe").unwrap();
    store.write(BEST_WEIGHTS, &weights(1)).unwrap();
    store.append_epoch(record(1, 0.5)).unwrap();
    let provisional = chosen(FINE_TUNING, "provisional");
    let line = |json: &&str| JournalLine::now(serde_json::from_str(json).unwrap());
    let lines = [provisional.as_str()]
        .iter()
        .chain(events)
        .map(line)
        .collect();
    let journal = RunRecord::new(lines, Vec::new(), None);
    // A second call must change nothing.
    for _ in 0..2 {
        store.settle_fallback(&journal).unwrap();
    }
    let has = |name| store.root().join(name).exists();
    assert_eq!(has(BEST_WEIGHTS), !store.epochs().is_empty());
    let settings = std::fs::read_to_string(store.root().join(CONFIG)).unwrap();
    (settings, has(FALLBACK), has(BEST_WEIGHTS))
}

#[test]
fn the_results_of_fine_tuning_are_removed_only_once_the_probe_has_won() {
    let resumed = r#"{"event":"resumed","epoch":2,"completed":0}"#;
    let changed = r#"{"event":"resumed","epoch":2,"completed":0,"changed":["epochs 2 -> 9"]}"#;
    let (kept, lost) = (
        chosen(FINE_TUNING, "finished_models"),
        chosen("null", "finished_models"),
    );
    for (event, settings, has_fallback, has_results) in [
        (resumed, "fine-tuning", true, true),
        (changed, "fine-tuning", true, true),
        (&chosen("null", "trials"), "fine-tuning", false, true),
        (&kept, "fine-tuning", false, true),
        (&lost, "probe", false, false),
    ] {
        assert_eq!(
            settled(&[event]),
            (settings.to_owned(), has_fallback, has_results),
            "{event}"
        );
    }
}
