//! Tests that a list is read as its author means it where several readings are possible.

use super::published::{assert_says, described, flagged, folder, read};
use super::*;

const FOUR: &str = "x/1.jpg x/2.jpg x/3.jpg x/4.jpg";

#[test]
fn ids_outrank_other_columns_of_images() {
    for column in ["mask_file", "thumbnail"] {
        let text = format!("image_id,label,{column}\n1,a,m/7.png\n2,b,m/8.png\n");
        let dir = folder("x/1.jpg x/2.jpg m/7.png m/8.png", &[("l.csv", &text)]);
        assert_eq!(read(&dir, "l.csv", &[]), "x/1.jpg=a x/2.jpg=b");
        let before =
            flagged(&dir, "l.csv", &[]).read_as(Purpose::Training, Rules::WithoutSearch, &[]);
        assert_eq!(described(&before.unwrap()), "x/1.jpg=a x/2.jpg=b");
    }
    assert!(
        ["mask_file", "mask_name", "mask_filename"]
            .into_iter()
            .all(names::is_for_masks)
    );
}

#[test]
fn a_folder_is_not_trained_on_its_test_list() {
    for name in ["test.csv", "val.txt", "solution.csv"] {
        let dir = folder(FOUR, &[(name, "x/1.jpg,a\nx/2.jpg,b\n")]);
        assert_says(&dir, "", &[], &[name, "the only list with labels"]);
        assert!(flagged(&dir, "", &[]).read_for(Purpose::Evaluation).is_ok());
        assert_eq!(read(&dir, name, &[]), "x/1.jpg=a x/2.jpg=b");
    }
}

#[test]
fn the_folders_of_a_single_list_define_the_split() {
    let list = [(
        "metadata.csv",
        "file_name,label\ntrain/1.jpg,a\ntrain/2.jpg,b\ntest/3.jpg,a\n",
    )];
    let dir = folder("train/1.jpg train/2.jpg test/3.jpg", &list);
    assert_eq!(
        read(&dir, "", &[]),
        "train/1.jpg=a@Train train/2.jpg=b@Train test/3.jpg=a@Test"
    );
    assert_says(&dir, "metadata.csv", &[], &["that split is not used"]);
}

#[test]
fn many_namesakes_are_told_apart_by_the_label_or_refused() {
    let files: String = (0..70).map(|class| format!("c{class}/1.jpg ")).collect();
    let lists = [
        ("l.csv", "filename,label\n1.jpg,c69\n1.jpg,c9\n"),
        ("m.csv", "filename,label\n1.jpg,a\n"),
    ];
    let dir = folder(&files, &lists);
    assert_eq!(read(&dir, "l.csv", &[]), "c69/1.jpg=c69 c9/1.jpg=c9");
    assert_says(&dir, "m.csv", &[], &["more than 64 files"]);
}

#[test]
fn foreign_paths_may_differ_in_depth() {
    let text = "path,label\n/old/x/y/1.jpg,a\n/old/x/y/2.jpg,a\n/old/x/y/4.jpg,a\n/old/3.jpg,b\n/old/z/3.jpg,a\n";
    let dir = folder("x/y/1.jpg x/y/2.jpg x/y/4.jpg 3.jpg", &[("l.csv", text)]);
    assert_eq!(
        read(&dir, "l.csv", &[]),
        "/old/z/3.jpg=a x/y/1.jpg=a x/y/2.jpg=a x/y/4.jpg=a 3.jpg=b"
    );
}

#[test]
fn a_test_list_may_have_other_columns() {
    let lists = [
        ("train.csv", "path,label,p\nx/1.jpg,a,1\nx/2.jpg,b,2\n"),
        ("test.csv", "path,class\nx/3.jpg,b\n"),
    ];
    let dir = folder(FOUR, &lists);
    for flags in [&[][..], &["group-column=p"]] {
        assert_eq!(
            read(&dir, "", flags),
            "x/1.jpg=a@Train x/2.jpg=b@Train x/3.jpg=b@Test"
        );
    }
}

#[test]
fn a_list_is_labelled_by_its_top_folders() {
    let dir = folder(
        "x/a/p/1.jpg x/b/q/2.jpg",
        &[("l.txt", "x/a/p/1.jpg\nx/b/q/2.jpg\n")],
    );
    assert_eq!(
        read(&dir, "l.txt", &["classes-from=folders"]),
        "x/a/p/1.jpg=a x/b/q/2.jpg=b"
    );
}

#[test]
fn test_images_are_not_taken_for_their_namesakes_in_the_training_folder() {
    let two = "id,label\n1,a\n2,b\n";
    let lists = [
        ("labels.csv", "id,label\n1,a\n2,b\n3,b\n"),
        ("sample_submission.csv", two),
        ("solution.csv", two),
        ("ids.csv", two),
    ];
    let dir = folder(
        "train/1.jpg train/2.jpg train/3.jpg test/test/1.jpg:2 test/test/2.jpg:2",
        &lists,
    );
    let path = |name: &str| dir.path().join(name);
    let evaluated = |name| flagged(&dir, name, &[]).read_with_classes(&["a".into(), "b".into()]);
    let validated = |name| {
        Source {
            validation: Some(path(name)),
            ..flagged(&dir, "labels.csv", &[])
        }
        .read()
    };
    assert_eq!(
        images_in(&path("sample_submission.csv")).unwrap()[0],
        path("test/test/1.jpg")
    );
    assert_eq!(
        described(&evaluated("solution.csv").unwrap()),
        "test/test/1.jpg=a test/test/2.jpg=b"
    );
    assert!(described(&validated("solution.csv").unwrap()).ends_with("test/2.jpg=b@Validation"));
    assert_eq!(
        described(&evaluated("labels.csv").unwrap()),
        "train/1.jpg=a train/2.jpg=b train/3.jpg=b"
    );
    assert_eq!(read(&dir, "ids.csv", &[]), "train/1.jpg=a train/2.jpg=b");
    for error in [
        images_in(&path("ids.csv")).err(),
        evaluated("ids.csv").err(),
        validated("ids.csv").err(),
    ] {
        assert!(
            error
                .unwrap()
                .to_string()
                .contains("train/1.jpg or test/test/1.jpg")
        );
    }
}

#[test]
fn missing_groups_are_no_group_and_equal_numbers_are_one() {
    let dir = folder(
        FOUR,
        &[(
            "l.csv",
            "path,label,group\n1,a,1\n2,a,1.0\n3,a,NA\n4,b,NA\n",
        )],
    );
    let files = flagged(&dir, "l.csv", &[]).read().unwrap().files;
    assert_eq!(
        Vec::from_iter(files.iter().map(|file| file.group)),
        [Some(0), Some(0), None, None]
    );
    assert_says(&dir, "l.csv", &[], &["missing (NA) in 2 rows"]);
}

#[test]
fn advice_fits_the_layout_and_the_flags() {
    let notes = |files, flags| flagged(&tree(files), "", flags).read().unwrap().notes;
    let masks = notes(
        "a/images/1.png a/masks/1.png b/images/2.png b/masks/2.png",
        &[],
    );
    assert!(
        masks.len() == 1 && masks[0].contains("--exclude masks"),
        "{masks:?}"
    );
    for files in [
        "a/p/1.jpg a/q/2.jpg b/p/3.jpg b/q/4.jpg",
        "a/p/1.jpg a/q/2.jpg b/r/3.jpg",
    ] {
        assert_eq!(notes(files, &["group-pattern=(.*)/"]), [""; 0]);
    }
    assert_says(
        &tree("a/1.jpg b/2.jpg"),
        "",
        &["exclude=b"],
        &["1 class folder", "--exclude left out"],
    );
    let lists = [("meta/train.txt", "a/1\nb/2\n"), ("meta/test.txt", "a/3\n")];
    let dir = folder("images/a/1.jpg images/b/2.jpg images/a/3.jpg", &lists);
    assert_says(
        &dir,
        "",
        &[],
        &["meta/train.txt --validation", "meta/test.txt"],
    );
    let advised = Source {
        validation: Some(dir.path().join("meta/test.txt")),
        ..flagged(&dir, "meta/train.txt", &["classes-from=leaf-folders"])
    };
    assert!(
        described(&advised.read().unwrap())
            .ends_with("b/2.jpg=b@Train validation/images/a/3.jpg=a@Validation")
    );
}

#[test]
fn boolean_split_columns_are_read_and_older_runs_resume() {
    for (column, train, other, part) in [
        ("is_training_image", "1", "0", "Test"),
        ("is_valid", "FALSCH", "WAHR", "Validation"),
    ] {
        let text = format!(
            "path,label,{column}\nx/1.jpg,a,{train}\nx/2.jpg,b,{train}\nx/3.jpg,b,{other}\n"
        );
        let dir = folder(
            FOUR,
            &[
                ("l.csv", &text),
                ("m.csv", "x/1.jpg,a\nx/2.jpg,b\nx/3.jpg,b\n"),
            ],
        );
        assert_eq!(
            read(&dir, "l.csv", &[]),
            format!("x/1.jpg=a@Train x/2.jpg=b@Train x/3.jpg=b@{part}")
        );
        let print = flagged(&dir, "m.csv", &[]).read().unwrap().fingerprint();
        assert_eq!(
            flagged(&dir, "l.csv", &[])
                .read_known(&print)
                .unwrap()
                .fingerprint(),
            print
        );
    }
}

#[test]
fn images_that_are_not_used_do_not_count() {
    let listed = folder(
        "train/1.jpg train/2.jpg test/3.jpg",
        &[("train.csv", "id,label\n1,a\n2,b\n")],
    );
    let masked = tree("a/1.jpg a/1.png b/2.jpg");
    for source in [
        flagged(&listed, "", &[]),
        flagged(&masked, "", &["exclude=*.png"]),
    ] {
        assert!(source.has(2) && !source.has(3));
    }
}
