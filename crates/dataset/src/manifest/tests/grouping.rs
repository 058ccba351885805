//! Groups and folds that the data has without a flag.

use super::super::groups::FIRST_DETECTED;
use super::fixture::{groups_of, tree};
use super::*;

/// Reads 24 images of two classes from a list with these further `columns`, whose `cells` depend on the row.
fn listed(columns: &str, cells: impl Fn(u32) -> String, flags: &str) -> Manifest {
    let names = Vec::from_iter((0..24).map(|at| format!("{at:02}.jpg")));
    let row = |(name, at): (&String, u32)| format!("{name},{},{}\n", at / 12, cells(at));
    let rows = String::from_iter(names.iter().zip(0..).map(row));
    let dir = tree(&names.join(" ")).with("l.csv", format!("path,label,{columns}\n{rows}"));
    dir.data(&format!("l.csv {flags}")).manifest()
}

fn groups(size: u32) -> Vec<Option<u32>> {
    Vec::from_iter((0..24).map(|at| Some(FIRST_DETECTED + at / size)))
}

#[test]
fn the_column_with_the_largest_groups_is_used_unless_it_is_switched_off() {
    let cells = |at| format!("L{},P{}", at / 2, at / 4);
    let found = listed("lesion_id,Patient ID", cells, "");
    assert_eq!(
        (groups_of(&found), &found.warnings[..]),
        (groups(4), &[][..])
    );
    let ignored = listed("lesion_id,Patient ID", cells, "--group-column=none");
    assert_eq!(
        (groups_of(&ignored), &ignored.warnings[..]),
        (vec![None; 24], &[][..])
    );
    assert_eq!(found.fingerprint(), ignored.fingerprint());
}

#[test]
fn unlabelled_images_join_their_groups_by_the_same_column_or_are_refused() {
    let data = listed("patient_id", |at| format!("P{}", at / 4), "");
    let inbox = tree("a.jpg b.jpg c.jpg")
        .with("with.csv", "Patient ID,path\nP9,a.jpg\nP2,b.jpg\n,c.jpg\n")
        .with("without.csv", "path\na.jpg\n");
    let groups = |name: &str| {
        let source = inbox.data(name);
        let images = list_images(&source, &mut Vec::new()).unwrap();
        data.known_groups(&source, &Vec::from_iter(&images))
            .map(|known| known.map(|(groups, _)| groups))
    };
    let expected = vec![None, Some(FIRST_DETECTED + 2), None];
    assert_eq!(groups("with.csv").unwrap(), Some(expected));
    for lacking in ["without.csv", "."] {
        let error = groups(lacking).unwrap_err().to_string();
        assert!(
            error.contains("held-out group of the column patient_id"),
            "{error}"
        );
    }
}

#[test]
fn a_column_that_may_hold_categories_is_left_to_the_user() {
    for (name, size, is_used) in [
        ("age_group", 4, false),
        ("num_person", 2, false),
        ("scene", 4, false),
        ("scene", 2, true),
        ("scene_id", 4, true),
        ("speaker", 6, true),
        // In the recognition of faces, the persons are the classes.
        ("person_id", 12, false),
    ] {
        let found = listed(name, |at| format!("v{}", at / size), "");
        let expected = if is_used {
            groups(size)
        } else {
            vec![None; 24]
        };
        assert_eq!(groups_of(&found), expected, "{name}");
        assert_eq!(found.warnings.is_empty(), is_used, "{name}");
    }
}

#[test]
fn lists_that_divide_the_classes_or_name_few_numbers_define_no_split() {
    let images = "d/a/1.jpg d/a/2.jpg d/a/5.jpg d/b/3.jpg d/b/4.jpg d/b/6.jpg";
    for (train, test, is_used) in [
        ("1 2 3 4", "5 6", true),
        ("1 3", "2", false),
        ("1 2 5", "3 4 6", false),
    ] {
        let list = |ids: &str| format!("id,age\n{},7\n", ids.replace(' ', ",7\n"));
        let dir = tree(images)
            .with("train.csv", list(train))
            .with("test.csv", list(test));
        let files = dir.data("d").manifest().files;
        assert_eq!(
            files.iter().any(|file| file.part == Part::Test),
            is_used,
            "{train}"
        );
    }
}

#[test]
fn published_folds_are_read_in_their_usual_spellings() {
    let folds = |manifest: Manifest| Vec::from_iter(manifest.files.iter().map(|file| file.fold));
    let expected = Vec::from_iter((0..24).map(|at| (at > 0).then_some(at % 3)));
    for (name, before, after) in [("fold", "", ""), ("kfold", "", ".0"), ("Fold", "fold", "")] {
        let cells = |at| match at {
            0 => "-1".to_owned(),
            _ => format!("{before}{}{after}", at % 3),
        };
        assert_eq!(folds(listed(name, cells, "")), expected, "{name}");
        assert_eq!(
            folds(listed(name, cells, "--group-column=none")),
            [None; 24]
        );
    }
}
