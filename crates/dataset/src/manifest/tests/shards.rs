//! Tests of WebDataset shards and parquet files.

use std::sync::Arc;

use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;

use super::archives::{content, contents, tarred};
use super::containers::column;
use super::*;

/// Creates a directory of tar files, each given by its name and its entries.
fn shards(shards: &[(&str, &str)]) -> Folder {
    let dir = tree("");
    for (name, entries) in shards {
        dir.write(name, tarred(entries));
    }
    dir
}

/// Describes each image by its path, class and split.
fn rows(manifest: &Manifest) -> Vec<String> {
    let describe = |file: &DataFile| {
        let class = &manifest.classes[file.label as usize];
        format!("{} {class} {:?}", file.path, file.part)
    };
    manifest.files.iter().map(describe).collect()
}

#[test]
fn shards_are_labelled_by_cls_or_json_and_split_by_their_names() {
    let dir = shards(&[
        (
            "in1k-train-08.tar",
            r#"d.cls=10 d.jpg d.json={"label":2} c.png c.json={"label":2}"#,
        ),
        (
            "in1k-train-09.tar",
            "b.jpg a.jpg x.jpg ._a.jpg a.cls=10 b.cls=2",
        ),
        ("in1k-train-10.tar", "e.jpg e.cls=-1"),
        ("validation/0.tar", "a.jpg a.cls=2"),
        ("test0.tar", "a.jpg a.cls=10"),
        ("extra.tar", "z.jpg z.cls=7"),
    ]);
    dir.write("assets/figure.png", b"");
    let all = source(dir.path());
    let manifest = all.manifest();
    assert_eq!(manifest.classes, ["2", "10"]);
    assert_eq!(
        rows(&manifest),
        [
            "in1k-train-09.tar/b.jpg 2 Train",
            "in1k-train-08.tar/c.png 2 Train",
            "in1k-train-09.tar/a.jpg 10 Train",
            "in1k-train-08.tar/d.jpg 10 Train",
            "validation/0.tar/a.jpg 2 Validation",
            "test0.tar/a.jpg 10 Test",
        ]
    );
    let names = ["b.jpg", "c.png", "a.jpg", "d.jpg", "a.jpg", "a.jpg"];
    assert_eq!(contents(&manifest), names.map(content));
    assert!(manifest.notes[0].ends_with("the test: extra.tar"));
    assert!(manifest.notes[1].starts_with("skipped 2 rows without a label"));
    assert!(all.has(9) && !all.has(10));
    // A worker that downloads the images accepts their paths.
    assert_eq!(received(&manifest).fingerprint(), manifest.fingerprint());

    let mut numbered = dir.data("in1k-train-{08..10}.tar");
    assert!(exists(&numbered.data));
    numbered.limit_per_class = Some(1);
    let expected = [
        "in1k-train-09.tar/b.jpg 2 Any",
        "in1k-train-09.tar/a.jpg 10 Any",
    ];
    assert_eq!(rows(&numbered.manifest()), expected);
    numbered.validation = Some(dir.join("test0.tar"));
    let manifest = numbered.manifest();
    assert_eq!(
        rows(&manifest)[1..],
        [
            "train/in1k-train-09.tar/a.jpg 10 Train",
            "validation/test0.tar/a.jpg 10 Validation"
        ]
    );
    assert_eq!(
        contents(&manifest),
        ["b.jpg", "a.jpg", "a.jpg"].map(content)
    );
}

#[test]
fn keys_that_start_again_in_each_shard_are_sorted_by_shard() {
    let entries = "0.jpg 0.cls=cat 1.jpg 1.cls=cat 2.jpg 2.cls=ant";
    let dir = shards(&[("0.tar", entries), ("1.tar", entries)]);
    let manifest = dir.manifest();
    assert_eq!(manifest.classes, ["ant", "cat"]);
    let paths: Vec<&str> = listing(&manifest).iter().map(|file| file.0).collect();
    assert_eq!(
        paths[2..],
        ["0.tar/0.jpg", "0.tar/1.jpg", "1.tar/0.jpg", "1.tar/1.jpg"]
    );
}

#[test]
fn a_shard_that_validates_does_not_train() {
    let entries = "0.jpg 0.cls=0 1.jpg 1.cls=1";
    let dir = shards(&[("0.tar", entries), ("1.tar", entries)]);
    let both = source(dir.path()).validated_on(dir.join("1.tar"));
    let found = rows(&both.manifest());
    assert_eq!(found[1], "train/0.tar/1.jpg 1 Train");
    assert_eq!(found[2], "validation/1.tar/0.jpg 0 Validation");
    assert_eq!(found.len(), 4);
}

#[test]
fn each_unusable_set_of_shards_has_its_own_line() {
    let two = "0.jpg 0.cls=0 1.jpg 1.cls=1";
    let refusal = |files: &[(&str, &str)], data| shards(files).data(data).refusal();
    for (entries, data, words) in [
        (two, "{1..2}.tar", "no data folder at"),
        (two, "{0..999}{0..999}.tar", "more than 100000 shards"),
        ("0.jpg 1.jpg", "0.tar", "has no image with a label"),
        ("0.jpg 0.cls=0", "", "has 1 distinct label"),
        ("0.jpg 0.cls=\0", "", "`0.cls`, which is not a label"),
        (
            "0.jpg 0.cls=0 0.jpg 1.jpg 1.cls=1",
            "",
            "`0.tar/0.jpg` twice",
        ),
    ] {
        assert_contains(&refusal(&[("0.tar", entries)], data), words);
    }
    let gap = refusal(&[("0.tar", two), ("2.tar", two)], "{0..2}.tar");
    assert_contains(&gap, "1.tar` cannot be read");
    let unlabelled = refusal(&[("0.tar", "0.jpg"), ("1.tar", "1.jpg")], "");
    assert_contains(&unlabelled, "takes each tar file as a class");
    let untrained = refusal(&[("train.tar", two), ("val.tar", "0.jpg 0.cls=5")], "");
    assert_contains(&untrained, "test set has (5)");
    let dir = tree("").with("0.tar.gz", b"\x1f\x8b");
    dir.assert_refused("`gzip -d`");
    let folder = tree("0/1.jpg");
    let mixed = source(&dir.write("0.tar", tarred(two))).validated_on(folder.path().into());
    assert!(mixed.refusal().contains("must both hold class folders"));
}

#[test]
fn indexing_a_tar_seeks_over_the_images() {
    // Linux counts the bytes that each thread reads.
    let read = || {
        let counters = fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.split_whitespace().nth(1)?.parse::<usize>().ok()
    };
    let image = "x".repeat(200_000);
    let entries = (0..10).map(|key| format!("{key}.cls=1 {key}.jpg={image} "));
    let dir = shards(&[("0.tar", &entries.collect::<String>())]);
    let before = read();
    let shard = open::tar_shard(&dir.join("0.tar"), None).unwrap();
    assert_eq!(shard.table.records.len(), 10);
    if let (Some(before), Some(after)) = (before, read()) {
        assert!(after - before < image.len(), "{} bytes", after - before);
    }
}

/// Returns a parquet file as `datasets` writes it, with two rows per row group. Each row has the bytes of an
/// image, which are null if they are empty, and a label.
pub(super) fn parquet(label: &str, rows: &[(&str, i64)]) -> Vec<u8> {
    let schema = format!(
        "message schema {{ optional group image {{ optional binary bytes; }} required int64 {label}; }}"
    );
    let features =
        r#"{"info": {"features": {"label": {"names": ["dog", "unused", "cat", "dog"]}}}}"#;
    let metadata = KeyValue::new("huggingface".to_owned(), features.to_owned());
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_key_value_metadata(Some(vec![metadata]));
    let schema = Arc::new(parse_message_type(&schema).unwrap());
    let mut file =
        SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties.build())).unwrap();
    for rows in rows.chunks(2) {
        let mut group = file.next_row_group().unwrap();
        let images = rows.iter().filter(|row| !row.0.is_empty());
        let images: Vec<ByteArray> = images.map(|row| row.0.into()).collect();
        let levels = Vec::from_iter(rows.iter().map(|row| 2 - i16::from(row.0.is_empty())));
        column::<ByteArrayType>(&mut group, &images, [Some(&levels), None]);
        let labels: Vec<i64> = rows.iter().map(|row| row.1).collect();
        column::<Int64Type>(&mut group, &labels, [None; 2]);
        group.close().unwrap();
    }
    file.into_inner().unwrap()
}

#[test]
fn parquet_files_are_converted_once_and_named_by_their_metadata() {
    let dir = tree("");
    for (name, rows) in [
        (
            "train-00000-of-00002",
            &[("GIF a", 2), ("", 0), ("c", 0), ("d", 3)][..],
        ),
        ("train-00001-of-00002", &[("e", 0)]),
        ("validation-00000-of-00001", &[("f", 2)]),
        ("test-00000-of-00001", &[("g", -1), ("h", -1)]),
    ] {
        dir.write(&format!("data/{name}.parquet"), parquet("label", rows));
    }
    let source = dir.data("");
    assert!(source.has(8) && !source.has(9));
    let manifests: Vec<Manifest> = std::thread::scope(|scope| {
        let readers = [(); 4].map(|()| scope.spawn(|| source.manifest()));
        readers.map(|reader| reader.join().unwrap()).into()
    });
    let manifest = &manifests[0];
    assert!(manifests.iter().all(|other| other == manifest));
    assert_eq!(
        rows(manifest),
        [
            "data/train-00000-of-00002.parquet/1.jpg dog Train",
            "data/train-00000-of-00002.parquet/2.jpg dog Train",
            "data/train-00001-of-00002.parquet/0.jpg dog Train",
            "data/train-00000-of-00002.parquet/0.gif cat Train",
            "data/train-00000-of-00002.parquet/3.jpg dog (3) Train",
            "data/validation-00000-of-00001.parquet/0.jpg cat Validation",
        ]
    );
    assert_eq!(
        contents(manifest),
        ["", "c", "e", "GIF a", "d", "f"].map(str::as_bytes)
    );
    assert!(manifest.notes[0].starts_with("skipped 2 rows without a label"));

    // A second listing uses the copy, as a change to the copy shows.
    let Some(ImageFile::Archived(entry)) = manifest.image(2) else {
        panic!("{manifest:?}");
    };
    fs::write(&entry.archive.path, tarred("0.cls=0 0.jpg=copy")).unwrap();
    assert_eq!(source.manifest().read(2).unwrap(), b"copy");
    let changed = parquet("label", &[("changed", 0)]);
    dir.write("data/train-00001-of-00002.parquet", &changed);
    assert_eq!(source.manifest().read(2).unwrap(), b"changed");
}

#[test]
fn each_unusable_parquet_file_has_its_own_line_and_leaves_no_partial_copy() {
    let sound = parquet("label", &[("a", 0), ("b", 2)]);
    let mut garbled = sound.clone();
    garbled[4..20].fill(0xFF);
    let file = |bytes: &[u8]| tree("").with("0.parquet", bytes);
    let row = |label, row| file(&parquet(label, &[row]));
    let mixed = file(&sound).with("1.tar", tarred("0.jpg"));
    let subset = tree("").with("a/train.parquet", &sound);
    for (dir, words) in [
        (row("digit", ("a", 0)), "has 1 distinct label"),
        (row("label", ("a", 4)), "label 4, but names only 4"),
        (row("label", ("", 0)), "but not their bytes"),
        (row("label", ("a", -1)), "no image with a label"),
        (file(&garbled), "is damaged"),
        (mixed, "both tar and parquet"),
        (subset.with("b/train.parquet", &sound), "subsets (a, b)"),
        (file(&sound).with("parquet", ""), "set FINETUNE_CACHE_DIR"),
    ] {
        assert_contains(&dir.data("").refusal(), words);
        let mut left = fs::read_dir(dir.join("parquet")).into_iter().flatten();
        assert!(left.all(|file| file.unwrap().path().extension().unwrap() != "partial"));
    }
}
