//! Tests that the trials of `--recipe auto` score what a run would achieve. The "pretrained" weights are random.

use integration_tests::{Run, SMALL, flag, words};
use serde_json::Value;
use tempfile::TempDir;

use crate::training::backbones::write_weights;

/// The side of the image files, which is also the image size of the first trial.
const SIDE: usize = 64;

/// Writes noisy images of four classes, each from two patients. A patient has a colour, and the two of a class have
/// opposite ones, so one patient's images tell nothing about the class of the other's.
pub(crate) fn patients() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    for patient in 0..8_u8 {
        let class = patient.min(7 - patient);
        let directory = folder.path().join(format!("images/class{class}"));
        std::fs::create_dir_all(&directory).unwrap();
        let colour = [1, 2, 4].map(|bit| if patient & bit == 0 { 0 } else { 150 });
        for image in 0..10 {
            let mut file = format!("P6 {SIDE} {SIDE} 255\n").into_bytes();
            for _ in 0..SIDE * SIDE {
                file.extend(colour.map(|level| level + random.u8(..100)));
            }
            std::fs::write(directory.join(format!("p{patient}_{image}.ppm")), file).unwrap();
        }
    }
    folder
}

/// Returns the journal's entry of the first trial of this `kind`, in a run with these further `flags`.
fn first_trial(folder: &TempDir, kind: &str, flags: &str) -> Value {
    let weights = flag("pretrained", write_weights(folder.path(), "tiny"));
    let mut all = SMALL.to_vec();
    let replaced = ["--data", "--limit", "--image-size"];
    all.retain(|flag| !replaced.iter().any(|name| flag.starts_with(name)));
    all.extend(["--data=images", "--recipe=auto", "--workers=1", &weights]);
    all.extend(words(flags));
    let mut run = Run::start_in(folder, &all);
    let find = |trials: Vec<Value>| trials.into_iter().find(|trial| trial["kind"] == kind);
    run.until("the trial's result", |run| {
        find(run.events("trial")).is_some()
    });
    find(run.kill_all().events("trial")).unwrap()
}

#[test]
fn a_trial_does_not_recognize_a_class_by_the_other_images_of_a_patient() {
    let folder = patients();
    let accuracy = |flags| {
        let trial = first_trial(&folder, "cross_validated", flags);
        trial["accuracy"].as_f64().unwrap()
    };
    let ungrouped = accuracy("--image-size=32");
    let grouped = accuracy("--image-size=32 --group-pattern=^p[0-9]");
    assert!(ungrouped > 0.9 && grouped < 0.3, "{ungrouped}, {grouped}");
}

#[test]
fn a_trial_sees_small_files_as_a_run_at_its_image_size_does() {
    let folder = patients();
    let open = first_trial(&folder, "pilot", "--resize=squash");
    let fixed = first_trial(
        &folder,
        "pilot",
        &format!("--resize=squash --image-size={SIDE}"),
    );
    assert_eq!(open["choice"], fixed["choice"]);
    assert_eq!(open["loss"], fixed["loss"]);
}
