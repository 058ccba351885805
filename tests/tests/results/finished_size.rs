//! A finished study drops its redundant checkpoints, and `coordinator cache --run` removes those of the losers.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use integration_tests::{
    Run, SMALL, assert_contains, assert_lacks, coordinator, demo_set, flag, printed, read, sorted,
    words,
};

/// Returns the state file of each checkpoint of `run`.
fn states(run: &Path) -> Vec<PathBuf> {
    let entries = sorted(&run.join("checkpoints")).into_iter();
    let states = entries.map(|folder| folder.join("state.safetensors"));
    states.filter(|state| state.exists()).collect()
}

#[test]
fn a_finished_sweep_keeps_one_checkpoint_of_each_candidate_until_it_is_cleaned() {
    let mut flags = [&["sweep"], SMALL].concat();
    flags.retain(|flag| !flag.starts_with("--layer-lr"));
    flags.extend(words(
        "--workers=1 --epochs=3 --limit-per-class=5 --vary=lr=1e-3,1e-7,1e-8",
    ));
    let ended = Run::start(&flags).finish();
    assert_eq!(ended.json("study.json")["winner"], 1);
    let job = ended.path();
    let [winner, second, third] = [1, 2, 3].map(|number| job.join(format!("candidates/{number}")));
    let counts = || [&job, &winner, &second, &third].map(|run| states(run).len());
    assert_eq!(counts(), [1; 4]);
    let inode = |run: &Path| states(run)[0].metadata().unwrap().ino();
    assert_eq!(inode(&job), inode(&winner));

    let command = |line: &str, run: &Path, code| {
        printed(coordinator().args(words(line)).arg(run), code).concat()
    };
    let longer = "--metrics-listen=127.0.0.1:0 --epochs=4 --patience=9 --resume";
    assert_contains(&command(longer, &second, 0), &["from the checkpoint"]);
    assert_eq!(read(second.join("metrics.jsonl")).lines().count(), 4);
    let listed = command("cache --run", &job, 0);
    assert_contains(&listed, &["Older checkpoints", "candidates/3/checkpoints"]);
    command("cache clean --dry-run --run", &job, 0);
    assert_eq!(counts(), [1, 1, 2, 1]);
    command("cache prune --run", &job, 0);
    assert_eq!(counts(), [1; 4]);
    command("cache clean --run", &job, 0);
    assert_eq!(counts(), [1, 1, 0, 0]);

    let journal = read(third.join("events.jsonl"));
    let refusal = command(longer, &third, 6);
    assert_eq!(refusal.lines().count(), 1, "{refusal}");
    assert_contains(&refusal, &["has removed its checkpoints"]);
    assert_eq!(read(third.join("events.jsonl")), journal);
    let image = &sorted(&sorted(&demo_set())[0])[0];
    printed(coordinator().arg("predict").arg(&third).arg(image), 0);
    assert_lacks(&command("ensemble", &job, 0), &["left out"]);

    let mut widen = coordinator();
    widen.args(words(
        "sweep --metrics-listen=127.0.0.1:0 --vary=lr=1e-3,1e-7,1e-8,1e-9",
    ));
    printed(widen.arg(flag("resume", &job)), 0);
    assert_eq!(inode(&job), inode(&winner));
    let shared = std::fs::read(&states(&winner)[0]).unwrap();
    assert_contains(&command(longer, &job, 0), &["from the checkpoint"]);
    assert!(std::fs::read(&states(&winner)[0]).unwrap() == shared);
}
