//! Selects the images to evaluate, with their labels.

use std::collections::BTreeMap;
use std::path::Path;

use clap::ValueEnum;
use coordinator_config::RunConfig;
use coordinator_core::split::{Groups, Set};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::{count, few};
use dataset::image_file::ImageFile;
use dataset::manifest::{
    CATEGORIES, Companions, DataFile, Layout, Manifest, ManifestError, Part, Source, is_list,
};
use dataset::storage::canonicalize;
use input::text::{printable, quoted};
use rundir::{BEST_WEIGHTS, StoredRun};
use scoring::{Objective, Targets};
use settings::layout::{EmptyCells, MinusOne};

use crate::error;
use crate::exit::Failure;
use crate::inference::seen::{Search, TrainingImages};
use crate::inference::weights::companions_of;
use crate::stored::find::FindError;
use crate::stored::remote::mount_data;
use crate::stored::run_data::{source, uncorrected_labels};

/// What to do if the chosen split has no images.
const CHOOSE: &str = "--part chooses those to evaluate";
const ALL_SEEN: &str = "the run trained on them, on copies of them or on their groups, or they are the data's own \
    training set; --part all evaluates them anyway";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SplitChoice {
    /// The training set
    Train,
    /// The validation set
    Validation,
    /// The test set
    Test,
    /// All images
    All,
}

impl SplitChoice {
    fn has(self, part: Part) -> bool {
        match self {
            Self::Train => part == Part::Train,
            Self::Validation => part == Part::Validation,
            Self::Test => part == Part::Test,
            Self::All => true,
        }
    }
}

/// How the cells of a list in `--data` are read, if it is written differently from the run's own.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct CellArgs {
    /// Column of --data that says whether a row's label is present, or `none` [default: as in the run]
    #[arg(long, value_name = "NAME", requires = "data")]
    presence_column: Option<String>,

    /// What an empty cell of --data means for a multi-label run [default: as in the run]
    #[arg(long, value_name = "MEANING", requires = "data")]
    empty_cells: Option<EmptyCells>,

    /// What a -1 in --data means for a multi-label run [default: as in the run]
    #[arg(long, value_name = "MEANING", requires = "data")]
    minus_one: Option<MinusOne>,
}

impl CellArgs {
    fn applied_to(&self, layout: Layout) -> Layout {
        Layout {
            presence_column: self.presence_column.clone().or(layout.presence_column),
            empty_cells: self.empty_cells.or(layout.empty_cells),
            minus_one: self.minus_one.or(layout.minus_one),
            ..layout
        }
    }
}

#[derive(Debug, Default)]
pub struct Samples {
    pub classes: Vec<String>,
    /// The file and the class index of each image. Without classes, the index is 0.
    pub files: Vec<(ImageFile, u32)>,
    /// The path of each image within its data set.
    pub paths: Vec<String>,
    /// The targets of each image, in the order of the run's outputs.
    pub targets: Vec<Targets>,
    /// For each image, a number that it shares with its group and its duplicates.
    pub units: Vec<u32>,
    /// The number of images in the data that are not evaluated because the model has seen them or their like.
    pub left_out: usize,
    /// A description of the images, such as `8 test images of DIR`.
    pub title: String,
    pub notes: Vec<String>,
    /// What casts doubt on the figures of these images.
    pub warnings: Vec<Warning>,
    /// Whether these images are exactly the run's validation set.
    pub is_validation_set: bool,
}

/// Why images cannot be selected.
#[derive(Debug, thiserror::Error)]
pub enum SamplesError {
    #[error(transparent)]
    Unlisted(#[from] ManifestError),
    #[error("{} of the run cannot be found in {folder}; name the data with --data", count(*.images, "image"))]
    Gone { images: usize, folder: String },
    #[error("{}", .0.message)]
    Other(Failure),
}

impl From<Failure> for SamplesError {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl From<SamplesError> for Failure {
    fn from(error: SamplesError) -> Self {
        match error {
            SamplesError::Other(failure) => failure,
            error => error::data(error),
        }
    }
}

/// Returns the sets of the run's labelled images, without the files that it could not read.
fn readable_split(run: &StoredRun) -> Result<rundir::Split, Failure> {
    let mut split = run.labelled_split()?.ok_or_else(|| FindError::NoWeights {
        run: run.path.clone(),
    })?;
    // A run that streams keeps corrupt files in its split, and scores none of them.
    let bad = run.bad_files()?;
    for set in [&mut split.train, &mut split.validation, &mut split.test] {
        set.retain(|path| !bad.contains(path));
    }
    Ok(split)
}

/// Lists the run's `own` data, and assigns each image to its set. Also returns the sets of the images that are gone.
fn read_own(own: &Source, split: &rundir::Split) -> Result<(Manifest, Vec<Part>), ManifestError> {
    let paths = Vec::from_iter(split.validation.iter().chain(&split.test));
    let mut manifest = own.read_with_paths(&split.classes, &paths)?;
    let gone = split.assign(&mut manifest.files);
    Ok((manifest, gone))
}

/// Returns the groups of the images in `manifest`, joined by the duplicates that the `split` has stored.
fn stored_units(split: &rundir::Split, manifest: &Manifest) -> Groups {
    let files = manifest.files.iter();
    let named = Vec::from_iter(files.map(|file| (file.path.as_str(), file.group)));
    Groups::by_key(split.groups(&named).numbers().iter().map(Some))
}

/// Keeps the `items` for which `kept` is true.
fn keep<T>(items: &mut Vec<T>, kept: &[bool]) {
    let mut kept = kept.iter();
    items.retain(|_| kept.next() == Some(&true));
}

/// Keeps the images of `manifest` for which `kept` is true.
fn keep_images(manifest: &mut Manifest, kept: &[bool]) {
    let mut kept = kept.iter();
    manifest.retain(|_| kept.next() == Some(&true));
}

impl Samples {
    /// Selects a set of the run's own data.
    pub fn of(run: &Path, chosen: SplitChoice) -> Result<Self, SamplesError> {
        let stored = StoredRun::read(run).map_err(Failure::from)?;
        let (split, own) = (readable_split(&stored)?, source(&stored, None, true)?);
        let (mut manifest, gone) = read_own(&own, &split)?;
        manifest.check().map_err(error::data)?;
        let folder = quoted(&own.data.to_string_lossy());
        let images = gone.into_iter().filter(|part| chosen.has(*part)).count();
        if images > 0 {
            return Err(SamplesError::Gone { images, folder });
        }
        let (there, bad) = (kinds(&manifest), stored.bad_files().map_err(Failure::from)?);
        manifest.retain(|file| chosen.has(file.part) && !bad.contains(&file.path));
        if manifest.files.is_empty() {
            let advice = match chosen {
                SplitChoice::Test => "to hold out a test set, train with --test-fraction",
                _ => CHOOSE,
            };
            return Err(error::data(format!("{folder} has {there} only: {advice}")).into());
        }
        Ok(Self {
            units: stored_units(&split, &manifest).numbers(),
            is_validation_set: chosen == SplitChoice::Validation,
            ..Self::new(&own, split.classes, &manifest, &folder)?
        })
    }

    /// Like [`of`](Self::of), for a `flag` beside which no `--data` can name missing images.
    pub(crate) fn needed_by(flag: &str, run: &Path, set: SplitChoice) -> Result<Self, Failure> {
        Self::of(run, set).map_err(|error| {
            let place = match error {
                SamplesError::Gone { folder, .. } => folder,
                SamplesError::Unlisted(ManifestError::NotFound { path, .. }) => quoted(&path.to_string_lossy()),
                other => return other.into(),
            };
            error::data(format!(
                "{flag} reads the run's images, but misses some in `{place}`; restore them, or link to their new place"
            ))
        })
    }

    /// Selects the `chosen` split of `data`, by default every image outside its training set. What the model or its `baseline`
    /// has seen in training is left out, unless the training set or all images are chosen.
    pub fn of_data(
        run: &StoredRun,
        baseline: Option<&StoredRun>,
        data: &Path,
        chosen: Option<SplitChoice>,
        cells: &CellArgs,
        search: Search<'_>,
    ) -> Result<Self, Failure> {
        let split = readable_split(run)?;
        mount_data([data])?;
        let mut own = source(run, None, false)?;
        own.layout = cells.applied_to(own.layout);
        let (is_own, folder) = (same(data, &own.data), quoted(&data.to_string_lossy()));
        let mut manifest = read_data(run, &own, (!is_own).then_some(data), &split)?;
        let training = TrainingImages::of_model(run)?;
        let mut sets = training.recognize(&manifest);
        assign(&mut manifest, &sets, chosen, is_own);
        manifest.check().map_err(error::data)?;

        let (all, there) = (manifest.files.len(), kinds(&manifest));
        let is_meant = |file: &DataFile| {
            chosen.map_or(file.part != Part::Train, |chosen| chosen.has(file.part))
        };
        let meant = Vec::from_iter(manifest.files.iter().map(is_meant));
        keep_images(&mut manifest, &meant);
        keep(&mut sets, &meant);
        let mut units = match is_own {
            true => stored_units(&split, &manifest),
            false => Groups::separate(sets.len()),
        };
        if !sets.is_empty() && (!is_own || sets.contains(&None)) {
            units.join(&training.add_relatives(&manifest, &mut sets, search)?);
        }
        if let Some(baseline) = baseline.filter(|_| !sets.is_empty()) {
            TrainingImages::of_model(baseline)?.mark(&manifest, &mut sets, search)?;
        }
        let mut units = units.numbers();
        let are_new = Vec::from_iter(sets.iter().map(|set| *set != Some(Set::Train)));
        let seen = are_new.iter().filter(|is_new| !**is_new).count();
        let mut left_out = [chosen.map_or(all - sets.len(), |_| 0), 0];
        if !matches!(chosen, Some(SplitChoice::Train | SplitChoice::All)) {
            keep_images(&mut manifest, &are_new);
            keep(&mut units, &are_new);
            left_out[1] = seen;
        }
        if manifest.files.is_empty() {
            let advice = if left_out == [0, 0] { CHOOSE } else { ALL_SEEN };
            return Err(error::data(format!("{folder} has {there} only: {advice}")));
        }

        let mut samples = Self::new(&own, split.classes, &manifest, &folder)?;
        let (notes, mut warnings) = remarks(&manifest);
        samples.notes.splice(
            ..0,
            notes
                .into_iter()
                .chain(describe_left_out(&samples.title, left_out)),
        );
        let is_flattered = seen > 0 && chosen == Some(SplitChoice::All);
        warnings.extend(is_flattered.then(|| trained_warning(seen, units.len())));
        warnings.extend(
            (!is_own)
                .then(|| uncorrected_labels(&own, &manifest))
                .flatten(),
        );
        let validates = |file: &DataFile| file.part == Part::Validation;
        Ok(Self {
            is_validation_set: is_own
                && units.len() == split.validation.len()
                && manifest.files.iter().all(validates),
            left_out: left_out.iter().sum(),
            units,
            warnings,
            ..samples
        })
    }

    /// Takes all images of `manifest`, which lie in `folder`, for a run on `own` data with these `classes`.
    fn new(
        own: &Source,
        classes: Vec<String>,
        manifest: &Manifest,
        folder: &str,
    ) -> Result<Self, Failure> {
        let objective = own.layout.objective();
        let mut samples = Self {
            files: files(objective, manifest, folder, &classes)?,
            paths: manifest
                .files
                .iter()
                .map(|file| file.path.clone())
                .collect(),
            title: printable(&format!("{} of {folder}", kinds(manifest))),
            classes,
            ..Self::default()
        };
        samples.add_targets(objective, manifest, folder)?;
        Ok(samples)
    }

    /// Leaves out the images that are not `readable`. Fails if none is.
    pub(crate) fn keep_readable(&mut self, readable: &[bool]) -> Result<(), Failure> {
        keep(&mut self.files, readable);
        keep(&mut self.paths, readable);
        keep(&mut self.targets, readable);
        keep(&mut self.units, readable);
        match self.files.is_empty() {
            true => Err(error::data(format!(
                "none of the {} can be read",
                self.title
            ))),
            false => Ok(()),
        }
    }

    /// Adds the labels or numbers of the images. The manifest lists the run's targets first, and then any others.
    fn add_targets(
        &mut self,
        objective: Objective,
        manifest: &Manifest,
        folder: &str,
    ) -> Result<(), Failure> {
        let (outputs, [_, nouns]) = (self.classes.len(), objective.output_nouns());
        for file in &manifest.files {
            let is_own = |(output, _): &(u32, f32)| (*output as usize) < outputs;
            self.targets
                .push(file.targets.iter().filter(is_own).collect());
        }
        if objective.targets(&manifest.classes).len() > outputs {
            let (ours, others) = (few(&self.classes), few(&manifest.classes[outputs..]));
            let mut values = self.targets.iter().flat_map(Targets::iter);
            if values.all(|(_, value)| value.is_nan()) {
                return Err(error::data(format!(
                    "{folder} has none of the run's {nouns} ({ours}), but {others}: use the same names"
                )));
            }
            let note = format!("{nouns} that the run does not have are left out: {others}");
            self.notes.push(printable(&note));
        }
        Ok(())
    }
}

/// Returns the notes and the warnings about a data set that bear on an evaluation.
fn remarks(manifest: &Manifest) -> (Vec<String>, Vec<Warning>) {
    use WarningKind::{MasksAsImages, UnlabelledRows, UnlistedFiles};
    // The other kinds are about what a run would learn from the data.
    let kinds = [
        UnlistedFiles,
        UnlabelledRows,
        MasksAsImages,
        WarningKind::Targets,
    ];
    let mut warnings = manifest.warnings.clone();
    warnings.retain(|warning| kinds.contains(&warning.kind));
    let mut notes = manifest.notes.clone();
    notes.retain(|note| warnings.iter().all(|warning| warning.to_string() != *note));
    (notes, warnings)
}

fn trained_warning(copies: usize, images: usize) -> Warning {
    let cause = format!(
        "the run trained on {copies} of these {images} images or on their like, so the metrics are too good"
    );
    Warning::new(
        WarningKind::LeakedImages,
        cause,
        "without --part all they are left out",
    )
    .with_share(copies, images)
}

/// Reads data other than the run's own. The run's `layout` applies where it fits, and detection otherwise. A list's
/// label column always counts.
fn read_other(
    data: &Path,
    layout: &Layout,
    classes: &[String],
    companions: Companions,
) -> Result<Manifest, ManifestError> {
    let read = |layout| {
        Source {
            companions,
            ..RunConfig::source_at(data, layout)
        }
        .read_with_classes(classes)
    };
    let detected = Layout {
        task: layout.task,
        exclude: layout.exclude.clone(),
        empty_cells: layout.empty_cells,
        minus_one: layout.minus_one,
        group_column: layout.group_column.clone(),
        group_pattern: layout.group_pattern.clone(),
        ..Layout::default()
    };
    let as_the_run = Layout {
        path_column: layout.path_column.clone(),
        label_column: layout.label_column.clone(),
        classes_from: layout.classes_from.filter(|_| !is_list(data)),
        ..detected.clone()
    };
    if layout.presence_column.is_some()
        && let Ok(manifest) = read(Layout {
            presence_column: layout.presence_column.clone(),
            ..as_the_run.clone()
        })
    {
        return Ok(manifest);
    }
    match as_the_run == detected {
        true => read(detected),
        false => read(as_the_run).or_else(|_| read(detected)),
    }
}

/// Describes the numbers of training images and of their relatives that an evaluation of `title` leaves out.
fn describe_left_out(title: &str, [training, related]: [usize; 2]) -> Option<String> {
    let training = (training > 0).then(|| format!("its {}", count(training, "training image")));
    let related = (related > 0).then(|| {
        format!(
            "{} with a copy or a member of the same group in training",
            count(related, "image")
        )
    });
    let both = Vec::from_iter(training.into_iter().chain(related)).join(" and ");
    (!both.is_empty()).then(|| format!("evaluating {title}, without {both}: --part all adds them"))
}

/// Lists `other` data, or else the run's `own` without the files that the run could not read.
fn read_data(
    run: &StoredRun,
    own: &Source,
    other: Option<&Path>,
    split: &rundir::Split,
) -> Result<Manifest, Failure> {
    if let Some(data) = other {
        let companions = companions_of(&run.path.join(BEST_WEIGHTS));
        let read = |layout| read_other(data, layout, &split.classes, companions);
        let without_column = Layout {
            group_column: None,
            ..own.layout.clone()
        };
        return match read(&own.layout) {
            Err(_) if own.layout != without_column => read(&without_column),
            manifest => manifest,
        }
        .map_err(error::data);
    }
    let (mut manifest, _) = read_own(own, split).map_err(error::data)?;
    let bad = run.bad_files()?;
    manifest.retain(|file| !bad.contains(&file.path));
    Ok(manifest)
}

/// Assigns the images that are copies of the run's files to the `sets` that these have in the run. An image in a
/// predefined split of other data stays there if a split is `chosen`.
fn assign(
    manifest: &mut Manifest,
    sets: &[Option<Set>],
    chosen: Option<SplitChoice>,
    is_own: bool,
) {
    for (file, set) in manifest.files.iter_mut().zip(sets) {
        let part = match set {
            Some(Set::Train) => Part::Train,
            Some(Set::Validation) => Part::Validation,
            Some(Set::Test) => Part::Test,
            None => continue,
        };
        if file.part == Part::Any || (part == Part::Train && (is_own || chosen.is_none())) {
            file.part = part;
        }
    }
}

fn same(one: &Path, other: &Path) -> bool {
    let folder = |data: &Path| canonicalize(&data.join(CATEGORIES)).or_else(|_| canonicalize(data));
    // Shards in brace notation and directories in archives have no canonical path.
    let folder = |data: &Path| folder(data).or_else(|_| std::path::absolute(data));
    folder(one).is_ok_and(|one| folder(other).is_ok_and(|other| one == other))
}

/// Describes the number of images in each split, such as `4 validation images and 8 test images`.
fn kinds(manifest: &Manifest) -> String {
    let mut kinds: BTreeMap<Part, usize> = BTreeMap::new();
    for file in &manifest.files {
        *kinds.entry(file.part).or_default() += 1;
    }
    let is_divided = kinds.len() > 1;
    let kind = |(part, images)| {
        let kind = match part {
            Part::Any if is_divided => "other image",
            Part::Any => "image",
            Part::Train => "training image",
            Part::Validation => "validation image",
            Part::Test => "test image",
        };
        count(images, kind).to_string()
    };
    let kinds: Vec<String> = kinds.into_iter().map(kind).collect();
    kinds.join(" and ")
}

/// Returns each image, with the index of its class in `classes`, or 0 if it has none.
fn files(
    objective: Objective,
    manifest: &Manifest,
    folder: &str,
    classes: &[String],
) -> Result<Vec<(ImageFile, u32)>, Failure> {
    let place = |class: &String| classes.iter().position(|known| known == class);
    let places: Vec<Option<usize>> = objective
        .classes(&manifest.classes)
        .iter()
        .map(place)
        .collect();
    let mut files = Vec::new();
    for (file, at) in manifest.files.iter().zip(0..) {
        let class = objective.class_of(file.label).map(|class| class as usize);
        let Some(place) = class.map_or(Some(0), |class| places[class]) else {
            return Err(error::data(format!(
                "{folder} has the class {}, which is not among the run's {} classes",
                quoted(&manifest.classes[file.label as usize]),
                classes.len()
            )));
        };
        let missing = || error::data(format!("{} is not in {folder}", file.path));
        let image = manifest.image(at).ok_or_else(missing)?;
        files.push((image, place as u32));
    }
    Ok(files)
}

#[cfg(test)]
mod tests;
