//! Tests of runs on bands of measurements, and on rectangles. The crate `raster` tests the file formats, and
//! `python/tests/test_bands.py` compares such models with timm and ONNX Runtime.

use std::path::Path;

use integration_tests::baseline::Baseline;
use integration_tests::{
    PATIENT, Run, SMALL, assert_contains, assert_lacks, assert_one_line, coordinator, flag,
    printed, words,
};

use crate::training::backbones::{EXACT, pretrained};

const HEIGHT: usize = 12;
const WIDTH: usize = 24;

/// Writes an array `[bands, HEIGHT, WIDTH]` of float32.
fn write_array(path: &Path, bands: usize, mut value: impl FnMut(usize) -> f32) {
    let header = format!(
        "{{'descr': '<f4', 'fortran_order': False, 'shape': ({bands}, {HEIGHT}, {WIDTH}), }}\n"
    );
    let mut file = [
        b"\x93NUMPY\x01\x00",
        &(header.len() as u16).to_le_bytes()[..],
        header.as_bytes(),
    ]
    .concat();
    file.extend(
        (0..bands * HEIGHT * WIDTH).flat_map(|at| value(at / (HEIGHT * WIDTH)).to_le_bytes()),
    );
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, file).unwrap();
}

/// Writes five bands of noise between -30 and -10. Only the last band tells the classes apart. The test images are far
/// brighter, so an estimate that counted them would show.
pub(crate) fn arrays() -> tempfile::TempDir {
    let (folder, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(0));
    for (part, images, offset) in [("train", 16, 0.0), ("val", 4, 0.0), ("test", 2, 500.0)] {
        for (class, number) in
            (0..2_u8).flat_map(|class| (0..images).map(move |number| (class, number)))
        {
            write_array(
                &folder.path().join(format!("{part}/{class}/{number}.npy")),
                5,
                |band| match band {
                    4 => offset - 30.0 + 15.0 * f32::from(class) + 5.0 * random.f32(),
                    _ => offset - 30.0 + 20.0 * random.f32(),
                },
            );
        }
    }
    folder
}

#[test]
fn all_bands_train_with_the_range_of_the_training_images() {
    let data = arrays();
    let ended = Run::on_data(
        data.path(),
        &words("--epochs=8 --patience=8 --global-batch=4 --image-size=32x64 --batch-norm=per-rank"),
    );
    assert_contains(
        &ended.output,
        &["bands: all 5", "estimated from 24 training images"],
    );
    let settings = ended.text("config.toml");
    assert_contains(
        &settings,
        &[
            "bands = \"all:5\"",
            "image-size = \"32x64\"",
            "intensity-range = \"-29.",
        ],
    );
    let range = settings
        .lines()
        .find(|line| line.starts_with("intensity-range"))
        .unwrap();
    assert_eq!(range.matches(":-10.").count(), 5, "{range}");
    assert_eq!(ended.column("validation_accuracy").last(), Some(&1.0));
    assert_contains(&ended.text("report.html"), &["What the model sees"]);

    let ask = |file: &str, code| {
        ended.ask(
            "predict",
            &[&data.path().join(file).to_string_lossy()],
            code,
        )
    };
    let [answer, notes] = ask("val/1/0.npy", 0);
    assert_contains(&answer, &["0.npy: 1 "]);
    assert_lacks(&notes, &["warning"]);
    assert_contains(
        &ask("test/1/0.npy", 0)[1],
        &["warning: ", "do not suit the model's --intensity-range"],
    );
    write_array(&data.path().join("four.npy"), 4, |_| -20.0);
    assert_contains(
        &ask("four.npy", 3)[0],
        &["has 4 bands, but --bands all:5 needs 5"],
    );
    assert_one_line(
        &ended.ask("export", &["--format=html"], 4)[1],
        "cannot be exported as HTML",
    );
}

#[test]
fn the_command_that_started_a_run_resumes_it_bit_for_bit() {
    let data = arrays();
    let flags = format!(
        "{} --bands=all --intensity-range=auto --image-size=32x48 --augment=randaugment --affine-degrees=10 --cutmix=1 \
         --random-erasing=0.5 --lr-schedule=constant",
        flag("data", data.path())
    );
    let start = |epochs| Run::small(2, &[&words(&flags)[..], &[epochs]].concat()).finish();
    let resumed = start("--epochs=1")
        .resume(&[&words(&flags)[..], &["--epochs=2"]].concat())
        .finish();
    Baseline::from(&start("--epochs=2")).assert_within(&resumed, EXACT);
}

#[test]
fn a_file_with_other_bands_is_named_before_a_worker_starts() {
    let data = arrays();
    write_array(&data.path().join("train/1/odd.npy"), 4, |_| 0.0);
    let mut command = coordinator();
    command.args(SMALL).args([
        flag("data", data.path()),
        flag("run-dir", data.path().join("run")),
        "--limit-per-class=99".to_owned(),
    ]);
    assert_one_line(
        &printed(&mut command, 3)[1],
        "train/1/odd.npy and train/0/0.npy have 4 and 5 bands",
    );
    assert!(!data.path().join("run").exists());
}

#[test]
fn a_run_stops_and_names_the_flags_if_only_a_worker_has_the_files() {
    let data = arrays();
    let mut run = Run::small(1, &[PATIENT, &["--data=/nowhere", "--epochs=1"]].concat());
    let mut worker = run.join(&[&flag("data", data.path())]);
    run.wait()
        .assert_said(3, &["start it with --bands all:5 --intensity-range="]);
    worker.wait().unwrap();
}

/// The classes are flat grey images that differ only in their proportions, which squashing erases.
#[test]
fn the_auto_recipe_letterboxes_where_proportions_tell_the_classes_apart() {
    let (folder, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(0));
    for (width, number) in [20, 60]
        .into_iter()
        .flat_map(|width| (0..20).map(move |number| (width, number)))
    {
        let class = folder.path().join(format!("data/{width}"));
        std::fs::create_dir_all(&class).unwrap();
        let (header, level) = (format!("P5 {width} 20 255\n"), random.u8(..40));
        let pixels = (0..20 * width).map(|at| level + 8 * random.u8(..2) * u8::from(at < width));
        std::fs::write(
            class.join(format!("{number}.pgm")),
            Vec::from_iter(header.bytes().chain(pixels)),
        )
        .unwrap();
    }
    let weights = pretrained(folder.path(), "tiny");
    let ended = Run::on_data(
        &folder.path().join("data"),
        &[
            "--recipe=auto",
            "--candidates=1",
            "--limit-per-class=20",
            &weights,
        ],
    );
    assert_contains(&ended.output, &["32 px letterboxed"]);
    assert_contains(&ended.text("config.toml"), &["resize = \"letterbox\""]);
}

/// Returns an uncompressed DICOM file of `side` × `side` pixels of 16 bits, with explicit value representations.
fn dicom(patient: &str, side: u16, pixels: &[u8]) -> Vec<u8> {
    let mut file = [&[0; 128][..], b"DICM"].concat();
    let attributes: [([u16; 2], &str, &[u8]); 6] = [
        ([2, 0x10], "UI", b"1.2.840.10008.1.2.1\0"),
        ([0x10, 0x20], "LO", patient.as_bytes()),
        ([0x28, 4], "CS", b"MONOCHROME2 "),
        ([0x28, 0x10], "US", &side.to_le_bytes()),
        ([0x28, 0x11], "US", &side.to_le_bytes()),
        ([0x28, 0x100], "US", &[16, 0]),
    ];
    for (tag, kind, value) in attributes {
        file.extend(
            tag.into_iter()
                .flat_map(u16::to_le_bytes)
                .chain(kind.bytes()),
        );
        file.extend((value.len() as u16).to_le_bytes().iter().chain(value));
    }
    file.extend(b"\xE0\x7F\x10\0OW\0\0");
    file.extend((pixels.len() as u32).to_le_bytes().iter().chain(pixels));
    file
}

#[test]
fn dicom_files_are_split_by_their_patients_and_no_output_names_one() {
    let (data, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(0));
    for (class, patient, slice) in (0..32).map(|number| (number % 2, number % 8, number / 8)) {
        let folder = data.path().join(class.to_string());
        std::fs::create_dir_all(&folder).unwrap();
        let pixels = Vec::from_iter((0..64).flat_map(|_| random.u16(..4096).to_le_bytes()));
        let file = dicom(&format!("DOEJANE{patient}"), 8, &pixels);
        std::fs::write(folder.join(format!("p{patient}_{slice}.dcm")), file).unwrap();
    }
    std::fs::write(
        data.path().join("0/p0_cut.dcm"),
        dicom("DOEJANE0", 8, &[0; 10]),
    )
    .unwrap();
    std::fs::write(
        data.path().join("0/p0_huge.dcm"),
        dicom("DOEJANE0", 60_000, &[0; 10]),
    )
    .unwrap();
    let flags = ["--epochs=1", "--limit-per-class=99"];
    let ended = Run::on_data(data.path(), &flags);
    assert_contains(
        &ended.output,
        &["keeps the data's 8 groups on one side each"],
    );
    let patient = |path: &String| path.split('_').next().map(str::to_owned);
    let trained = Vec::from_iter(ended.images("train").iter().map(patient));
    assert!(
        ended
            .images("validation")
            .iter()
            .all(|path| !trained.contains(&patient(path)))
    );
    assert_contains(
        &ended.text("bad-files.jsonl"),
        &[
            "p0_cut.dcm",
            "truncated",
            "p0_huge.dcm",
            "declares 60000x60000",
        ],
    );
    assert_lacks(&ended.output, &["DOEJANE"]);
    let said = ended.ask("review", &[&flag("unlabelled", data.path())], 0);
    assert_contains(
        &said.concat(),
        &["10 training images", "2 unreadable images"],
    );
    // These are the three ways in which Base64 spells the name.
    assert_lacks(
        &ended.text("review.html"),
        &["RE9FSkFO", "RPRUpBTk", "ET0VKQU5"],
    );
    for file in integration_tests::sorted(&ended.path())
        .into_iter()
        .filter(|path| path.is_file())
    {
        assert_lacks(
            &String::from_utf8_lossy(&std::fs::read(file).unwrap()),
            &["DOEJANE"],
        );
    }
}

#[test]
fn a_run_keeps_the_bands_of_its_initial_weights_if_its_images_have_them() {
    let data = arrays();
    let first = Run::on_data(data.path(), &["--epochs=1", "--bands=4,3,2"]);
    let weights = flag("pretrained", first.path());
    let second = Run::on_data(data.path(), &["--epochs=1", &weights]);
    assert_contains(&second.text("config.toml"), &["bands = \"4,3,2\""]);

    let fewer = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(0);
    for number in 0..12 {
        let path = fewer.path().join(format!("{}/{number}.npy", number % 2));
        write_array(&path, 2, |_| random.f32());
    }
    let third = Run::on_data(fewer.path(), &["--epochs=1", &weights]);
    assert_contains(
        &third.output,
        &["this one uses --bands all:2", "add --bands 4,3,2"],
    );
}

#[test]
fn images_that_differ_only_in_further_bands_are_no_duplicates() {
    let (data, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(0));
    for number in 0..12 {
        let mut first_bands = fastrand::Rng::with_seed(number / 2);
        write_array(
            &data.path().join(format!("{}/{number}.npy", number % 2)),
            5,
            |band| match band {
                ..3 => first_bands.f32(),
                _ => random.f32(),
            },
        );
    }
    assert_lacks(
        &Run::on_data(data.path(), &["--epochs=1"]).output,
        &["identical images"],
    );
}

#[test]
fn empty_files_have_no_depth_and_a_run_that_is_older_than_declarations_keeps_its_reading() {
    let data = arrays();
    for number in 0..4 {
        std::fs::write(data.path().join(format!("train/0/0-{number}.npy")), "").unwrap();
    }
    let first = Run::on_data(data.path(), &["--epochs=1"]);
    assert_contains(&first.output, &["skipped 4 of its images"]);
    assert_lacks(&first.output, &["per-image"]);

    let (file, setting) = (
        first.path().join("config.toml"),
        "declarations = \"units\"\n",
    );
    let settings = first.text("config.toml");
    assert_contains(&settings, &[setting]);
    std::fs::write(file, settings.replace(setting, "")).unwrap();
    let resumed = first
        .resume(&["--epochs=2", "--declarations=auto"])
        .finish();
    assert_contains(&resumed.text("config.toml"), &["declarations = \"ignore\""]);
}
