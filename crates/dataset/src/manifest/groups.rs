//! Assigns images to groups, such as patients or videos, which a split keeps in one set.

use std::collections::HashMap;
use std::error::Error;
use std::iter::zip;

use input::format::has_extension;
use input::text::excerpt;
use protocol::warning::{Warning, WarningKind};
use rayon::prelude::*;
use regex_automata::meta::Regex;
use unicode_normalization::UnicodeNormalization;

use super::error::{ManifestError, Result, counted};
use super::names::folder_and_name;
use super::{DataFile, Manifest, Purpose};
use crate::extension::may_be_dicom;
use crate::image_file::ImageFile;
use crate::storage::read_each;

/// The first number of the groups that nobody has declared. The fingerprint leaves them out, so that a run's data stays
/// the same if another release detects other groups.
pub(super) const FIRST_DETECTED: u32 = 1 << 31;
/// The bytes at the start of a DICOM file in which its patient is looked up.
const PATIENT_BYTES: usize = 32 << 10;

pub(super) const PATIENTS: &str = "the patients of the DICOM files";

pub(super) fn is_dicom(path: &str) -> bool {
    has_extension(path, &["dcm", "dicom"]) || may_be_dicom(path)
}

pub(super) fn patient(file: &ImageFile) -> Option<u64> {
    raster::dicom::patient(&file.start(PATIENT_BYTES).ok()?)
}

/// Groups DICOM files by their patient, unless no class has two, as when an anonymiser gives all files one ID.
pub(super) fn by_patient(manifest: &mut Manifest) {
    let files = manifest.files.iter().zip(0..);
    let scans = Vec::from_iter(files.filter_map(|(file, at)| is_dicom(&file.path).then_some(at)));
    let patients = zip(
        &scans,
        read_each(&scans, |at| patient(&manifest.image(*at)?)),
    );
    let patients = Vec::from_iter(patients.filter_map(|(at, id)| Some((*at as usize, id?))));
    let mut first = HashMap::new();
    let is_second =
        |(at, id): &(usize, u64)| first.entry(manifest.files[*at].label).or_insert(*id) != id;
    if patients.iter().any(is_second) {
        let mut numbers = Numbers::default();
        for (at, id) in patients {
            let group = FIRST_DETECTED + numbers.of(id);
            manifest.files[at].group = Some(group);
            manifest.group_names.insert(group, id.to_string());
        }
        manifest.reading.groups_from = Some(PATIENTS.to_owned());
    }
}

/// Sets the groups that `pattern` finds in the file names. It is applied to the paths instead if it contains a
/// `/` or matches no name. If it `joins_forms`, the Unicode forms of a name are one group.
pub(super) fn by_pattern(
    manifest: &mut Manifest,
    pattern: &str,
    purpose: Purpose,
    joins_forms: bool,
) -> Result<()> {
    let refused = |why: String| {
        ManifestError::Setting(format!("--group-pattern `{}` {why}", excerpt(pattern)))
    };
    let regex = Regex::new(pattern).map_err(|error| {
        // The parser's message ends with the reason, below a drawing of the pattern.
        let message = error.source().unwrap_or(&error).to_string();
        let reason = message.lines().last().unwrap_or_default();
        let reason = reason.trim_start_matches("error: ");
        refused(format!("is not a regular expression: {reason}"))
    })?;
    let files = &mut manifest.files;
    let in_name = |file: &DataFile| regex.is_match(folder_and_name(&file.path).1);
    let by_name = !pattern.contains('/') && files.iter().any(in_name);
    let name = |file: &DataFile| match by_name {
        true => group(&regex, folder_and_name(&file.path).1),
        false => group(&regex, &file.path),
    };
    let names: Vec<Option<String>> = files.par_iter().map(name).collect();
    let mut numbers = Numbers::default();
    for (file, name) in files.iter_mut().zip(names) {
        let name = name.map(|name| {
            if joins_forms {
                name.nfc().collect()
            } else {
                name
            }
        });
        file.group = name.map(|name| numbers.of(name));
    }
    manifest.group_names = (0..).zip(numbers.into_values()).collect();
    let mut alone = files.iter().filter(|file| file.group.is_none());
    if let Some(first) = alone.next() {
        let (count, first) = (alone.count() + 1, excerpt(&first.path));
        if count == files.len() && purpose == Purpose::Training {
            return Err(refused(format!("matches no image: the first is `{first}`")));
        }
        let cause = format!(
            "--group-pattern does not match {}, such as {first}; each is a group of its own",
            counted(&count, "image")
        );
        let remedy = "if they belong to groups, extend the pattern";
        let warning = Warning::new(WarningKind::UnusedGroups, cause, remedy);
        let warning = warning.with_share(count, files.len());
        manifest.add_notes([warning]);
    }
    manifest.reading.groups_from = Some(format!("the pattern {pattern}"));
    Ok(())
}

impl Manifest {
    /// Returns the name by which other data may have the same `group`.
    pub fn group_name(&self, group: u32) -> Option<&str> {
        self.group_names.get(&group).map(String::as_str)
    }

    /// Returns the groups that `pattern` finds in the names of further `images`, or else in their paths. A group that
    /// the manifest has keeps its number.
    pub fn groups_of(&self, pattern: Option<&str>, images: &[&str]) -> Vec<Option<u32>> {
        let Some(regex) = pattern.and_then(|pattern| Regex::new(pattern).ok()) else {
            return vec![None; images.len()];
        };
        let name =
            |path: &str| group(&regex, folder_and_name(path).1).or_else(|| group(&regex, path));
        let known = self
            .files
            .iter()
            .filter_map(|file| Some((name(&file.path)?, file.group?)));
        let known: HashMap<String, u32> = known.collect();
        let last = self.files.iter().filter_map(|file| file.group).max();
        let first_new = last.map_or(0, |last| last + 1);
        let mut new = Numbers::default();
        let mut number = |name: String| {
            known
                .get(&name)
                .copied()
                .unwrap_or_else(|| first_new + new.of(name))
        };
        images
            .iter()
            .map(|path| name(path).map(&mut number))
            .collect()
    }
}

/// Returns the captured parts of `text`, or the whole match if the expression captures nothing.
fn group(regex: &Regex, text: &str) -> Option<String> {
    let mut captures = regex.create_captures();
    regex.captures(text, &mut captures);
    let whole = captures.get_match()?;
    let parts = captures.iter().skip(1).flatten();
    let parts: Vec<&str> = parts.filter_map(|span| text.get(span.range())).collect();
    match parts[..] {
        [] => text.get(whole.range()).map(str::to_owned),
        _ => Some(parts.join("\0")),
    }
}

/// Numbers the groups in the order of the manifest, so that the order of a list's rows does not matter.
pub(super) fn renumber(manifest: &mut Manifest) {
    let (mut numbers, mut names) = (
        Numbers::default(),
        std::mem::take(&mut manifest.group_names),
    );
    for group in manifest
        .files
        .iter_mut()
        .filter_map(|file| file.group.as_mut())
    {
        let name = names.remove(group);
        *group = (*group & FIRST_DETECTED) + numbers.of(*group);
        manifest.group_names.extend(name.map(|name| (*group, name)));
    }
}

/// Numbers values from 0, in the order in which they first occur.
#[derive(Default)]
pub(super) struct Numbers<T>(HashMap<T, u32>);

impl<T: Eq + std::hash::Hash> Numbers<T> {
    pub(super) fn of(&mut self, value: T) -> u32 {
        let next = self.0.len() as u32;
        *self.0.entry(value).or_insert(next)
    }

    /// Returns the values in the order of their numbers.
    pub(super) fn into_values(self) -> Vec<T> {
        let mut pairs = Vec::from_iter(self.0);
        pairs.sort_unstable_by_key(|(_, number)| *number);
        pairs.into_iter().map(|(value, _)| value).collect()
    }
}
