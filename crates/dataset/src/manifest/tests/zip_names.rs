//! Tests of zip files whose names are not UTF-8.

use super::*;

/// Returns a zip file of empty entries, each given by its stored name and its extra fields.
fn zipped(dir: &Folder, entries: &[(&[u8], Vec<u8>)]) -> Source {
    let (mut zip, mut directory) = (Vec::new(), Vec::new());
    let short = |number: usize| (number as u16).to_le_bytes();
    let long = |number: usize| (number as u32).to_le_bytes();
    for (name, extra) in entries {
        let lengths = [short(name.len()), short(extra.len())].concat();
        let start = [&b"PK\x01\x02"[..], &[0; 24], &lengths, &[0; 10]].concat();
        directory.extend([&start[..], &long(zip.len()), name, extra].concat());
        zip.extend([&b"PK\x03\x04"[..], &[0; 22], &lengths, name, extra].concat());
    }
    let count = short(entries.len());
    let place = [long(directory.len()), long(zip.len())].concat();
    let end = [&b"PK\x05\x06\0\0\0\0"[..], &count, &count, &place, &[0; 2]].concat();
    source(&dir.write("a.zip", [zip, directory, end].concat()))
}

fn read(names: &[&[u8]]) -> Result<Manifest, String> {
    let dir = tree("");
    let entries: Vec<_> = names.iter().map(|name| (*name, Vec::new())).collect();
    let manifest = zipped(&dir, &entries).read();
    manifest.map_err(|error| error.to_string())
}

/// Returns Info-ZIP's Unicode path field for an entry that is stored under the name `stored`.
fn unicode(stored: &[u8], name: &str) -> Vec<u8> {
    let mut crc = flate2::Crc::new();
    crc.update(stored);
    let start = [0x75, 0x70, name.len() as u8 + 5, 0, 1];
    [&start[..], &crc.sum().to_le_bytes(), name.as_bytes()].concat()
}

/// `ソファ/1.jpg` and `ソーセージ/2.jpg` in Shift-JIS.
const SOFA: &[u8] = b"\x83\\\x83t\x83@/1.jpg";
const SAUSAGE: &[u8] = b"\x83\\\x81[\x83Z\x81[\x83W/2.jpg";

#[test]
fn the_unicode_field_gives_the_name_unless_the_entry_was_renamed() {
    let dir = tree("");
    let entries = [
        (SOFA, unicode(SOFA, "ソファ/1.jpg")),
        (SAUSAGE, unicode(SAUSAGE, "ソーセージ\\2.jpg")),
        (b"??/3.jpg", unicode(b"??/3.jpg", "猫咪/3.jpg")),
        (b"new/4.jpg", unicode(b"old/4.jpg", "old/4.jpg")),
    ];
    let manifest = zipped(&dir, &entries).manifest();
    assert_eq!(manifest.classes, ["new", "ソファ", "ソーセージ", "猫咪"]);
    assert!(manifest.notes.is_empty(), "{:?}", manifest.notes);
}

#[test]
fn names_in_a_code_page_keep_their_classes_apart_and_get_a_note() {
    let cases: [(&[&[u8]], [&str; 2]); 6] = [
        (&[b"caf\x82/1.jpg", b"tea/2.jpg"], ["café", "tea"]),
        (&[b"caf\x82\\x\\1.jpg", b"tea\\2.jpg"], ["café", "tea"]),
        (&[b"\x83\\.txt", SOFA, SAUSAGE], ["â\\âtâ@", "â\\ü[âZü[âW"]),
        // `表.jpg` is not a hidden file in a folder.
        (&[b"a/\x95\\.jpg", b"b\\2.jpg"], ["a", "b"]),
        (&[b"a\\\x95\\.jpg", b"\x8a\xf7\\2.jpg"], ["a", "è≈"]),
        // `猫` in GBK is also `è` in UTF-8.
        (
            &[b"\xc3\xa8/1.jpg", b"\xc3\xa8/\xb9\xb7.jpg", b"b/2.jpg"],
            ["b", "è"],
        ),
    ];
    for (names, classes) in cases {
        let manifest = read(names).unwrap();
        assert_eq!(manifest.classes, classes);
        let images = names.iter().filter(|name| name.ends_with(b".jpg"));
        assert_eq!(manifest.files.len(), images.count());
        let note = manifest.notes.last().unwrap();
        assert_contains(note, "are not UTF-8");
        assert_contains(note, "cp932");
    }
}

#[test]
fn unclear_folders_and_other_errors_name_the_code_page() {
    let unclear = read(&[b"\x83\\\x83t\\1.jpg", b"\x83\\\x83Z\\2.jpg", b"a\\3.jpg"]);
    let said = unclear.unwrap_err();
    assert_contains(&said, "cannot be told apart: unpack");
    let said = read(&[SOFA]).unwrap_err();
    assert!(said.contains("has 1 class folder") && said.contains("are not UTF-8"));
}

#[test]
fn an_older_run_keeps_the_paths_that_it_knows() {
    let dir = tree("");
    let stored = b"a/\x95\\\x96\xca.jpg";
    let entries = [
        (&stored[..], unicode(stored, "a/表面.jpg")),
        (b"b/2.jpg", Vec::new()),
    ];
    let source = zipped(&dir, &entries);
    assert_eq!(source.manifest().files[0].path, "a/表面.jpg");
    let older = tree("a/ò/û╩.jpg:0 b/2.jpg:0").manifest();
    let resumed = source.read_known(&older.fingerprint()).unwrap();
    assert_eq!(resumed.files, older.files);
    let evaluated = source.read_with_paths(&older.classes, &[&older.files[0].path]);
    assert_eq!(evaluated.unwrap().files, older.files);
}
