mod archives;
mod benchmarks;
mod buckets;
mod cells;
mod containers;
mod fixture;
mod grouping;
mod guesses;
mod intent;
mod layout;
mod list;
mod masks;
mod naming;
mod published;
mod scientific;
mod selection;
mod shards;
mod targets;
mod unicode;
mod zip_names;

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;

use fixture::{Folder, assert_contains, described, groups_of, received, tree};

use super::*;

fn source(data: &Path) -> Source {
    Source {
        data: data.to_owned(),
        ..Source::default()
    }
}

fn images_in(data: &Path) -> Result<Vec<PathBuf>> {
    let images = list_images(&source(data), &mut Vec::new())?;
    Ok(images.iter().map(|image| image.path().into()).collect())
}

#[test]
fn a_received_list_is_the_same_list_and_no_path_leaves_its_folder() {
    let dir = tree("a/1.jpg b/2.jpg:2");
    let here = dir.manifest();
    let received = |path: &str| {
        let mut files = here.files.clone();
        path.clone_into(&mut files[1].path);
        Manifest::listed(here.classes.clone(), files, |print| PathBuf::from(print))
    };
    let there = received("b/2.jpg").unwrap();
    let folder = PathBuf::from(here.fingerprint());
    assert_eq!(there.location(0), Some(folder.join("a/1.jpg")));
    assert_eq!(listing(&there), listing(&here));
    for path in [
        "b/../../x",
        "../b/x",
        "b/",
        "b//2.jpg",
        "b/./2.jpg",
        "/../etc/passwd",
        "//etc/passwd",
        "a\0",
        "a/1.jpg",
        "/a/1.jpg",
        "",
    ] {
        assert!(received(path).is_err(), "{path}");
    }
    // An absolute path from a CSV file lies below the root too.
    let absolute = received("/x/2.jpg").unwrap();
    let cached = Path::new(&absolute.fingerprint()).join("x/2.jpg");
    assert_eq!(absolute.location(1), Some(cached));
    let mut files = here.files.clone();
    files[1].label = 2;
    assert!(Manifest::listed(here.classes.clone(), files, |_| PathBuf::new()).is_err());
}

fn listing(manifest: &Manifest) -> Vec<(&str, u32, u64)> {
    let files = manifest.files.iter();
    files.map(|f| (f.path.as_str(), f.label, f.size)).collect()
}

#[test]
fn names_are_sorted_bytewise_and_hidden_ones_are_skipped() {
    let dir = tree(
        "b/image_2.jpg b/image_10.jpg:2 b/notes.txt:3 b/.DS_Store:9 b/nested/deep.jpg:9
         Z/x.JPG:4 Z/a.txt:4 Z/README:4 lost+found/x:4 __MACOSX/._x:4 é/y.jpeg:5 .git/z.jpg:9
         README.md:9",
    );
    let manifest = dir.manifest();
    assert_eq!(manifest.classes, ["Z", "b", "é"]);
    assert_eq!(
        listing(&manifest),
        [
            ("Z/x.JPG", 0, 4),
            ("b/image_10.jpg", 1, 2),
            ("b/image_2.jpg", 1, 1),
            ("b/nested/deep.jpg", 1, 9),
            ("é/y.jpeg", 2, 5),
        ]
    );
    assert_eq!(
        manifest.notes,
        [
            "skipped system folders: __MACOSX, lost+found",
            "skipped files without an image extension: 1 without an extension, 1 .md, 2 .txt",
        ]
    );
    let limited = Manifest::scan(dir.path(), Some(1)).unwrap();
    let firsts = [0, 1, 4].map(|at| listing(&manifest)[at]);
    assert_eq!(listing(&limited), firsts);
}

#[test]
fn both_layouts_give_one_fingerprint_and_any_change_another() {
    let nested = tree("101_ObjectCategories/a/1.jpg 101_ObjectCategories/b/2.jpg:2").manifest();
    let flat = tree("a/1.jpg b/2.jpg:2").manifest();
    assert_eq!(nested.fingerprint(), flat.fingerprint());
    let place = nested.location(1).unwrap();
    assert!(place.ends_with("101_ObjectCategories/b/2.jpg"), "{place:?}");

    for other in ["a/1.jpg b/2.jpg:3", "a/1.jpg b/3.jpg:2"] {
        assert_ne!(tree(other).manifest().fingerprint(), flat.fingerprint());
    }
}

#[test]
fn a_link_to_nothing_is_an_image_that_is_missing() {
    let dir = tree("a/1.jpg b/2.jpg:2");
    for link in ["a/0.jpg", "a/notes.txt", "c"] {
        symlink("absent", dir.join(link)).unwrap();
    }
    symlink("itself", dir.join("a/itself")).unwrap();
    let manifest = dir.manifest();
    let files = [("a/0.jpg", 0, 0), ("a/1.jpg", 0, 1), ("b/2.jpg", 1, 2)];
    assert_eq!(listing(&manifest), files);
}

#[test]
fn a_link_to_a_folder_above_it_ends_there() {
    let dir = tree("a/1.jpg b/c/2.jpg:2");
    symlink(".", dir.join("a/here")).unwrap();
    symlink("..", dir.join("a/classes")).unwrap();
    symlink("../..", dir.join("b/c/classes")).unwrap();
    let manifest = dir.manifest();
    assert_eq!(listing(&manifest), [("a/1.jpg", 0, 1), ("b/c/2.jpg", 1, 2)]);
    assert_eq!(manifest.notes.len(), 3);
    let note = &manifest.notes[0];
    assert!(
        note.ends_with("a/classes: it is a link to a folder above it"),
        "{note}"
    );
}

#[test]
fn each_unusable_folder_has_its_own_message() {
    let one = tree("only/1.jpg");
    let absent = one.data("absent").refusal();
    assert!(absent.starts_with("no data folder at"), "{absent}");
    assert_contains(&one.data("only/1.jpg").refusal(), "is not a directory");
    one.assert_refused("has 1 class folder, at least 2");

    tree("a/1.jpg b/.hidden").assert_refused("b` has no images");
    tree("a/1.HEIC a/2.heic b/3.jpg").assert_refused(" but 2 .heic: add or convert some");
    tree("a/1.jpg b/2.jpg logs/x.txt").assert_refused("leave it out with --exclude logs;");
    tree("a/1.jpg b/2.jpg logs/x.txt v[1]/x.heic __MACOSX/x")
        .assert_refused(r"2 such folders (1 .heic, 1 .txt) with --exclude 'logs,v\[1\]';");
    tree("a/raw/1.jpg b/2.jpg raw/x.txt").assert_refused("leave it out with --exclude;");
    tree("a/1.heic b/2.heic c/3.jpg").assert_refused("leave it out with --exclude;");

    let odd = tree("a/1.jpg b/2.jpg");
    fs::create_dir(odd.path().join(OsStr::from_bytes(b"\xff"))).unwrap();
    odd.assert_refused("is not valid UTF-8");

    for (files, below) in [
        ("x/a/1.jpg x/b/2.jpg __MACOSX/._x", "x"),
        ("x/x/a/1.jpg x/x/b/2.jpg", "x/x"),
        (
            "annotations/a/1.xml images/a/1.jpg images/b/2.jpg",
            "images",
        ),
    ] {
        let dir = tree(files);
        let expected = format!("did you mean --data `{}`", dir.join(below).display());
        dir.assert_refused(&expected);
    }
}

#[test]
fn an_image_whose_name_is_no_text_is_found_again() {
    let dir = tree("a/1.jpg b/2.jpg");
    let folder = dir.join("a").join(OsStr::from_bytes(b"caf\xe9"));
    fs::create_dir(&folder).unwrap();
    let place = folder.join(OsStr::from_bytes(b"\xff.jpg"));
    fs::write(&place, "xyz").unwrap();
    let manifest = dir.manifest();
    assert_eq!(manifest.files[1].size, 3);
    assert_eq!(manifest.location(1), Some(place.clone()));
    let found = images_below(
        &dir.join("a"),
        Companions::Detected,
        &mut SkippedFiles::default(),
    )
    .unwrap();
    assert_eq!(found[1], place);
    // A worker on another machine decodes the name to the same bytes.
    let there = received(&manifest);
    let name = place.strip_prefix(dir.path()).unwrap();
    assert_eq!(there.location(1), Some(Path::new("cache").join(name)));
}

#[test]
fn thumbnails_and_deleted_images_are_passed_over_at_any_depth() {
    let dir = tree("a/1.jpg a/@eaDir/1.jpg/SYNOPHOTO_THUMB_M.jpg b/2.jpg $RECYCLE.BIN/S-1-5/3.jpg");
    let manifest = dir.manifest();
    assert_eq!(listing(&manifest), [("a/1.jpg", 0, 1), ("b/2.jpg", 1, 1)]);
    assert_eq!(
        manifest.notes,
        ["skipped system folders: $RECYCLE.BIN, @eaDir"]
    );
}

#[test]
fn many_images_are_noticed_before_they_are_listed() {
    let dir = tree("a/1.jpg a/x/2.png a/3.txt list.csv:0");
    dir.write("list.csv", "path,label\na/1.jpg,a\n");
    for data in [dir.path().to_owned(), dir.join("list.csv")] {
        let source = source(&data);
        assert!(source.has(1) && source.has(2) && !source.has(3));
    }
}

#[test]
fn one_class_is_enough_to_evaluate() {
    let dir = tree("a/1.jpg list.csv:0");
    fs::create_dir(dir.join("b")).unwrap();
    dir.write("list.csv", "path,label\na/1.jpg,a\n");
    for data in [dir.path().to_owned(), dir.join("list.csv")] {
        let source = source(&data);
        assert!(source.read().is_err());
        let manifest = source.evaluated().unwrap();
        assert_eq!(listing(&manifest), [("a/1.jpg", 0, 1)]);
        assert_eq!(manifest.classes, ["a"]);
    }
}

#[test]
fn the_list_of_an_older_version_is_found_by_its_fingerprint() {
    let dir = tree("a/train/2.jpg a/val/1.jpg b/train/3.JFIF b/train/4.jpg b/val/1.jpg");
    let new = dir.manifest();
    let mut old = new.clone();
    old.files.retain(|file| file.path != "b/train/3.JFIF");
    let without_jfif = old.clone();
    old.files.iter_mut().for_each(|file| file.part = Part::Any);
    old.files.sort_by(|one, other| one.path.cmp(&other.path));
    for known in [&new, &without_jfif, &old] {
        let found = new.clone().matching_fingerprint(&known.fingerprint());
        assert_eq!(found, *known);
    }
    for unknown in ["", "other"] {
        assert_eq!(new.clone().matching_fingerprint(unknown), new);
    }
}

#[test]
fn what_no_message_can_hold_is_refused_in_one_short_line() {
    let file = |path: String| DataFile {
        path,
        size: 1,
        ..DataFile::default()
    };
    let said = |classes: Vec<String>, files: Vec<DataFile>| {
        let manifest = Manifest::new("list", Vec::new(), classes, files, super::Notes::default());
        check(Path::new("list.csv"), &manifest).map_err(|error| error.to_string())
    };
    let names = |count: usize, length: usize| vec!["x".repeat(length); count];
    said(names(MAX_CLASSES, 200), vec![file("a".repeat(4096))]).unwrap();
    let refused = |said: Result<(), String>| said.unwrap_err();
    assert_eq!(
        refused(said(names(100_001, 1), Vec::new())),
        "list.csv has 100001 classes; a run can have 100000"
    );
    let long = refused(said(names(2, 1), vec![file("a".repeat(5000))]));
    assert_contains(&long, "of 5000 bytes, which begins with aaaa");
    assert!(long.len() < 200, "{long}");
    assert!(refused(said(names(2, 5000), Vec::new())).contains("5000 bytes"));
    assert!(refused(said(names(MAX_CLASSES, 300), Vec::new())).contains("names of its classes"));
}
