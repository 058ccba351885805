//! Data sets with one list for each label and split, as in Pascal VOC. `train.txt` names the images, and `cat_train.txt`
//! says of each whether it shows a cat.

use std::collections::HashMap;
use std::path::Path;

use input::file_name::{to_path, to_text};
use input::text::excerpt;
use protocol::Objective;
use settings::layout::ClassesFrom;

use crate::manifest::error::{Result, flawed};
use crate::manifest::names::{is_trainval, stem};
use crate::manifest::table::Table;
use crate::manifest::tree::Tree;
use crate::manifest::{Layout, Part};

/// The cell of a label that is not known.
const UNKNOWN: &str = "NA";

/// Returns the label of the list `name`, if it is named like one that belongs to the list `of` a split.
pub(super) fn label<'a>(name: &'a str, of: &str) -> Option<&'a str> {
    let label = name.strip_suffix(of)?.strip_suffix('_')?;
    (of.ends_with(".txt") && (Part::named(stem(of)).is_some() || is_trainval(of))).then_some(label)
}

/// Adds a column for each label's list to the `table` of `list`, if that has only the images. They become the label
/// columns of a `layout` that names none.
pub(super) fn join(tree: &Tree, list: &Path, table: &mut Table, layout: &mut Layout) -> Result<()> {
    if table.names.len() != 1
        || layout
            .classes_from
            .is_some_and(|from| from != ClassesFrom::List)
    {
        return Ok(());
    }
    let (own, folder) = (
        to_text(list.file_name().unwrap_or_default()),
        list.with_file_name("."),
    );
    let mut columns = Vec::new();
    for (name, _) in tree.all_entries(&folder).unwrap_or_default() {
        let read =
            |label: &str| Some((label.to_owned(), marks(tree, &folder.join(to_path(&name)))?));
        columns.extend(label(&name, &own).and_then(read));
    }
    let [(first, _), _, ..] = &columns[..] else {
        return Ok(());
    };
    if layout.objective() != Objective::MultiLabel && layout.label_column.is_none() {
        let what = format!(
            "each label has a list of its own, such as {}_{own}, so an image may have several: give --task multi-label",
            excerpt(first)
        );
        return Err(flawed(list, (0, what)));
    }
    (table.names, table.has_header) = (vec!["path".to_owned()], true);
    let (labels, marks): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    table.names.extend(labels);
    let records = table.records.iter().map(|record| {
        let id = record.cell(0);
        let cells = marks
            .iter()
            .map(move |marks| *marks.get(id).unwrap_or(&UNKNOWN));
        (record.line, [id].into_iter().chain(cells))
    });
    table.records = records.collect();
    layout
        .label_column
        .get_or_insert_with(|| table.names[1..].join(","));
    Ok(())
}

/// Returns the cell of each image in a list with lines such as `000005 -1`, or `None` for any other file. A 0 marks an
/// object that is too difficult to count.
fn marks(tree: &Tree, list: &Path) -> Option<HashMap<String, &'static str>> {
    let text = String::from_utf8(tree.read(list).ok()?).ok()?;
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let mark = |line: &str| {
        let cell = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [id, "1"] => (id, "1"),
            [id, "-1"] => (id, "0"),
            [id, "0"] => (id, UNKNOWN),
            _ => return None,
        };
        Some((cell.0.to_owned(), cell.1))
    };
    let marks: HashMap<_, _> = lines.map(mark).collect::<Option<_>>()?;
    // In a list of only 0 and 1, the 0 denies the label.
    let has = |wanted: &str| marks.values().any(|cell| *cell == wanted);
    (has("0") || !has(UNKNOWN) || !has("1")).then_some(marks)
}
