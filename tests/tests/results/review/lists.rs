//! Tests that corrected labels reach an exported list, and the next run.

use super::*;

/// Returns each cell of a `list` with its path and its heading, whatever the order of the rows and the columns.
fn cells(list: &str) -> Vec<String> {
    let list = list.replace("=1,2", "=1;2");
    let rows: Vec<Vec<&str>> = list.lines().map(|line| line.split(',').collect()).collect();
    let cells = rows[1..].iter().flat_map(|row| {
        let cells = rows[0].iter().zip(row);
        cells.map(|(heading, cell)| format!("{} {heading} {cell}", row[0]))
    });
    sorted(cells.collect())
}

/// Exports the labels of `run`, and has the printed command train on them. Returns the list.
fn assert_list_is_the_same_data(project: &Project, run: &Ended) -> String {
    let file = project.path("exported.csv");
    let [said, _] = run.ask("export", &[&flag("output", &file), "--force"], 0);
    let (_, flags) = said.split_once("  coordinator train ").unwrap();
    let again = project.train(flags.trim());
    for set in ["train", "validation", "test"] {
        assert_eq!(again.images(set).len(), run.images(set).len(), "{set}");
    }
    let list = read(&file);
    again.ask("export", &["--format=csv"], 0);
    assert_eq!(cells(&again.text("labels.csv")), cells(&list));
    list
}

#[test]
fn the_corrected_data_of_every_task_is_exported_as_a_list_that_reads_back() {
    let project = Project::new();
    let cases = [
        (
            CLASSES,
            "class",
            "new,\"=1,2\"",
            "path,label,split",
            ",\"'=1,2\",train",
        ),
        (
            "--task=multi-label --data=labels.csv --label-column=red,green",
            "labels",
            "new,red|+ve",
            "path,green,red,\"\t+ve\",split",
            ",0,1,1,train",
        ),
        (
            &format!(
                "--task=regression --data={} --label-column=mass,offset",
                LISTS[1].1
            ),
            "value:mass",
            "labelled,1500",
            "path,mass,offset,split",
            ",1500,,train",
        ),
    ];
    for (flags, heading, cells, header, row) in cases {
        let first = project.train(flags);
        let (_, page) = project.review(Some(&first), "--unlabelled=inbox --count=5");
        let [added, corrected] = [&page["unlabelled"][0], &page["suspects"][0]];
        project.save(
            "a.csv",
            &page,
            heading,
            &[(added, cells), (corrected, cells)],
        );
        let second = project
            .start_again(&first, &["--corrections=a.csv"])
            .finish();
        let list = assert_list_is_the_same_data(&project, &second);
        assert_eq!(list.lines().next(), Some(header));
        // The next run inherits the task and the corrections.
        let continued = flag("pretrained", second.path());
        let third =
            Run::start_in(&project.0, &[&continued, "--workers=1", "--device=cpu"]).finish();
        third.ask(
            "export",
            &[&flag("output", project.path("third.csv")), "--force"],
            0,
        );
        for list in [list, read(project.path("third.csv"))] {
            for item in [added, corrected] {
                assert_contains(&list, &[&format!("/{}{row}\n", text(&item["image"]))]);
            }
        }
    }
}
