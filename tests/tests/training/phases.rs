//! Tests that early stopping waits for the phases that the settings schedule, and that the time limit does not.

use integration_tests::{Ended, Run, assert_contains, assert_lacks, words};

/// No epoch improves on the first by so much.
const STAGNANT: &str =
    "--min-delta=99 --epochs=9 --limit-per-class=3 --freeze=stem,layer1,layer2,layer3,layer4";

fn train(flags: &str) -> Ended {
    Run::small(1, &[words(STAGNANT), words(flags)].concat()).finish()
}

fn backbone_rates(ended: &Ended) -> Vec<bool> {
    let trains = |epoch: &serde_json::Value| epoch["learning_rates"]["stem"].as_f64() > Some(0.0);
    ended.epochs().iter().map(trains).collect()
}

#[test]
fn the_unfrozen_layers_get_the_whole_patience() {
    let ended = train("--unfreeze-epoch=6");
    assert_eq!(
        backbone_rates(&ended),
        [false, false, false, false, false, true, true, true]
    );
    ended.assert_said(0, &["stopped after 8 epochs"]);
    assert_lacks(&ended.text("warnings.json"), &["unreached_phase"]);
}

#[test]
fn a_run_whose_time_ends_before_a_phase_says_so_until_a_resume_reaches_it() {
    let ended = train("--max-time=1s --epochs=900 --unfreeze-epoch=900");
    let missed = "before the frozen layers would train in epoch 900";
    ended.assert_said(0, &[missed, "a larger --max-time", "--unfreeze-epoch"]);
    assert_contains(&ended.text("warnings.json"), &["unreached_phase"]);
    let next = ended.epochs().len() + 1;
    let flags = format!("--max-time=none --epochs={next} --unfreeze-epoch={next}");
    let resumed = ended.resume(&words(&flags)).finish();
    assert_eq!(backbone_rates(&resumed).last(), Some(&true));
    assert_lacks(&resumed.text("warnings.json"), &["unreached_phase"]);
}

#[test]
fn the_time_limit_ends_a_long_first_epoch_with_a_validated_model() {
    // The hundreds of steps of an epoch outlast the limit by far on any machine.
    let flags = "--max-time=1s --limit-per-class=200 --global-batch=2 --image-size=224 --validation-fraction=0.01 \
        --verify-every=1 --batch-norm=per-rank";
    let ended = Run::small(2, &words(flags)).finish();
    ended.assert_said(0, &["--max-time ended epoch 1 after"]);
    assert_eq!(ended.events("ended")[0]["reason"], "max_time");
    ended.lost_workers().assert_are(&[]);
    let [epoch] = &ended.epochs()[..] else {
        panic!("{}", ended.output);
    };
    assert!(epoch["images_per_second"].as_f64() > Some(0.0));
    assert!(!ended.weights().is_empty());
    assert_contains(&ended.text("warnings.json"), &["partial_epoch"]);
}
