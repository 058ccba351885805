//! Snapshots of the default console.

use integration_tests::snapshot::{DEFAULT_CONSOLE, LINES_OF_A_RUN, assert_console};
use integration_tests::{KEPT, Run, assert_contains, flag, two_classes, words};

use crate::training::backbones::{FEW, write_weights};

#[test]
fn a_plain_run_ends_with_its_result() {
    let data = two_classes();
    // With frozen layers, `--verbose` has a note on the feature cache.
    let ended = Run::on_data(data.path(), &[KEPT, &[DEFAULT_CONSOLE]].concat());
    assert_contains(&ended.output, &["\n  warning  "]);
    let expected = "
metrics: http://N:N/metrics (for Prometheus)
page: http://N:N/…/ (this run, live in a browser)
data: N classes, N training images, N validation images
training with N worker in fpN
epoch train loss val loss accuracy images/s time
N/N N N N% N N s

finished after N epoch
time N s
model tiny at N px, trained from scratch
accuracy N % of N validation images (N % CI N to N %; baseline N %)
report RUN/report.html
next coordinator review RUN
";
    assert_console(&ended, LINES_OF_A_RUN, expected);
}

#[test]
fn an_auto_run_lists_its_trials_and_its_candidates_and_ends_with_its_test_result() {
    let folder = tempfile::tempdir().unwrap();
    let weights = flag("pretrained", write_weights(folder.path(), "tiny"));
    // A learning rate this high ruins the backbone, so the linear probe wins.
    let own = "--recipe=auto --model=tiny --candidates=2 --limit-per-class=16 --global-batch=32 --lr=0.5 \
               --precise-batch-norm=0 --test-fraction=0.2";
    let flags = [FEW, &words(own), &[&weights, DEFAULT_CONSOLE]].concat();
    let ended = Run::start(&flags).finish();
    let expected = "
metrics: http://N:N/metrics (for Prometheus)
page: http://N:N/…/ (this run, live in a browser)
data: N classes, N training images, N validation images, N test images
training with N worker in fpN
plan: run trials, then train the best models; about N s
trial accuracy loss images cross-validated linear probe
N N % N N tiny, N px
N N % N N tiny, N px letterboxed
N N % N N tiny, N px, all stages
candidate accuracy loss time configuration, scored on the validation set
N/N N % N N s tiny, N px, N epochs, lr N
N/N N % N N s tiny, N px, linear probe
winner by loss: candidate N (tiny, N px, linear probe); within noise of it: N

finished after N epochs
time N s
model tiny at N px, linear probe, weights of epoch N
test accuracy N % of N test images (N % CI N to N %; baseline N %)
report RUN/report.html
next coordinator train DIR --recipe auto --workers auto to train on your own images, with a folder in DIR for each class
";
    assert_console(&ended, LINES_OF_A_RUN, expected);
}

#[test]
fn a_run_that_diverges_says_how_to_go_on() {
    // With one step in an epoch, the validation is always the first to see the divergence.
    let flags = ["--lr=uniform=1e30", "--global-batch=96", DEFAULT_CONSOLE];
    let ended = Run::small(1, &flags).wait();
    assert_ne!(ended.code, 0);
    let expected = "
metrics: http://N:N/metrics (for Prometheus)
page: http://N:N/…/ (this run, live in a browser)
data: N classes, N training images, N validation images
training with N worker in fpN
epoch train loss val loss accuracy images/s time
N/N N NaN N% N N s

stopped after N epoch: the loss became NaN or infinite
time N s
weights none yet: they are saved after the first epoch with a finite loss
report RUN/report.html
next `coordinator train --resume RUN --lr uniform=N` continues from the last epoch with a finite loss, with lower learning rates
";
    assert_console(&ended, LINES_OF_A_RUN, expected);
}

#[test]
fn a_run_without_its_data_ends_with_one_line_of_error() {
    let ended = Run::small(1, &["--data=/no/such/folder", DEFAULT_CONSOLE]).wait();
    assert_eq!(ended.code, 3);
    let expected = "
error: no data folder at `/no/such/folder`: give --data a folder with one sub-folder per class, a list FILE.csv, a zip, \
tar or parquet file, or `demo`; in a container, is the volume mounted there?
";
    assert_console(&ended, 1, expected);
}
