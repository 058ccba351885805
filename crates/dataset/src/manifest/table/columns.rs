//! Decides which columns of a table hold the paths, the labels, the split and the groups.

use std::collections::HashSet;
use std::path::Path;

use input::text::{excerpt, printable};
use protocol::warning::{Warning, WarningKind};
use settings::layout::{ClassesFrom, Layout};

use super::headings::{IDS, LABELS, OTHER_LABELS, PATHS, names_labels};
use super::numbers::{translated_truth, truth};
use super::presence::{self, Presence};
use super::{Labels, Table, grouping, having, target_columns};
use crate::manifest::error::counted;
use crate::manifest::names::{is_for_masks, plain, words};
use crate::manifest::notes::Notes;
use crate::manifest::{ListReading, ListingRequest, Part};

const SPLIT_HINT: &str = "; a column named split, with train, val and test, would define the split";

/// Removes the advice on a split column from a note about a data set that is already split.
pub(crate) fn drop_split_hint(note: &mut String) {
    note.truncate(note.find(SPLIT_HINT).unwrap_or(note.len()));
}

pub(crate) struct Columns {
    pub(crate) path: usize,
    pub(crate) labels: Labels,
    /// Whether the label column was taken only because there is no other.
    pub(crate) is_guessed: bool,
    pub(crate) split: Option<usize>,
    pub(crate) group: Option<usize>,
    /// Whether `group` is neither asked for nor named `group`.
    pub(crate) is_group_detected: bool,
    pub(crate) fold: Option<usize>,
    pub(crate) presence: Option<Presence>,
    /// A warning about an ignored column that may deny labels.
    doubt: Option<Warning>,
    /// Whether cells are taken as they are written, as older versions did.
    pub(super) is_verbatim: bool,
    /// The other non-empty columns, which are ignored.
    others: Vec<usize>,
}

/// Returns the split that a cell names, or that a boolean selects in a column such as `is_valid`.
pub(crate) fn part(column: &str, cell: &str) -> Option<Part> {
    Part::named(cell).or_else(|| {
        let is_set = truth(cell).or_else(|| translated_truth(cell))?;
        if marks_training(column) {
            return Some(if is_set { Part::Train } else { Part::Test });
        }
        let asked = Part::named(plain(column).strip_prefix("is")?)?;
        Some(if is_set { asked } else { Part::Train })
    })
}

/// Whether a column is named like `is_train` or `is_training_image`.
fn marks_training(column: &str) -> bool {
    let name = plain(column);
    let name = name.trim_end_matches("image").trim_end_matches("img");
    name.strip_prefix("is").and_then(Part::named) == Some(Part::Train)
}

impl Table {
    fn is_for_images(&self, at: usize) -> bool {
        self.has_images(at) && !is_for_masks(&self.names[at])
    }

    /// Whether a column's values are `train` and other splits.
    fn divides(&self, at: usize) -> bool {
        let name = &self.names[at];
        let parts: Option<HashSet<Part>> = self.cells(at).map(|cell| part(name, cell)).collect();
        parts.is_some_and(|parts| parts.contains(&Part::Train) && parts.len() > 1)
    }
}

/// Returns the columns that may hold the paths, in the order in which their files are looked for.
pub(crate) fn paths(table: &Table, layout: &Layout) -> Result<Vec<usize>, String> {
    if table.records.is_empty() {
        return Err(
            "the list has no rows: write one per image, below the header `path,label`".to_owned(),
        );
    }
    if let Some(name) = &layout.path_column {
        return Ok(vec![table.require("--path-column", name)?]);
    }
    let named = |names: &[&str]| Vec::from_iter(names.iter().filter_map(|name| table.named(name)));
    let is_for_images = |at: &usize| table.is_for_images(*at);
    // Searching a table with a column for each of many labels takes longer than reading it.
    let is_settled = named(&PATHS).iter().any(is_for_images);
    let mut images = Vec::from_iter(table.all().filter(|at| !is_settled && is_for_images(at)));
    if images.len() > 1 {
        if named(&PATHS).is_empty() && named(&IDS).is_empty() {
            let names = table.shown_all(&images);
            return Err(format!(
                "several columns name images: {names}; choose one with --path-column"
            ));
        }
        images.clear();
    }
    let mut columns = [named(&PATHS), named(&IDS), images].concat();
    if columns.is_empty() {
        let labels = named(&LABELS);
        let is_numbering = |at: usize| table.has_header && table.is_index(at);
        let may_be =
            |at: &usize| !labels.contains(at) && table.has_values(*at) && !is_numbering(*at);
        let candidates = table.all().filter(|at| may_be(at) && !table.divides(*at));
        columns.extend(candidates.take(3));
    }
    let label = layout
        .label_column
        .as_ref()
        .and_then(|name| table.find(name));
    let mut seen = HashSet::new();
    columns.retain(|at| Some(*at) != label && seen.insert(*at));
    if columns.is_empty() {
        return Err(
            "no column names images: write one row per image, below the header `path,label`"
                .to_owned(),
        );
    }
    Ok(columns)
}

impl Columns {
    pub(crate) fn only_paths(path: usize) -> Self {
        Self {
            path,
            labels: Labels::Folders,
            is_guessed: false,
            split: None,
            group: None,
            is_group_detected: false,
            fold: None,
            presence: None,
            doubt: None,
            is_verbatim: true,
            others: Vec::new(),
        }
    }

    /// Chooses the other columns, given that of the paths.
    pub(crate) fn of(
        table: &Table,
        path: usize,
        layout: &Layout,
        request: &ListingRequest,
    ) -> Self {
        let mut columns = Self::only_paths(path);
        columns.is_verbatim = request.is_verbatim();
        let chosen = columns.choose(table, layout, request);
        if let Err(what) = chosen.and_then(|()| columns.choose_presence(table, layout)) {
            columns.labels = Labels::Unclear(what);
        }
        columns
    }

    fn choose(
        &mut self,
        table: &Table,
        layout: &Layout,
        request: &ListingRequest,
    ) -> Result<(), String> {
        let (as_before, task) = (request.as_before(), request.task());
        let by_folders = layout
            .classes_from
            .is_some_and(|from| from != ClassesFrom::List);
        let named = match &layout.label_column {
            Some(name) => Some(asked_labels(table, name, request)?),
            None if by_folders => Some(Labels::Folders),
            None => (task.usual_column)(table),
        };
        let presence = (layout.presence_column.as_ref()).and_then(|name| table.find(name.trim()));
        let group = layout.group_column.as_ref();
        let group = group.filter(|_| !layout.ignores_groups());
        self.group = group
            .map(|name| table.require("--group-column", name))
            .transpose()?;
        let is_free = |at: &usize| {
            *at != self.path
                && ![self.group, presence].contains(&Some(*at))
                && !named.as_ref().is_some_and(|named| named.has(*at))
        };
        let mut others: Vec<usize> = table.all().filter(is_free).collect();
        let split = table.named("split").filter(|at| others.contains(at));
        let may_divide = |at: &usize| match marks_training(&table.names[*at]) {
            // Without a label column, `is_train` may be the label of vehicles.
            true => !as_before && (named.is_some() || task.examines_all_columns),
            false => !as_before || !table.any(*at, |cell| translated_truth(cell).is_some()),
        };
        let divides = |at: &usize| table.divides(*at) && may_divide(at);
        self.split = split.or_else(|| others.iter().copied().find(divides));
        others
            .retain(|at| Some(*at) != self.split && table.has_values(*at) && !table.is_index(*at));
        if others.len() > usize::from(named.is_none())
            && layout.group_column.is_none()
            && layout.group_pattern.is_none()
        {
            self.group = table.named("group").filter(|at| others.contains(at));
            others.retain(|at| Some(*at) != self.group);
        }
        let is_detected = named.is_none();
        self.labels = named.unwrap_or_else(|| (task.detect_columns)(table, &others, request));
        self.is_guessed = is_detected
            && match self.labels {
                Labels::Delimited(at) => !names_labels(&table.names[at]),
                Labels::Column(at) => !has_other_name(table, at),
                _ => false,
            };
        others.retain(|at| !self.labels.has(*at));
        let is_category = |at: &mut usize| group.is_none() && table.follows(&self.labels, *at);
        others.extend(self.group.take_if(is_category));
        self.others = others;
        if !layout.ignores_groups() {
            self.detect_groups_and_folds(table, layout);
        }
        Ok(())
    }

    fn detect_groups_and_folds(&mut self, table: &Table, layout: &Layout) {
        if self.group.is_none() && layout.group_pattern.is_none() {
            self.group = grouping::groups(table, &self.others, &self.labels);
            self.is_group_detected = self.group.is_some();
        }
        self.fold = grouping::folds(table, &self.others);
        let used = [self.group, self.fold];
        self.others.retain(|at| !used.contains(&Some(*at)));
    }

    fn choose_presence(&mut self, table: &Table, layout: &Layout) -> Result<(), String> {
        match (layout.presence_column.as_deref(), &self.labels) {
            (Some("none"), _) | (_, Labels::Missing(_) | Labels::Unclear(_)) => {}
            (Some(name), Labels::Column(_) | Labels::Delimited(_)) => {
                let column = table.require("--presence-column", name)?;
                self.presence = Some(Presence::of(table, column, layout));
            }
            (Some(_), _) => {
                return Err(
                    "--presence-column needs one column with the names of labels: name that with \
                            --label-column, or leave the flag out"
                        .to_owned(),
                );
            }
            (None, _) if self.is_verbatim => {}
            (None, labels) => {
                (self.presence, self.doubt) =
                    presence::detect(table, (self.path, labels), &self.others, layout);
            }
        }
        let used = self.presence.map(|presence| presence.column);
        self.others.retain(|at| Some(*at) != used);
        Ok(())
    }

    /// Describes the columns that are used of the `rows` of the table in `file`.
    pub(crate) fn reading(&self, table: &Table, file: &Path, rows: usize) -> ListReading {
        let name = |at: usize| table.name(at);
        ListReading {
            file: file.display().to_string(),
            has_header: table.has_header,
            rows,
            path_column: name(self.path),
            label_columns: self.labels.columns().iter().map(|at| name(*at)).collect(),
            split_column: self.split.map(name),
            group_column: self.group.map(name),
            fold_column: self.fold.map(name),
        }
    }

    /// Returns notes about ignored columns, and about a label column that may hold something else.
    pub(crate) fn notes(&self, table: &Table, layout: &Layout, request: &ListingRequest) -> Notes {
        let mut notes = Notes::default();
        notes.extend(self.presence.map(|presence| presence.note(table)));
        notes.extend(self.doubt.clone());
        if request.task().examines_all_columns
            && layout.label_column.is_none()
            && !self.labels.columns().is_empty()
        {
            let columns = table.shown_all(self.labels.columns());
            let [_, nouns] = layout.objective().output_nouns();
            notes.push(format!(
                "the {nouns} are read from {columns}; --label-column names other columns"
            ));
        }
        if !self.others.is_empty() {
            let columns = table.shown_all(&self.others);
            let hint = if self.split.is_some() { "" } else { SPLIT_HINT };
            notes.push(format!("ignored columns of the list: {columns}{hint}"));
        }
        let is_for_images = |at: &&usize| table.is_for_images(**at);
        if let Some(at) = self.others.iter().find(is_for_images)
            && layout.path_column.is_none()
            && !table.has_images(self.path)
        {
            notes.push(printable(&format!(
                "the images are those that {} names; --path-column {} reads the others",
                table.shown(self.path),
                table.shown(*at)
            )));
        }
        if layout.group_column.is_none() && layout.group_pattern.is_none() {
            notes.extend(match self.group {
                None => grouping::doubt(table, &self.others, self.path),
                Some(at) if self.is_group_detected => grouping::suffixes(table, [at]),
                Some(_) => None,
            });
        }
        if let (Labels::Column(at), true) = (&self.labels, self.is_guessed)
            && (table.is_like_groups(*at)
                || words(&table.names[*at])
                    .last()
                    .is_some_and(|word| word == "id"))
        {
            let name = printable(&table.shown(*at));
            notes.push(Warning::new(
                WarningKind::SuspectLabels,
                format!("the classes are the values of {name}, which look like ids, as the list has no other column"),
                format!("add a column `label`, or confirm it with --label-column {name}"),
            ));
        }
        notes
    }
}

fn asked_labels(table: &Table, names: &str, request: &ListingRequest) -> Result<Labels, String> {
    let is_one = !names.contains(',') || table.names.iter().any(|name| name == names);
    let column = |name| table.require("--label-column", name);
    let names = names.split(|character| character == ',' && !is_one);
    let columns = names.map(column).collect::<Result<Vec<_>, _>>()?;
    match (request.task().asked_columns)(table, columns, request) {
        Labels::Unclear(what) => Err(what),
        labels => Ok(labels),
    }
}

/// Returns the column of classes that the format or a preferred name marks.
pub(in crate::manifest) fn usual_classes(table: &Table) -> Option<Labels> {
    let named = || LABELS.iter().find_map(|name| table.named(name));
    table.labels.or_else(named).map(Labels::Column)
}

/// Returns a column with any of the names of classes.
pub(in crate::manifest) fn named_classes(table: &Table) -> Option<usize> {
    let usual = LABELS.iter().find_map(|name| table.named(name));
    usual.or_else(|| table.all().find(|at| has_other_name(table, *at)))
}

pub(in crate::manifest) fn asked_classes(
    table: &Table,
    columns: Vec<usize>,
    _: &ListingRequest,
) -> Labels {
    if let [only] = columns[..] {
        return Labels::Column(only);
    }
    match columns.iter().find(|at| !is_binary(table, **at)) {
        Some(at) => Labels::Unclear(format!(
            "--label-column names several columns, but {} holds values other than 0 and 1{}",
            table.shown(*at),
            target_columns::task_hint(table, &columns)
        )),
        None => Labels::OneHot(columns),
    }
}

fn has_other_name(table: &Table, at: usize) -> bool {
    OTHER_LABELS.contains(&plain(&table.names[at]).as_str())
}

fn is_binary(table: &Table, at: usize) -> bool {
    !table.any(at, is_flawed)
}

/// Whether a cell does not belong in a column of 0 and 1.
fn is_flawed(cell: &str) -> bool {
    !cell.is_empty() && truth(cell).is_none()
}

/// Finds the labels among the `free` columns, none of which has a preferred name.
pub(in crate::manifest) fn detect_classes(
    table: &Table,
    free: &[usize],
    _: &ListingRequest,
) -> Labels {
    let is_named = |at: usize| has_other_name(table, at);
    let free = having(free, |at| !table.has_images(at));
    if free.is_empty() {
        return Labels::Missing(
            "the list has no column of labels: add a column `label`, or give --classes-from leaf-folders to \
             label each image by its folder"
                .to_owned(),
        );
    }
    let binary = having(&free, |at| is_binary(table, at));
    if let Some(what) = flawed_one_hot(table, &free, &binary) {
        return Labels::Unclear(what);
    }
    let named = having(&free, is_named);
    let alone = binary.len() == free.len() && table.has_header;
    if binary.len() > 1 && (named.is_empty() || alone) && is_one_hot(table, &binary, alone) {
        return Labels::OneHot(binary);
    }
    let equal = if named.is_empty() && (free.len() == 1 || !table.has_header) {
        &free
    } else {
        &named
    };
    if let Some(column) = one_of_equal(table, equal) {
        return Labels::Column(column);
    }
    // A class name is followed by the four numbers of its box.
    let has_text = |at: usize| table.any(at, |cell| cell.parse::<f64>().is_err());
    if let ([column], 5, false) = (&having(&free, has_text)[..], free.len(), table.has_header) {
        return Labels::Column(*column);
    }
    let mut candidates = Vec::from_iter(free.iter().map(|at| (*at, table.distinct(*at))));
    let plausible = 2..=table.records.len() / 2;
    candidates.sort_by_key(|(at, values)| (!is_named(*at), !plausible.contains(values)));
    let shown = |(at, values): &(usize, usize)| {
        format!("{} ({})", table.shown(*at), counted(values, "value"))
    };
    let columns = table.listed(candidates.iter().map(shown));
    let why = match alone {
        true => {
            "the columns of 0 and 1 are not one-hot, as many rows have no 1, so several may hold the labels"
        }
        false => "several columns may hold the labels",
    };
    let hint = target_columns::task_hint(table, &free);
    // Without a header, the label usually follows the path.
    let likeliest = if table.has_header {
        candidates[0].0
    } else {
        free[0]
    };
    let first = printable(&table.shown(likeliest));
    Labels::Unclear(format!(
        "{why}: {columns}; choose one, as in --label-column {first}{hint}"
    ))
}

/// Names the first cell that keeps the `free` columns from being one-hot, if there are few such cells.
fn flawed_one_hot(table: &Table, free: &[usize], binary: &[usize]) -> Option<String> {
    let flaws = |at: &usize| table.cells(*at).filter(|cell| is_flawed(cell)).count();
    let are_few = |at: &usize| 10 * flaws(at) <= table.records.len();
    if free.len() < 2
        || free.len() == binary.len()
        || !table.has_header
        || !free.iter().all(are_few)
    {
        return None;
    }
    table.records.iter().find_map(|record| {
        let line = record.line;
        let at = *free.iter().find(|at| is_flawed(&record[**at]))?;
        Some(format!(
            "the columns look one-hot, but {} is `{}` in line {line}: write 0 or 1, or choose one column with \
             --label-column",
            table.shown(at),
            excerpt(&record[at])
        ))
    })
}

/// Whether each row has a 1 in exactly one of the `columns`. If they are `alone` in the list, a row may have
/// several, which is reported later, and a few rows may have none. Many rows without one are a class of their own.
fn is_one_hot(table: &Table, columns: &[usize], alone: bool) -> bool {
    let (mut none, mut several) = (0, 0);
    for record in table.records.iter() {
        let values = columns.iter().filter_map(|at| truth(&record[*at]));
        match values.clone().filter(|value| *value).count() {
            0 => none += usize::from(values.count() > 0),
            ones => several += usize::from(ones > 1),
        }
    }
    match alone {
        true => several > 0 || none <= (table.records.len() / 10).max(1),
        false => none + several == 0,
    }
}

/// Returns one of several columns that divide the rows alike, such as a class's number and its name.
fn one_of_equal(table: &Table, columns: &[usize]) -> Option<usize> {
    let (first, others) = columns.split_first()?;
    let is_equal = |at: &usize| {
        let pairs = table.cells(*first).zip(table.cells(*at));
        let pairs: HashSet<_> = pairs.filter(|pair| *pair != ("", "")).collect();
        pairs.len() == table.distinct(*first) && pairs.len() == table.distinct(*at)
    };
    let has_names = |at: &&usize| table.any(**at, |cell| cell.contains(char::is_alphabetic));
    (others.iter().all(is_equal)).then(|| *columns.iter().find(has_names).unwrap_or(first))
}
