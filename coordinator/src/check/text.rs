//! Formats the result of `coordinator check` for a terminal: what a run would use, and the non-default
//! settings. Only the JSON output has every setting, class and timeout.

use std::fmt::Write;

use coordinator::app::weight_check::Weights;
use coordinator_config::Setting;
use coordinator_core::words::count;
use dataset::manifest::ListReading;
use input::text::{excerpt, printable};
use report::scores::format_number;
use report::words;
use scoring::{Objective, moments};

use super::Report;
use super::data::{Class, Data, Found};
use super::room::Resources;
use super::time::Epoch;
use crate::output::{line, table};
use crate::survey;

/// The number of files or classes that a list shows before it is cut off.
const NAMED: usize = 10;

pub(super) fn of(report: &Report, objective: Objective) -> String {
    let mut text = String::new();
    for note in &report.notes {
        line(&mut text, "note", note);
    }
    let mut blocks = vec![text, data(&report.data), weights(&report.weights)];
    blocks.extend([room(&report.room), epoch(&report.epoch)]);
    blocks.extend(report.images.as_ref().map(survey::text::of));
    blocks.push(settings(&report.settings));
    blocks.retain(|block| !block.is_empty());
    let text = blocks.join("\n");
    let [_, outputs] = objective.output_nouns();
    let spared = match report.images {
        None => "trained or written",
        Some(_) => "trained",
    };
    format!("{text}\nnothing was {spared}; --json prints all settings, {outputs} and timeouts\n")
}

fn or_unknown(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "not known".to_owned(), words::bytes)
}

fn data(data: &Data) -> String {
    let mut text = format!("data {}\n", printable(&data.source));
    if let Some(absent) = &data.absent {
        line(&mut text, "not checked", absent);
    }
    if let Some(found) = &data.found {
        reading(&mut text, found);
        images(&mut text, found);
    }
    text
}

/// Appends how the data was read: its layout, the columns of each list, and the groups.
fn reading(text: &mut String, found: &Found) {
    line(text, "layout", found.reading.layout);
    for list in &found.reading.lists {
        let header = if list.has_header { "" } else { ", no header" };
        let rows = count(list.rows, "row");
        line(text, "list", format!("{}: {rows}{header}", list.file));
        line(text, "columns", columns(list, found.objective));
    }
    if let Some(from) = &found.reading.groups_from {
        line(text, "groups", format!("{}, by {from}", found.groups));
    }
}

fn columns(list: &ListReading, objective: Objective) -> String {
    let ([_, outputs], all) = (objective.output_nouns(), list.label_columns.join(", "));
    let labels = match list.label_columns.len() {
        0 => "labels: the folder names".to_owned(),
        _ if !objective.has_classes() => format!("{outputs}: {}", excerpt(&all)),
        1 => format!("labels: {all}"),
        _ => format!("one-hot labels: {}", excerpt(&all)),
    };
    let split = list.split_column.as_ref();
    let split = split.map_or_else(String::new, |name| format!("; split: {name}"));
    format!("paths: {}; {labels}{split}", list.path_column)
}

fn images(text: &mut String, found: &Found) {
    let [noun, nouns] = found.objective.output_nouns();
    line(text, nouns, found.classes.len());
    let (bytes, files) = (words::bytes(found.bytes), count(found.files, "file"));
    let files = format!("{bytes} in {files}, of which only the first bytes were read");
    line(text, "images", files);
    let split = &found.split;
    line(text, "training", split.train.len());
    line(text, "validation", split.validation.len());
    match split.test.len() {
        0 => line(text, "test", "none"),
        images => line(text, "test", images),
    }
    line(text, "split", &found.method);
    if found.objective == Objective::Regression {
        ranges(text, found);
    } else if let Some(smallest) = found.classes.iter().min_by_key(|class| class.files()) {
        let images = count(smallest.files(), "image");
        let Class { name, train, .. } = smallest;
        let smallest = format!("{name}: {images}, {train} to train on");
        match found.objective.has_classes() {
            true => line(text, "smallest class", smallest),
            false => line(text, "rarest label", smallest),
        }
    }
    for class in found.untrained.iter().take(NAMED) {
        let warning = format!("no training images for class {class}");
        line(text, "warning", warning);
    }
    for bad in found.skipped.iter().take(NAMED) {
        line(text, "skipped", format!("{}: {}", bad.path, bad.reason));
    }
    if found.skipped.len() > NAMED {
        let more = count(found.skipped.len() - NAMED, "more file");
        line(text, "skipped", more);
    }
    for note in &found.notes {
        line(text, "note", note);
    }
    let classes: Vec<Vec<String>> = found.classes.iter().take(NAMED).map(row).collect();
    let header = [noun, "training", "validation", "test"].map(str::to_owned);
    let rows = [vec![header.to_vec()], classes].concat();
    for row in table(&rows, 1).lines() {
        let _ = writeln!(text, "    {row}");
    }
    if found.classes.len() > NAMED {
        let _ = writeln!(text, "    and {} more", found.classes.len() - NAMED);
    }
}

/// Appends the range and the moments of each numeric target, which show a misread separator or a code such as -1.
fn ranges(text: &mut String, found: &Found) {
    let rows = found.manifest.files.iter().map(|file| &file.targets);
    let names = &found.manifest.classes;
    let targets = names.iter().zip(moments(rows.clone(), names.len()));
    for ((name, stats), at) in targets.zip(0..).take(NAMED) {
        let values = rows.clone().map(|row| row.get(at));
        let [low, high] = [f32::min, f32::max].map(|pick| values.clone().fold(f32::NAN, pick));
        let [mean, std] = [stats.mean, stats.std].map(format_number);
        let values = format!("{name}: {low} to {high}, mean {mean}, standard deviation {std}");
        line(text, "values", values);
    }
}

fn row(class: &Class) -> Vec<String> {
    let counts = [class.train, class.validation, class.test].map(|count| count.to_string());
    [vec![printable(&class.name)], counts.to_vec()].concat()
}

fn weights(weights: &Weights) -> String {
    let Some(file) = &weights.file else {
        return "weights random\n".to_owned();
    };
    let mut text = format!("weights {}\n", printable(file));
    let format = match weights.bytes {
        0 => weights.format.to_owned(),
        bytes => format!("{}, {}", weights.format, words::bytes(bytes)),
    };
    line(&mut text, "format", &format);
    line(&mut text, "checked", weights.checked);
    for note in &weights.notes {
        line(&mut text, "note", note);
    }
    text
}

fn room(room: &Resources) -> String {
    let mut text = "memory and disk\n".to_owned();
    let sides: Vec<_> = room.images_at.iter().map(u32::to_string).collect();
    let [images, limit, disk, free] =
        [room.images, room.images_limit, room.disk, room.disk_free].map(or_unknown);
    let (place, sides) = (&room.images_in, sides.join(" and "));
    let mut images = format!("{images} in {place}, at {sides} pixels");
    if room.images_limit.is_some() && room.images > room.images_limit {
        images += &format!("; {limit} fit the cache, and the rest are decoded in each epoch");
    }
    line(&mut text, "decoded images", images);
    let disk = format!("{disk} at most in {}, {free} free", room.folder);
    line(&mut text, "disk", disk);
    text
}

fn epoch(epoch: &Epoch) -> String {
    let mut text = "time per epoch\n".to_owned();
    let (estimate, how) = match epoch.seconds {
        Some(seconds) => (format!("{seconds:.1} s"), "based on"),
        None => ("not known".to_owned(), "because"),
    };
    line(&mut text, "estimate", &estimate);
    line(&mut text, how, &epoch.how);
    text
}

/// Formats the settings that do not come from the defaults, with the source of each.
fn settings(settings: &[Setting]) -> String {
    let given = settings.iter().filter(|one| one.from != "default");
    // The value comes last, because it may be long.
    let row = |one: &Setting| [&one.key, &one.from, &one.value].map(|cell| printable(cell));
    let rows: Vec<_> = given.map(|one| row(one).to_vec()).collect();
    if rows.is_empty() {
        return String::new();
    }
    let mut text = "settings that differ from the defaults, and where they were given\n".to_owned();
    text.extend(table(&rows, 3).lines().map(|row| format!("  {row}\n")));
    text
}

#[cfg(test)]
mod tests {
    use super::super::data::tests::{folder, found};
    use super::*;

    #[test]
    fn data_is_counted_by_set_and_class() {
        let root = folder(8, 4);
        for number in 0..11 {
            std::fs::write(root.path().join(format!("ant/e{number:02}.jpg")), "").unwrap();
        }
        std::fs::create_dir(root.path().join("@eaDir")).unwrap();
        std::fs::rename(root.path().join("ant"), root.path().join("ant\u{1b}")).unwrap();
        let mut found = found(root.path(), "").unwrap();
        let mut text = String::new();
        images(&mut text, &found);
        for line in [
            "  classes          2\n  images           1 kB in 23 files, of which only the first bytes were read\n",
            "  training         10\n  validation       2\n  test             none\n",
            "  smallest class   bee: 4 images, 3 to train on\n",
            "/e09.jpg: is empty\n  skipped          1 more file\n",
            "  note             skipped system folders: @eaDir\n",
            "    bee               3           1     0\n",
        ] {
            assert!(text.contains(line), "{line:?} is not in\n{text}");
        }
        assert!(!text.contains('\u{1b}'), "{text:?}");
        let class = |number| Class {
            name: format!("class {number}"),
            train: 1,
            validation: 1,
            test: 0,
        };
        found.classes = (0..102).map(class).collect();
        images(&mut text, &found);
        assert!(text.ends_with("    and 92 more\n"), "{text}");
    }

    #[test]
    fn labels_and_targets_are_counted_without_talk_of_classes() {
        let root = folder(30, 0);
        let rows =
            String::from_iter((0..30).map(|at| format!("ant/{at:02}.jpg,{at},{}\n", at / 20)));
        let list = root.path().join("l.csv");
        std::fs::write(&list, format!("path,age,ill\n{rows}")).unwrap();
        let ages = "age: 0 to 29, mean 14.50, standard deviation 8.655";
        let ill = "rarest label     ill: 10 images, 8 to train on";
        for (task, column, expected) in [("regression", "age", ages), ("multi-label", "ill", ill)] {
            let settings = format!("task = '{task}'\nlabel-column = '{column}'");
            let mut text = String::new();
            images(&mut text, &found(&list, &settings).unwrap());
            assert!(text.contains(expected) && !text.contains("class"), "{text}");
        }
    }

    #[test]
    fn settings_that_were_given_are_told_and_defaults_are_not() {
        let setting = |key: &str, value: &str, from: &str| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
            from: from.to_owned(),
        };
        let rows = [
            setting("workers", "2", "flag"),
            setting("seed", "42", "default"),
        ];
        let text = settings(&rows);
        assert!(text.ends_with("given\n  workers  flag  2\n"), "{text}");
        assert_eq!(settings(&rows[1..]), "");
    }
}
