//! Duplicates and groups stay on one side of a split.

use std::collections::BTreeSet;
use std::path::Path;

use integration_tests::{
    Ended, Run, SMALL, assert_contains, coordinator, flag, printed, read, sorted,
};
use protocol::SplitMix64;
use serde_json::Value;

const SCENES: usize = 20;
const SIDE: usize = 48;

/// Returns a data set of random scenes under two meaningless labels. Each scene is there as it is, as an exact
/// copy, mirrored, and rotated and cropped, in files named `SCENE-VIEW.pgm`.
fn scenes() -> tempfile::TempDir {
    type View = fn(f32, f32) -> (f32, f32);
    let views: [View; 4] = [
        |x, y| (x, y),
        |x, y| (x, y),
        |x, y| (1.0 - x, y),
        |x, y| (0.97 - 0.94 * y, 0.03 + 0.94 * x),
    ];
    let root = tempfile::tempdir().expect("a temporary folder");
    for scene in 0..SCENES {
        let mut random = SplitMix64::keyed(&[scene as u64]);
        let waves = [0; 12].map(|_| [0; 3].map(|_| random.below(2800) as f32 / 100.0 - 14.0));
        let class = root.path().join(["even", "odd"][scene % 2]);
        std::fs::create_dir_all(&class).expect("a folder");
        for (number, view) in views.iter().enumerate() {
            let mut file = format!("P5 {SIDE} {SIDE} 255\n").into_bytes();
            file.extend((0..SIDE * SIDE).map(|at| {
                let [x, y] = [at % SIDE, at / SIDE].map(|index| (index as f32 + 0.5) / SIDE as f32);
                let (x, y) = view(x, y);
                let waves = waves
                    .iter()
                    .map(|[u, v, phase]| (u * x + v * y + phase).sin());
                (120.0 + 14.0 * waves.sum::<f32>()) as u8
            }));
            std::fs::write(class.join(format!("{scene}-{number}.pgm")), file).expect("a file");
        }
    }
    root
}

fn train(data: &Path, workers: usize, more: &[&str]) -> Ended {
    let workers = format!("--workers={workers}");
    Run::on_data(data, &[&[&workers, "--limit-per-class=99"], more].concat())
}

/// Runs the coordinator in `folder` with the weights of `trained`, and returns its standard output.
fn probe(command: &[&str], data: &Path, trained: &Ended, folder: &Path) -> String {
    let mut program = coordinator();
    program.args(command).args(SMALL).current_dir(folder);
    program.args([&flag("data", data), "--limit-per-class=99", "--epochs=1"]);
    program.arg(flag("pretrained", trained.path().join("best.safetensors")));
    let [said, _] = printed(&mut program, 0);
    said
}

/// Returns the number of scenes that have images in several sets of the run's split.
fn divided_scenes(run: &Ended) -> usize {
    let scenes = |set: &str| {
        let paths = run.images(set);
        let paths = paths.iter();
        BTreeSet::from_iter(paths.filter_map(|path| Some(path.rsplit_once('-')?.0))).len()
    };
    scenes("train") + scenes("validation") + scenes("test") - SCENES
}

#[test]
fn copies_stay_on_one_side_with_any_number_of_workers_and_any_cache() {
    let data = scenes();
    std::fs::write(data.path().join("odd/corrupt.jpg"), "no image").expect("a file");
    let flags = ["--test-fraction=0.1", "--image-size=72"];
    let one = train(data.path(), 1, &flags);
    one.assert_said(0, &["split: keeps 20 groups of duplicates (80 images)"]);
    one.assert_said(0, &["56 training images, 16 validation images, 8 test"]);
    assert_eq!(divided_scenes(&one), 0);
    let stored = one.json("split.json");
    assert_eq!(stored["duplicates"].as_array().unwrap().len(), 3 * SCENES);
    let two = train(data.path(), 2, &[&flags[..], &["--cache-size=1"]].concat());
    two.assert_said(0, &["the image cache holds"]);
    assert_eq!(one.text("split.json"), two.text("split.json"));
    assert!(divided_scenes(&train(data.path(), 1, &["--split=random"])) > 0);
}

#[test]
fn a_run_that_streams_skips_the_search_and_a_check_writes_the_groups() {
    let (data, folder) = (scenes(), tempfile::tempdir().expect("a temporary folder"));
    let streamed = train(data.path(), 1, &["--streaming=on"]);
    let note = "skips the search for duplicates, because the run streams";
    streamed.assert_said(0, &[note]);
    assert!(divided_scenes(&streamed) > 0);
    let check = |streaming| {
        let command = ["check", "--images", "--json", streaming];
        let found = probe(&command, data.path(), &streamed, folder.path());
        serde_json::from_str::<Value>(&found).expect("JSON")["images"].take()
    };
    // A run that does not stream needs no list.
    let found = check("--streaming=off");
    assert_eq!(found["copies"].as_array().map(Vec::len), Some(SCENES));
    assert!(found["accuracy"].as_f64().unwrap() < 0.8, "{found}");
    assert!(found["list"].is_null(), "{found}");
    assert!(sorted(folder.path()).is_empty());

    let found = check("--streaming=on");
    let list = read(folder.path().join(found["list"].as_str().expect("a path")));
    assert_eq!(list.lines().next(), Some("path,label,group"));
    assert_eq!(list.lines().count(), 81);
    let rows = list
        .lines()
        .skip(1)
        .filter_map(|row| Some((row.rsplit_once('-')?.0, row.rsplit_once(',')?.1)));
    let rows = BTreeSet::from_iter(rows);
    let groups = BTreeSet::from_iter(rows.iter().map(|(_, group)| group));
    assert_eq!((rows.len(), groups.len()), (SCENES, SCENES));

    let said = probe(&["--folds=5"], data.path(), &streamed, data.path());
    let leak = "an earlier run trained the weights on all of these images";
    assert_contains(&said, &[leak, "the 80 images form 20 groups"]);
    assert_contains(&said, &["95 % CI", "20 images)", "standard deviation"]);
    assert_eq!(sorted(data.path()).len(), 2);
}

#[test]
fn copies_and_groups_do_not_make_the_probe_confident_of_meaningless_labels() {
    let data = scenes();
    // Random features recognize only exact copies.
    for (scene, view) in (0..SCENES).flat_map(|scene| [(scene, 2), (scene, 3)]) {
        let class = data.path().join(["even", "odd"][scene % 2]);
        let file = |view| class.join(format!("{scene}-{view}.pgm"));
        std::fs::copy(file(0), file(view)).expect("a copy");
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let pretrained = crate::training::backbones::pretrained(folder.path(), "tiny");
    let training_loss = |more: &[&str]| {
        let flags = [&["--head=probe", &pretrained], more].concat();
        train(data.path(), 2, &flags).column("train_loss")[0]
    };
    // Streaming skips the duplicate search, so copies leak across the folds and cross-validation picks a weak L2 penalty.
    let leaking = training_loss(&["--streaming=on"]);
    for flags in [&[][..], &["--streaming=on", r"--group-pattern=(\d+)-"]] {
        let loss = training_loss(flags);
        assert!(loss > leaking + 0.1, "{flags:?}: {loss} against {leaking}");
    }
}
