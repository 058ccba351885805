//! Finds the files that the rows of a list name. Published lists often omit the folder or the extension, or keep
//! the paths of the machine on which they were written.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use bucket::data::mount_objects;
use input::file_name::{to_path, to_text};
use input::text::{excerpt, printable};

use super::copies;
use super::foreign::{decoded, is_foreign, spellings};
use super::index::{Index, Indexed};
use crate::extension::{IMAGES, extension, is_image};
use crate::manifest::error::few;
use crate::manifest::exclusion::Exclusion;
use crate::manifest::names::{
    is_for_lists, is_for_masks, is_submission, plain, split_in, split_of_list,
};
use crate::manifest::suspects::escaped;
use crate::manifest::table::LineError;
use crate::manifest::table::rows::Row;
use crate::manifest::tree::Tree;
use crate::manifest::{ListingRequest, Part};
use crate::storage;

/// What a list is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Training,
    /// Validation, testing or prediction.
    Other,
}

/// The number of entries that a search may list in addition to several for each row.
const SEARCHED: usize = 200_000;
/// The number of files with a row's name among which one is chosen.
const MOST_NAMESAKES: usize = 64;
pub(super) const NAME_THE_SPLIT: &str =
    "put train, val or test in the name of the list, or write the whole path in it";

/// The directory to which the paths of some rows are relative, and a note about how their files were found.
pub(super) type Located = (PathBuf, Option<String>);

pub(in crate::manifest) struct Finder<'a> {
    pub(super) tree: &'a Tree,
    request: &'a ListingRequest<'a>,
    indices: HashMap<PathBuf, (usize, Index)>,
}

/// A file that a row may mean.
struct Match<'a> {
    file: &'a Indexed,
    /// The folders before the part of the path that the row names, with a final `/`.
    base: &'a str,
}

impl<'a> Match<'a> {
    /// The match of a row that names the last `depth` components of `file`.
    fn of(file: &'a Indexed, depth: usize) -> Self {
        let end = file.path.rmatch_indices('/').nth(depth - 1);
        let base = &file.path[..end.map_or(0, |(slash, _)| slash + 1)];
        Self { file, base }
    }

    fn is_in(&self, folder: &str) -> bool {
        let number = input::class_name::whole_number(folder);
        let is_meant = |name: &str| name == folder || number.as_deref() == Some(name);
        !folder.is_empty() && self.base.split('/').any(is_meant)
    }
}

/// What is known about a folder in which files were found.
#[derive(Default)]
struct Base {
    rows: usize,
    part: Option<Part>,
    has_masks: bool,
    /// Whether the name of the list contains that of the folder.
    is_named: bool,
}

impl<'a> Finder<'a> {
    pub(in crate::manifest) fn new(tree: &'a Tree, request: &'a ListingRequest) -> Self {
        Self {
            tree,
            request,
            indices: HashMap::new(),
        }
    }

    /// Sets the path and size of each row whose file is found. Returns the directory to which the paths are then
    /// relative, and a note if they lay in several folders. `list` is the file name of the list, and its role.
    pub(super) fn locate(
        &mut self,
        root: PathBuf,
        list: (&str, Role),
        rows: &mut [Row],
    ) -> Result<Located, LineError> {
        look_up_unique(self.tree, &root, rows);
        let named = root.file_name().map_or_else(
            || self.tree.canonical(&root).unwrap_or_default(),
            |_| root.clone(),
        );
        let mut note = None;
        if any_found(rows) || !self.start_above(&named, rows) {
            note = self.search(&root, list, rows)?;
        }
        if any_found(rows) {
            return Ok((root, note));
        }
        // Lists in a folder such as `annotations` name the images beside that folder.
        let (Some(parent), Some(name)) = (named.parent(), named.file_name()) else {
            return Ok((root, note));
        };
        let is_apart =
            is_for_lists(&name.to_string_lossy()) && !name.as_encoded_bytes().starts_with(b".");
        if is_apart {
            self.mount_above(parent, rows);
        }
        look_up_unique(self.tree, parent, rows);
        if is_apart {
            note = self.search(parent, list, rows)?;
        }
        let root = if any_found(rows) { parent } else { &root };
        Ok((root.to_owned(), note))
    }

    /// Whether the paths start in the parent of `root`, because some lead into `root` by its name, and some beside it.
    fn start_above(&self, root: &Path, rows: &[Row]) -> bool {
        let parent = root.parent().filter(|_| !self.request.accepts_namesakes());
        let Some((parent, name)) = parent.zip(root.file_name()) else {
            return false;
        };
        let exists = |leads_in: bool| {
            let mut rows = rows
                .iter()
                .filter(|row| Path::new(&row.path).starts_with(name) == leads_in);
            rows.any(|row| file(self.tree, parent, &row.path).is_some())
        };
        exists(true) && {
            self.mount_above(parent, rows);
            exists(false)
        }
    }

    /// Mounts what the rows would name in `parent`. That is a guess, so the bucket may refuse it.
    fn mount_above(&self, parent: &Path, rows: &[Row]) {
        drop(mount_below(parent, rows, &self.request.source.cache_dir));
    }

    /// Returns a file of a format that is not read, if the search below `root` has found one that `path` names.
    pub(super) fn other_format(&self, root: &Path, path: &str) -> Option<PathBuf> {
        let (_, index) = self.indices.get(root)?;
        Some(root.join(to_path(index.other_format(path)?)))
    }

    /// Like [`Index::channels`], after a search below `root`.
    pub(super) fn channels(&self, root: &Path, path: &str) -> Option<(Vec<String>, &str)> {
        let (_, index) = self.indices.get(root)?;
        index.channels(path)
    }

    /// Looks for the missing files at any depth below `root`.
    fn search(
        &mut self,
        root: &Path,
        list: (&str, Role),
        rows: &mut [Row],
    ) -> Result<Option<String>, LineError> {
        let (all, most) = (rows.len(), SEARCHED + 8 * rows.len());
        let mut missing: Vec<&mut Row> = rows.iter_mut().filter(|row| row.size.is_none()).collect();
        if missing.is_empty() {
            return Ok(None);
        }
        let (tree, known) = (self.tree, self.indices.get(root));
        if known.is_none_or(|(listed, _)| 2 * listed < most) {
            let index = Index::of(tree, root, most);
            self.indices.insert(root.to_owned(), (most, index));
        }
        let index = &self.indices[root].1;
        let mut found = Vec::from_iter(missing.iter().map(|row| namesakes(tree, index, row)));
        let are_of_elsewhere = missing.len() == all && found.iter().all(Vec::is_empty);
        if 10 * missing.len() < all {
            // These few files were removed. A namesake in another folder is not the same image.
            found
                .iter_mut()
                .for_each(|all| all.retain(|one| one.base.is_empty()));
        } else if are_of_elsewhere {
            found = by_their_ends(index, &missing);
        }
        let choice = Choice::new(tree, index, &found, list);
        let mut used: BTreeMap<&str, usize> = BTreeMap::new();
        let best = (missing.iter().zip(&found)).map(|(row, found)| choice.best(row, found));
        let mut best = best.collect::<Result<Vec<_>, _>>()?;
        if are_of_elsewhere && !self.request.accepts_namesakes() {
            let claims = (missing.iter().zip(&best))
                .map(|(row, best)| Some((decoded(&row.path), (*best)?.file.path.as_str())));
            let are_copies = copies::are_plausible(tree, root, &Vec::from_iter(claims));
            for (best, is_copy) in best.iter_mut().zip(are_copies) {
                best.take_if(|_| !is_copy);
            }
        }
        for (row, best) in missing.iter_mut().zip(best) {
            if let Some(Match { file, base }) = best {
                (row.path, row.size) = (file.path.clone(), Some(file.size));
                *used.entry(base).or_default() += 1;
            }
        }
        if let ([base], true) = (&Vec::from_iter(used.keys())[..], missing.len() == all) {
            let lost = missing
                .iter_mut()
                .filter(|row| row.size.is_none() && !is_foreign(&row.path));
            lost.for_each(|row| row.path.insert_str(0, base));
        }
        let shown = |(base, files)| format!("./{base} ({files})");
        let folders = few(&Vec::from_iter(used.iter().map(shown)));
        let note = format!("the files of the list were found in several folders: {folders}");
        Ok((used.len() > 1).then(|| printable(&note)))
    }
}

/// Chooses among the files that have a row's name.
struct Choice<'a> {
    tree: &'a Tree,
    bases: HashMap<&'a str, Base>,
    /// The number of rows with any match.
    rows: usize,
    part: Option<Part>,
    /// Whether some image has a namesake in a folder of masks, which shows that the folder is not a class.
    has_masks: bool,
    has_other_than_tests: bool,
    /// Whether the list is a submission or a solution, and some of its files lie in a test folder.
    is_of_tests: bool,
    /// Whether the list is known to be the training list, or names nearly all images of the training folder.
    is_training: bool,
}

impl<'a> Choice<'a> {
    fn new(
        tree: &'a Tree,
        index: &Index,
        found: &[Vec<Match<'a>>],
        (list, role): (&str, Role),
    ) -> Self {
        let mut bases: HashMap<&str, Base> = HashMap::new();
        for all in found {
            for same in all.chunk_by(|one, other| one.base == other.base) {
                let name = same[0].base;
                let new = || Base {
                    rows: 0,
                    part: split_in(name),
                    has_masks: name.split('/').any(is_for_masks),
                    is_named: plain(list).contains(&plain(name)),
                };
                bases.entry(name).or_insert_with(new).rows += 1;
            }
        }
        let is_mask = |one: &Match| bases[one.base].has_masks;
        let tests = bases.values().filter(|base| base.part == Some(Part::Test));
        let in_tests = tests.map(|base| base.rows).max();
        let fills = |(name, base): (&&str, &Base)| {
            Some(base.rows) > in_tests && 10 * base.rows >= 9 * index.count_below(name)
        };
        Self {
            tree,
            is_of_tests: is_submission(list) && in_tests.is_some(),
            is_training: role == Role::Training || in_tests.is_some() && bases.iter().any(fills),
            rows: found.iter().filter(|all| !all.is_empty()).count(),
            part: split_of_list(list),
            has_masks: found
                .iter()
                .any(|all| all.iter().any(is_mask) && !all.iter().all(is_mask)),
            has_other_than_tests: bases.values().any(|base| base.part != Some(Part::Test)),
            bases,
        }
    }

    fn best<'m>(
        &self,
        row: &Row,
        found: &'m [Match<'a>],
    ) -> Result<Option<&'m Match<'a>>, LineError> {
        let wanted = Some(row.part)
            .filter(|part| *part != Part::Any)
            .or(self.part);
        if found.len() > MOST_NAMESAKES {
            return Err((row.line, too_many(row, found)));
        }
        let is_in_class = |one: &Match| one.is_in(&row.label);
        let may_be = |one: &&Match| {
            let base = &self.bases[one.base];
            let is_test = wanted == Some(Part::Train)
                && row.part == Part::Any
                && base.part == Some(Part::Test);
            let may_be = is_in_class(one)
                || !(base.has_masks && self.has_masks || is_test && self.has_other_than_tests);
            may_be && !(self.is_of_tests && row.part == Part::Any && base.part != Some(Part::Test))
        };
        let rank = |one: &Match| {
            let base = &self.bases[one.base];
            let split = match (base.part, wanted) {
                (Some(part), Some(wanted)) => 2 * u8::from(part != wanted),
                (Some(Part::Test), None) => 2,
                _ => 1,
            };
            let is_excluded = self.tree.exclusion.matches(&one.file.path);
            (
                is_excluded,
                !is_in_class(one),
                split,
                base.rows < self.rows,
                depth(one.base),
                !base.is_named,
            )
        };
        let spelling = |one: &Match| {
            let path = &one.file.path;
            let order = IMAGES.iter().position(|known| *known == extension(path));
            (!path[one.base.len()..].starts_with(&row.path), order)
        };
        let candidates = found.iter().filter(may_be);
        let order = |one: &&Match| (rank(one), spelling(one));
        let Some(best) = candidates.clone().min_by_key(order) else {
            return Ok(None);
        };
        if wanted.is_none() && !self.is_training {
            self.refuse_two_splits(row, best, candidates.clone())?;
        }
        // Kaggle publishes some folders twice, in upper and in lower case.
        let is_elsewhere = |one: &Match| !one.base.eq_ignore_ascii_case(best.base);
        let may_be_mask = |one: &Match| are_twins(&best.file.path, &one.file.path);
        let mut others = candidates.filter(|one| is_elsewhere(one) || may_be_mask(one));
        match others.find(|one| rank(one) == rank(best) && !rank(one).0) {
            None => Ok(Some(best)),
            Some(other) => Err((row.line, ambiguity(row, best, other, &self.tree.exclusion))),
        }
    }

    /// Refuses a row that may as well mean a file of another split than that of `best`.
    fn refuse_two_splits<'m>(
        &self,
        row: &Row,
        best: &Match,
        mut others: impl Iterator<Item = &'m Match<'m>>,
    ) -> Result<(), LineError> {
        let part = |one: &Match| self.bases[one.base].part.unwrap_or(Part::Train);
        let is_rival = |one: &&Match| {
            part(one) != part(best)
                && one.is_in(&row.label) == best.is_in(&row.label)
                && !self.tree.exclusion.matches(&one.file.path)
        };
        let Some(other) = others.find(is_rival) else {
            return Ok(());
        };
        Err((row.line, either(row, best, other, NAME_THE_SPLIT)))
    }
}

fn too_many(row: &Row, found: &[Match]) -> String {
    let paths = Vec::from_iter(found.iter().take(2).map(|one| one.file.path.clone()));
    format!(
        "`{}` may be any of more than {MOST_NAMESAKES} files, such as {}: write the whole path in the list",
        excerpt(&row.path),
        few(&paths)
    )
}

/// Describes a row that may mean either of two files.
fn either(row: &Row, best: &Match, other: &Match, advice: &str) -> String {
    let [path, best, other] =
        [&row.path, &best.file.path, &other.file.path].map(|path| excerpt(path));
    format!("`{path}` may be {best} or {other}: {advice}")
}

/// Like [`either`], with advice on how to leave one file out.
fn ambiguity(row: &Row, best: &Match, other: &Match, exclusion: &Exclusion) -> String {
    let first = &best.file.path;
    let glob = match other.base.eq_ignore_ascii_case(best.base) {
        true => format!("*{}", first.rfind('.').map_or("", |dot| &first[dot..])),
        false => escaped(other.base.trim_end_matches('/')),
    };
    let flag = exclusion.flag_with(&glob);
    let advice = format!("leave one out, as in {flag}, or write the whole path in the list");
    either(row, best, other, &advice)
}

/// Whether `other` may as well be the image and `first` its mask. A JPEG file is never a mask.
fn are_twins(first: &str, other: &str) -> bool {
    !extension(first).starts_with('j') && extension(first) != extension(other)
}

/// Whether the file of any row has been found.
pub(super) fn any_found(rows: &[Row]) -> bool {
    rows.iter().any(|row| row.size.is_some())
}

fn depth(path: &str) -> usize {
    path.split('/').count()
}

/// Returns the files that end like `path`, but only one more than [`MOST_NAMESAKES`].
fn matches<'a>(index: &'a Index, path: &str, depth: usize) -> Vec<Match<'a>> {
    let files = index.find(path, depth).take(MOST_NAMESAKES + 1);
    files.map(|file| Match::of(file, depth)).collect()
}

/// Returns the files that a row may mean. Of very many, those in the folder of its label are enough.
fn namesakes<'a>(tree: &Tree, index: &'a Index, row: &Row) -> Vec<Match<'a>> {
    let own = depth(&row.path);
    let all = matches(index, &row.path, own);
    if all.len() <= MOST_NAMESAKES {
        return all;
    }
    let ending = |path: &str, in_class: bool| {
        let found = index
            .find(path, depth(path))
            .map(|file| Match::of(file, own));
        let found = found.filter(|one| {
            (!in_class || one.is_in(&row.label)) && !tree.exclusion.matches(&one.file.path)
        });
        Some(Vec::from_iter(found.take(MOST_NAMESAKES + 1))).filter(|found| !found.is_empty())
    };
    let in_class =
        || ending(&format!("{}/{}", row.label, row.path), true).or_else(|| ending(&row.path, true));
    let found = (!row.label.is_empty()).then(in_class).flatten();
    found.or_else(|| ending(&row.path, false)).unwrap_or(all)
}

/// Matches paths that start with folders which do not exist here by as many of their last components as possible.
/// A row that agrees in fewer components than most rows do, and not below their prefix, has only a namesake.
fn by_their_ends<'a>(index: &'a Index, rows: &[&mut Row]) -> Vec<Vec<Match<'a>>> {
    let longest = |row: &&mut Row| {
        let spellings = spellings(&row.path);
        let tries = spellings
            .iter()
            .flat_map(|path| (1..=depth(path)).rev().map(move |at| (path, at)));
        let mut found = tries.map(|(path, depth)| {
            let mut found = matches(index, path, depth);
            found.retain(|one| one.base.is_empty() || is_foreign(&row.path));
            let prefix = path.rsplitn(depth + 1, '/').nth(depth).unwrap_or_default();
            (depth, prefix.to_owned(), found)
        });
        found
            .find(|(.., found)| !found.is_empty())
            .unwrap_or_default()
    };
    let found: Vec<(usize, String, Vec<Match>)> = rows.iter().map(longest).collect();
    let (mut depths, mut prefixes) = (Vec::new(), BTreeMap::<&String, usize>::new());
    for (depth, prefix, _) in found.iter().filter(|(depth, ..)| *depth > 0) {
        depths.push(*depth);
        *prefixes.entry(prefix).or_default() += 1;
    }
    depths.sort_unstable();
    let usual = depths.get(depths.len() / 2).copied().unwrap_or(0);
    let common = prefixes.into_iter().rev().max_by_key(|(_, rows)| *rows);
    let common = common.map(|(prefix, _)| prefix.clone()).unwrap_or_default();
    let kept = |(depth, prefix, found)| (depth >= usual || prefix == common).then_some(found);
    let found = found.into_iter().map(kept);
    found.map(Option::unwrap_or_default).collect()
}

/// Returns the directory that contains all relative paths, and rewrites the paths relative to it. Some lists lie
/// beside the image directory and refer to it through `..`.
pub(super) fn root(tree: &Tree, folder: &Path, rows: &mut [Row]) -> std::io::Result<PathBuf> {
    let climbs = |row: &Row| row.path.split('/').take_while(|part| *part == "..").count();
    let highest = rows.iter().map(climbs).max().unwrap_or(0);
    if highest == 0 {
        return Ok(folder.to_owned());
    }
    let folder = tree.canonical(folder)?;
    let above: Vec<&Path> = folder.ancestors().collect();
    // The parent of the file system's root is the root itself.
    let at = |climbs: usize| above[climbs.min(above.len() - 1)];
    let root = at(highest);
    for row in rows.iter_mut().filter(|row| !row.path.starts_with('/')) {
        let climbs = climbs(row);
        let below = at(climbs).strip_prefix(root).unwrap_or(root);
        row.path = to_text(below.join(&row.path["../".len() * climbs..]).as_os_str());
    }
    Ok(root.to_owned())
}

/// Like [`look_up`], but leaves an id that may mean an image or its mask to the search.
fn look_up_unique(tree: &Tree, root: &Path, rows: &mut [Row]) {
    for row in rows {
        let Some((path, size)) = file(tree, root, &row.path) else {
            continue;
        };
        let mut others = input::format::PHOTOGRAPHS
            .iter()
            .map(|suffix| format!("{}.{suffix}", row.path));
        let is_twin =
            |other: String| are_twins(&path, &other) && tree.size(&root.join(other)).is_some();
        if path == row.path || !tree.exclusion.matches(&path) && !others.any(is_twin) {
            (row.path, row.size) = (path, Some(size));
        }
    }
}

/// Looks up each row's file directly below `root`.
pub(super) fn look_up(tree: &Tree, root: &Path, rows: &mut [Row]) {
    for row in rows {
        if let Some((path, size)) = file(tree, root, &row.path) {
            (row.path, row.size) = (path, Some(size));
        }
    }
}

/// Looks up the files by the rule that the fingerprints of stored runs may rely on: below `root`, or else in the only
/// subfolder with the first file.
pub(super) fn as_before(tree: &Tree, root: &Path, rows: &mut [Row]) {
    look_up(tree, root, rows);
    let Some(first) = rows.first().filter(|_| !any_found(rows)) else {
        return;
    };
    let mut folders = tree.sub_folders(root).unwrap_or_default();
    folders.retain(|folder| file(tree, root, &format!("{folder}/{}", first.path)).is_some());
    if let [folder] = &folders[..] {
        rows.iter_mut()
            .for_each(|row| row.path = format!("{folder}/{}", row.path));
        look_up(tree, root, rows);
    }
}

/// Returns the path and size of an existing file. Also tries the image extensions, since some lists have ids
/// without one.
fn file(tree: &Tree, root: &Path, path: &str) -> Option<(String, u64)> {
    let size = |path: &str| tree.size(&root.join(to_path(path)));
    let found = |path: String| size(&path).map(|size| (path, size));
    let by_id = || {
        let extensions = IMAGES.iter().filter(|_| !is_image(path));
        let mut names = extensions.flat_map(|extension| {
            [extension.to_string(), extension.to_uppercase()]
                .map(|suffix| format!("{path}.{suffix}"))
        });
        names.find_map(found)
    };
    found(path.to_owned()).or_else(by_id)
}

/// Mounts the objects that the rows name below `root`, if that is a folder of a bucket. Only the folder of a list is
/// mounted with it.
pub(super) fn mount_below(
    root: &Path,
    rows: &[Row],
    cache_dir: &Path,
) -> Result<(), bucket::Error> {
    if !bucket::is_url(root) || root.ancestors().any(storage::is_file) {
        return Ok(());
    }
    let relative = rows.iter().filter(|row| !is_foreign(&row.path));
    let files = relative.map(|row| root.join(&row.path));
    mount_objects(files, cache_dir).map_err(Into::into)
}
