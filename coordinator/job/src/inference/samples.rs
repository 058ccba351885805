//! Selects the images to evaluate, with their labels.

use std::collections::BTreeMap;
use std::path::Path;

use clap::ValueEnum;
use coordinator_config::RunConfig;
use coordinator_core::split::Set;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::{count, few};
use dataset::image_file::ImageFile;
use dataset::manifest::{
    CATEGORIES, Companions, DataFile, Layout, Manifest, ManifestError, Part, Source, is_list,
};
use dataset::storage::{self, canonicalize};
use input::text::{printable, quoted};
use report::duplicates::RunFiles;
use rundir::{BEST_WEIGHTS, StoredRun};
use scoring::{Objective, Targets};
use settings::layout::{EmptyCells, MinusOne};

use crate::error;
use crate::exit::Failure;
use crate::inference::weights::companions_of;
use crate::stored::find::FindError;
use crate::stored::remote::mount_data;
use crate::stored::run_data::{source, uncorrected_labels};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SplitChoice {
    /// The training set
    Train,
    /// The validation set
    #[value(alias = "val")]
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
    /// Column of --data that says whether the label of its row is present, or `none` [default: as in the run]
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
    /// The targets of each image, in the order of the run's outputs.
    pub targets: Vec<Targets>,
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

/// Returns the sets of the run's images. For named data, the training set has all that the weights have seen.
fn split_of(run: &StoredRun, is_data_named: bool) -> Result<rundir::Split, Failure> {
    let split = if is_data_named {
        run.split()?
    } else {
        run.labelled_split()?
    };
    let mut split = split.ok_or_else(|| FindError::NoWeights {
        run: run.path.clone(),
    })?;
    if !is_data_named {
        // A run that streams keeps corrupt files in its split, and scores none of them.
        let bad = run.bad_files()?;
        for set in [&mut split.train, &mut split.validation, &mut split.test] {
            set.retain(|path| !bad.contains(path));
        }
    }
    let model = run.path.join(run.delivered().file());
    if is_data_named && (weight_files::metadata(&model, "refit").is_some() || run.joins_folds()) {
        split.train.append(&mut split.validation);
    }
    Ok(split)
}

impl Samples {
    /// Selects the `chosen` split of `data`, or of the run's own data set if `data` is `None`. The default is
    /// every image outside the training set for `data`, and the validation set for the run's own data.
    pub fn of(
        run: &Path,
        data: Option<&Path>,
        chosen: Option<SplitChoice>,
        cells: &CellArgs,
    ) -> Result<Self, SamplesError> {
        let stored = StoredRun::read(run).map_err(Failure::from)?;
        let split = split_of(&stored, data.is_some())?;
        mount_data(data)?;
        let mut own = source(&stored, None, data.is_none())?;
        own.layout = cells.applied_to(own.layout);
        let other = data.filter(|data| !same(data, &own.data));
        let companions = companions_of(&stored.path.join(BEST_WEIGHTS));
        let manifest = match other {
            Some(data) => read_other(data, &own.layout, &split.classes, companions),
            None => {
                let paths = Vec::from_iter(split.validation.iter().chain(&split.test));
                own.read_with_paths(&split.classes, &paths)
            }
        };
        let mut manifest = manifest?;
        let folder = quoted(&other.unwrap_or(&own.data).to_string_lossy());
        let gone = match other {
            None => split.assign(&mut manifest.files),
            Some(_) => Vec::new(),
        };
        let known = data
            .map(|_| RunFiles::read(&stored, &split))
            .transpose()
            .map_err(Failure::from)?;
        let copies = known.map_or(0, |known| recognize(&mut manifest, &known, chosen));
        manifest.check().map_err(error::data)?;
        let chosen = chosen.or(data.is_none().then_some(SplitChoice::Validation));
        let is_meant = |part| chosen.map_or(part != Part::Train, |chosen| chosen.has(part));
        let gone = gone.into_iter().filter(|part| is_meant(*part)).count();
        if data.is_none() && gone > 0 {
            return Err(SamplesError::Gone {
                images: gone,
                folder,
            });
        }
        let (all, there) = (manifest.files.len(), kinds(&manifest));
        manifest.retain(|file| is_meant(file.part));
        if manifest.files.is_empty() {
            let advice = advice(data.is_some(), chosen, copies);
            return Err(error::data(format!("{folder} has {there} only: {advice}")).into());
        }
        let title = printable(&format!("{} of {folder}", kinds(&manifest)));
        // The run has already printed the notes about its own data.
        let (mut notes, mut warnings) = data.map(|_| remarks(&manifest)).unwrap_or_default();
        let left_out = all - manifest.files.len();
        if chosen.is_none() && left_out > 0 {
            let left_out = count(left_out, "training image");
            notes.push(format!(
                "evaluating {title}, without its {left_out}: --part all adds them"
            ));
        }
        let objective = own.layout.objective();
        let has_copies = copies > 0 && chosen.is_some_and(|chosen| chosen != SplitChoice::Train);
        warnings.extend(has_copies.then(|| trained_warning(copies, manifest.files.len())));
        warnings.extend(other.and_then(|_| uncorrected_labels(&own, &manifest)));
        let validates = |file: &DataFile| file.part == Part::Validation;
        let is_validation_set = other.is_none()
            && manifest.files.len() == split.validation.len()
            && manifest.files.iter().all(validates);
        let mut samples = Self {
            classes: split.classes,
            title,
            notes,
            warnings,
            is_validation_set,
            ..Self::default()
        };
        samples.files = files(objective, &manifest, &folder, &samples.classes)?;
        samples.add_targets(objective, &manifest, &folder)?;
        Ok(samples)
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
        "the run trained on {copies} of these {images} images, so the metrics are too good"
    );
    Warning::new(
        WarningKind::LeakedImages,
        cause,
        "without --part they are left out",
    )
    .with_share(copies, images)
}

/// Reads data other than the run's own. The run's `layout` applies where it fits, and detection otherwise. A list's
/// label column always counts, and groups are not needed.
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

/// Says what to do if no image is selected. `copies` of the images are the run's training images.
fn advice(has_data: bool, chosen: Option<SplitChoice>, copies: usize) -> &'static str {
    match chosen {
        Some(SplitChoice::Test) if !has_data => {
            "to hold out a test set, train with --test-fraction"
        }
        None if copies > 0 => {
            "they are in its own training split, or the run trained on them or on copies; --part all evaluates them anyway"
        }
        _ => "--part chooses those to evaluate",
    }
}

/// Assigns the images that are copies of the run's files to the sets that these have in the run. An image in a
/// predefined split stays there if a split is `chosen`. Returns the number of copies of training images in the
/// `chosen` split, or in all if there is none.
fn recognize(manifest: &mut Manifest, run: &RunFiles, chosen: Option<SplitChoice>) -> usize {
    let mut copies = 0;
    let files = Vec::from_iter(manifest.files.iter().zip(0..));
    let sets = storage::read_each(&files, |(file, at)| {
        run.set_of(&file.path, file.size, || manifest.read(*at).ok())
    });
    for (file, set) in manifest.files.iter_mut().zip(sets) {
        let part = match set {
            Some(Set::Train) => Part::Train,
            Some(Set::Validation) => Part::Validation,
            Some(Set::Test) => Part::Test,
            None => continue,
        };
        if file.part == Part::Any || (part == Part::Train && chosen.is_none()) {
            file.part = part;
        }
        copies +=
            usize::from(part == Part::Train && chosen.is_none_or(|chosen| chosen.has(file.part)));
    }
    copies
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
    let kind = |(part, images)| {
        let kind = match part {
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
mod tests {
    use std::fs;

    use super::*;
    use crate::fixture;

    #[test]
    fn what_trained_is_evaluated_only_if_it_is_chosen() {
        let root = tempfile::tempdir().unwrap();
        for part in ["own", "divided/train", "divided/test"] {
            for class in ["a", "b"] {
                let folder = root.path().join(part).join(class);
                fs::create_dir_all(&folder).unwrap();
                for image in ["1.jpg", "2.jpg", "3.jpg"] {
                    fs::write(folder.join(image), "").unwrap();
                }
            }
        }
        let (run, own) = (root.path().join("run"), root.path().join("own"));
        fixture::run(&run, &format!("data = {own:?}\n"), &[0.5], None);
        let split = r#"{"fingerprint": "", "classes": ["a", "b"], "train": ["a/1.jpg", "b/1.jpg"],
                        "validation": ["a/2.jpg", "b/2.jpg"]}"#;
        fs::write(run.join("split.json"), split).unwrap();
        let images = |data: Option<&str>, chosen| {
            let data = data.map(|data| root.path().join(data));
            let samples = Samples::of(&run, data.as_deref(), chosen, &CellArgs::default());
            samples.map(|found| (found.files.len(), found.notes.concat()))
        };
        let all = Some(SplitChoice::All);
        for (data, chosen, expected, left_out) in [
            (None, None, 2, None),
            (None, Some(SplitChoice::Train), 2, None),
            // One image of each class is in none of the run's splits.
            (Some("own"), None, 4, Some("without its 2 training images")),
            (Some("own"), all, 6, None),
            (Some("divided"), None, 6, Some("evaluating 6 test images")),
            (Some("divided"), all, 12, None),
            (Some("divided/train"), None, 6, None),
        ] {
            let (found, notes) = images(data, chosen).unwrap();
            assert_eq!(found, expected, "{data:?} {chosen:?}");
            assert!(notes.contains(left_out.unwrap_or_default()), "{notes}");
            assert_eq!(notes.is_empty(), left_out.is_none(), "{notes}");
        }
        let none = images(Some("divided"), Some(SplitChoice::Validation)).unwrap_err();
        let said = "has 6 training images and 6 test images only: --part chooses";
        assert!(none.to_string().contains(said), "{none:?}");
        fs::remove_file(own.join("a/2.jpg")).unwrap();
        let gone = images(None, None).unwrap_err().to_string();
        let said = "1 image of the run cannot be found in";
        assert!(gone.starts_with(said), "{gone}");
        // A file that the run has skipped is neither needed nor evaluated.
        fs::write(
            run.join(rundir::BAD_FILES),
            "{\"path\":\"a/2.jpg\"}\n{\"path\":\"b/1.jpg\"}\n",
        )
        .unwrap();
        for chosen in [None, Some(SplitChoice::Train)] {
            assert_eq!(images(None, chosen).unwrap().0, 1);
        }
    }

    #[test]
    fn flags_say_what_the_cells_of_another_list_mean() {
        let root = tempfile::tempdir().unwrap();
        let (run, list) = (root.path().join("run"), root.path().join("list.csv"));
        fixture::run(
            &run,
            "data = \"own.csv\"\ntask = \"multi-label\"\n",
            &[0.5],
            None,
        );
        let split = r#"{"fingerprint": "", "classes": ["a", "b"], "train": [], "validation": []}"#;
        fs::write(run.join("split.json"), split).unwrap();
        fs::write(&list, "path,a,b\n1.jpg,1,-1\n2.jpg,0,1\n").unwrap();
        for name in ["1.jpg", "2.jpg"] {
            fs::write(root.path().join(name), name).unwrap();
        }
        let read = |minus_one| {
            let cells = CellArgs {
                minus_one,
                ..CellArgs::default()
            };
            Samples::of(&run, Some(&list), None, &cells).map(|samples| samples.targets[0].get(1))
        };
        assert!(read(None).unwrap_err().to_string().contains("--minus-one"));
        assert_eq!(read(Some(MinusOne::Positive)).unwrap(), 1.0);
        assert_eq!(read(Some(MinusOne::Negative)).unwrap(), 0.0);
    }
}
