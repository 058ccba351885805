//! Tests of names that the decisions spell differently, or that the data has changed.

use std::ops::Range;

use super::*;

#[test]
fn names_are_read_in_any_unicode_form_and_headings_in_any_case() {
    let forms = ["Größe", "Gro\u{308}ße"];
    for (in_data, in_file) in [(forms[0], forms[1]), (forms[1], forms[0])] {
        let project = Project::listed(Objective::Regression, in_data, |at| {
            (1100 + 100 * at).to_string()
        });
        for heading in [
            format!("value:{in_file}"),
            format!("VALUE:{}", in_file.to_uppercase()),
        ] {
            let rows = project.row("data/ant/2.jpg", &format!("confirmed,1.300,{in_file}=1300"));
            let (resolved, manifest) = project
                .resolve(&HEADER.replace("class", &heading), &[rows])
                .unwrap();
            assert_eq!(
                project.state(&manifest, "data/ant/2.jpg"),
                format!("{in_data}=1300 Train")
            );
            assert!(resolved.corrections.decisions["data/ant/2.jpg"].is_confirmed);
        }

        let project = Project::listed(Objective::SingleLabel, "label", |at| {
            [in_data, "7"][at / 4].to_owned()
        });
        let rows = project.row("data/ant/2.jpg", &format!("corrected,7.0,{in_file}"))
            + &project.row("inbox/0.jpg", &format!("new,{in_file},"));
        let (resolved, manifest) = project.resolve(HEADER, &[rows]).unwrap();
        assert_eq!(resolved.warnings, []);
        assert_eq!(manifest.classes, ["7", in_data]);
        assert_eq!(project.state(&manifest, "data/ant/2.jpg"), "7 Train");
    }
}

/// Returns the decisions of a round that corrects an ant and a bee, and adds an ant.
fn first_round(project: &Project) -> String {
    project.row("data/ant/2.jpg", "corrected,bee,ant")
        + &project.row("data/bee/2.jpg", "corrected,ant,bee")
        + &project.row("inbox/0.jpg", "labelled,ant,")
}

#[test]
fn decisions_follow_renamed_folders() {
    for has_labels in [true, false] {
        // In the second case, the ants take over the name of the bees.
        for [ant, bee] in [["emmet", "bee"], ["bee", "drone"]] {
            let mut project = Project::new();
            project.finish_round(HEADER, &first_round(&project));
            project.store_labels(has_labels);
            let rows = project.row("inbox/1.jpg", "labelled,ant,")
                + &project.row("data/bee/2.jpg", "confirmed,ant,ant");
            project.rename("data/bee", &format!("data/{bee}"));
            project.rename("data/ant", &format!("data/{ant}"));
            let (resolved, manifest) = project.resolve(HEADER, &[rows]).unwrap();
            assert_eq!(resolved.warnings, []);
            assert!(
                resolved.notes[1].contains(&format!("`ant` is now `{ant}`")),
                "{:?}",
                resolved.notes
            );
            let states = [
                "data/ant/2.jpg",
                "data/bee/2.jpg",
                "inbox/0.jpg",
                "inbox/1.jpg",
            ]
            .map(|path| project.state(&manifest, path));
            assert_eq!(
                states,
                [bee, ant, ant, ant].map(|class| format!("{class} Train"))
            );
        }
    }
}

#[test]
fn decisions_follow_a_class_that_is_merged_into_another() {
    for has_labels in [true, false] {
        let mut project = Project::new();
        let first = first_round(&project) + &project.row("inbox/2.jpg", "new,wasp,");
        project.finish_round(HEADER, &first);
        project.store_labels(has_labels);
        for number in 0..4 {
            project.rename(
                &format!("data/ant/{number}.jpg"),
                &format!("data/bee/ant-{number}.jpg"),
            );
        }
        fs::rename(project.path("data/ant"), project.path("data/fly")).unwrap();
        fs::write(project.path("data/fly/0.jpg"), "a fly").unwrap();
        let (resolved, manifest) = project
            .resolve(HEADER, &[project.row("inbox/1.jpg", "labelled,bee,")])
            .unwrap();
        assert_eq!(resolved.warnings, []);
        assert_eq!(project.state(&manifest, "inbox/0.jpg"), "bee Train");
    }
}

#[test]
fn decisions_follow_the_classes_labels_and_targets_that_a_list_renames() {
    use Objective::{MultiLabel, Regression, SingleLabel};
    for has_labels in [true, false] {
        let classes = |names: [&'static str; 2]| move |at: usize| names[at / 4].to_owned();
        // No decision replaces the label `cat` in the first case, so only the lack of another new class shows its successor.
        for (first, renamed) in [
            (None, ["felis", "dog"]),
            (
                Some(["corrected,dog,cat", "confirmed,dog,dog"]),
                ["felis", "canis"],
            ),
        ] {
            let mut project = Project::listed(SingleLabel, "label", classes(["cat", "dog"]));
            let mut rows = project.row("inbox/0.jpg", "labelled,cat,");
            if let Some([cat, dog]) = first {
                for number in 0..3 {
                    rows += &project.row(&format!("data/ant/{number}.jpg"), cat);
                    rows += &project.row(&format!("data/bee/{number}.jpg"), dog);
                }
            }
            project.finish_round(HEADER, &rows);
            project.store_labels(has_labels);
            project.write_list("label", classes(renamed));
            let (resolved, manifest) = project
                .resolve(HEADER, &[project.row("inbox/1.jpg", "labelled,dog,")])
                .unwrap();
            assert_eq!(resolved.warnings, []);
            let states = ["inbox/0.jpg", "inbox/1.jpg"].map(|path| project.state(&manifest, path));
            assert_eq!(states, renamed.map(|class| format!("{class} Train")));
        }

        let marks: fn(usize) -> String = |at| ["cat|wet", "dog"][at / 4].to_owned();
        let renamed_marks: fn(usize) -> String = |at| ["wet|zoo", "dog"][at / 4].to_owned();
        let prices: fn(usize) -> String = |at| (10 + at).to_string();
        for (task, columns, cells, heading, [corrected, added], expected) in [
            (
                MultiLabel,
                ["labels"; 2],
                [marks, renamed_marks],
                "labels",
                ["corrected,cat,cat|wet", "labelled,cat,"],
                "zoo",
            ),
            (
                Regression,
                ["price", "cost"],
                [prices; 2],
                "value:price",
                ["corrected,15,price=12", "labelled,15,"],
                "cost=15",
            ),
        ] {
            let header = HEADER.replace("class", heading);
            let mut project = Project::listed(task, columns[0], cells[0]);
            // Without stored labels, it takes three decisions to show a new name.
            let rows = [0, 1, 2].map(|number| {
                let cells = corrected.replace("price=12", &format!("price=1{number}"));
                project.row(&format!("data/ant/{number}.jpg"), &cells)
            });
            project.finish_round(&header, &rows.concat());
            project.store_labels(has_labels);
            project.write_list(columns[1], cells[1]);
            let (resolved, manifest) = project
                .resolve(&header, &[project.row("inbox/0.jpg", added)])
                .unwrap();
            assert_eq!(resolved.warnings, []);
            for path in ["data/ant/2.jpg", "inbox/0.jpg"] {
                assert_eq!(project.state(&manifest, path), format!("{expected} Train"));
            }
        }
    }
}

#[test]
fn the_decisions_for_a_divided_class_are_unused_until_an_edited_file_restores_them() {
    for has_labels in [true, false] {
        let mut project = Project::new();
        let first = first_round(&project);
        project.finish_round(HEADER, &first);
        project.store_labels(has_labels);
        project.rename("data/ant", "data/red");
        fs::create_dir(project.path("data/black")).unwrap();
        for name in ["1.jpg", "3.jpg"] {
            project.rename(&format!("data/red/{name}"), &format!("data/black/{name}"));
        }
        let second = project.row("inbox/1.jpg", "labelled,bee,");
        let (resolved, manifest) = project
            .resolve(HEADER, std::slice::from_ref(&second))
            .unwrap();
        assert_eq!(project.state(&manifest, "inbox/0.jpg"), "absent");
        let warning = resolved.warnings[0].to_string();
        for part in [
            "`ant` of unlabelled/0.jpg",
            "replace it in the earlier files",
            "ant/2.jpg is now `red`",
        ] {
            assert!(warning.contains(part), "{warning}");
        }

        let (resolved, manifest) = project
            .resolve(HEADER, &[first.replace(",ant,", ",red,"), second])
            .unwrap();
        assert_eq!(resolved.warnings, []);
        let states = ["data/ant/2.jpg", "data/bee/2.jpg", "inbox/0.jpg"]
            .map(|path| project.state(&manifest, path));
        assert_eq!(states, ["bee Train", "red Train", "red Train"]);
    }
}

#[test]
fn decisions_do_not_pass_from_a_deleted_class_to_an_added_one() {
    for has_labels in [true, false] {
        let mut project = Project::listed(Objective::SingleLabel, "label", |at| {
            ["cat", "dog"][at / 4].to_owned()
        });
        project.finish_round(HEADER, &project.row("inbox/0.jpg", "labelled,cat,"));
        project.store_labels(has_labels);
        for number in 0..4 {
            fs::write(
                project.path(&format!("data/ant/{number}.jpg")),
                format!("fox {number}"),
            )
            .unwrap();
        }
        project.write_list("label", |at| ["fox", "dog"][at / 4].to_owned());
        let (resolved, manifest) = project
            .resolve(HEADER, &[project.row("inbox/1.jpg", "labelled,dog,")])
            .unwrap();
        assert_eq!(project.state(&manifest, "inbox/0.jpg"), "absent");
        assert!(
            resolved.warnings[0]
                .cause
                .contains("`cat` of unlabelled/0.jpg")
        );
    }
}

#[test]
fn stored_labels_show_classes_that_a_list_merges_or_renames_all_at_once() {
    for renamed in [
        ["felis", "canis", "fox"],
        ["dog", "dog", "fox"],
        ["pet", "pet", "fox"],
    ] {
        let classes = |names: [&'static str; 3]| move |at: usize| names[at % 3].to_owned();
        let mut project = Project::listed(
            Objective::SingleLabel,
            "label",
            classes(["cat", "dog", "fox"]),
        );
        project.finish_round(HEADER, &project.row("inbox/0.jpg", "labelled,cat,"));
        project.write_list("label", classes(renamed));
        let rows = project.row("inbox/1.jpg", "labelled,dog,");
        let (resolved, manifest) = project.resolve(HEADER, &[rows]).unwrap();
        assert_eq!(resolved.warnings, []);
        let states = ["inbox/0.jpg", "inbox/1.jpg"].map(|path| project.state(&manifest, path));
        assert_eq!(states, [0, 1].map(|at| format!("{} Train", renamed[at])));
    }
}

#[test]
fn a_folder_with_the_name_of_a_class_does_not_overrule_a_list() {
    for has_labels in [true, false] {
        // The class `ant` has the images of the folder `bee`.
        let classes =
            |names: [&'static str; 2]| move |at: usize| names[usize::from(at < 4)].to_owned();
        let mut project = Project::listed(Objective::SingleLabel, "label", classes(["ant", "fly"]));
        project.finish_round(HEADER, &project.row("inbox/0.jpg", "labelled,ant,"));
        project.store_labels(has_labels);
        project.write_list("label", classes(["emmet", "gnat"]));
        let rows = project.row("inbox/1.jpg", "labelled,gnat,");
        let (_, manifest) = project.resolve(HEADER, &[rows]).unwrap();
        let expected = if has_labels { "emmet Train" } else { "absent" };
        assert_eq!(project.state(&manifest, "inbox/0.jpg"), expected);
    }
}

#[test]
fn folders_that_a_decision_contradicts_are_no_classes() {
    let classes = |names: [&'static str; 2]| move |at: usize| names[at / 4].to_owned();
    let mut project = Project::listed(Objective::SingleLabel, "label", classes(["bee", "ant"]));
    let rows = project.row("inbox/0.jpg", "labelled,ant,")
        + &project.row("data/ant/2.jpg", "confirmed,bee,bee");
    project.finish_round(HEADER, &rows);
    project.store_labels(false);
    project.write_list("label", classes(["drone", "emmet"]));
    let rows = project.row("inbox/1.jpg", "labelled,drone,");
    let (_, manifest) = project.resolve(HEADER, &[rows]).unwrap();
    assert_eq!(project.state(&manifest, "inbox/0.jpg"), "absent");
}

#[test]
fn decisions_do_not_pass_from_a_dropped_label_to_an_unrelated_one() {
    let header = HEADER.replace("class", "labels");
    // The new label is on the only image that had the old one, or on all of its images and on several others.
    for (wet, outdoor) in [(2..3, 2..3), (0..4, 0..7)] {
        for has_labels in [true, false] {
            let marks = |name: &'static str, images: &Range<usize>| {
                let images = images.clone();
                move |at: usize| {
                    let animal = ["cat", "dog"][at / 4];
                    if images.contains(&at) {
                        format!("{animal}|{name}")
                    } else {
                        animal.to_owned()
                    }
                }
            };
            let mut project = Project::listed(Objective::MultiLabel, "labels", marks("wet", &wet));
            let rows = project.row("data/ant/2.jpg", "confirmed,cat|wet,cat|wet")
                + &project.row("inbox/0.jpg", "labelled,wet,");
            project.finish_round(&header, &rows);
            project.store_labels(has_labels);
            project.write_list("labels", marks("outdoor", &outdoor));
            let rows = project.row("inbox/1.jpg", "labelled,cat,");
            let (resolved, manifest) = project.resolve(&header, &[rows]).unwrap();
            assert_eq!(project.state(&manifest, "inbox/0.jpg"), " Train");
            let notes = resolved.notes.concat();
            assert!(!notes.contains("is now"), "{notes}");
        }
    }
}

#[test]
fn decisions_follow_a_renamed_class_that_has_also_lost_an_image() {
    let before = |at: usize| ["cat", "dog"][at / 6].to_owned();
    let mut project = Project::listed(Objective::SingleLabel, "label", before);
    project.finish_round(HEADER, &project.row("inbox/0.jpg", "labelled,cat,"));
    project.write_list("label", |at| ["felis", "dog"][at / 5].to_owned());
    let rows = project.row("inbox/1.jpg", "labelled,dog,");
    let (_, manifest) = project.resolve(HEADER, &[rows]).unwrap();
    assert_eq!(project.state(&manifest, "inbox/0.jpg"), "felis Train");
}
