//! Tests of data sets that are already split into folders.

use super::*;

fn validated(data: &Folder, validation: impl Into<PathBuf>) -> Source {
    source(data.path()).validated_on(validation.into())
}

fn parts(manifest: &Manifest) -> Vec<(&str, u32, Part)> {
    let files = manifest.files.iter();
    files
        .map(|file| (file.path.as_str(), file.label, file.part))
        .collect()
}

/// Creates two classes with one image each in each of `folders`.
fn divided(folders: &[&str]) -> Folder {
    let files = folders
        .iter()
        .map(|folder| format!("{folder}/a/1.jpg {folder}/b/2.jpg:2 "));
    tree(&files.collect::<String>())
}

#[test]
fn folders_of_a_split_are_its_parts_under_their_own_names() {
    for validation in ["val", "validate", "Validation"] {
        let dir = divided(&["train", validation, "test", "__MACOSX"]);
        let manifest = dir.manifest();
        assert_eq!(manifest.classes, ["a", "b"]);
        let files = |folder, part| format!("{folder}/a/1.jpg=a@{part} {folder}/b/2.jpg=b@{part}");
        let (train, test) = (files("train", "Train"), files("test", "Test"));
        let expected = [train, files(validation, "Validation"), test].join(" ");
        assert_eq!(described(&manifest), expected);
        let place = dir.join(validation).join("b/2.jpg");
        assert_eq!(manifest.location(3), Some(place));
    }
    // A class named `train` beside another class is not a split.
    let manifest = divided(&["train"]).with("bus/1.jpg", "x").manifest();
    assert_eq!(manifest.classes, ["bus", "train"]);
    assert!(manifest.files.iter().all(|file| file.part == Part::Any));
}

#[test]
fn each_class_may_have_its_own_parts() {
    let dir = tree("a/train/1.jpg a/val/2.jpg a/3.jpg b/Train/x/4.jpg b/train/5.jpg b/val/6.jpg");
    let manifest = dir.manifest();
    let training = "a/train/1.jpg=a@Train b/Train/x/4.jpg=b@Train b/train/5.jpg=b@Train";
    let validation = "a/val/2.jpg=a@Validation b/val/6.jpg=b@Validation";
    assert_eq!(described(&manifest), format!("{training} {validation}"));
    assert_eq!(
        manifest.notes,
        [
            "skipped 1 image outside the class or split folders, such as a/3.jpg; to use such images, move them into a class folder"
        ]
    );
}

#[test]
fn folders_that_hold_the_same_classes_are_none() {
    for folders in [&["rps", "rps-test-set"][..], &["images", "test", "flat"]] {
        let dir = divided(&folders[..2]);
        for flat in &folders[2..] {
            dir.write(&format!("{flat}/1.jpg"), "x");
        }
        let [first, second] = [folders[0], folders[1]];
        let seen = format!("holds {first}, {second}, which hold the same folders: a, b.");
        dir.assert_refused(&seen);
        dir.assert_refused(&format!("give --data {}", dir.join(first).display()));
    }
    // Classes may hold the same scenes, sessions or persons.
    for classes in [["cat", "dog"], ["car", "train"], ["2019", "2020"]] {
        let manifest = divided(&classes).manifest();
        assert_eq!(manifest.classes, classes);
        assert!(manifest.notes[0].contains("the same folders: a, b; if those are"));
    }
}

#[test]
fn what_validates_and_tests_may_lack_a_class() {
    let dir = divided(&["train", "val", "test"]);
    fs::remove_dir_all(dir.join("test/a")).unwrap();
    fs::remove_file(dir.join("val/b/2.jpg")).unwrap();
    let training = "train/a/1.jpg=a@Train train/b/2.jpg=b@Train";
    let held_out = "val/a/1.jpg=a@Validation test/b/2.jpg=b@Test";
    dir.assert_lists("", &format!("{training} {held_out}"));
    // The validation set must not be empty, and the training set must have every class.
    fs::remove_file(dir.join("val/a/1.jpg")).unwrap();
    dir.assert_refused("val` has no images");
    let dir = divided(&["train", "val"]);
    fs::remove_file(dir.join("train/b/2.jpg")).unwrap();
    dir.assert_refused("train/b` has no images");
}

#[test]
fn parts_are_known_by_a_word_of_their_names_and_in_folders_of_the_same_name() {
    for [train, test] in [
        ["Training", "Testing"],
        ["seg_train", "seg_test"],
        ["training_set/training_set", "test_set/test_set"],
    ] {
        let dir = divided(&[train, test]);
        let manifest = dir.manifest();
        assert_eq!(manifest.classes, ["a", "b"], "{train}");
        let found = parts(&manifest);
        assert_eq!((found[0].2, found[2].2), (Part::Train, Part::Test));
        let place = dir.join(test).join("b/2.jpg");
        assert_eq!(manifest.location(3), Some(place));
    }
}

#[test]
fn other_folders_may_lie_beside_parts() {
    let manifest = divided(&["train", "val", "copy/train", "mask_train"]).manifest();
    assert_eq!((manifest.classes.len(), manifest.files.len()), (2, 4));
    assert_eq!(manifest.files[0].path, "train/a/1.jpg");
    let [copy, mask] = &manifest.notes[..] else {
        panic!("{:?}", manifest.notes);
    };
    assert!(copy.contains("copy: it is not used as"), "{copy}");
    assert!(mask.contains("mask_train: it is not used as"), "{mask}");

    // The validation folder has many common names.
    let found = divided(&["train", "eval", "test"]).manifest();
    let found = parts(&found);
    assert_eq!(found.len(), 6);
    assert_eq!((found[2].0, found[2].2), ("eval/a/1.jpg", Part::Validation));

    // Split folders without class folders are not taken for classes.
    tree("test/1.jpg train/cat.1.jpg train/dog.1.jpg").assert_refused("train` has 0 class folders");

    // The test images of a competition have no labels.
    let dir = divided(&["train"]);
    dir.write("test/1.jpg", "x");
    for others in 0..2 {
        let manifest = dir.manifest();
        assert_eq!((manifest.classes.len(), manifest.files.len()), (2, 2));
        assert_eq!(manifest.notes.len(), 1 + others);
        let note = "test: its images are not in class folders";
        assert!(manifest.notes.iter().any(|line| line.ends_with(note)));
        dir.write("sample/1.jpg", "x");
    }
}

#[test]
fn a_folder_to_validate_on_is_named_or_is_within_the_data() {
    let data = divided(&["."]);
    let other = divided(&["."]);
    let manifest = validated(&data, other.path()).manifest();
    let expected = [
        ("train/a/1.jpg", 0, Part::Train),
        ("train/b/2.jpg", 1, Part::Train),
        ("validation/a/1.jpg", 0, Part::Validation),
        ("validation/b/2.jpg", 1, Part::Validation),
    ];
    assert_eq!(parts(&manifest), expected);
    assert_eq!(manifest.location(0), Some(data.join("a/1.jpg")));
    assert_eq!(manifest.location(3), Some(other.join("b/2.jpg")));

    // A validation folder among the class folders is not a class.
    let within = divided(&[".", "held-out"]);
    let same = validated(&within, within.join("held-out")).manifest();
    assert_eq!(parts(&same), expected);
    assert_eq!(same.fingerprint(), manifest.fingerprint());

    // The test folder becomes the validation set if `--validation` names it.
    let both = divided(&["train", "val", "test"]);
    let asked = validated(&both, both.join("test")).manifest();
    assert_eq!(parts(&asked), expected);
    let place = both.join("test/b/2.jpg");
    assert_eq!(asked.location(3), Some(place));
    assert!(asked.notes[0].contains("val: --validation names another"));
    let tested = validated(&both, both.join("val")).manifest();
    assert_eq!(tested.files.len(), 6);
    assert_eq!(tested.files[5].part, Part::Test);
    assert_eq!(tested.notes, Vec::<String>::new());
}

#[test]
fn parts_with_other_classes_are_refused_with_the_difference() {
    let dir = divided(&["train", "val"]);
    for class in ["c", "d", "e", "f", "g", "h"] {
        dir.write(&format!("val/{class}/1.jpg"), "x");
    }
    fs::remove_dir_all(dir.join("val/a")).unwrap();
    dir.assert_refused("train` has a; only `");
    dir.assert_refused("val` has c, d, e, f, g and 1 more;");
}

#[test]
fn what_is_no_split_says_what_to_name() {
    let untrained = divided(&["test", "val"]);
    untrained.assert_refused("holds test, val, each with class folders, and no `train`");
    untrained.assert_refused(&format!("--data `{}`", untrained.join("test").display()));
    let two = divided(&["train", "val", "valid"]);
    two.assert_refused("holds val and valid: name the one");
    assert!(validated(&two, two.join("valid")).read().is_ok());
    let one = tree("train/a/1.jpg val/a/1.jpg");
    let train = one.join("train");
    one.assert_refused(&format!("`{}` has 1 class folder,", train.display()));
    let data = divided(&["."]);
    let message = validated(&data, data.join("absent")).refusal();
    assert_contains(&message, "give --validation a folder with one");
    let message = validated(&data, divided(&["x"]).path()).refusal();
    assert_contains(&message, "did you mean --validation `");
}

#[test]
fn arrays_and_dicom_files_count_only_without_photographs() {
    let listed = |names: &[&str]| {
        let folder = tempfile::tempdir().unwrap();
        for name in names {
            std::fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(folder.path().join(name), "x").unwrap();
        }
        Vec::from_iter(
            Manifest::scan(folder.path(), None)
                .unwrap()
                .files
                .into_iter()
                .map(|file| file.path),
        )
    };
    assert_eq!(listed(&["a/1.npy", "b/1.DCM"]), ["a/1.npy", "b/1.DCM"]);
    assert_eq!(
        listed(&["a/1.jpg", "a/1.npy", "b/1.png", "b/2.dcm", "features.npy"]),
        ["a/1.jpg", "b/1.png"]
    );
}

#[test]
fn arrays_beside_photographs_get_a_note_with_the_remedy() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["a/1.jpg", "a/1.npy", "b/1.png"] {
        std::fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
        std::fs::write(folder.path().join(name), "x").unwrap();
    }
    let notes = Manifest::scan(folder.path(), None).unwrap().notes.concat();
    assert!(
        notes.contains("skipped 1 file in DICOM or .npy format") && notes.contains("--exclude"),
        "{notes}"
    );
}
