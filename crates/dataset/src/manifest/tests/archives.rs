//! Tests of zip and tar files that hold class folders.

use std::io::{Cursor, Write};

use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use super::*;
use crate::image_file::MAX_BYTES;

/// The content of the file `name`, which is compressible and differs from that of every other file.
pub(super) fn content(name: &str) -> Vec<u8> {
    name.replace('\\', "/").repeat(40).into_bytes()
}

/// Returns the name and the bytes of an entry of an archive.
fn named(entry: &str) -> (&str, Vec<u8>) {
    match entry.split_once('=') {
        Some((name, text)) => (name, text.into()),
        None if entry.ends_with(['/', '@']) => (entry, Vec::new()),
        None => (entry, content(entry)),
    }
}

fn zipped(names: &str, options: SimpleFileOptions) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for name in names.split_whitespace() {
        let (name, bytes) = named(name);
        zip.start_file(name, options).unwrap();
        zip.write_all(&bytes).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

pub(super) fn deflated(names: &str) -> Vec<u8> {
    zipped(names, SimpleFileOptions::default())
}

/// Returns a tar file. An entry `name=text` holds that text, and `name@` is a symbolic link.
pub(super) fn tarred(entries: &str) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for entry in entries.split_whitespace() {
        let (name, bytes) = named(entry);
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        if name.ends_with('@') {
            header.set_entry_type(tar::EntryType::Symlink);
        }
        if name.len() > 100 {
            tar.append_data(&mut header, name, &bytes[..]).unwrap();
            continue;
        }
        // The builder's own method refuses paths that leave the archive.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_cksum();
        tar.append(&header, &bytes[..]).unwrap();
    }
    tar.into_inner().unwrap()
}

pub(super) fn contents(manifest: &Manifest) -> Vec<Vec<u8>> {
    let indices = 0..manifest.files.len() as u32;
    indices.map(|index| manifest.read(index).unwrap()).collect()
}

/// Overwrites a field in the first record of a zip file's central directory.
fn patched(mut zip: Vec<u8>, field: usize, value: &[u8]) -> Vec<u8> {
    let record = zip
        .windows(4)
        .position(|window| window == b"PK\x01\x02")
        .unwrap();
    zip[record + field..][..value.len()].copy_from_slice(value);
    zip
}

/// The positions of fields in a record of the central directory.
const FLAGS: usize = 8;
const METHOD: usize = 10;
const CRC: usize = 16;
const PACKED_SIZE: usize = 20;
const SIZE: usize = 24;
const MODE: usize = 40;

#[test]
fn an_archive_gives_the_manifest_and_the_bytes_of_its_folder() {
    let long = format!("b/{}.jpg a/1.jpg", "x".repeat(150));
    let flat = "b/2.jpg a/ a/1.jpg a/deep/é.PNG a/notes.txt a-b/3.jpg a/.hidden.jpg";
    let wrapped = "x/y/a/1.jpg x/y/b/2.jpg __MACOSX/x/y/a/._1.jpg x/.DS_Store";
    let split = "x/train/a/1.jpg x/train/b/2.jpg x/val/a/3.jpg x/test/4.jpg";
    let dotted = "./a/train/1.jpg ./a/val/2.jpg ./b/train/3.jpg ./b/val/4.jpg";
    for (names, top) in [
        (flat, ""),
        (wrapped, "x/y"),
        (split, "x"),
        (dotted, ""),
        (&long, ""),
    ] {
        let dir = tree("");
        for name in names.split(' ').filter(|name| !name.ends_with('/')) {
            dir.write(&format!("folder/{name}"), content(name));
        }
        let folder = source(&dir.join("folder").join(top)).manifest();
        let stored = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
        let backslashes = names.replace(" a/ ", " ").replace('/', "\\");
        for (file, bytes) in [
            ("deflated.zip", deflated(names)),
            ("zip64.zip", zipped(names, stored.large_file(true))),
            ("windows.ZIP", deflated(&backslashes)),
            ("without-extension", tarred(names)),
        ] {
            let source = source(&dir.write(file, &bytes));
            let archived = source.manifest();
            assert_eq!(archived.files, folder.files, "{file}: {names}");
            assert_eq!(archived.classes, folder.classes);
            assert_eq!(archived.fingerprint(), folder.fingerprint());
            assert_eq!(contents(&archived), contents(&folder));
            let start = archived.image(0).unwrap().start(7).unwrap();
            assert_eq!(start, contents(&folder)[0][..7]);
            assert!(source.has(2) && !source.has(5));
        }
    }
}

#[test]
fn deflate64_is_inflated() {
    // One block with the fixed codes: an `x`, then a copy of 3 + 40,000 bytes from the distance 1. Plain deflate
    // has no extra bits after that length code.
    let extra: String = format!("{:016b}", 40_000).chars().rev().collect();
    let bits = ["110", "10101000", "11000101", &extra, "00000", "0000000"].concat();
    let byte = |bits: &[u8]| bits.iter().rev().fold(0, |byte, bit| 2 * byte + (bit & 1));
    let packed: Vec<u8> = bits.as_bytes().chunks(8).map(byte).collect();
    let image = vec![b'x'; 40_004];
    let mut crc = flate2::Crc::new();
    crc.update(&image);

    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    let stored = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    for name in ["a/1.jpg", "b/2.jpg"] {
        zip.start_file(name, stored).unwrap();
        zip.write_all(&packed).unwrap();
    }
    let zip = patched(zip.finish().unwrap().into_inner(), METHOD, &[9]);
    let zip = patched(zip, CRC, &crc.sum().to_le_bytes());
    let zip = patched(zip, SIZE, &40_004_u32.to_le_bytes());
    let dir = tree("");
    let manifest = source(&dir.write("a.zip", &zip)).manifest();
    assert_eq!(contents(&manifest), [image, packed]);
    assert_eq!(manifest.image(0).unwrap().start(3).unwrap(), b"xxx");
}

#[test]
fn a_folder_in_an_archive_can_be_named_and_validated_on_another_source() {
    let dir = tree("other/a/3.jpg:5");
    let names = "annotations/a/1.xml images/a/1.jpg images/b/2.jpg";
    let zip = dir.write("photos.zip", deflated(names));
    let images = zip.join("images");
    let said = source(&zip).refusal();
    assert!(
        said.ends_with(&format!("--data `{}`?", images.display())),
        "{said}"
    );
    assert!(exists(&images) && !exists(&dir.join("absent/images")));
    let absent = source(&zip.join("absent")).refusal();
    assert!(absent.starts_with("no data folder at"), "{absent}");
    let mut manifest = source(&images).validated_on(dir.join("other")).manifest();
    manifest.retain(|file| file.path != "train/a/1.jpg");
    assert_eq!(contents(&manifest), [content("images/b/2.jpg"), vec![7; 5]]);
    // Another process reads the image from its serialised form.
    let sent = serde_json::to_string(&manifest.image(0)).unwrap();
    let received: ImageFile = serde_json::from_str(&sent).unwrap();
    assert_eq!(received.read().unwrap(), content("images/b/2.jpg"));
    assert!(received.path().ends_with("photos.zip/images/b/2.jpg"));
}

/// Checks that a file with this name and these bytes is refused in one line with its path and these words.
#[track_caller]
fn assert_refused(name: &str, bytes: &[u8], words: &str) {
    let dir = tree("").with(name, bytes);
    let said = dir.data(name).refusal();
    let path = format!("`{}` ", dir.join(name).display());
    assert!(said.starts_with(&path), "{said}");
    assert_contains(&said, words);
}

#[test]
fn each_unusable_zip_file_has_its_own_line() {
    let zip = || deflated("a/1.jpg b/2.jpg");
    assert_refused("a.zip", &zip()[..150], "is truncated");
    assert_refused("a.zip", b"", "is an empty file");
    for (names, words) in [
        ("a/1.jpg b/../../2.jpg", "`b/../../2.jpg`, which leaves"),
        ("C:\\a\\1.jpg", "which leaves the archive"),
    ] {
        assert_refused("a.zip", &deflated(names), words);
    }
    let too_large = (MAX_BYTES as u32 + 1).to_le_bytes();
    for (field, value, words) in [
        (MODE, &0o120_777_u16.to_le_bytes()[..], "the link `a/1.jpg`"),
        (FLAGS, &[1], "`a/1.jpg`, which is encrypted"),
        (METHOD, &[12], "which is packed with BZIP2"),
        (SIZE, &too_large, "more than the limit of 268435456"),
        (PACKED_SIZE, &[0, 0, 1], "add up to more than its size"),
    ] {
        assert_refused("a.zip", &patched(zip(), field, value), words);
    }
}

#[test]
fn each_unusable_tar_or_parquet_file_has_its_own_line() {
    let tar = tarred("a/1.jpg b/2.jpg");
    let mut garbled = tar.clone();
    garbled[1024] ^= 1;
    for (bytes, words) in [
        (&tar[..1700], "is truncated"),
        // The cut lies between two entries, and then before the end marker.
        (&tar[..1024], "is truncated"),
        (&tar[..2048], "is truncated"),
        (&garbled, "is damaged (archive header checksum"),
        (&tar.repeat(2), "bytes follow its last entry"),
        (&tarred("a/1.jpg /etc/2.jpg"), "`/etc/2.jpg`, which leaves"),
        (&tarred("../a\x1b.jpg"), "`../a\\u{1b}.jpg`, which leaves"),
        (&tarred("a/1.jpg b@"), "holds the link"),
        (b"version https://git-lfs.", "git lfs pull"),
    ] {
        assert_refused("a.tar", bytes, words);
    }
    let advice = "decompress it to a plain .tar with `gzip -d`";
    assert_refused("a.tar.gz", b"\x1f\x8b\x08", advice);
    assert_refused("a.parquet", b"PAR1 and no end", "is truncated");
    assert_refused("a.parquet", b"PAR1\xff\xff\xff\x7fPAR1", "is damaged");
}

#[test]
fn a_damaged_entry_is_told_from_an_unreadable_archive() {
    let dir = tree("");
    let zip = || deflated("a/1.jpg b/2.jpg");
    let mut garbled = zip();
    garbled[30 + "a/1.jpg".len()] = 0xFF;
    for (bytes, words) in [
        (patched(zip(), CRC, &[0; 4]), "CRC-32"),
        (patched(zip(), SIZE, &[9, 0, 0, 0]), "declared size"),
        (garbled, "cannot be inflated"),
    ] {
        let file = dir.write("a.zip", &bytes);
        let manifest = source(&file).manifest();
        let error = manifest.read(0).unwrap_err();
        assert!(
            matches!(error, ReadError::Damaged(what) if what.contains(words)),
            "{error}"
        );
        assert_eq!(manifest.read(1).unwrap(), content("b/2.jpg"));
        fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
        assert!(matches!(manifest.read(1), Err(ReadError::Io(_))));
        fs::remove_file(&file).unwrap();
        assert!(matches!(manifest.read(1), Err(ReadError::Io(_))));
    }
    let dir = tree("a/1.jpg b/2.jpg");
    let manifest = dir.manifest();
    let file = fs::File::create(dir.join("a/1.jpg")).unwrap();
    file.set_len(MAX_BYTES + 1).unwrap();
    assert!(matches!(manifest.read(0), Err(ReadError::TooManyBytes(_))));
}

#[test]
fn a_stray_archive_does_not_change_a_folder_of_classes() {
    let dir = tree("a/1.jpg b/2.jpg");
    let before = dir.manifest();
    for name in ["train.tar", "a/train-0.parquet", "b/more.zip", "all.tar.gz"] {
        dir.write(name, tarred("0.jpg 0.cls=0 1.jpg 1.cls=1"));
    }
    let after = dir.manifest();
    assert_eq!((after.files, after.classes), (before.files, before.classes));
}
