//! Tests that a model knows what it was trained on, and that each command marks other inputs. The crate `raster` tests
//! which inputs those are.

use std::path::{Path, PathBuf};

use integration_tests::{
    Ended, PATIENT, Run, assert_contains, assert_lacks, assert_succeeded, coordinator, flag,
    printed, read, words,
};
use serde_json::{Value, json};

use crate::training::backbones::pretrained;

const SIDE: usize = 16;

/// Writes an array of noise from `low` to 1,400 above it.
fn write_array(path: &Path, bands: usize, low: f32) {
    let shape = format!("({bands}, {SIDE}, {SIDE})");
    let header = format!("{{'descr': '<f4', 'fortran_order': False, 'shape': {shape}, }}\n");
    let length = (header.len() as u16).to_le_bytes();
    let mut file = [b"\x93NUMPY\x01\x00", &length[..], header.as_bytes()].concat();
    let name = path
        .iter()
        .rev()
        .take(2)
        .flat_map(|part| part.as_encoded_bytes());
    let seed = name.fold(0_u64, |seed, byte| {
        seed.wrapping_mul(31).wrapping_add((*byte).into())
    });
    let mut random = fastrand::Rng::with_seed(seed);
    file.extend((0..bands * SIDE * SIDE).flat_map(|_| (low + 1400.0 * random.f32()).to_le_bytes()));
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, file).unwrap();
}

fn write_picture(path: &Path) {
    let header = format!("P5 {SIDE} {SIDE} 255\n");
    std::fs::write(path, Vec::from_iter(header.bytes().chain(0..=255))).unwrap();
}

/// A data set in Hounsfield units, and other images: per class, one like it, one with an offset and an 8-bit picture.
struct Scans(tempfile::TempDir);

impl Scans {
    fn new(bands: usize) -> Self {
        let scans = Self(tempfile::tempdir().unwrap());
        for class in ["a", "b"] {
            for number in 0..12 {
                write_array(
                    &scans.path(&format!("data/{class}/{number}.npy")),
                    bands,
                    -1000.0,
                );
            }
            write_array(
                &scans.path(&format!("other/{class}/like.npy")),
                bands,
                -1000.0,
            );
            write_array(
                &scans.path(&format!("other/{class}/offset.npy")),
                bands,
                24.0,
            );
            write_picture(&scans.path(&format!("other/{class}/preview.pgm")));
        }
        scans
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_string_lossy().into_owned()
    }
}

/// Returns the kind of each row's first warning.
fn kinds(json_lines: &str) -> Value {
    let rows = json_lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    rows.map(|row| row["warnings"][0]["kind"].clone()).collect()
}

fn kinds_of_other() -> Value {
    json!([
        null,
        "input_values",
        "input_type",
        null,
        "input_values",
        "input_type"
    ])
}

#[test]
fn every_command_marks_the_images_that_are_unlike_those_of_training() {
    let scans = Scans::new(1);
    let (ended, other) = (Run::on_data(&scans.path("data"), &[]), scans.text("other"));
    let summary = [
        "another type than in training in 2 of 6 images",
        "unexpected values in 2 of 6 images",
    ];

    let [rows, notes] = ended.ask("predict", &[&other, "--json"], 0);
    assert_eq!(kinds(&rows), kinds_of_other());
    assert_contains(&notes, &summary);
    let [lines, _] = ended.ask("predict", &[&other], 0);
    assert_eq!(lines.matches("; warning: has ").count(), 4, "{lines}");
    ended.ask("predict", &[&other, "--output", &scans.text("rows.csv")], 0);
    assert_eq!(read(scans.path("rows.csv")).matches(",,\"has ").count(), 4);

    let report = flag("report", scans.path("report.html"));
    let [text, _] = ended.ask("evaluate", &["--data", &other, &report], 0);
    assert_contains(&text, &summary);
    assert_contains(&read(scans.path("report.html")), &summary);
    let [results, _] = ended.ask("evaluate", &["--data", &other, "--json"], 0);
    let results: Value = serde_json::from_str(&results).unwrap();
    assert_eq!(results["samples"], 6);
    assert_eq!(results["marked"].as_array().unwrap().len(), 4);
    assert_contains(&results["warning_records"].to_string(), &summary);
    assert_lacks(
        &ended.ask("evaluate", &[], 0)[0],
        &["than in training", "unexpected values"],
    );

    for _ in 0..2 {
        let output = flag("output", scans.path("features.npy"));
        assert_contains(
            &ended.ask("embed", &[&other, &output, "--force"], 0)[1],
            &summary,
        );
    }
    let list = read(scans.path("features.csv"));
    assert!(list.starts_with("path,warning\n"), "{list}");
    assert_eq!(list.matches(",\"has ").count(), 4, "{list}");

    let exported = scans.text("model.safetensors");
    ended.ask("export", &["--output", &exported], 0);
    let [rows, _] = printed(
        coordinator().args(["predict", &exported, &other, "--json"]),
        0,
    );
    assert_eq!(kinds(&rows), kinds_of_other());
    a_picture_hides_no_array_in_an_archive_and_a_model_of_pictures_says_what_it_skips(
        &scans, &ended,
    );
}

fn a_picture_hides_no_array_in_an_archive_and_a_model_of_pictures_says_what_it_skips(
    scans: &Scans,
    ended: &Ended,
) {
    let mut tar = tar::Builder::new(std::fs::File::create(scans.path("other.tar")).unwrap());
    for class in ["a", "b"] {
        for file in ["like.npy", "offset.npy", "preview.pgm"] {
            let name = format!("other/{class}/{file}");
            tar.append_path_with_name(scans.path(&name), &name).unwrap();
        }
    }
    tar.finish().unwrap();
    let archive = scans.text("other.tar");
    assert_eq!(
        kinds(&ended.ask("predict", &[&archive, "--json"], 0)[0]),
        kinds_of_other()
    );
    let [results, _] = ended.ask("evaluate", &["--data", &archive, "--json"], 0);
    assert_contains(&results, &["\"samples\":6"]);

    let of_pictures = Run::small(1, &["--epochs=1", "--limit-per-class=3"]).finish();
    for source in [archive, scans.text("other")] {
        let [rows, notes] = of_pictures.ask("predict", &[&source], 0);
        assert_eq!(rows.lines().count(), 2);
        assert_contains(&notes, &["skipped 4 files in DICOM or .npy format"]);
        assert_lacks(&notes, &["--exclude"]);
    }
    let [rows, _] = of_pictures.ask("predict", &[&scans.text("other/a/like.npy"), "--json"], 0);
    assert_eq!(kinds(&rows), json!(["input_type"]));
}

#[test]
fn a_resumed_run_whose_images_only_its_worker_has_gets_a_profile() {
    let scans = Scans::new(1);
    let flags = [
        "--data=/nowhere",
        "--epochs=1",
        "--intensity-range=-1000:400",
    ];
    let mut run = Run::small(1, &[PATIENT, &flags].concat());
    let worker = run.join(&[&flag("data", scans.path("data"))]);
    let ended = run.finish();
    assert_succeeded([worker]);
    let mut run = ended.resume(&[PATIENT, &["--epochs=3"]].concat());
    let worker = run.join(&[&flag("data", scans.path("data"))]);
    let ended = run.finish();
    assert_succeeded([worker]);
    let [rows, _] = ended.ask("predict", &[&scans.text("other"), "--json"], 0);
    assert_eq!(kinds(&rows), kinds_of_other());
}

#[test]
fn an_image_that_one_member_of_an_ensemble_cannot_read_fails_only_its_row() {
    let scans = Scans::new(5);
    write_array(&scans.path("four.npy"), 4, -1000.0);
    let members = ["1-3", "all"].map(|bands| {
        let ended = Run::on_data(&scans.path("data"), &["--bands", bands]);
        std::fs::read(ended.path().join("best.safetensors")).unwrap()
    });
    let members = members
        .each_ref()
        .map(|file| weight_files::ensemble::Member { weight: 0.5, file });
    let classes = [("classes".to_owned(), r#"["a","b"]"#.to_owned())];
    let packed = weight_files::ensemble::pack(&members, classes.into());
    std::fs::write(scans.path("ensemble.safetensors"), packed).unwrap();

    let files = [
        "ensemble.safetensors",
        "four.npy",
        "other/a/like.npy",
        "other/a/offset.npy",
    ];
    let mut command = coordinator();
    command
        .args(["predict", "--json"])
        .args(files.map(|file| scans.path(file)));
    let [rows, _] = printed(&mut command, 3);
    assert_eq!(kinds(&rows), json!([null, null, "input_values"]));
    assert_eq!(rows.matches("\"error\"").count(), 1);
    assert_contains(&rows, &["has 4 bands, but --bands all:5 needs 5"]);
}

#[test]
fn a_pretrained_model_embeds_the_bands_that_it_is_given() {
    let scans = Scans::new(5);
    let weights = pretrained(scans.0.path(), "tiny");
    let embed = |flags: &str| {
        let mut command = coordinator();
        command.args(words(
            "embed --model=tiny --image-size=32 --device=cpu --force",
        ));
        command.args([
            &weights,
            &scans.text("data"),
            &flag("output", scans.path("features.npy")),
        ]);
        let [_, notes] = printed(command.args(words(flags)), 0);
        (notes, std::fs::read(scans.path("features.npy")).unwrap())
    };
    let (notes, _) = embed("");
    assert_contains(&notes, &["bands: all 5"]);
    assert_lacks(&notes, &["warning", "intensity range: "]);
    let (notes, of_three) = embed("--bands=rgb");
    assert_contains(&notes, &["unread bands in 24 of 24 images"]);
    let (notes, of_all) = embed("--bands=all");
    assert_contains(&notes, &["bands: all 5", "intensity range: "]);
    assert_lacks(&notes, &["warning"]);
    assert_ne!(of_all, of_three);
    assert_ne!(embed("--bands=all --intensity-range -500:0").1, of_all);
}
