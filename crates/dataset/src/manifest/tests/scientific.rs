//! Tests of DICOM files without their extension, of one file per channel, and of a data set in two arrays.

use protocol::warning::WarningKind;

use super::*;

fn dicom() -> Vec<u8> {
    [&[0; 128][..], b"DICM"].concat()
}

fn png(colour_type: u8) -> Vec<u8> {
    [&b"\x89PNG"[..], &[0; 21], &[colour_type]].concat()
}

/// A JPEG file's start, with a comment before the frame header.
fn jpeg(components: u8) -> Vec<u8> {
    [
        &b"\xff\xd8\xff\xfe\0\x03x\xff\xc0\0\x0b\x08\0\x01\0\x01"[..],
        &[components],
    ]
    .concat()
}

fn filled(paths: &str, bytes: &[u8]) -> Folder {
    let paths = paths.split_whitespace();
    paths.fold(tree(""), |dir, path| dir.with(path, bytes))
}

#[test]
fn dicom_files_are_found_by_their_content_and_their_index_is_not() {
    let paths = "a/IM0001 a/IM0002 a/x.IMA a/DICOMDIR b/1.2.840.7 b/1.2.840.8 b/s/MR.1.2.3";
    let dir = filled(paths, &dicom()).with("a/MD5SUMS", [7; 200]);
    let expected = "a/IM0001=a a/IM0002=a a/x.IMA=a b/1.2.840.7=b b/1.2.840.8=b b/s/MR.1.2.3=b";
    dir.assert_lists("", expected);
    assert_eq!(dir.manifest().warnings, []);
    let unlabelled = images_below(
        dir.path(),
        crate::manifest::Companions::Detected,
        &mut SkippedFiles::default(),
    )
    .unwrap();
    assert_eq!(unlabelled.len(), 6);
}

#[test]
fn a_list_finds_such_files_below_its_folder() {
    let dir = filled("scans/IM1 scans/IM2 scans/1.2.3 scans/x.IMA", &dicom());
    let dir = dir.with("l.csv", "file,label\nIM1,a\nIM2,b\n1.2.3,a\nx.IMA,b\n");
    dir.assert_lists(
        "l.csv",
        "scans/1.2.3=a scans/IM1=a scans/IM2=b scans/x.IMA=b",
    );
}

#[test]
fn they_give_way_to_photographs_and_a_stored_run_keeps_its_files() {
    let photographs = tree("a/1.jpg b/1.jpg").with("a/IM1", dicom());
    photographs.assert_lists("", "a/1.jpg=a b/1.jpg=b");

    let dir = filled("a/1.dcm b/1.dcm", &dicom());
    let stored = dir.manifest().fingerprint();
    let dir = dir.with("a/IM1", dicom());
    assert_eq!(dir.manifest().files.len(), 3);
    let resumed = source(dir.path()).read_known(&stored).unwrap();
    assert_eq!(resumed.fingerprint(), stored);
}

/// Creates two classes with three images each, whose files are named by these patterns. `#` is the image's number.
fn of_images(patterns: &str, bytes: &[u8]) -> Folder {
    let mut dir = tree("");
    for (class, number) in ["a", "b"].into_iter().cycle().zip(1..=6) {
        for pattern in patterns.split_whitespace() {
            let name = pattern.replace('#', &number.to_string());
            dir = dir.with(&format!("{class}/{name}"), bytes);
        }
    }
    dir
}

fn warns_of_channels(source: &Source) -> bool {
    let warnings = source.manifest().warnings;
    (warnings.iter()).any(|warning| warning.kind == WarningKind::ChannelFiles)
}

#[test]
fn one_file_per_channel_is_named_with_the_way_out() {
    for (patterns, bytes, channels) in [
        ("x#_red.png x#_green.png", png(0), "(green, red)"),
        ("x#_red.jpg x#_blue.jpg", jpeg(1), "(blue, red)"),
        ("T#_B02_10m.tif T#_B8A_10m.tif", vec![0], "(B02, B8A)"),
        ("A0#_s1_w1.TIF A0#_s1_w2.TIF", vec![0], "(w1, w2)"),
        ("#_ch00.tif #_ch01.tif #_ch02.tif", vec![0], "3 channels"),
        ("scene#/B1.tif scene#/B2.tif", vec![0], "(B1, B2)"),
        ("DAPI-#.npy GFP-#.npy", vec![0], "(DAPI, GFP)"),
    ] {
        let dir = of_images(patterns, &bytes);
        assert!(warns_of_channels(&dir.data("")), "{patterns}");
        dir.assert_says("", &[channels, "stack the channels"]);
    }
}

#[test]
fn colours_cameras_and_numbers_in_the_names_of_sound_images_are_no_channels() {
    for (patterns, bytes) in [
        ("shirt#_red.png shirt#_blue.png", png(2)),
        ("#_c1.jpg #_c2.jpg", jpeg(3)),
        ("#_1.tif #_2.tif", vec![0]),
        ("#_left.png #_right.png", png(0)),
        ("#_green.png", png(0)),
        ("b#.png", png(0)),
        ("cell_c#.png", png(0)),
        ("#_red.png #0_green.png", png(0)),
    ] {
        let dir = of_images(patterns, &bytes);
        assert!(!warns_of_channels(&dir.data("")), "{patterns}");
    }
    let one = of_images("x#_red.png x#_green.png", &png(0));
    assert!(!warns_of_channels(&one.data("--exclude=*_red.png")));
}

#[test]
fn a_list_of_images_with_one_file_per_channel_is_explained() {
    let files = "train/x_red.png train/x_green.png train/y_red.png train/y_green.png";
    let dir = filled(files, &png(0)).with("train.csv", "Id,Target\nx,cat\ny,dog\n");
    for data in ["train.csv", ""] {
        let said = dir.data(data).refusal();
        assert_contains(&said, "one file for each channel (green, red)");
        assert_contains(&said, "stack the channels");
    }
    let dir = dir.with(
        "red.csv",
        "path,label\ntrain/x_red.png,cat\ntrain/y_red.png,dog\n",
    );
    dir.assert_says("red.csv", &["(green, red)", "only one of them is listed"]);
}

#[test]
fn a_data_set_in_two_arrays_is_named_with_the_way_out() {
    for (files, data, words) in [
        ("X.npy:9 y.npy", "", "X.npy and y.npy"),
        ("X.npy:9 y.npy", "X.npy", "if X.npy holds all images"),
        ("all.npz", "all.npz", "if all.npz holds all images"),
        (
            "train_images.npy:9 train_labels.npy",
            "",
            "train_images.npy and",
        ),
        (
            "train/x.npy:9 train/y.npy test/x.npy test/y.npy",
            "",
            "x.npy and y.npy",
        ),
    ] {
        let said = tree(files).data(data).refusal();
        assert_contains(&said, words);
        assert_contains(&said, "finetune_rs.train((X, y))");
    }
    assert!(!tree("1.npy 2.npy").data("").refusal().contains("(X, y)"));
}
