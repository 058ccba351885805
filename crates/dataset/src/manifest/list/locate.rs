//! Finds the files that the rows of a list name. Published lists often omit the folder or the extension, or keep
//! the paths of the machine on which they were written.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use bucket::data::mount_objects;
use input::file_name::{to_path, to_text};
use input::text::printable;

use super::choice::{Choice, MOST_NAMESAKES, Match, Role, are_twins, depth};
use super::copies;
use super::foreign::{decoded, is_foreign, spellings};
use super::index::Index;
use crate::extension::{IMAGES, is_image, is_jpeg};
use crate::manifest::ListingRequest;
use crate::manifest::error::few;
use crate::manifest::names::{holds_images, holds_masks, is_for_lists, is_only_for_lists};
use crate::manifest::spelling::other_forms;
use crate::manifest::table::LineError;
use crate::manifest::table::rows::Row;
use crate::manifest::tree::Tree;
use crate::storage;

/// The number of entries that a search may list in addition to several for each row.
const SEARCHED: usize = 200_000;
/// The directory to which the paths of some rows are relative, and a note about how their files were found.
pub(super) type Located = (PathBuf, Option<String>);

pub(in crate::manifest) struct Finder<'a> {
    pub(super) tree: &'a Tree,
    request: &'a ListingRequest<'a>,
    indices: HashMap<PathBuf, (usize, Index)>,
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
        // Only a search leads to masks, so a list that names its first file exactly needs no copy of its paths.
        let is_exact = |row: &Row| self.tree.size(&root.join(to_path(&row.path))).is_some();
        let written = (!rows.first().is_some_and(is_exact))
            .then(|| String::from_iter(rows.iter().flat_map(|row| [&row.path, "\0"])));
        look_up_unique(self.tree, &root, rows);
        let named = root.file_name().map_or_else(
            || self.tree.canonical(&root).unwrap_or_default(),
            |_| root.clone(),
        );
        let mut note = None;
        if any_found(rows) || !self.start_above(&named, rows) {
            note = self.search(&root, list, rows)?;
        }
        // Lists in a folder such as `annotations` name the images beside that folder.
        let (Some(parent), Some(name)) = (named.parent(), named.file_name()) else {
            return Ok((root, note));
        };
        let name = to_text(name);
        let is_apart = is_for_lists(&name) && !name.starts_with('.');
        if any_found(rows) {
            if let Some(written) = written.filter(|_| self.request.is_current())
                && may_be_masks(rows, &written, is_apart)
                && self.prefer_images_beside((parent, &name), is_apart, list, rows, &written)?
            {
                let note = format!(
                    "the list names the images beside {name}, and not their namesakes in it"
                );
                return Ok((parent.to_owned(), Some(printable(&note))));
            }
            return Ok((root, note));
        }
        if is_apart {
            self.mount_above(parent, rows);
        }
        look_up_unique(self.tree, parent, rows);
        if is_apart {
            note = self.search(parent, list, rows)?;
        }
        if any_found(rows) {
            return Ok((parent.to_owned(), note));
        }
        // Such a folder may have one subfolder for each task or fold, as in `ImageSets/Main`.
        let parent = self.tree.canonical(parent).unwrap_or_default();
        if let (Some(above), Some(name)) = (parent.parent(), parent.file_name())
            && is_only_for_lists(&to_text(name))
        {
            self.mount_above(above, rows);
            look_up_unique(self.tree, above, rows);
            note = self.search(above, list, rows)?;
            if any_found(rows) {
                return Ok((above.to_owned(), note));
            }
        }
        Ok((root, note))
    }

    /// Replaces the files that were found in the folder `name` by those beside it in `parent`, if most rows have one
    /// there, and returns whether it has. `written` has the paths in the list, each before a NUL. Unless the folder `is_apart` from
    /// the images, `parent` may hold other data sets, so only a folder such as `images` counts.
    fn prefer_images_beside(
        &mut self,
        (parent, name): (&Path, &str),
        is_apart: bool,
        list: (&str, Role),
        rows: &mut [Row],
        written: &str,
    ) -> Result<bool, LineError> {
        let mut former = Vec::new();
        for (row, path) in rows.iter_mut().zip(written.split('\0')) {
            former.push((
                std::mem::replace(&mut row.path, path.to_owned()),
                row.size.take(),
            ));
        }
        self.mount_above(parent, rows);
        self.search(parent, list, rows)?;
        let is_beside = |row: &Row| {
            let top = row.path.split('/').next().unwrap_or_default();
            row.size.is_some() && top != name && (is_apart || holds_images(top))
        };
        let found = former.iter().filter(|(_, size)| size.is_some()).count();
        let are_beside = 2 * rows.iter().filter(|row| is_beside(row)).count() > found;
        for ((row, former), path) in rows.iter_mut().zip(former).zip(written.split('\0')) {
            if !are_beside {
                (row.path, row.size) = former;
            } else if !is_beside(row) {
                (row.path, row.size) = (path.to_owned(), None);
            }
        }
        Ok(are_beside)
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

    /// Whether `path` names a file in `root`, or one that a search below `root` has found.
    pub(super) fn knows(&self, root: &Path, path: &str) -> bool {
        let is_in = |(_, index): &(usize, Index)| index.find(path, depth(path)).next().is_some();
        file(self.tree, root, path).is_some() || self.indices.get(root).is_some_and(is_in)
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
        let lacking = rows.iter().filter(|row| row.size.is_none()).count();
        if lacking == 0 {
            return Ok(None);
        }
        let (tree, known) = (self.tree, self.indices.get(root));
        if known.is_none_or(|(listed, _)| 2 * listed < most) {
            let index = Index::of(tree, root, most);
            self.indices.insert(root.to_owned(), (most, index));
        }
        let index = &self.indices[root].1;
        let missing = rows.iter_mut().filter(|row| row.size.is_none());
        let (mut missing, mut found): (Vec<&mut Row>, Vec<_>) = missing
            .filter_map(|row| {
                let found = namesakes(tree, index, row);
                (!found.is_empty()).then_some((row, found))
            })
            .unzip();
        let are_of_elsewhere = lacking == all && found.is_empty();
        if 10 * lacking < all {
            // These few files were removed. A namesake in another folder is not the same image.
            found
                .iter_mut()
                .for_each(|all| all.retain(|one| one.base.is_empty()));
        } else if are_of_elsewhere {
            let has_namesake = |path: &String| index.find(path, 1).next().is_some();
            let may_be_here = |row: &&mut Row| spellings(&row.path).iter().any(has_namesake);
            missing = rows.iter_mut().filter(may_be_here).collect();
            found = by_their_ends(index, &missing);
        }
        let choice = Choice::new(tree, index, &found, list, self.request);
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
        if let ([base], true) = (&Vec::from_iter(used.keys())[..], lacking == all) {
            let lost = rows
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

/// Whether all files that were found for the `written` paths may be masks. They may if the search has led into a
/// folder of masks, or to lossless files in a folder that `is_apart` from the images.
fn may_be_masks(rows: &[Row], written: &str, is_apart: bool) -> bool {
    let mut found = rows
        .iter()
        .zip(written.split('\0'))
        .filter(|(row, _)| row.size.is_some());
    found.all(|(row, written)| {
        let added = depth(&row.path).saturating_sub(depth(written));
        let mut folders = row.path.split('/').take(added);
        let is_lossless = is_apart && !is_jpeg(&row.path) && row.path != *written;
        folders.clone().any(holds_masks) || is_lossless && !folders.any(holds_images)
    })
}

/// Whether the file of any row has been found.
pub(super) fn any_found(rows: &[Row]) -> bool {
    rows.iter().any(|row| row.size.is_some())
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
    let in_other_form = || {
        let mut forms = other_forms(path).into_iter();
        forms.find_map(found).filter(|_| !tree.tells_forms_apart)
    };
    found(path.to_owned()).or_else(by_id).or_else(in_other_form)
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
