//! Recognises images that are stored as one file per channel, such as `x_red.png` and `x_green.png`.

use std::collections::{BTreeSet, HashMap};

use input::content::has_colours;
use input::file_name::to_text;
use input::text::{excerpt, printable};
use protocol::warning::{Warning, WarningKind};

use super::Manifest;
use super::error::{STACK_THEM, counted, few};
use super::names::{folder_and_name, stem};
use super::tree::Tree;
use crate::extension::is_image;

pub(super) const SEPARATORS: [char; 4] = ['_', '-', '.', ' '];
/// Colours, spectral bands, polarisations of radar, and stains.
#[rustfmt::skip]
const NAMES: [&str; 28] = [
    "red", "green", "blue", "yellow", "r", "g", "b", "nir", "swir", "rededge", "b8a", "vv", "vh", "hh", "hv", "dapi",
    "hoechst", "gfp", "yfp", "cfp", "rfp", "mcherry", "fitc", "tritc", "brightfield", "dna", "actin", "tubulin",
];
/// What precedes the number of a channel, a wavelength, a band or a cyanine dye.
const NUMBERED: [&str; 8] = ["channel", "ch", "c", "w", "band", "b", "swir", "cy"];
/// The number of leading files that are examined.
const EXAMINED: usize = 20_000;
/// Enough for the frame header of a JPEG file after its metadata.
const START: usize = 1 << 16;

fn is_channel(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    let prefix = word.trim_end_matches(|character: char| character.is_ascii_digit());
    let digits = word.len() - prefix.len();
    NAMES.contains(&word.as_str()) || (1..=2).contains(&digits) && NUMBERED.contains(&prefix)
}

/// Returns each word of the file's name that may name a channel, after the path without that word.
fn readings(path: &str) -> impl Iterator<Item = (String, &str)> {
    let name = folder_and_name(path).1;
    let mut start = path.len() - name.len();
    stem(name).split(SEPARATORS).filter_map(move |word| {
        let at = start;
        start += word.len() + 1;
        let image = || format!("{}*{}", &path[..at], &path[at + word.len()..]);
        is_channel(word).then(|| (image(), word))
    })
}

/// Returns the channels among `paths`, if they include several files of one image.
pub(super) fn of_one_image<'a>(paths: &[&'a str]) -> Option<Vec<String>> {
    let mut images = HashMap::<String, Vec<&'a str>>::new();
    for (image, channel) in paths.iter().flat_map(|path| readings(path)) {
        images.entry(image).or_default().push(channel);
    }
    let mut channels = images
        .into_values()
        .max_by_key(|channels| (channels.len(), channels[0]))?;
    channels.sort_unstable();
    (channels.len() > 1).then(|| channels.into_iter().map(str::to_owned).collect())
}

/// Returns the channels that most files share with their namesakes of the same label, and the position of such a file.
fn shared<'a>(files: &[(u32, &'a str)]) -> Option<(BTreeSet<&'a str>, usize)> {
    let mut images = HashMap::<_, (BTreeSet<&str>, usize)>::new();
    for (at, (label, path)) in files.iter().enumerate() {
        for (image, channel) in readings(path) {
            let (channels, _) = images
                .entry((label, image))
                .or_insert((BTreeSet::new(), at));
            channels.insert(channel);
        }
    }
    let mut sets = HashMap::<BTreeSet<&str>, (usize, usize)>::new();
    for (channels, at) in images
        .into_values()
        .filter(|(channels, _)| channels.len() > 1)
    {
        let (count, first) = sets.entry(channels).or_insert((0, at));
        *count += 1;
        *first = at.min(*first);
    }
    let (channels, (count, first)) = sets
        .into_iter()
        .max_by_key(|(channels, (count, first))| (count * channels.len(), *first))?;
    // One such set per class may be its numbered images.
    let classes = BTreeSet::from_iter(files.iter().map(|(label, _)| label));
    (count > classes.len() && 2 * count * channels.len() > files.len()).then_some((channels, first))
}

/// Returns the channels of the first image, if the files of the other channels lie beside it, unlisted.
fn beside_the_first(manifest: &Manifest, tree: &Tree) -> Option<Vec<String>> {
    let first = manifest.location(0)?;
    let name = to_text(first.file_name()?);
    let is_in_all = |channel: &str| {
        let mut files = manifest.files.iter().take(EXAMINED);
        files.all(|file| readings(&file.path).any(|(_, other)| other == channel))
    };
    let (image, _) = readings(&name).find(|(_, channel)| is_in_all(channel))?;
    let entries = tree.entries(first.parent()?).ok()?;
    let names = entries.iter().map(|(name, _)| name.as_str());
    let is_namesake =
        |name: &&str| is_image(name) && readings(name).any(|(other, _)| other == image);
    of_one_image(&Vec::from_iter(names.filter(is_namesake)))
}

/// Returns a warning if the manifest's files are single channels of images.
pub(super) fn warning(manifest: &Manifest, tree: &Tree) -> Option<Warning> {
    let files = manifest.files.iter().take(EXAMINED);
    let files = Vec::from_iter(files.map(|file| (file.label, file.path.as_str())));
    let (channels, at, effect) = match shared(&files) {
        Some((channels, at)) => (
            Vec::from_iter(channels.into_iter().map(str::to_owned)),
            at,
            "each counts as an image, so the model never sees them together, and one image may be both trained and \
             validated on",
        ),
        None => (
            beside_the_first(manifest, tree)?,
            0,
            "only one of them is listed",
        ),
    };
    // Photographs may be named after a colour, a camera or a week.
    if has_colours(&manifest.image(at as u32)?.start(START).ok()?) {
        return None;
    }
    let cause = format!(
        "the images seem to have one file for each of {} ({}), such as {}: {effect}",
        counted(&channels.len(), "channel"),
        few(&channels),
        excerpt(files[at].1)
    );
    let warning = Warning::new(WarningKind::ChannelFiles, printable(&cause), STACK_THEM);
    Some(warning.with_count(channels.len()))
}
