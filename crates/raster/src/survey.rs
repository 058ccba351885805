//! Chooses `--bands` and `--intensity-range` from a sample of a data set's files.
//!
//! The reading of photographs is kept wherever it shows an image well, so that their pixels do not depend on a sample.

use models::ImageSize;
use models::bands::{Bands, IntensityRange, MAX_BANDS, PerBand, Window};
use models::preprocessing::Preprocessing;
use protocol::warning::{Warning, WarningKind};

use crate::image::{Format, SampleType};
use crate::levels::{robust_window, selected};
use crate::tiff::Contents;

/// The number of values that a summary keeps of each band.
const VALUES_PER_BAND: usize = 2048;
/// A range is narrow if it spans less than this share of the levels of a photograph, which leaves 32 of 256.
const NARROW: f32 = 0.125;
/// Values count as negative from this share of their span on, because sharpened images overshoot a little.
const NEGATIVE: f32 = 0.05;

/// The number of leading bytes that [`Summary::is_wanted`] needs.
pub const START: usize = 132;

/// Whether a file with this name may hold measurements.
pub fn may_hold_measurements(path: &str) -> bool {
    !input::format::has_extension(
        path,
        &["jpg", "jpeg", "jfif", "webp", "gif", "bmp", "ppm", "pgm"],
    )
}

/// What the choice needs to know about a file.
#[derive(Debug)]
pub struct Summary {
    path: String,
    format: Format,
    size: ImageSize,
    /// Some measurements of each band, or none if the tags say enough.
    bands: Vec<Vec<f32>>,
    colours: usize,
    sample_type: SampleType,
    /// The band that the file declares as transparency, and whether it looks like that: mostly opaque or clear.
    alpha: Option<(usize, bool)>,
    /// The highest value that is no marker of missing data for the reading of photographs.
    highest: f32,
    /// Whether that value is the one that the file declares as missing data.
    is_highest_missing: bool,
    /// Whether the file can be read as a photograph at all.
    is_photograph: bool,
    other_pages: usize,
}

/// What a run has asked for.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub preprocessing: &'a Preprocessing,
    /// Whether `--bands auto` takes all bands even of files that can be read as photographs.
    pub prefers_all_bands: bool,
    /// Whether the user has said how to read 16-bit photographs.
    pub has_bit_depth: bool,
}

#[derive(Debug, PartialEq)]
pub struct Choice {
    pub bands: Bands,
    pub intensity_range: IntensityRange,
    /// One line for the user about each thing that was chosen.
    pub notes: Vec<String>,
    /// What the model is going to miss of the files. The counts are those of the sample.
    pub warnings: Vec<Warning>,
}

impl Summary {
    /// Whether a file that begins with `start` is worth reading for a summary. An 8-bit PNG is a photograph.
    pub fn is_wanted(start: &[u8], preprocessing: &Preprocessing) -> bool {
        const PNG_BIT_DEPTH: usize = 24;
        match Format::of(start) {
            Some(Format::Png) => {
                start.get(PNG_BIT_DEPTH) == Some(&16)
                    || !matches!(preprocessing.bands, Bands::Auto | Bands::Rgb)
            }
            format => format.is_some(),
        }
    }

    /// Returns `None` for a file that cannot be read.
    pub fn of(path: String, file: &[u8]) -> Option<Self> {
        let format = Format::of(file)?;
        let contents = (format == Format::Tiff)
            .then(|| Contents::of(file).ok())
            .flatten();
        if let Some(contents) = &contents
            && (!contents.holds_measurements()
                || contents.has_unsigned_bytes() && !contents.has_alpha())
        {
            return Some(Self::of_tags(path, contents));
        }
        let raster = crate::read(file).ok()??;
        let bands = Vec::from_iter(
            (0..raster.bands.len()).map(|band| raster.sample(band, VALUES_PER_BAND)),
        );
        let is_mask = |band: usize| {
            let extreme = raster.bands[band]
                .iter()
                .filter(|value| [0.0, 1.0, 255.0, 65535.0].contains(value));
            format == Format::Png || 2 * extreme.count() >= raster.bands[band].len()
        };
        let colours = raster.bands[..raster.colours].iter().flatten().copied();
        let highest = colours
            .filter(|value| *value <= u32::MAX as f32)
            .fold(0.0, f32::max);
        Some(Self {
            path,
            format,
            size: ImageSize::new(raster.height, raster.width),
            bands,
            colours: raster.colours,
            sample_type: raster.sample_type,
            alpha: raster.alpha.map(|band| (band, is_mask(band))),
            highest,
            is_highest_missing: highest > 0.0 && raster.no_data == Some(highest),
            is_photograph: format.holds_photographs()
                && (raster.sample_type != SampleType::Other || raster.bands.len() == 1),
            other_pages: contents.map_or(0, |contents| contents.other_pages),
        })
    }

    /// Summarises a TIFF file that needs no range, without decoding it. A picture without measurements is read as RGB.
    fn of_tags(path: String, contents: &Contents) -> Self {
        let (bands, colours, unread_pages) = match contents.holds_measurements() {
            true => (contents.bands(), contents.colours(), 0),
            false => (3, 3, contents.pages() - 1),
        };
        Self {
            path,
            format: Format::Tiff,
            size: contents.size(),
            bands: vec![Vec::new(); bands],
            colours,
            sample_type: SampleType::U8,
            alpha: None,
            highest: 255.0,
            is_highest_missing: false,
            is_photograph: true,
            other_pages: contents.other_pages + unread_pages,
        }
    }

    /// Returns the value that is white if the file is read as a photograph, which follows from its highest value.
    fn white(&self) -> f32 {
        match self.highest {
            ..2.0 if self.sample_type == SampleType::Other => 1.0,
            ..512.0 if self.sample_type != SampleType::U16 => 255.0,
            highest => [256.0, 1024.0, 4096.0, 16384.0, 65536.0]
                .into_iter()
                .find(|white| highest < *white)
                .unwrap_or(u32::MAX as f32),
        }
    }

    pub fn is_dicom(&self) -> bool {
        self.format == Format::Dicom
    }

    fn mask(&self) -> Option<usize> {
        self.alpha
            .filter(|(_, is_mask)| *is_mask)
            .map(|(band, _)| band)
    }

    fn has_further_bands(&self) -> bool {
        self.bands.len() - usize::from(self.mask().is_some()) > self.colours
    }
}

/// Returns the settings for a sample of `sampled` files, of which those with measurements are `files`.
///
/// # Errors
/// One line that names a file, if the files do not have the bands that the model would get.
pub fn choose(files: &[Summary], sampled: usize, request: Request<'_>) -> Result<Choice, String> {
    let are_most = |has: &dyn Fn(&Summary) -> bool| {
        2 * files.iter().filter(|file| has(file)).count() > sampled
    };
    let takes_all = |file: &Summary| {
        file.has_further_bands() && (request.prefers_all_bands || !file.is_photograph)
    };
    let mut notes = Vec::new();
    let mut warnings = Vec::new();
    let bands = match request.preprocessing.bands {
        Bands::All(None) if files.is_empty() => Bands::All(Some(3)),
        Bands::All(None) => all_bands(files, None, &mut notes)?,
        Bands::Auto if are_most(&takes_all) => {
            let mask = files
                .iter()
                .find_map(Summary::mask)
                .filter(|_| are_most(&|file| file.mask().is_some()));
            all_bands(files, mask, &mut notes)?
        }
        Bands::Auto => {
            notes.extend(files.iter().find_map(transparency_note));
            warnings.extend(unread_bands(files, sampled));
            Bands::Rgb
        }
        asked => asked,
    };
    warnings.extend(unread_pages(files, sampled));
    let values = pooled(files, &bands)?;
    let is_wide = |file: &Summary| file.sample_type != SampleType::U8;
    let mut intensity_range = request.preprocessing.intensity_range;
    if intensity_range == IntensityRange::Auto {
        let flat = values
            .iter()
            .position(|values| values.iter().all(|value| *value == values[0]));
        let windows = Vec::from_iter(values.into_iter().map(robust_window));

        let is_misread = bands.count().is_some()
            || are_most(&|file| !file.is_photograph)
            || !request.has_bit_depth && is_misread(files, &windows);
        intensity_range = match PerBand::new(&windows).filter(|_| is_misread && are_most(&is_wide))
        {
            Some(windows) => IntensityRange::Fixed(windows),
            None => IntensityRange::None,
        };
        match intensity_range.is_fixed() {
            true => notes.push(range_note(&intensity_range, files)),
            false => warnings.extend(negative_values(files, sampled)),
        }
        warnings.extend(
            flat.filter(|_| intensity_range.is_fixed())
                .map(constant_band),
        );
    }
    // Without a range, such files are scaled by themselves in any case. This way, the weights say so.
    if intensity_range == IntensityRange::None
        && are_most(&|file| is_wide(file) && (bands.count().is_some() || !file.is_photograph))
    {
        intensity_range = IntensityRange::PerImage;
    }
    warnings.extend(outside_range(&intensity_range, &bands, files, sampled));
    Ok(Choice {
        bands,
        intensity_range,
        notes,
        warnings,
    })
}

/// Returns the measurements of all files for each window. Grey and coloured files together have one window.
fn pooled(files: &[Summary], bands: &Bands) -> Result<Vec<Vec<f32>>, String> {
    let has_grey = files.iter().any(|file| file.colours == 1);
    let windows = bands.count().unwrap_or(if has_grey { 1 } else { 3 });
    let mut values = vec![Vec::new(); windows];
    for file in files {
        let selection = selected(bands, file.bands.len(), file.colours)
            .map_err(|error| format!("{} {error}", file.path))?;
        for (index, band) in selection.into_iter().enumerate() {
            values[index % windows].extend(&file.bands[band]);
        }
    }
    Ok(values)
}

/// Returns a warning if a fixed range leaves next to nothing of some of the `sampled` files.
fn outside_range(
    range: &IntensityRange,
    bands: &Bands,
    files: &[Summary],
    sampled: usize,
) -> Option<Warning> {
    let window = range.window(0)?;
    let is_outside = |file: &&Summary| {
        let first =
            selected(bands, file.bands.len(), file.colours).map_or(0, |selection| selection[0]);
        let values = &file.bands[first];
        !values.is_empty()
            && !values
                .iter()
                .any(|value| (window.low..=window.high).contains(value))
    };
    let are_wide = files.iter().any(|file| file.sample_type != SampleType::U8);
    let has_bytes =
        sampled > files.len() + 1 || files.iter().any(|file| file.sample_type == SampleType::U8);
    let remedy = "if the files have different units, pass --intensity-range per-image";
    if are_wide && has_bytes {
        let cause = "some files have 8 bits or cannot be read, and others have more";
        return Some(Warning::new(WarningKind::MixedDepths, cause, remedy));
    }
    let outside = Vec::from_iter(files.iter().filter(is_outside));
    let path = &outside.first()?.path;
    let warning = Warning::new(
        WarningKind::OutsideRange,
        format!("{path} lies wholly outside the intensity range {window}"),
        format!("check that range, or {remedy}"),
    );
    Some(warning.with_share(outside.len(), sampled))
}

/// Returns the setting for all bands but the `mask`.
fn all_bands(
    files: &[Summary],
    mask: Option<usize>,
    notes: &mut Vec<String>,
) -> Result<Bands, String> {
    let count_of = |file: &&Summary| file.bands.len();
    let frequency = |file: &&Summary| {
        files
            .iter()
            .filter(|other| count_of(other) == count_of(file))
            .count()
    };
    let usual = files
        .iter()
        .rev()
        .max_by_key(frequency)
        .unwrap_or(&files[0]);
    let (count, path) = (usual.bands.len(), &usual.path);
    if let Some(other) = files.iter().find(|file| count_of(file) != count) {
        return Err(format!(
            "{} and {path} have {} and {count} bands; remove the odd files, or name the bands that all have with --bands",
            other.path,
            other.bands.len()
        ));
    }
    let numbers = Vec::from_iter(
        (0..count)
            .filter(|band| Some(*band) != mask)
            .map(|band| band as u16 + 1),
    );
    let Some(numbers) = PerBand::new(&numbers) else {
        return Err(format!(
            "{path} has {count} bands, and a model takes up to {MAX_BANDS}; select some with --bands"
        ));
    };
    notes.push(match mask {
        None => format!(
            "bands: all {count} of each file, such as {path} of {} px (--bands selects some)",
            usual.size
        ),
        Some(mask) => format!(
            "bands: {numbers}, without band {}, which is transparency (--bands all takes it too)",
            mask + 1
        ),
    });
    Ok(if mask.is_some() {
        Bands::Listed(numbers)
    } else {
        Bands::All(Some(count))
    })
}

/// Returns a note if the reading of photographs takes the only further band of a file for transparency.
fn transparency_note(file: &Summary) -> Option<String> {
    let (band, _) = file
        .alpha
        .filter(|_| file.bands.len() == file.colours + 1)?;
    Some(format!(
        "bands: band {} of {} is taken for transparency; if it holds measurements, pass --bands all",
        band + 1,
        file.path
    ))
}

/// Returns a warning if the reading of photographs leaves out bands.
fn unread_bands(files: &[Summary], sampled: usize) -> Option<Warning> {
    let has_unread =
        |file: &&Summary| file.bands.len() > file.colours + usize::from(file.alpha.is_some());
    let affected = Vec::from_iter(files.iter().filter(has_unread));
    let file = affected.first()?;
    let read = match file.colours {
        1 => "first is",
        _ => "first three are",
    };
    let cause = format!(
        "{} has {} bands or pages, of which only the {read} read",
        file.path,
        file.bands.len()
    );
    let warning = Warning::new(
        WarningKind::UnreadBands,
        cause,
        "--bands all takes them all",
    );
    Some(warning.with_share(affected.len(), sampled))
}

fn unread_pages(files: &[Summary], sampled: usize) -> Option<Warning> {
    let affected = Vec::from_iter(files.iter().filter(|file| file.other_pages > 0));
    let cause = format!(
        "{} has further pages that --bands cannot select, because of their size, depth or colour space",
        affected.first()?.path
    );
    let remedy = "if they matter, save them with the size and the depth of the first";
    let warning = Warning::new(WarningKind::UnreadPages, cause, remedy);
    Some(warning.with_share(affected.len(), sampled))
}

fn constant_band(index: usize) -> Warning {
    let cause = format!(
        "the model's band {} has no two different measurements in float32",
        index + 1
    );
    let remedy = "leave it out with --bands, or subtract a large offset from the files";
    Warning::new(WarningKind::ConstantBand, cause, remedy).with_count(1)
}

/// Whether the reading of photographs would lose the negative values of `files`, leave them few levels, or scale
/// measurements differently from file to file.
fn is_misread(files: &[Summary], windows: &[Window]) -> bool {
    let low = windows
        .iter()
        .map(|window| window.low)
        .fold(f32::INFINITY, f32::min);
    let span = windows
        .iter()
        .map(|window| window.high)
        .fold(f32::NEG_INFINITY, f32::max)
        - low;
    let white = files.iter().map(Summary::white).fold(0.0, f32::max);
    let is_scaled_apart = |file: &Summary| {
        file.is_highest_missing || file.sample_type == SampleType::Other && file.white() != white
    };
    low < -NEGATIVE * span || span < NARROW * white || files.iter().any(is_scaled_apart)
}

fn range_note(range: &IntensityRange, files: &[Summary]) -> String {
    format!(
        "intensity range: {range}, estimated from {} training images (--intensity-range sets another)",
        files.len()
    )
}

/// Returns a warning if files that are read as photographs have many negative values.
fn negative_values(files: &[Summary], sampled: usize) -> Option<Warning> {
    let is_negative = |file: &&Summary| {
        file.bands[0].iter().filter(|value| **value < 0.0).count() > file.bands[0].len() / 4
    };
    let photographs = files.iter().filter(|file| file.is_photograph);
    let affected = Vec::from_iter(photographs.filter(is_negative));
    let path = &affected.first()?.path;
    let warning = Warning::new(
        WarningKind::NegativeValues,
        format!("{path} has negative values, which become black"),
        "--intensity-range keeps them",
    );
    Some(warning.with_share(affected.len(), sampled))
}
