//! Run directories for the subcommands' tests.

use std::path::Path;

use coordinator_core::event::FinishedEpoch;

use rundir::{CONFIG, RunStore};
use serde_json::json;

const BEGAN: &str = "2026-01-01T00:00:00.000Z";

/// Creates a run directory with one epoch per validation loss, and with the best epoch's weights. Each
/// accuracy is 1 minus the loss. `end` holds the reason and the success flag of the `ended` event.
pub(super) fn run(path: &Path, settings: &str, losses: &[f64], end: Option<(&str, bool)>) {
    let mut store = RunStore::create(path).unwrap();
    store.write(CONFIG, settings.as_bytes()).unwrap();
    for (epoch, loss) in (1..).zip(losses) {
        let epoch = FinishedEpoch {
            epoch,
            validation_loss: *loss,
            validation_accuracy: 1.0 - loss,
            ..FinishedEpoch::default()
        };
        store.append_epoch(epoch).unwrap();
    }
    let best = (1..).zip(losses).min_by(|a, b| a.1.total_cmp(b.1));
    if let Some((epoch, _)) = best {
        let epoch: u32 = epoch;
        let header = json!({"__metadata__": {"epoch": epoch.to_string()}}).to_string();
        let best = [&(header.len() as u64).to_le_bytes(), header.as_bytes()].concat();
        std::fs::write(path.join("best.safetensors"), best).unwrap();
    }
    let started = json!({"time": BEGAN, "event": "started", "run_id": "a", "workers": 1});
    let ended = |(reason, ok)| json!({"time": BEGAN, "event": "ended", "reason": reason, "ok": ok});
    let entries = [started].into_iter().chain(end.map(ended));
    let lines = entries.map(|entry| format!("{entry}\n"));
    std::fs::write(path.join("events.jsonl"), lines.collect::<String>()).unwrap();
}
