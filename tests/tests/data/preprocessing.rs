//! Every consumer of a model follows its run's preprocessing. `tests/export/contract.py` adds the exports.

use std::path::Path;

use integration_tests::{Ended, Run};
use serde_json::Value;

const SIDE: usize = 8;

/// Returns the grey levels of an image: a stroke on white, whose direction is the class.
fn levels(class: usize, number: usize) -> Vec<u8> {
    let on_stroke = |at: usize| [at / SIDE, at % SIDE][class] == number;
    (0..SIDE * SIDE)
        .map(|at| if on_stroke(at) { 40 } else { 255 })
        .collect()
}

/// Returns a PNG chunk.
fn chunk(kind: &[u8], data: &[u8]) -> Vec<u8> {
    let body = [kind, data].concat();
    let bit = |crc: u32, _| (crc >> 1) ^ (0xEDB8_8320 * (crc & 1));
    let crc = body.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), bit)
    });
    let length = (data.len() as u32).to_be_bytes();
    [&length[..], &body, &(!crc).to_be_bytes()].concat()
}

/// Returns an uncompressed PNG file with this bit depth, colour type and further chunk.
fn png(samples: &[u8], [depth, colour]: [u8; 2], further: &[u8]) -> Vec<u8> {
    let rows = samples.chunks(samples.len() / SIDE);
    let rows: Vec<u8> = rows.flat_map(|row| [&[0], row].concat()).collect();
    let (low, high) = rows.iter().fold((1, 0), |(low, high), byte| {
        let low = (low + u32::from(*byte)) % 65_521;
        (low, (high + low) % 65_521)
    });
    let length = rows.len() as u16;
    let lengths = [length.to_le_bytes(), (!length).to_le_bytes()];
    let adler = ((high << 16) | low).to_be_bytes();
    let zlib = [&[0x78, 1, 1], lengths.as_flattened(), &rows, &adler].concat();
    let side = (SIDE as u32).to_be_bytes();
    let header = [&side[..], &side, &[depth, colour, 0, 0, 0]].concat();
    let chunks = [
        chunk(b"IHDR", &header),
        further.to_vec(),
        chunk(b"IDAT", &zlib),
        chunk(b"IEND", &[]),
    ];
    [&b"\x89PNG\r\n\x1a\n"[..], &chunks.concat()].concat()
}

/// Returns a file that looks like `levels`, but is transparent, has 12 bits, or is stored transposed.
fn awkward(levels: &[u8], number: usize) -> Vec<u8> {
    let pairs =
        |pair: fn(u8) -> [u8; 2]| -> Vec<u8> { levels.iter().copied().flat_map(pair).collect() };
    let transparent = pairs(|level| [40, if level == 255 { 0 } else { 255 }]);
    let deep = pairs(|level| (u16::from(level) << 4).to_be_bytes());
    let transposed = (0..SIDE * SIDE).map(|at| levels[at % SIDE * SIDE + at / SIDE]);
    let exif = b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x05\0\0\0\0\0\0";
    match number % 3 {
        0 => png(&transparent, [8, 4], &[]),
        1 => png(&deep, [16, 0], &[]),
        _ => png(&Vec::from_iter(transposed), [8, 0], &chunk(b"eXIf", exif)),
    }
}

/// Writes two data sets that look the same: `plain` and `awkward`.
fn twins() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (class, number) in (0..2).flat_map(|class| (0..6).map(move |number| (class, number))) {
        let levels = levels(class, number);
        let part = ["train", "val"][number / 3];
        for (set, file) in [
            ("plain", png(&levels, [8, 0], &[])),
            ("awkward", awkward(&levels, number)),
        ] {
            let directory = folder.path().join(format!("{set}/{part}/class-{class}"));
            std::fs::create_dir_all(&directory).unwrap();
            std::fs::write(directory.join(format!("{number}.png")), file).unwrap();
        }
    }
    folder
}

fn trained(data: &Path, flags: &[&str]) -> Ended {
    Run::on_data(data, &[&["--pretrained=none"], flags].concat())
}

/// Returns whether each awkward validation image gets the probabilities of its plain twin.
fn predicted_alike(run: &Ended, folder: &Path) -> Vec<bool> {
    let [plain, awkward] =
        ["plain/val", "awkward/val"].map(|set| folder.join(set).display().to_string());
    let flags = ["--json", "--uncalibrated", &plain, &awkward];
    let [lines, _] = run.ask("predict", &flags, 0);
    let first = |line| serde_json::from_str::<Value>(line).unwrap()["probabilities"][0].as_f64();
    let found: Vec<f64> = lines.lines().map(|line| first(line).unwrap()).collect();
    let (plain, awkward) = found.split_at(6);
    let pairs = plain.iter().zip(awkward);
    pairs.map(|(a, b)| (a - b).abs() < 1e-6).collect()
}

fn assert_evaluate_repeats_the_validation(ended: &Ended) {
    let loss = format!("{:.4}", ended.column("validation_loss")[0]);
    let [evaluated, _] = ended.ask("evaluate", &[], 0);
    assert!(evaluated.contains(&loss), "{loss} in {evaluated}");
}

#[test]
fn a_new_run_sees_awkward_images_as_their_plain_twins() {
    let folder = twins();
    let [plain, awkward] = ["plain", "awkward"].map(|set| trained(&folder.path().join(set), &[]));
    assert!(plain.weights() == awkward.weights(), "the weights differ");
    assert_eq!(predicted_alike(&awkward, folder.path()), [true; 6]);
    assert_evaluate_repeats_the_validation(&awkward);
}

#[test]
fn the_notebook_recipe_reads_images_as_torchvision_does_and_so_does_a_run_that_predates_the_settings()
 {
    let folder = twins();
    let data = folder.path().join("awkward");
    let flags = ["--recipe=notebook", "--lr-schedule=constant", "--epochs=2"];
    let (whole, half) = (trained(&data, &flags), trained(&data, &flags[..2]));
    assert_eq!(predicted_alike(&half, folder.path()), [false; 6]);
    assert_evaluate_repeats_the_validation(&half);

    let added = ["transparency", "bit-depth", "recipe"];
    let text = half.text("config.toml");
    let mut lines = Vec::from_iter(text.lines());
    lines.retain(|line| !added.iter().any(|key| line.starts_with(key)));
    std::fs::write(half.path().join("config.toml"), lines.join("\n")).unwrap();
    let resumed = half.resume(&["--epochs=2"]).finish();
    resumed.assert_said(0, &["config.toml has been edited"]);
    assert_eq!(
        resumed.column("validation_loss"),
        whole.column("validation_loss")
    );
}

#[test]
fn better_weights_move_earlier_exports_aside() {
    let ended = Run::small(1, &["--epochs=1"]).finish();
    let run = ended.path();
    for format in ["--format=safetensors", "--format=onnx", "--format=html"] {
        ended.ask("export", &[format], 0);
    }
    let before = ended.weights();
    let resumed = ended.resume(&["--epochs=3"]).wait();
    let note = "model.safetensors, model.onnx, model.html to previous-exports/";
    resumed.assert_said(0, &[note]);
    assert!(resumed.weights() != before, "no epoch was better");
    for name in ["model.safetensors", "model.onnx", "model.html"] {
        assert!(!run.join(name).exists(), "{name}");
        assert!(run.join("previous-exports").join(name).exists(), "{name}");
    }
}
