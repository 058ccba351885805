//! Reads the tables of a set of shards as one, by the rules for the columns of a list.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use input::text::{excerpt, printable, quoted};
use settings::layout::Layout;

use super::{Found, Used, refused};
use crate::extension::is_image;
use crate::manifest::error::{Result, flawed};
use crate::manifest::notes::Notes;
use crate::manifest::table::columns::{Columns, drop_split_hint, part};
use crate::manifest::table::records::Records;
use crate::manifest::table::rows::{self, Name, Row};
use crate::manifest::table::{Labels, Table, folders, labels};
use crate::manifest::{ListingRequest, Part};

/// Adds the rows of the shards that `data` names.
pub(super) fn add(
    found: &mut Found,
    request: &ListingRequest,
    data: &Path,
    mut used: Vec<Used>,
) -> Result<()> {
    let Some(first) = used.first() else {
        return Ok(());
    };
    let images = first.shard.images;
    let is_validation = used.iter().all(|shard| shard.part == Part::Validation);
    let counts: Vec<usize> = used
        .iter()
        .map(|shard| shard.shard.table.records.len())
        .collect();
    let table = joined(&mut used);
    let layout = layout(request, &table, is_validation, &mut found.notes);
    let mut columns = Columns::of(&table, images, &layout, request);
    let is_alone = used.len() == 1 && request.reads_containers_alike();
    let is_divided = used.iter().any(|shard| shard.part != Part::Any);
    let mut notes = columns.notes(&table, &layout, request);
    if is_divided {
        notes.remarks_mut().for_each(drop_split_hint);
    }
    found.notes.extend(notes);
    let named = used.iter().zip(&counts);
    let named = named.flat_map(|(shard, count)| std::iter::repeat_n(shard.part, *count));
    found.notes.extend(check_split(&table, &mut columns, named));
    let reading = columns.reading(&table, data, table.records.len());
    let mut format = rows::Format::of(&table, &columns, &layout);
    found.notes.extend(format.note());
    let start = found.rows.len();
    let mut records = table.records.iter();
    for (used, count) in used.into_iter().zip(counts) {
        let row = |record| rows::of(&table, &columns, &mut format, record);
        let rows: Result<_, _> = records.by_ref().take(count).map(row).collect();
        let rows = rows.map_err(|flaw| flawed(&used.file, flaw))?;
        let column = match columns.labels {
            Labels::Column(at) => table.names[at].as_str(),
            _ => "",
        };
        add_shard(found, used, column, rows)?;
    }
    let rows = &mut found.rows[start..];
    // Shards without any labels are skipped, or else refused in words that fit their format.
    let flaw = labels::flaw(&columns, &reading, rows, request.purpose);
    if let Some(what) = flaw.filter(|_| !matches!(columns.labels, Labels::Missing(_))) {
        return Err(flawed(data, (0, what)));
    }
    found.readings.push(reading);
    let is_open = is_alone && !is_divided && columns.split.is_none();
    if is_open && folders::split(rows) {
        found
            .notes
            .push("the folders of the images define the split".to_owned());
    }
    (request.task().clean_shards)(rows, &found.numbers, request);
    Ok(())
}

/// Returns the settings that apply to the table.
fn layout(
    request: &ListingRequest,
    table: &Table,
    is_validation: bool,
    notes: &mut Notes,
) -> Layout {
    let mut layout = match request.reads_containers_alike() {
        true => request.source.layout.clone(),
        false => Layout::default(),
    };
    if layout.classes_from.take().is_some() {
        notes.push(
            "--classes-from is not used, because the shards have no class folders".to_owned(),
        );
    }
    // Only the training set is split, so no other needs groups.
    let may_lack = is_validation && !layout.ignores_groups();
    (layout.group_column).take_if(|name| may_lack && table.find(name.trim()).is_none());
    layout
}

/// Clears the negative labels with which Hugging Face marks images without one, unless they are the `names` of
/// classes. -1 and 1 alone are two classes.
pub(in crate::manifest) fn clear_negative(
    rows: &mut [Row],
    names: &HashMap<String, i64>,
    request: &ListingRequest,
) {
    let labels: HashSet<&str> = rows.iter().map(|row| row.label.as_str()).collect();
    if request.reads_containers_alike() && labels == HashSet::from(["-1", "1"]) {
        return;
    }
    let none = Name::default();
    for row in rows {
        if row.label.parse().is_ok_and(|number: i64| number < 0) && !names.contains_key(&*row.label)
        {
            row.label = none.clone();
        }
    }
}

/// Adds the `rows` of one shard, whose labels come from `column`.
fn add_shard(found: &mut Found, used: Used, column: &str, rows: Vec<Row>) -> Result<()> {
    let Used { prefix, shard, .. } = used;
    if let Some(names) = shard.classes.get(column) {
        for (name, number) in names.iter().zip(0..) {
            found.numbers.entry(name.clone()).or_insert(number);
        }
        let is_unnamed = |row: &&Row| {
            row.label.parse::<u64>().is_ok() && !found.numbers.contains_key(&*row.label)
        };
        if let Some(row) = rows.iter().find(is_unnamed) {
            let (label, count) = (&row.label, names.len());
            let what = format!("has the label {label}, but names only {count} classes");
            return Err(refused(&used.file, what));
        }
    }
    let images = shard
        .listing
        .entries
        .iter()
        .filter(|entry| is_image(&entry.name));
    if rows.iter().any(Row::is_labelled) && images.clone().all(|entry| entry.size == 0) {
        let what = "holds the paths of its images, but not their bytes: name the folder of the images instead";
        return Err(refused(&used.file, what.to_owned()));
    }
    let (archive, length) = (found.archives.len() as u32, prefix.len() as u32);
    for (row, entry) in rows.into_iter().zip(images) {
        found.rows.push(Row {
            line: found.extents.len() as u32,
            path: [prefix.as_str(), &entry.name].concat(),
            part: match row.part {
                Part::Any => used.part,
                own => own,
            },
            size: Some(entry.size),
            ..row
        });
        found.extents.push((archive, entry.extent));
    }
    found.archives.push((shard.listing.archive, length));
    Ok(())
}

/// Moves the records of all shards into one table, which starts with the columns of the first.
fn joined(used: &mut [Used]) -> Table {
    let (mut names, mut labels, mut places) = (Vec::new(), None, Vec::new());
    for Used { shard, .. } in &*used {
        let mut own = Vec::new();
        for (at, name) in shard.table.names.iter().enumerate() {
            let is_label = shard.table.labels == Some(at);
            let images = (at == shard.images).then_some(used[0].shard.images);
            let same = images.or(labels.filter(|_| is_label));
            let known = same.or_else(|| names.iter().position(|other| other == name));
            let place = known.filter(|_| !places.is_empty()).unwrap_or(names.len());
            names.extend((place == names.len()).then(|| name.clone()));
            labels = labels.or(is_label.then_some(place));
            own.push(place);
        }
        places.push(own);
    }
    let mut records = Records::default();
    for (Used { shard, .. }, own) in used.iter_mut().zip(places) {
        let sources =
            Vec::from_iter((0..names.len()).map(|at| own.iter().position(|other| *other == at)));
        for record in std::mem::take(&mut shard.table.records).iter() {
            let cells = sources.iter().map(|at| at.map_or("", |at| &record[at]));
            records.push(record.line, cells);
        }
    }
    let lists = used.iter().flat_map(|used| &used.shard.table.lists);
    Table {
        lists: lists.cloned().collect(),
        ..Table::new(names, labels, records)
    }
}

/// Drops a split column that divides nothing, or that contradicts a shard that is `named` as a validation or test
/// set. Such a column tells where the images came from. Returns a note unless it is merely redundant.
fn check_split(
    table: &Table,
    columns: &mut Columns,
    named: impl Iterator<Item = Part>,
) -> Option<String> {
    let at = columns.split?;
    let parts = table.cells(at).map(|cell| part(&table.names[at], cell));
    let pairs: HashSet<(Option<Part>, Part)> = parts.zip(named).collect();
    let is_held_out = |named: &Part| matches!(named, Part::Validation | Part::Test);
    let contradicts = pairs
        .iter()
        .any(|(own, named)| is_held_out(named) && *own != Some(*named));
    let distinct: HashSet<Option<Part>> = pairs.iter().map(|(own, _)| *own).collect();
    let holds_out = distinct.iter().flatten().any(is_held_out);
    let why = match distinct.len() {
        _ if contradicts => Some("it contradicts the split that the files define"),
        _ if holds_out && distinct.contains(&Some(Part::Train)) => return None,
        _ if distinct.contains(&None) => Some("its values are not train, val and test"),
        ..2 => None,
        _ => Some("it names no training images"),
    };
    columns.split = None;
    let name = quoted(&excerpt(&table.name(at)));
    why.map(|why| printable(&format!("ignored the column {name}: {why}")))
}
