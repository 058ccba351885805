//! Tests that a run's result depends on its settings and seed, but not on the number of workers.

use integration_tests::baseline::Baseline;
use integration_tests::{Ended, RECIPE, Run, copied, flag, two_classes, words};

use crate::training::backbones::EXACT;

/// Returns the mean absolute difference over all weights. The maximum would say little: rounding decides the
/// sign of a near-zero gradient, and Adam takes a full step in either direction.
fn mean_difference(a: &[(String, Vec<f32>)], b: &[(String, Vec<f32>)]) -> f64 {
    assert_eq!(a.len(), b.len());
    let (mut sum, mut count) = (0.0, 0.0);
    for ((name_a, a), (name_b, b)) in a.iter().zip(b) {
        assert_eq!((name_a, a.len()), (name_b, b.len()));
        let apart = a.iter().zip(b).map(|(a, b)| f64::from((a - b).abs()));
        sum += apart.sum::<f64>();
        count += a.len() as f64;
    }
    sum / count
}

/// The flags that these runs share. The learning rate is small because weights are compared, and Adam's first
/// steps amplify rounding errors.
const COMMON: &[&str] = &["--epochs=2", "--layer-lr=uniform=1e-5", "--seed=7"];

/// The number of workers does not matter even with every option that is random, is stateful or depends on the
/// global batch.
#[test]
fn a_recipe_is_the_same_on_any_number_of_workers() {
    compare_recipe_with_one_worker(4);
}

fn compare_recipe_with_one_worker(workers: usize) {
    // The last batch of an epoch has 3 samples, so one of 4 ranks gets none.
    let odd: &[&str] = &["--batch-norm=sync", "--global-batch=31"];
    // Pretrain on different classes, so that the head is initialized with a linear probe.
    let images = two_classes();
    let before = Run::on_data(images.path(), &[]);
    let pretrained = flag("pretrained", before.path());
    let head: &[&str] = &["--head=fitted", &pretrained];
    let arguments = &[COMMON, RECIPE, odd, head].concat();
    let alone = Run::small(1, arguments).finish();
    assert_eq!(alone.epochs().len(), 2);
    let together = Run::small(workers, arguments).finish();
    assert_same(&alone, &together, &format!("{workers} workers"));
}

#[test]
fn micro_batches_give_the_same_result_with_stochastic_depth_which_is_off_in_validation() {
    let arguments = [COMMON, &["--drop-path=0.5"]].concat();
    let whole = Run::small(1, &arguments).finish();
    let pieces = Run::small(2, &[&arguments[..], &["--micro-batch=3"]].concat()).finish();
    assert_same(&whole, &pieces, "micro-batches");
    let constant = Run::small(1, &[&arguments[..], &["--layer-lr=1e-30"]].concat()).finish();
    let [train, validation] = ["train_loss", "validation_loss"].map(|key| constant.column(key));
    assert!((train[0] - train[1]).abs() > 1e-4, "{train:?}");
    assert_eq!(validation[0], validation[1]);
}

/// As in PyTorch, each step divides by the total weight of its own batch.
#[test]
fn class_weights_cancel_out_in_batches_of_one_image() {
    let images = copied(&[12, 4]);
    let flags = [COMMON, &["--global-batch=1", "--epochs=1"]].concat();
    let [plain, weighted] = ["--class-weights=none", "--class-weights=balanced"]
        .map(|weights| Run::on_data(images.path(), &[&flags[..], &[weights]].concat()));
    assert_same(&plain, &weighted, "class weights");
}

fn assert_same(one: &Ended, other: &Ended, name: &str) {
    for key in ["train_loss", "validation_loss"] {
        for (a, b) in one.column(key).iter().zip(other.column(key)) {
            assert!(
                (a - b).abs() < 1e-4 * a.max(1.0),
                "{key}, {name}: {a} and {b}"
            );
        }
    }
    // The limit is a tenth of the change that one step makes.
    let difference = mean_difference(&one.weights(), &other.weights());
    println!("weights, {name}, differ by {difference:e} on average");
    assert!(
        difference < 1e-6,
        "weights, {name}, differ by {difference:e}"
    );
}

#[test]
fn one_seed_gives_one_curve_and_another_seed_another() {
    let same = Run::small(2, &["--epochs=1"]).finish();
    Baseline::of(&["--epochs=1"]).assert_within(&same, EXACT);
    let other = Run::small(2, &["--epochs=1", "--seed=2"]).finish();
    assert_ne!(same.column("train_loss"), other.column("train_loss"));
}

#[test]
fn validation_is_the_same_for_any_number_of_workers() {
    // With learning rates below the resolution of floats, all runs validate the same weights.
    let validated = |workers: usize| {
        let arguments = &words("--epochs=1 --layer-lr=uniform=1e-30 --global-batch=64");
        let ended = Run::small(workers, arguments).finish();
        (
            ended.column("validation_loss"),
            ended.column("validation_accuracy"),
            ended.column("validation_top5_accuracy"),
            ended.confusion(1),
        )
    };
    let alone = validated(1);
    for workers in [2, 5] {
        assert_eq!(validated(workers), alone, "{workers} workers");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_recipe_is_the_same_on_two_workers() {
        compare_recipe_with_one_worker(2);
    }
}
