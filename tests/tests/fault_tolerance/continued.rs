//! Tests of resuming runs that have ended.

use std::path::PathBuf;

use integration_tests::baseline::Baseline;
use integration_tests::{
    ENDLESS, Ended, Run, SMALL, STEADY, copied, flag, sorted, two_classes, words,
};
use integration_tests::{assert_contains, assert_one_line, coordinator, printed};
use rustix::process::Signal;

use crate::training::backbones::write_weights;

fn last_end(ended: &Ended) -> serde_json::Value {
    ended.events("ended").pop().expect("an end")
}

/// Returns the name and the contents of each file directly in the run directory.
fn records(ended: &Ended) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let with_contents = |path: PathBuf| (path.clone(), std::fs::read(path).ok());
    Vec::from_iter(sorted(&ended.path()).into_iter().map(with_contents))
}

#[test]
fn more_epochs_continue_a_completed_run_and_the_same_do_not() {
    let baseline = Baseline::of(STEADY);
    let two = Run::small(2, &[STEADY, &["--epochs=2"]].concat());
    let ended = two.finish();
    let refused = ended.resume(&[]).wait();
    refused.assert_said(2, &["nothing to resume", "(max_epochs)", "--epochs N"]);
    let continued = refused.resume(&["--epochs=3"]).finish();
    baseline.assert_same(&continued);
    continued.assert_said(0, &["epochs 2 -> 3", "resuming after 2 epochs"]);
    let from = &continued.events("resumed")[0];
    assert_eq!((&from["epoch"], &from["completed"]), (&3.into(), &0.into()));
    // The new epoch limit is stored, so the run is complete again.
    let refused = continued.resume(&[]).wait();
    refused.assert_said(2, &["above 3"]);
}

#[test]
fn a_run_ends_in_its_time_and_continues_with_more() {
    let in_time = [ENDLESS, &["--max-time=2s"]].concat();
    let ended = Run::small(1, &in_time).finish();
    assert_eq!(last_end(&ended)["reason"], "max_time");
    let epochs = ended.epochs().len();
    assert!((1..500).contains(&epochs), "{epochs} epochs");
    let refused = ended.resume(&[]).wait();
    refused.assert_said(2, &["nothing to resume", "(max_time)", "--max-time TIME`"]);
    let one_more = format!("--epochs={}", epochs + 1);
    let continued = refused.resume(&["--max-time=none", &one_more]).wait();
    continued.assert_said(0, &["max-time 2s -> none"]);
    let epochs = continued.epochs();
    let seconds = epochs.iter().map(|epoch| epoch["run_seconds"].as_f64());
    assert!(seconds.is_sorted(), "{epochs:?}");
    assert_eq!(last_end(&continued)["reason"], "max_epochs");
}

#[test]
fn a_loss_that_is_not_finite_continues_with_lower_rates() {
    let arguments = words("--epochs=2 --checkpoint-every=1 --layer-lr=uniform=1e20");
    let ended = Run::small(1, &arguments).wait();
    ended.assert_said(10, &["--lr uniform=1e-2` continues"]);
    let end = last_end(&ended);
    assert!(end["ok"] == false && end["retryable"] == false, "{end}");
    assert_eq!(end["reason"], "non_finite_loss", "{end}");
    let refused = ended.resume(&["--epochs=9"]).wait();
    refused.assert_said(2, &["nothing to resume", "--lr uniform=1e-2`"]);
    let continued = refused.resume(&["--layer-lr", "uniform=1e-3"]).finish();
    assert_eq!(continued.epochs().len(), 2, "{}", continued.output);
    for epoch in continued.epochs() {
        assert!(epoch["validation_loss"].is_number(), "{epoch}");
    }
}

#[test]
fn files_that_changed_are_named() {
    let root = two_classes();
    let data = flag("data", root.path());
    let ended = Run::small(1, &["--epochs=1", &data]).finish();
    let class = &sorted(root.path())[0];
    let files = sorted(class);
    std::fs::copy(&files[0], class.join("new.jpg")).unwrap();
    std::fs::remove_file(&files[1]).unwrap();
    let mut longer = std::fs::read(&files[2]).unwrap();
    longer.push(0);
    std::fs::write(&files[2], longer).unwrap();
    let before = records(&ended);
    let refused = ended.resume(&["--epochs=2"]).wait();
    let name = |at: usize| {
        let path = files[at].strip_prefix(root.path()).unwrap();
        path.display().to_string()
    };
    let removed = format!("1 removed ({})", name(1));
    let resized = format!("1 with a different size ({})", name(2));
    refused.assert_said(3, &["1 added (", "new.jpg)", &removed, &resized]);
    assert!(records(&refused) == before, "the refusal changed the run");
}

/// Gives the run a command with `--resume-if-exists` and these `arguments`. Checks its exit code, and returns its output.
#[track_caller]
fn repeat(run: &Ended, arguments: &[&str], code: i32) -> String {
    let mut command = coordinator();
    command.args(arguments);
    command.args(["--resume-if-exists", &flag("run-dir", run.path())]);
    printed(&mut command, code).concat()
}

#[test]
fn a_run_that_has_ended_does_not_answer_for_other_data() {
    let (root, moved, other) = (two_classes(), two_classes(), copied(&[8, 8, 8]));
    let [data, moved, other] = [&root, &moved, &other].map(|images| flag("data", images.path()));
    let on = |data| [SMALL, &["--epochs=1", "--workers=1", data]].concat();
    let ended = Run::start(&on(&data)).finish();
    let before = records(&ended);
    for arguments in [vec![], on(&data), on(&moved)] {
        assert_one_line(&repeat(&ended, &arguments, 0), "has ended");
    }
    let refuses = |arguments: &[&str], cause| {
        let said = repeat(&ended, arguments, 3);
        assert_contains(&said, &["is for other data", cause, "another --run-dir"]);
    };
    refuses(&on(&other), "8 added (");
    refuses(&on("--data=demo"), "demo");
    refuses(&[&on(&other)[..], &["--epochs=2"]].concat(), "8 added (");

    let class = &sorted(root.path())[0];
    let file = &sorted(class)[0];
    let mut bytes = std::fs::read(file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(file, bytes).unwrap();
    refuses(&on(&data), "1 with the same size but");
    std::fs::copy(file, class.join("new.jpg")).unwrap();
    refuses(&[], "1 added (");
    std::fs::remove_dir_all(root.path()).unwrap();
    assert_one_line(&repeat(&ended, &[], 3), "cannot check that the run");
    assert!(records(&ended) == before, "a refusal changed the run");
}

#[test]
fn a_supervisor_need_not_repeat_what_a_manual_resume_has_added() {
    let run = Run::small(1, &["--epochs=1"]).finish();
    printed(
        coordinator().args([&flag("resume", run.path()), "--epochs=3", "--patience=7"]),
        0,
    );
    let unchanged = [SMALL, &["--workers=1", "--epochs=3"]].concat();
    assert_one_line(&repeat(&run, &unchanged, 0), "has ended");
}

#[test]
fn a_run_does_not_answer_for_other_settings() {
    let folder = tempfile::tempdir().unwrap();
    let (file, weights) = (
        folder.path().join("run.toml"),
        write_weights(folder.path(), "tiny"),
    );
    std::fs::write(&file, "label-smoothing = 0.1").unwrap();
    let (config, pretrained) = (flag("config", &file), flag("pretrained", &weights));
    let common = [SMALL, ENDLESS, &["--workers=1", &config, &pretrained]].concat();
    let with = |more: &[&'static str]| [&common[..], &["--seed=5"], more].concat();
    let refuses_others = |run: &Ended, same: &[&str]| {
        let before = records(run);
        let refuses = |arguments: &[&str], cause| {
            assert_contains(&repeat(run, arguments, 2), &["has other settings", cause]);
        };
        refuses(
            &[same, &["--weight-decay=0.1"]].concat(),
            "weight-decay 0.05 -> 0.1",
        );
        refuses(&[same, &["--pretrained=none"]].concat(), "other weights");
        let unseeded = same.iter().copied().filter(|flag| *flag != "--seed=5");
        refuses(&Vec::from_iter(unseeded), "seed 5 -> not set");
        let mut others = std::fs::read(&weights).unwrap();
        *others.last_mut().unwrap() ^= 1;
        for (path, changed, cause) in [
            (
                &file,
                b"label-smoothing = 0.2".to_vec(),
                "label-smoothing 0.1 -> 0.2",
            ),
            (&weights, others, "other weights"),
        ] {
            let original = std::fs::read(path).unwrap();
            std::fs::write(path, changed).unwrap();
            refuses(same, cause);
            std::fs::write(path, original).unwrap();
        }
        assert!(records(run) == before, "a refusal changed the run");
    };
    let mut run = Run::start(&with(&[]));
    run.until("a step", |run| run.steps() > 0);
    let run = run.interrupt();
    refuses_others(&run, &with(&[]));

    // The limits and the workers may change.
    let end = run.two_more_epochs();
    let shorter = [&with(&["--workers=2"])[..], &[&end]].concat();
    assert_contains(&repeat(&run, &shorter, 0), &["resuming after"]);
    assert_one_line(&repeat(&run, &shorter, 0), "has ended");
    refuses_others(&run, &shorter);
    assert_contains(&repeat(&run, &with(&["--epochs=1"]), 2), &["-> 1"]);
    let reseeded = [&shorter[..], &["--seed=1"]].concat();
    assert_contains(&repeat(&run, &reseeded, 2), &["seed 5 -> 1"]);
}

#[test]
fn a_closed_terminal_ends_a_run_in_order() {
    let mut run = Run::small(1, ENDLESS);
    run.until("a step", |run| run.steps() > 0);
    run.signal(Signal::HUP);
    let ended = run.wait().left_no_process();
    ended.assert_said(130, &["interrupted"]);
    let end = last_end(&ended);
    assert_eq!(end["reason"], "interrupted");
    assert_eq!(end["retryable"], true);
}

/// Checks that a resume names each essential file that is lost or damaged, and changes nothing. Restores the files.
fn refuses_without_essential_files(mut ended: Ended) -> Ended {
    for name in ["best.safetensors", "metrics.jsonl", "config.toml"] {
        let path = ended.path().join(name);
        let sound = std::fs::read(&path).unwrap();
        std::fs::write(&path, &sound[..sound.len() - 9]).unwrap();
        for problem in ["is damaged or has been edited", "is missing"] {
            let before = records(&ended);
            ended = ended.resume(&["--epochs=2"]).wait();
            let code = if name == "config.toml" && !path.exists() {
                2
            } else {
                6
            };
            ended.assert_said(code, &[&format!("{name} {problem}; restore it")]);
            assert!(records(&ended) == before, "{name}");
            let _ = std::fs::remove_file(&path);
        }
        std::fs::write(&path, sound).unwrap();
    }
    ended
}

#[test]
fn a_run_needs_its_essential_files_but_starts_over_without_checkpoints_and_keeps_its_best_weights()
{
    let ended = Run::small(1, &["--epochs=1", "--limit-per-class=4"]).finish();
    let ended = refuses_without_essential_files(ended);
    let best = std::fs::read(ended.path().join("best.safetensors")).unwrap();
    std::fs::remove_dir_all(ended.path().join("checkpoints")).unwrap();
    let resumed = ended.resume(&["--epochs=2", "--lr=0.01"]).finish();
    resumed.assert_said(0, &["no checkpoint is left"]);
    assert!(
        std::fs::read(resumed.path().join("previous-exports/best.safetensors")).unwrap() == best
    );
}
