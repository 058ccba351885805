//! Formats the result of `coordinator check` for a terminal: what a run would use, and the non-default
//! settings. Only the JSON output has every setting, class and timeout.

use std::fmt::Write;

use coordinator_config::Setting;
use coordinator_core::words::count;
use coordinator_job::output::{line, table};
use coordinator_job::weights::weight_check::Weights;
use dataset::manifest::{Cells, ListReading};
use input::text::{excerpt, printable};
use report::scores::format_number;
use report::words;
use scoring::Objective;

use super::Report;
use super::data::{Class, Data, Found, Values};
use super::forecast::{Download, JobTime};
use super::room::Resources;
use super::time::Epoch;
use crate::survey;

/// The number of files or classes that a list shows before it is cut off.
const NAMED: usize = 10;
/// Each label has counts of its own to be checked, so their table is longer.
const NAMED_LABELS: usize = 40;

pub(super) fn of(report: &Report, objective: Objective) -> String {
    let mut text = String::new();
    for note in &report.notes {
        line(&mut text, "note", note);
    }
    let mut blocks = vec![text, data(&report.data), weights(&report.weights)];
    blocks.extend([downloads(&report.downloads), room(&report.room)]);
    blocks.push(
        report
            .job
            .as_ref()
            .map_or_else(|| epoch(&report.epoch), job),
    );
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
        line(text, "columns", columns(list, found));
    }
    if let Some(from) = &found.reading.groups_from {
        line(text, "groups", format!("{}, by {from}", found.groups));
    }
}

fn columns(list: &ListReading, found: &Found) -> String {
    let ([_, outputs], all) = (
        found.objective.output_nouns(),
        list.label_columns.join(", "),
    );
    let labels = match list.label_columns.len() {
        0 => "labels: the folder names".to_owned(),
        _ if found.manifest.class_names().is_empty() => format!("{outputs}: {}", excerpt(&all)),
        1 => format!("labels: {all}"),
        _ => format!("one-hot labels: {}", excerpt(&all)),
    };
    let split = list.split_column.as_ref();
    let split = split.map_or_else(String::new, |name| format!("; split: {name}"));
    let folds = list.fold_column.as_ref();
    let folds = folds.map_or_else(String::new, |name| format!("; folds: {name}"));
    format!("paths: {}; {labels}{split}{folds}", list.path_column)
}

fn images(text: &mut String, found: &Found) {
    let [noun, nouns] = found.objective.output_nouns();
    line(text, nouns, found.classes.len());
    let (bytes, files) = (words::bytes(found.bytes), count(found.files, "file"));
    let files = format!("{bytes} in {files}, of which only the first bytes were read");
    line(text, "images", files);
    let split = &found.sets;
    line(text, "training", split.train.len());
    line(text, "validation", split.validation.len());
    match split.test.len() {
        0 => line(text, "test", "none"),
        images => line(text, "test", images),
    }
    line(text, "split", &found.method);
    outputs(text, &found.classes);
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
    // The table has the counts of the cells.
    for note in found
        .notes
        .iter()
        .filter(|note| !note.starts_with(Cells::NOTE))
    {
        line(text, "note", note);
    }
    let mut header = vec![noun, "training", "validation", "test"];
    let mut shown = NAMED;
    if found.classes.iter().any(|class| class.cells.is_some()) {
        header.extend(["positive", "negative", "unknown"]);
        shown = NAMED_LABELS;
    }
    let mut rows = vec![Vec::from_iter(header.into_iter().map(str::to_owned))];
    rows.extend(found.classes.iter().take(shown).map(row));
    for row in table(&rows, 1).lines() {
        let _ = writeln!(text, "    {row}");
    }
    if found.classes.len() > shown {
        let _ = writeln!(text, "    and {} more", found.classes.len() - shown);
    }
}

/// Appends the values of each numeric target, or else the class or label with the fewest images.
fn outputs(text: &mut String, classes: &[Class]) {
    for class in classes.iter().take(NAMED) {
        if let Some(Values {
            min,
            max,
            mean,
            std,
            unknown,
        }) = class.values
        {
            let (name, [mean, std]) = (&class.name, [mean, std].map(format_number));
            let values = format!(
                "{name}: {min} to {max}, mean {mean}, standard deviation {std}, {unknown} unknown"
            );
            line(text, "values", values);
        }
    }
    let counted = classes.iter().filter(|class| class.values.is_none());
    if let Some(smallest) = counted.min_by_key(|class| class.files()) {
        let Class {
            name, train, cells, ..
        } = smallest;
        let title = cells.map_or("smallest class", |_| "rarest label");
        let images = count(smallest.files(), "image");
        line(
            text,
            title,
            format!("{name}: {images}, {train} to train on"),
        );
    }
}

fn row(class: &Class) -> Vec<String> {
    let mut counts = vec![class.train, class.validation, class.test];
    if let Some(cells) = class.cells {
        counts.extend([cells.positive, cells.negative, cells.unknown]);
    }
    let counts = counts.iter().map(ToString::to_string);
    [printable(&class.name)].into_iter().chain(counts).collect()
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

fn downloads(downloads: &[Download]) -> String {
    if downloads.is_empty() {
        return String::new();
    }
    let mut text = "downloads, once for all runs\n".to_owned();
    for download in downloads {
        line(
            &mut text,
            "weights",
            format!("{}: {}", download.model, or_unknown(download.bytes)),
        );
    }
    if downloads.len() > 1 {
        let total = downloads.iter().map(|download| download.bytes).sum();
        line(&mut text, "total", or_unknown(total));
    }
    text
}

fn room(room: &Resources) -> String {
    let mut text = "memory and disk\n".to_owned();
    let sides: Vec<_> = room.images_at.iter().map(ToString::to_string).collect();
    let [images, limit, disk, free] =
        [room.images, room.images_limit, room.disk, room.disk_free].map(or_unknown);
    let (place, sides) = (&room.images_in, sides.join(" and "));
    let mut images = format!("{images} in {place}, at {sides} pixels");
    if room.images_limit.is_some() && room.images > room.images_limit {
        images += &format!("; {limit} fit the cache, and the rest are decoded in each epoch");
    }
    line(&mut text, "decoded images", images);
    if room.head_fit.is_some() {
        let [fit, free] = [room.head_fit, room.memory_free].map(or_unknown);
        line(
            &mut text,
            "multilayer head",
            format!("about {fit} in each worker, {free} free on this machine"),
        );
    }
    let disk = format!("{disk} at most in {}, {free} free", room.folder);
    line(&mut text, "disk", disk);
    text
}

fn job(job: &JobTime) -> String {
    let mut text = "time of the job, without downloads\n".to_owned();
    let Some(seconds) = job.seconds else {
        line(&mut text, "estimate", "not known");
        line(&mut text, "because", &job.how);
        return text;
    };
    let minutes = (seconds / 60.0).round().max(1.0);
    let time = if minutes < 120.0 {
        format!("{minutes} min")
    } else {
        format!("{} h", (minutes / 60.0).round())
    };
    let estimate =
        format!("roughly {time}; the trials decide what trains, which can halve or double it");
    line(&mut text, "estimate", estimate);
    line(&mut text, "based on", &job.how);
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
    use super::*;
    use crate::commands::check::data::tests::{folder, found};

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
            ..Class::default()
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
    fn the_cells_of_each_label_are_counted() {
        let root = folder(30, 0);
        let cells = ["1,1", "0,", "0,0"].repeat(10).into_iter().enumerate();
        let rows = String::from_iter(cells.map(|(at, cells)| format!("ant/{at:02}.jpg,{cells}\n")));
        let list = root.path().join("l.csv");
        std::fs::write(&list, format!("path,a,b\n{rows}")).unwrap();
        let (found, mut text) = (found(&list, "task = 'multi-label'").unwrap(), String::new());
        images(&mut text, &found);
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        let table = "test positive negative unknown a 8 2 0 10 20 0 b 8 2 0 10 10 10";
        assert!(words.ends_with(table), "{text}");
        assert!(text.contains("unknown in 10 of the 60 cells"), "{text}");
        let label = serde_json::to_value(&found.classes[1]).unwrap();
        assert_eq!([&label["train"], &label["unknown"]], [8, 10]);
    }

    #[test]
    fn downloads_are_summed_and_a_time_is_labelled_as_rough() {
        let of = |model, bytes| Download { model, bytes };
        let text = downloads(&[of("a", Some(2_000_000)), of("b", Some(500_000))]);
        assert!(
            text.ends_with("b: 500 kB\n  total            2.5 MB\n"),
            "{text}"
        );
        let text = downloads(&[of("a", Some(2_000_000)), of("b", None)]);
        assert!(text.ends_with("total            not known\n"), "{text}");
        for (seconds, said) in [
            (Some(20.0), "roughly 1 min;"),
            (Some(250.0), "roughly 4 min;"),
            (Some(11_000.0), "roughly 3 h;"),
            (None, "not known\n  because          why"),
        ] {
            let how = "why".to_owned();
            let text = job(&JobTime { seconds, how });
            assert!(text.contains(said), "{text}");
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
