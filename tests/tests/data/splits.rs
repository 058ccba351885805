//! Duplicates and groups stay on one side of a split.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use integration_tests::{
    Ended, Run, SMALL, assert_contains, assert_lacks, coordinator, flag, printed, sorted,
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
    program.args(command).current_dir(folder);
    program.args(["--model=tiny", "--image-size=32", "--batch-norm=frozen"]);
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
fn a_stream_of_copies_is_split_again_and_a_check_finds_them() {
    let (data, folder) = (scenes(), tempfile::tempdir().expect("a temporary folder"));
    let streamed = train(data.path(), 2, &["--streaming=on"]);
    streamed.assert_said(0, &["training starts again", "20 groups of duplicates"]);
    assert_eq!(divided_scenes(&streamed), 0);
    let decoded = train(data.path(), 2, &[]);
    assert_eq!(streamed.images("validation"), decoded.images("validation"));
    assert!(streamed.weights() == decoded.weights());

    let found = probe(
        &["check", "--images", "--json"],
        data.path(),
        &streamed,
        folder.path(),
    );
    let found = serde_json::from_str::<Value>(&found).expect("JSON")["images"].take();
    assert_eq!(found["copies"].as_array().map(Vec::len), Some(SCENES));
    assert!(found["accuracy"].as_f64().unwrap() < 0.8, "{found}");
    assert!(sorted(folder.path()).is_empty());

    let said = probe(&["--folds=5"], data.path(), &streamed, data.path());
    let leak = "leaves out 64 images on which an earlier run trained";
    assert_contains(&said, &[leak, "the 80 images form 20 groups"]);
    assert_contains(&said, &["95 % CI", " 4 images)", "standard deviation"]);
    assert_eq!(sorted(data.path()).len(), 2);

    // Half of the scenes form one fold, and each of the others its own.
    let part = |scene: usize, _| ["train", "val"][scene / 2 % 2].to_owned();
    let divided = list(data.path(), |_| 1, "split", part);
    let mut folds = coordinator();
    folds.args([
        "--folds=20",
        "--model=tiny",
        "--image-size=32",
        "--batch-norm=frozen",
    ]);
    let weights = crate::training::backbones::write_weights(folder.path(), "tiny");
    let [said, _] = printed(
        folds.args([flag("data", divided), flag("pretrained", weights)]),
        0,
    );
    let per_fold = said
        .lines()
        .find(|line| line.contains("per fold"))
        .expect("a line");
    assert_eq!(per_fold.split(',').count(), 1 + SCENES / 2, "{said}");
    let [_, refusal] = printed(coordinator().args(["--folds=5", "--head=multilayer"]), 2);
    assert_contains(&refusal, &["--head has no effect", "sweep --folds"]);
}

/// Returns the number of validation images in the first epoch's figures.
fn validated(run: &Ended) -> usize {
    let cells = run.confusion(1)["confusion"].take();
    let cells = cells.as_array().expect("rows").iter();
    cells.flat_map(|cell| cell[2].as_u64()).sum::<u64>() as usize
}

/// Writes a list of the first `views` of each scene, with a further `column` whose `cell` depends on both.
fn list(
    data: &Path,
    views: impl Fn(usize) -> usize,
    column: &str,
    cell: impl Fn(usize, usize) -> String,
) -> PathBuf {
    let mut text = format!("path,label,{column}\n");
    for (scene, view) in
        (0..SCENES).flat_map(|scene| (0..views(scene)).map(move |view| (scene, view)))
    {
        let class = ["even", "odd"][scene % 2];
        text += &format!("{class}/{scene}-{view}.pgm,{class},{}\n", cell(scene, view));
    }
    std::fs::write(data.join("list.csv"), text).expect("a file");
    data.join("list.csv")
}

#[test]
fn copies_of_training_images_leave_the_score_of_a_given_split() {
    let data = scenes();
    let set = |scene, view| match (scene, view) {
        (..2, 1..) | (12..16, _) => "val".to_owned(),
        (16.., _) | (_, 1..) => "test".to_owned(),
        _ => "train".to_owned(),
    };
    let list = list(
        data.path(),
        |scene| [4, 4, 4].get(scene).map_or(1, |views| *views),
        "split",
        set,
    );
    for streaming in ["--streaming=off", "--streaming=on"] {
        let run = train(&list, 2, &[streaming]);
        run.assert_said(
            0,
            &["leaves 3 test images out", "leaves 6 validation images out"],
        );
        assert_lacks(&run.output, &["starts again"]);
        assert_eq!((divided_scenes(&run), run.images("train").len()), (0, 12));
        assert_eq!(
            (validated(&run), &run.json("test.json")["samples"]),
            (4, &4.into())
        );
    }
}

#[test]
fn a_column_of_patients_is_kept_whole_and_the_test_set_is_that_of_every_recipe() {
    let data = scenes();
    let list = list(
        data.path(),
        |_| 1,
        "patient_id",
        |scene, _| format!("P{}", scene / 2),
    );
    let run = |more: &[&str]| train(&list, 1, &[&["--test-fraction=0.2"], more].concat());
    let (usual, other) = (
        run(&[]),
        run(&["--validation-fraction=0.4", "--image-size=40"]),
    );
    usual.assert_said(0, &["keeps the data's 10 groups"]);
    let patient = |path: &String| Some(path.split(['/', '-']).nth(1)?.parse::<u32>().ok()? / 2);
    let patients = |set| BTreeSet::from_iter(usual.images(set).iter().filter_map(patient)).len();
    assert_eq!(["train", "validation", "test"].map(patients), [6, 2, 2]);
    assert_eq!(usual.images("test"), other.images("test"));
}

#[test]
fn a_sweep_uses_the_published_folds_and_keeps_the_copies_of_a_stream_in_one() {
    let data = scenes();
    // The copies of the first scenes lie in other folds than their originals.
    let fold = |scene: usize, view: usize| ((scene / 2 + view) % 3 + 1).to_string();
    let list = flag(
        "data",
        list(
            data.path(),
            |scene| if scene < 4 { 2 } else { 1 },
            "fold",
            fold,
        ),
    );
    let sweep = |folds| {
        let own = [
            &list,
            "--limit-per-class=99",
            "--workers=1",
            "--epochs=1",
            "--streaming=on",
            folds,
        ];
        Run::start(&[&["sweep"], SMALL, &own].concat()).wait()
    };
    let pooled = sweep("--folds=3").succeeded().text("out-of-fold.csv");
    for row in pooled.lines().skip(1) {
        let cells = Vec::from_iter(row.split([',', '/', '-']));
        assert_eq!(
            cells[3],
            fold(cells[1].parse().expect("a scene"), 0),
            "{row}"
        );
    }
    assert!(pooled.lines().count() > SCENES);
    sweep("--folds=4").assert_said(3, &["column of folds"]);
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
    // If copies leak across the folds, cross-validation picks a weak L2 penalty, and the loss is near 0.
    for flags in [
        &[][..],
        &["--streaming=on"],
        &["--streaming=on", r"--group-pattern=(\d+)-"],
    ] {
        let loss = training_loss(flags);
        assert!(loss > 0.4, "{flags:?}: {loss}");
    }
}
