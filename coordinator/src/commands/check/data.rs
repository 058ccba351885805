//! Checks the data set: counts the images per class and computes the split that the run would use. Images are
//! not decoded; only the first bytes of each file are checked.

use std::collections::{BTreeMap, HashMap, HashSet};

use coordinator_config::RunConfig;
use coordinator_core::RunSpec;
use coordinator_core::event::{DataError, DataFile, DataFolder, Difference, ListedFile, Part};
use coordinator_core::run::Files;
use coordinator_core::search::Outputs;
use coordinator_core::split::Split;
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::request::lineage;
use dataset::image_file::ImageFile;
use dataset::manifest::{Cells, Manifest, ManifestError, Reading};
use dataset::storage;
use input::content::{SNIFF_BYTES, not_an_image};
use rundir::StoredRun;
use scoring::{Objective, moments};
use serde::Serialize;

/// The number of files whose results are in memory at once.
const SNIFFED_AT_ONCE: usize = 1 << 16;

#[derive(Debug, Serialize)]
pub(super) struct Data {
    pub(super) source: String,
    /// The scanned data set. `None` if it is not on this machine, or if the demo set has not been generated
    /// yet.
    pub(super) found: Option<Found>,
    pub(super) absent: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Found {
    #[serde(skip)]
    pub(super) objective: Objective,
    pub(super) reading: Reading,
    /// The number of groups that a column or a pattern defines.
    pub(super) groups: usize,
    /// The classes, labels or targets in their order, each with the images that have it.
    pub(super) classes: Vec<Class>,
    /// The number of files, including the skipped ones.
    pub(super) files: usize,
    pub(super) bytes: u64,
    #[serde(skip)]
    pub(super) sets: Split,
    /// A new split has no paths before [`list_paths`](Self::list_paths), because they take much memory.
    pub(super) split: rundir::Split,
    pub(super) method: String,
    /// The files that a run would skip, as far as their first bytes show.
    pub(super) skipped: Vec<Skipped>,
    pub(super) decoded: bool,
    pub(super) notes: Vec<String>,
    pub(super) untrained: Vec<String>,
    #[serde(skip)]
    pub(super) manifest: Manifest,
}

impl Found {
    pub(super) fn outputs(&self) -> Outputs {
        Outputs::of(&self.manifest.classes, &self.manifest.files)
    }

    pub(super) fn list_paths(&mut self) {
        let path = |sample: &u32| self.manifest.files[*sample as usize].path.clone();
        self.split.train = self.sets.train.iter().map(path).collect();
        self.split.validation = self.sets.validation.iter().map(path).collect();
        self.split.test = self.sets.test.iter().map(path).collect();
    }
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Class {
    pub(super) name: String,
    pub(super) train: usize,
    pub(super) validation: usize,
    pub(super) test: usize,
    /// The cells of a label in all images.
    #[serde(flatten)]
    pub(super) cells: Option<Cells>,
    #[serde(flatten)]
    pub(super) values: Option<Values>,
}

/// The range and the moments of a numeric target, which show a misread separator or a code such as -1.
#[derive(Debug, Serialize)]
pub(super) struct Values {
    pub(super) min: f32,
    pub(super) max: f32,
    pub(super) mean: f64,
    pub(super) std: f64,
    pub(super) unknown: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct Skipped {
    pub(super) path: String,
    pub(super) reason: String,
}

impl Class {
    pub(super) fn files(&self) -> usize {
        self.train + self.validation + self.test
    }
}

pub(super) fn look(
    config: &RunConfig,
    spec: &RunSpec,
    resumed: Option<&StoredRun>,
) -> Result<Data, Failure> {
    let source = config.source();
    let demo = source.is_none();
    let source = source.unwrap_or_else(|| RunConfig::demo_set(config.limit_per_class));
    let split = resumed.map(StoredRun::split).transpose()?.flatten();
    let known = split.as_ref().map_or("", |split| &split.fingerprint);
    let (found, absent) = match source.read_known(known) {
        Ok(manifest) => {
            if let (Some(run), Some(split)) = (resumed, &split) {
                same_files(split, run.files()?, &manifest).map_err(error::data)?;
            }
            spec.min_recall_among(&manifest.classes)
                .map_err(error::data)?;
            let mut found = divide(manifest, spec, split).map_err(error::data)?;
            if source
                .annotations
                .as_ref()
                .is_some_and(|annotations| annotations.fixes_split())
            {
                let origin = if config.teacher.is_some() {
                    "teacher"
                } else {
                    "reviewed run"
                };
                found.method = format!("as the {origin} has it");
            }
            found.manifest.check().map_err(error::data)?;
            if resumed.is_none() {
                let positives = |output: u32| {
                    let class = &found.classes[output as usize];
                    [class.train, class.validation]
                };
                spec.check_min_recall(&found.manifest.classes, found.files, positives)
                    .map_err(error::data)?;
            }
            (Some(found), None)
        }
        Err(ManifestError::NotFound { .. }) if demo => {
            let absent = "the workers generate the demo set on the first run".to_owned();
            (None, Some(absent))
        }
        Err(error @ ManifestError::NotFound { .. }) if config.no_spawn => {
            let absent = format!("{error}; workers of other machines may have it");
            (None, Some(absent))
        }
        Err(error) => return Err(error::data(error)),
    };
    Ok(Data {
        source: config.data.to_string(),
        found,
        absent,
    })
}

/// Checks by path and size that `manifest` has the files with which the run started. `known` is the run's
/// list of files, which is empty for a run directory from an older version.
fn same_files(
    split: &rundir::Split,
    known: Vec<ListedFile>,
    manifest: &Manifest,
) -> Result<(), DataError> {
    let fingerprint = manifest.fingerprint();
    if fingerprint == split.fingerprint {
        return Ok(());
    }
    let files = manifest.files.iter();
    let files: Vec<_> = files.map(|file| (file.path.clone(), file.size)).collect();
    let difference = if known.is_empty() {
        let known = split.train.iter().chain(&split.validation);
        Difference::missing(known.chain(&split.test), &files)
    } else {
        let known = known.into_iter().map(|file| (file.path, file.size));
        Difference::between(&known.collect::<Vec<_>>(), &files)
    };
    let folder = |host: Option<&str>, fingerprint: &str| DataFolder {
        host: host.map(str::to_owned),
        fingerprint: fingerprint.to_owned(),
    };
    Err(DataError::Mismatch {
        known: folder(None, &split.fingerprint),
        other: folder(Some("this machine"), &fingerprint),
        difference: Box::new(difference),
    })
}

fn divide(
    manifest: Manifest,
    spec: &RunSpec,
    resumed: Option<rundir::Split>,
) -> Result<Found, DataError> {
    let (all, objective) = (&manifest.files, spec.objective);
    let reason = |sample: &u32| Some((*sample, reason(&manifest.image(*sample)?)?));
    let bad: BTreeMap<u32, String> = Vec::from_iter(0..all.len() as u32)
        .chunks(SNIFFED_AT_ONCE)
        .flat_map(|samples| storage::read_each(samples, reason))
        .flatten()
        .collect();
    manifest
        .check()
        .map_err(|error| DataError::Reported(error.to_string()))?;
    let path = |sample: &u32| all[*sample as usize].path.clone();
    if let Some((sample, error)) = bad.first_key_value()
        && spec.strict_data
    {
        return Err(DataError::Strict {
            path: path(sample),
            error: error.clone(),
            files: bad.len(),
        });
    }
    let (method, sets, split, untrained) = match resumed {
        Some(split) => {
            let sets = samples_of(&split, all);
            ("as the run has it".to_owned(), sets, split, Vec::new())
        }
        None => {
            let checksums = match spec.inherited.is_empty() {
                true => Vec::new(),
                false => lineage::checksums(&spec.inherited, &manifest),
            };
            let files = Files {
                all,
                checksums: &checksums,
                classes: manifest.class_names(),
                bad: &bad,
            };
            let sets = files.divide(spec, None)?;
            let mut split = rundir::Split {
                fingerprint: manifest.fingerprint(),
                classes: manifest.classes.clone(),
                ..rundir::Split::default()
            };
            if objective.targets(&manifest.classes).is_empty() {
                split.labels = all.iter().map(|file| file.label).collect();
            } else {
                split.targets = all.iter().map(|file| file.targets.clone()).collect();
            }
            let untrained = sets.untrained.iter().map(ToString::to_string).collect();
            (method(all, spec), sets.split, split, untrained)
        }
    };
    let groups: HashSet<u32> = all.iter().filter_map(|file| file.group).collect();
    let skipped = bad.into_iter().map(|(sample, reason)| Skipped {
        path: path(&sample),
        reason,
    });
    Ok(Found {
        objective,
        reading: manifest.reading.clone(),
        groups: groups.len(),
        files: all.len(),
        bytes: all.iter().map(|file| file.size).sum(),
        classes: classes(&manifest, objective, &sets),
        sets,
        split,
        method,
        skipped: skipped.collect(),
        decoded: false,
        notes: manifest.notes.clone(),
        untrained,
        manifest,
    })
}

fn samples_of(split: &rundir::Split, all: &[DataFile]) -> Split {
    let samples: HashMap<&String, u32> = all.iter().map(|file| &file.path).zip(0..).collect();
    let of =
        |set: &[String]| Vec::from_iter(set.iter().filter_map(|path| samples.get(path).copied()));
    Split {
        train: of(&split.train),
        validation: of(&split.validation),
        test: of(&split.test),
    }
}

fn classes(manifest: &Manifest, objective: Objective, split: &Split) -> Vec<Class> {
    let outputs = manifest.classes.len() as u32;
    let mut counts = vec![[0; 3]; manifest.classes.len()];
    let sets = [&split.train, &split.validation, &split.test];
    for (at, set) in sets.into_iter().enumerate() {
        let mut count = |output: u32| counts[output as usize][at] += 1;
        for file in set.iter().map(|sample| &manifest.files[*sample as usize]) {
            let positives = file.targets.iter().filter(|(_, value)| *value > 0.0);
            let is_known = |at: &u32| !file.targets.get(*at).is_nan();
            match objective {
                Objective::SingleLabel => count(file.label),
                Objective::MultiLabel => positives.for_each(|(at, _)| count(at)),
                Objective::Regression => (0..outputs).filter(is_known).for_each(&mut count),
            }
        }
    }
    let class = |(name, [train, validation, test]): (&String, [usize; 3])| Class {
        name: name.clone(),
        train,
        validation,
        test,
        ..Class::default()
    };
    let mut classes = Vec::from_iter(manifest.classes.iter().zip(counts).map(class));
    match objective {
        Objective::SingleLabel => {}
        Objective::MultiLabel => {
            for (class, cells) in classes.iter_mut().zip(Cells::of(manifest)) {
                class.cells = Some(cells);
            }
        }
        Objective::Regression => {
            for (class, values) in classes.iter_mut().zip(values(manifest)) {
                class.values = Some(values);
            }
        }
    }
    classes
}

fn values(manifest: &Manifest) -> Vec<Values> {
    let rows = manifest.files.iter().map(|file| &file.targets);
    let stats = moments(rows.clone(), manifest.classes.len());
    let described = stats.into_iter().zip(0..).map(|(stats, output)| {
        let values = rows.clone().map(|row| row.get(output));
        let [min, max] = [f32::min, f32::max].map(|pick| values.clone().fold(f32::NAN, pick));
        Values {
            min,
            max,
            mean: stats.mean,
            std: stats.std,
            unknown: values.filter(|value| value.is_nan()).count(),
        }
    });
    described.collect()
}

fn method(all: &[DataFile], spec: &RunSpec) -> String {
    let named = |part| all.iter().any(|file| file.part == part);
    if named(Part::Validation) {
        return "as the data says".to_owned();
    }
    let method = match spec.division.method {
        coordinator_core::split::Method::Stratified => "stratified",
        coordinator_core::split::Method::Random => "random",
    };
    let test = if named(Part::Test) {
        "; the test as the data says"
    } else {
        ""
    };
    format!("{method}, seed {}{test}", spec.seed)
}

/// Returns why the file cannot be decoded, or `None` if its first bytes look like an image.
fn reason(file: &ImageFile) -> Option<String> {
    match file.start(SNIFF_BYTES) {
        Err(error) => Some(error.to_string()),
        Ok(start) if start.is_empty() => Some("is empty".to_owned()),
        Ok(start) => not_an_image(&start).map(|what| format!("is {what}")),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use coordinator_job::run::spec::run_spec;

    use super::*;

    pub(in crate::commands::check) fn config(data: &Path, settings: &str) -> RunConfig {
        let text = format!("data = {data:?}\npretrained = 'none'\n{settings}");
        RunConfig::with(&text).unwrap().config
    }

    /// Creates a data set of two classes, with `ants` and `bees` files that hold only the JPEG signature.
    pub(in crate::commands::check) fn folder(ants: usize, bees: usize) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (class, files) in [("ant", ants), ("bee", bees)] {
            let class = root.path().join(class);
            std::fs::create_dir(&class).unwrap();
            for number in 0..files {
                std::fs::write(class.join(format!("{number:02}.jpg")), b"\xff\xd8\xff").unwrap();
            }
        }
        root
    }

    pub(in crate::commands::check) fn found(root: &Path, settings: &str) -> Result<Found, Failure> {
        let config = config(root, settings);
        look(&config, &run_spec(&config), None).map(|data| data.found.unwrap())
    }

    #[test]
    fn classes_and_sets_are_counted_and_files_judged_by_their_beginning() {
        let root = folder(10, 5);
        std::fs::write(root.path().join("ant/text.jpg"), "not an image").unwrap();
        std::fs::write(root.path().join("bee/empty.png"), "").unwrap();
        std::fs::write(root.path().join("bee/notes.txt"), "").unwrap();
        let found = found(root.path(), "test-fraction = 0.2").unwrap();
        let count = |class: &Class| [class.train, class.validation, class.test];
        let counts: Vec<_> = found.classes.iter().map(count).collect();
        assert_eq!(counts, [[6, 2, 2], [3, 1, 1]]);
        let line = |bad: &Skipped| format!("{}: {}", bad.path, bad.reason);
        let skipped = Vec::from_iter(found.skipped.iter().map(line));
        assert!(skipped[0].starts_with("ant/text.jpg: is not an image but text"));
        assert_eq!(skipped[1..], ["bee/empty.png: is empty"]);
        assert_eq!((found.files, found.sets.train.len()), (17, 9));
        assert_eq!(found.notes.len(), 1, "{:?}", found.notes);
        assert_eq!(found.method, "stratified, seed 42");
        let config = config(&root.path().join("none"), "no-spawn = true");
        let data = look(&config, &run_spec(&config), None).unwrap();
        assert!(data.absent.unwrap().contains("other machines"));
    }

    #[test]
    fn the_class_of_a_minimum_recall_must_exist_and_have_enough_images() {
        let root = folder(10, 5);
        assert!(found(root.path(), "min-recall = 'bee=0.01'").is_ok());
        let refused = found(root.path(), "min-recall = 'bee=0.9'").unwrap_err();
        assert!(format!("{refused:?}").contains("needs 29"), "{refused:?}");
        let refused = found(root.path(), "min-recall = 'wasp=0.9'").unwrap_err();
        let cause = "names wasp, but the data has only ant";
        assert!(format!("{refused:?}").contains(cause), "{refused:?}");
    }
}
