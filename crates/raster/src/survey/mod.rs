//! Chooses `--bands`, `--band-names`, `--intensity-range` and `--declarations` from a sample of a data set's files.
//!
//! The reading of photographs is kept wherever it shows an image well, so that their pixels do not depend on a sample.

mod doubts;
mod names;
mod range;
#[cfg(test)]
mod tests;
mod values;

use models::ImageSize;
use models::bands::{BandNames, Bands, Declarations, IntensityRange, MAX_BANDS, PerBand, Window};
use models::preprocessing::{BitDepth, Preprocessing};
use protocol::warning::Warning;

use self::doubts::{
    constant_band, mixed_units, negative_values, outside_range, swapped_axes, unread_bands,
    unread_pages,
};
use self::range::Estimate;
use self::values::{Pool, Values};
use crate::declared::Declared;
use crate::extremes::Band;
use crate::image::{Format, SampleType};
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
    /// The class, or the stratum of similar targets.
    class: u32,
    format: Format,
    declared: Declared,
    size: ImageSize,
    /// The bands, which have no values if the tags say enough.
    bands: Vec<Band>,
    colours: usize,
    sample_type: SampleType,
    /// The band that the file declares as transparency, and whether it looks like that: mostly opaque or clear.
    alpha: Option<(usize, bool)>,
    /// The highest value that is no marker of missing data for the reading of photographs.
    highest: f32,
    /// Whether the reading of photographs would scale by missing data: by that value, or by what a mask covers.
    is_highest_missing: bool,
    /// Whether the file can be read as a photograph at all.
    is_photograph: bool,
    other_pages: usize,
}

/// What a run has asked for.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub preprocessing: &'a Preprocessing,
    /// Whether the user has said how to read 16-bit photographs.
    pub has_bit_depth: bool,
}

#[derive(Debug, PartialEq)]
pub struct Choice {
    pub bands: Bands,
    pub band_names: BandNames,
    pub intensity_range: IntensityRange,
    pub declarations: Declarations,
    /// The one depth that holds all 16-bit photographs, if the requested one is open or lower.
    pub bit_depth: Option<BitDepth>,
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
    pub fn of(
        path: String,
        class: u32,
        file: &[u8],
        preprocessing: &Preprocessing,
    ) -> Option<Self> {
        let format = Format::of(file)?;
        let contents = (format == Format::Tiff)
            .then(|| Contents::of(file).ok())
            .flatten();
        // The values are scaled later, when the readings are compared.
        let declarations = match preprocessing.declarations {
            Declarations::Ignore => Declarations::Ignore,
            _ => Declarations::Masks,
        };
        let has_rows_as_pages = declarations.has_masks()
            && contents
                .as_ref()
                .and_then(Contents::shape_of_rows)
                .is_some();
        if let Some(contents) = &contents
            && (!contents.holds_measurements()
                || contents.has_unsigned_bytes()
                    && !contents.has_alpha()
                    && !has_rows_as_pages
                    && contents.declared().scalings.is_empty())
        {
            return Some(Self::of_tags(path, class, contents));
        }
        let reading = Preprocessing {
            declarations,
            ..*preprocessing
        };
        let raster = crate::read(file, &reading).ok()??;
        let bands = Vec::from_iter(
            (0..raster.bands.len()).map(|band| Band::of(&raster, band, VALUES_PER_BAND)),
        );
        let is_mask = |band: usize| format == Format::Png || raster.looks_like_alpha(band);
        let colours = raster.bands[..raster.colours].iter().flatten().copied();
        let highest = colours
            .filter(|value| *value <= u32::MAX as f32)
            .fold(0.0, f32::max);
        let is_masked = raster.sample_type == SampleType::U16
            && raster.alpha.is_none()
            && raster.bands[0].iter().any(|value| value.is_nan());
        Some(Self {
            path,
            class,
            format,
            size: ImageSize::new(raster.height, raster.width),
            bands,
            colours: raster.colours,
            sample_type: raster.sample_type,
            alpha: raster.alpha.map(|band| (band, is_mask(band))),
            highest,
            is_highest_missing: is_masked || highest > 0.0 && raster.no_data == Some(highest),
            is_photograph: format.holds_photographs()
                && !has_rows_as_pages
                && (raster.sample_type != SampleType::Other || raster.bands.len() == 1),
            other_pages: contents.map_or(0, |contents| contents.other_pages),
            declared: raster.declared,
        })
    }

    /// Summarises a TIFF file that needs no range, without decoding it. A picture without measurements is read as RGB.
    fn of_tags(path: String, class: u32, contents: &Contents) -> Self {
        let (bands, colours, unread_pages) = match contents.holds_measurements() {
            true => (contents.bands(), contents.colours(), 0),
            false => (3, 3, contents.pages() - 1),
        };
        Self {
            path,
            class,
            format: Format::Tiff,
            declared: match contents.holds_measurements() {
                true => contents.declared(),
                false => Declared::default(),
            },
            size: contents.size(),
            bands: vec![Band::default(); bands],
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

    /// Whether the file declares a scale or an offset that its decoder does not apply.
    fn has_scalings(&self) -> bool {
        !self.is_dicom() && !self.declared.scalings.is_empty()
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
    let mut notes = Vec::new();
    let mut warnings = Vec::new();
    let asked = request.preprocessing;
    let bands = match asked.bands {
        _ if asked.band_names.count().is_some() => names::to_bands(files, asked)?,
        Bands::All(None) if files.is_empty() => Bands::All(Some(3)),
        Bands::All(None) => all_bands(files, None, &mut notes)?,
        Bands::Auto if are_most(&Summary::has_further_bands) => {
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
        bands => bands,
    };
    let band_names = match asked.band_names {
        BandNames::Auto => names::of_bands(files, &Preprocessing { bands, ..*asked }),
        given => Some(given),
    };
    let band_names = band_names.unwrap_or(BandNames::None);
    notes.extend(names::note(files, band_names));
    warnings.extend(unread_pages(files, sampled));
    warnings.extend(swapped_axes(files, sampled));
    let mut choice = Choice {
        bands,
        band_names,
        intensity_range: asked.intensity_range,
        declarations: asked.declarations,
        bit_depth: None,
        notes,
        warnings,
    };
    choose_scale(&mut choice, files, sampled, request)?;
    if choice.intensity_range.is_fixed() {
        choice.warnings.extend(mixed_units(files));
    }
    if choice.intensity_range == IntensityRange::None {
        choice.bit_depth = common_depth(files).filter(|needed| *needed > asked.bit_depth);
    }
    Ok(choice)
}

/// Returns the lowest depth that holds all 16-bit photographs among the `files`. A depth for each would erase the
/// differences in their brightness.
fn common_depth(files: &[Summary]) -> Option<BitDepth> {
    let deep = files
        .iter()
        .filter(|file| file.sample_type == SampleType::U16 && file.is_photograph);
    Some(match deep.map(Summary::white).reduce(f32::max)? {
        ..=256.0 => BitDepth::Eight,
        ..=1024.0 => BitDepth::Ten,
        ..=4096.0 => BitDepth::Twelve,
        ..=16384.0 => BitDepth::Fourteen,
        _ => BitDepth::Sixteen,
    })
}

/// Replaces the intensity range and the declarations of `choice` if they are open.
fn choose_scale(
    choice: &mut Choice,
    files: &[Summary],
    sampled: usize,
    request: Request<'_>,
) -> Result<(), String> {
    let are_most = |has: &dyn Fn(&Summary) -> bool| {
        2 * files.iter().filter(|file| has(file)).count() > sampled
    };
    let reading = Preprocessing {
        bands: choice.bands,
        band_names: choice.band_names,
        ..*request.preprocessing
    };
    let (asked, pool) = (choice.intensity_range, Pool::of(files, &reading)?);
    let values = match (choice.declarations, asked) {
        (Declarations::Auto, IntensityRange::None) => pool.read(Declarations::Masks),
        (Declarations::Auto, IntensityRange::PerImage) => pool.read(Declarations::Units),
        (Declarations::Auto, _) => pool.best(&asked),
        (declarations, _) => pool.read(declarations),
    };
    let is_scaled = |file: &Summary| values.changes(file);
    let is_wide = |file: &Summary| file.sample_type != SampleType::U8 || is_scaled(file);
    let are_bands = choice.bands.count().is_some();
    if asked == IntensityRange::Auto {
        // One file in other units needs a range as much as all do, unless it lies among photographs.
        let has_scales = files.iter().any(is_scaled) && are_most(&|_| true);
        let needs_range = are_bands
            || are_most(&|file| !file.is_photograph)
            || !request.has_bit_depth
                && (has_scales || is_misread(files, &values.estimates, &pool.fills));
        let has_depths = files
            .iter()
            .any(|file| file.declared.is_relative && is_scaled(file));
        let windows = Vec::from_iter(values.estimates.iter().map(|estimate| estimate.window));
        choice.intensity_range = PerBand::new(&windows)
            .filter(|_| needs_range && (are_most(&is_wide) || has_depths || has_scales))
            .map_or(IntensityRange::None, IntensityRange::Fixed);
        if choice.intensity_range.is_fixed() {
            choice.notes.push(range_note(
                &choice.intensity_range,
                files,
                &values,
                &pool.fills,
            ));
            choice.warnings.extend(values.constant().map(constant_band));
        } else {
            choice.warnings.extend(negative_values(files, sampled));
        }
    }
    // Without a range, such files are scaled by themselves in any case. This way, the weights say so.
    if choice.intensity_range == IntensityRange::None
        && are_most(&|file| is_wide(file) && (are_bands || !file.is_photograph))
    {
        choice.intensity_range = IntensityRange::PerImage;
    }
    let range = &choice.intensity_range;
    let values = match choice.declarations == Declarations::Auto && !range.is_set() {
        true => pool.read(Declarations::Masks),
        false => values,
    };
    // The reading of photographs has no use for the setting.
    if are_bands || range.is_set() || are_most(&|file| !file.is_photograph) {
        choice.declarations = values.declarations;
    }
    choice.notes.extend(values.note());
    choice.warnings.extend(values.unapplied_scalings());
    let few_levels = || values.few_levels(range).filter(|_| range.is_fixed());
    choice
        .warnings
        .extend(outside_range(range, &values, files, sampled).or_else(few_levels));
    Ok(())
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
    let names = BandNames::of(usual.declared.band_names.iter().map(String::as_str));
    let is_odd = |file: &&Summary| {
        count_of(file) != count && names.positions(&file.declared.band_names).is_none()
    };
    if let Some(other) = files.iter().find(is_odd) {
        return Err(format!(
            "{} and {path} have {} and {count} bands; remove the odd files, or name the bands that all have with --bands, such as rgb",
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
        let hint = swapped_axes(files, files.len()).map(|warning| format!(". However, {warning}"));
        let hint = hint.unwrap_or_default();
        return Err(format!(
            "{path} has {count} bands, and a model takes up to {MAX_BANDS}; select some with --bands{hint}"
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

/// Whether the reading of photographs would lose the negative values of `files`, leave them few levels, or scale
/// measurements differently from file to file.
fn is_misread(files: &[Summary], estimates: &[Estimate], fills: &[f32]) -> bool {
    let windows: Vec<Window> = estimates.iter().map(|estimate| estimate.usual).collect();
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
    let has_outliers =
        estimates.iter().any(Estimate::is_widened) || fills.iter().any(|fill| *fill > low);
    let is_scaled_apart = |file: &Summary| {
        file.is_highest_missing
            || (has_outliers || file.sample_type == SampleType::Other) && file.white() != white
    };
    low < -NEGATIVE * span || span < NARROW * white || files.iter().any(is_scaled_apart)
}

fn range_note(
    range: &IntensityRange,
    files: &[Summary],
    values: &Values<'_>,
    fills: &[f32],
) -> String {
    let mut basis = format!("{} training images", files.len());
    if !fills.is_empty() {
        let fills = Vec::from_iter(fills.iter().map(f32::to_string));
        basis += &format!(" without the fill value {}", fills.join(" or "));
    }
    if values.estimates.iter().any(Estimate::is_widened) {
        basis += ", and widened to keep rare values";
    }
    format!("intensity range: {range}, estimated from {basis} (--intensity-range sets another)")
}
