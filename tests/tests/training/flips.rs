//! Tests classes that are each other's mirror images, with real processes. The "pretrained" weights are random.

use integration_tests::{Run, SMALL, assert_contains, assert_lacks, flag, read, words};
use tempfile::TempDir;

use crate::training::backbones::write_weights;

const SIDE: usize = 32;

/// Writes twelve noisy images of each of eight classes, which have a colour each. Those of `rising` and `falling` have
/// one colour, and a slope to the right or to the left. The list `labels.csv` has the classes as labels.
fn slopes() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let names = ["rising", "falling", "a", "b", "c", "d", "e", "f"];
    let mut labels = format!("path,{}\n", names.join(","));
    for (class, name) in names.iter().enumerate() {
        std::fs::create_dir_all(folder.path().join("images").join(name)).unwrap();
        let colour = [1, 2, 4].map(|bit| if class.max(1) & bit == 0 { 0 } else { 120 });
        for image in 0..12 {
            let mut file = format!("P6 {SIDE} {SIDE} 255\n").into_bytes();
            let blocks = Vec::from_iter((0..64).map(|_| random.u8(..60)));
            for at in 0..SIDE * SIDE {
                let x = at % SIDE;
                let slope = [x, SIDE - 1 - x].get(class).map_or(30, |x| 2 * *x as u8);
                let noise = blocks[at / SIDE / 4 * 8 + x / 4];
                file.extend(colour.map(|level| level + slope + noise));
            }
            let path = format!("images/{name}/{image}.ppm");
            std::fs::write(folder.path().join(&path), file).unwrap();
            let cells = names.map(|other| u8::from(other == *name).to_string());
            labels += &format!("{path},{}\n", cells.join(","));
        }
    }
    std::fs::write(folder.path().join("labels.csv"), labels).unwrap();
    folder
}

fn start(folder: &TempDir, flags: &str) -> Run {
    let weights = flag("pretrained", write_weights(folder.path(), "tiny"));
    let mut all = SMALL.to_vec();
    all.retain(|flag| !flag.starts_with("--data") && !flag.starts_with("--limit"));
    Run::start_in(folder, &[all, words(flags), vec![&weights]].concat())
}

#[test]
fn the_auto_recipe_finds_the_one_flip_that_swaps_two_classes_or_labels() {
    let folder = slopes();
    let common = "--workers=2 --recipe=auto --freeze=none --epochs=2 --candidates=1";
    for data in ["--data=images", "--data=labels.csv --task=multi-label"] {
        let ended = start(&folder, &format!("{common} {data}")).finish();
        let trials = ended.events("trial");
        let test = trials.iter().find(|trial| trial["kind"] == "symmetries");
        let reversals = &test.unwrap_or_else(|| panic!("{}", ended.output))["reversals"];
        let is_reversed = [0, 1, 2, 3].map(|at| reversals[at].as_f64().unwrap() >= 0.6);
        assert_eq!(is_reversed, [true, false, true, false], "{reversals}");
        let choice = &ended.events("recipe_chosen")[0]["choice"]["fine_tuning"];
        assert_eq!(
            [&choice["hflip"], &choice["vflip"]],
            [false, true],
            "{data}"
        );
    }
}

#[test]
fn a_run_that_flips_and_so_confuses_classes_names_the_flag_also_after_a_resume() {
    let folder = slopes();
    let flags = "--workers=1 --data=images --augment=flip --hflip=0.5 --epochs=15 --validation-fraction=0.5 \
        --patience=99 --freeze=none --head=random --batch-norm=per-rank --precise-batch-norm=0 --image-size=33 \
        --metric=loss";
    let ended = start(&folder, flags).finish();
    let expected = ["falling and rising", "mirror images", "--hflip 0"];
    ended.assert_said(0, &expected);
    let split = read(ended.path().join("split.json"));
    assert_contains(&split, &["\"mirrored_classes\""]);
    let resumed = ended.resume_in(&folder, &["--epochs=16"]).finish();
    resumed.assert_said(0, &expected);
    assert_contains(&read(resumed.path().join("report.html")), &expected);
}

#[test]
fn a_flip_that_swaps_two_classes_stays_off_unless_it_is_asked_for_also_after_a_resume() {
    let folder = slopes();
    let common = "--workers=1 --data=images --augment=standard --freeze=none --head=random --lr-schedule=constant \
        --warmup-epochs=0";
    for place in ["host", "device"] {
        let run =
            |more: &str| start(&folder, &format!("{common} --augment-on={place} {more}")).finish();
        let first = run("--epochs=1");
        let line = "no horizontal flips, because the classes falling and rising are mirror images";
        assert_eq!(first.said().matches(line).count(), 1, "{}", first.output);
        let resumed = first.resume_in(&folder, &["--epochs=2"]).finish();
        let unflipped = run("--epochs=2 --hflip=0");
        assert_lacks(&unflipped.said(), &[line]);
        assert_eq!(resumed.column("train_loss"), unflipped.column("train_loss"));
    }
}
