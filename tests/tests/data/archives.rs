//! Tests that a zip file and WebDataset shards train and evaluate like the folder that they were made from.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use integration_tests::{Run, assert_succeeded, flag, sorted, two_classes};
use serde_json::Value;
use zip::write::SimpleFileOptions;

/// Packs the class folders in `folder` into `photos.zip`, and in turns into `0.tar` and `1.tar`.
pub(crate) fn pack(folder: &Path, into: &Path) {
    let create = |name: &str| File::create(into.join(name)).unwrap();
    let mut zip = zip::ZipWriter::new(create("photos.zip"));
    let mut shards = ["0.tar", "1.tar"].map(|name| tar::Builder::new(create(name)));
    for (label, class) in sorted(folder).iter().enumerate() {
        for (at, file) in sorted(class).iter().enumerate() {
            let (name, image) = (file.strip_prefix(folder).unwrap(), fs::read(file).unwrap());
            let entry = format!("photos/{}", name.display());
            zip.start_file(entry, SimpleFileOptions::default()).unwrap();
            zip.write_all(&image).unwrap();
            let label = label.to_string().into_bytes();
            for (name, bytes) in [(name, image), (&name.with_extension("cls"), label)] {
                let mut header = tar::Header::new_ustar();
                header.set_size(bytes.len() as u64);
                let shard = &mut shards[at % 2];
                shard.append_data(&mut header, name, &bytes[..]).unwrap();
            }
        }
    }
    zip.finish().unwrap();
    shards.iter_mut().for_each(|shard| shard.finish().unwrap());
}

#[test]
fn a_zip_file_and_shards_give_the_weights_of_their_folder() {
    let (folder, packed) = (two_classes(), tempfile::tempdir().unwrap());
    pack(folder.path(), packed.path());

    let start = |data: &Path, more: &[&str]| {
        Run::small(1, &[&["--epochs=1", &flag("data", data)], more].concat())
    };
    let unpacked = start(folder.path(), &[]).finish();
    let zip = packed.path().join("photos.zip");
    assert!(start(&zip, &[]).finish().weights() == unpacked.weights());

    // The coordinator reads the shards, and the worker downloads the images from it.
    let mut run = start(&packed.path().join("{0..1}.tar"), &["--no-spawn"]);
    let cache = flag("cache-dir", packed.path());
    let worker = run.join(&["--data=coordinator", &cache]);
    assert!(run.finish().weights() == unpacked.weights());
    assert_succeeded([worker]);

    let [from_folder, from_zip] = [folder.path(), &zip].map(|data| {
        let flags = ["--json", "--part=all", &flag("data", data)];
        let [text, _] = unpacked.ask("evaluate", &flags, 0);
        let mut figures: Value = serde_json::from_str(&text).unwrap();
        // Only the paths differ.
        figures["mistakes"].take();
        figures
    });
    assert_eq!(from_zip, from_folder);
}
