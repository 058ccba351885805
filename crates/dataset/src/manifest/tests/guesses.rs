//! Tests that the detected separator and label column of an annotation file are checked against the image files, and
//! that a note names any unused file of labels or of a split beside the data.

use super::*;

const FILES: &str = "images/p/1.jpg images/p/2.jpg images/q/3.jpg images/q/4.jpg";
const CROSSING: &str = "\nimages/p/1.jpg,a\nimages/p/2.jpg,b\nimages/q/3.jpg,a\nimages/q/4.jpg,b\n";

fn notes(dir: &Folder, arguments: &str) -> String {
    dir.data(arguments).manifest().notes.join("\n")
}

#[test]
fn a_separator_that_gives_no_file_yields_to_one_that_does() {
    for (text, name) in [
        ("path|label\nx/1.jpg|a\nx/2.jpg|b\n", "`|`"),
        ("x/1.jpg: a\nx/2.jpg: b\n", "colons"),
        ("a x/1.jpg\nb x/2.jpg\n", "the first space"),
    ] {
        let dir = tree("x/1.jpg x/2.jpg").with("l.txt", text);
        dir.assert_lists("l.txt", "x/1.jpg=a x/2.jpg=b");
        dir.assert_says("l.txt", &["are split at", name]);
    }
    let dir = tree("x/a,1.jpg x/a,2.jpg").with("l.csv", "a;a,1.jpg\nb;a,2.jpg\n");
    dir.assert_lists("l.csv", "x/a,1.jpg=a x/a,2.jpg=b");
    let dir = tree("x/3.jpg").with("l.csv", "x/1.jpg|a\nx/2.jpg|b\n");
    dir.assert_says("l.csv", &["none of the 2 files"]);
    let dir = tree("1.jpg 2.jpg").with("l.txt", "1.jpg | a\n2.jpg | b\n");
    dir.assert_says("l.txt", &["all classes start with `|`"]);
}

#[test]
fn a_guessed_column_of_labels_is_compared_with_the_folders() {
    let dir = tree(FILES).with("l.csv", format!("path,camera{CROSSING}"));
    dir.assert_says(
        "l.csv",
        &["values of camera", "folders of the files, such as p"],
    );
    assert_eq!(notes(&dir, "l.csv --label-column=camera"), "");
    let agreeing = "path,kind\n1.jpg,a\n2.jpg,a\n3.jpg,b\n4.jpg,b\n";
    assert_eq!(
        dir.with("l.csv", agreeing)
            .data("l.csv")
            .manifest()
            .warnings,
        []
    );
}

#[test]
fn other_labels_beside_class_folders_are_named() {
    let dir = tree(FILES).with("l.csv", format!("path,label{CROSSING}"));
    dir.assert_lists("images", "p/1.jpg=p p/2.jpg=p q/3.jpg=q q/4.jpg=q");
    dir.assert_says("images", &["other labels in", "l.csv are not used"]);
    assert_eq!(notes(&dir, "images --classes-from=folders"), "");
    // The same classes by other names, and a table about other images.
    for rows in [
        "1.jpg,a\n2.jpg,a\n3.jpg,b\n4.jpg,b",
        "1.jpg,a\n2.jpg,b\n7.jpg,a\n8.jpg,b",
    ] {
        dir.write("l.csv", format!("path,label\n{rows}"));
        assert_eq!(notes(&dir, "images"), "");
    }
}

#[test]
fn a_split_that_is_not_used_is_named() {
    for (name, text) in [
        (
            "a.csv",
            "path,set\n1.jpg,train\n2.jpg,test\n3.jpg,train\n4.jpg,test\n",
        ),
        (
            "meta/a.json",
            r#"{"train": ["p/1", "q/3"], "test": ["p/2", "q/4"]}"#,
        ),
        ("test.json", r#"["p/2.jpg", "q/4.jpg"]"#),
        ("test.list", "/home/ann/p/2.jpg\n/home/ann/q/4.jpg\n"),
        ("splits/first/val.yaml", "- 2.jpg\n- 4.jpg\n"),
    ] {
        let dir = tree(FILES).with(name, text);
        dir.assert_says("images", &[name, "seems to hold a split"]);
        dir.write("l.csv", format!("path,label{CROSSING}"));
        dir.assert_says("l.csv", &[name, "seems to hold a split"]);
    }
    let dir = tree(FILES).with("notes.txt", "We test on 7.jpg and train on 1.jpg.");
    assert_eq!(notes(&dir, "images"), "");
}

#[test]
fn any_other_file_that_says_something_about_most_images_is_named() {
    for (name, text) in [
        ("a.csv", "image,p1,p2\n1.jpg,0,1\n2.jpg,1,0\n3.jpg,0,1\n"),
        ("a.json", r#"{"1.jpg": "a", "2.jpg": "b", "3.jpg": "a"}"#),
    ] {
        let dir = tree(FILES).with(name, text);
        dir.assert_says("images", &[name, "describes the images"]);
        dir.write("l.csv", format!("path,label{CROSSING}"));
        assert_eq!(notes(&dir, "l.csv"), "");
    }
    assert_eq!(
        notes(
            &tree(FILES).with("all.txt", "1.jpg\n2.jpg\n3.jpg\n4.jpg\n"),
            "images"
        ),
        ""
    );
}

#[test]
fn a_column_with_one_common_value_does_not_pass_for_the_folders() {
    let files = Vec::from_iter((0..12).map(|at| format!("{}/{at}.jpg", ["p", "q"][at % 2])));
    let rows = (files.iter().enumerate())
        .map(|(at, file)| format!("{file},{}\n", if at < 2 { "own" } else { "free" }));
    let dir = tree(&files.join(" ")).with(
        "l.csv",
        format!("path,licence\n{}", String::from_iter(rows)),
    );
    dir.assert_says("l.csv", &["values of licence"]);
}
