//! The data of the run: its files, which of them decode, and the training and validation sets.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use protocol::calibration::every;

use crate::Recipe;
use crate::class_weights::{ClassWeights, balanced};
use crate::event::{
    BadFile, Checksum, Confusion, DataError, DataFile, DataFolder, Difference, EpochReport,
    Evaluated, Fact, ListedFile, Scan, ValidationSum,
};
use crate::known::Known;
use crate::split::Split;

use super::sets::Files;

#[derive(Debug, Default)]
pub(crate) struct Dataset {
    /// SHA-256 over paths and sizes, once it is known.
    fingerprint: Option<String>,
    classes: Vec<String>,
    /// The file of each sample.
    files: Vec<DataFile>,
    /// Samples that do not decode, with the decoder's error.
    pub(crate) bad: BTreeMap<u32, String>,
    /// Samples that are decoded in the cache which the launcher's workers share.
    pub(crate) cached: BTreeSet<u32>,
    pub(crate) checksums: Checksums,
    split: Option<Split>,
    /// The sets of a resumed run.
    former_split: Option<SplitPaths>,
    /// The list of files, where the directory of a resumed run has it.
    former_files: Option<Vec<ListedFile>>,
}

/// Paths of the training, the validation and the test set, relative to the data folder.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SplitPaths {
    pub train: Vec<String>,
    pub validation: Vec<String>,
    /// Of the test set, which is empty if there is none.
    pub test: Vec<String>,
}

fn sizes(files: &[DataFile]) -> Vec<(String, u64)> {
    let files = files.iter();
    files.map(|file| (file.path.clone(), file.size)).collect()
}

impl Dataset {
    /// The data of a resumed run.
    pub(crate) fn remembered(
        fingerprint: String,
        split: SplitPaths,
        files: Option<Vec<ListedFile>>,
    ) -> Self {
        Self {
            fingerprint: Some(fingerprint),
            former_split: Some(split),
            former_files: files,
            ..Self::default()
        }
    }

    /// The fingerprint, if it is known and `other` is another one.
    pub(crate) fn differs(&self, other: &str) -> Option<&str> {
        let known = self.fingerprint.as_deref()?;
        (known != other).then_some(known)
    }

    /// How the files of a worker differ from those of the run.
    pub(crate) fn difference(&self, files: &[DataFile]) -> Difference {
        let files = sizes(files);
        match (&self.former_files, &self.former_split) {
            (Some(known), _) => {
                let known = known.iter().map(|file| (file.path.clone(), file.size));
                Difference::between(&known.collect::<Vec<_>>(), &files)
            }
            (None, Some(split)) if self.files.is_empty() => {
                let train = split.train.iter();
                let all = train.chain(&split.validation).chain(&split.test);
                Difference::missing(all, &files)
            }
            _ => Difference::between(&sizes(&self.files), &files),
        }
    }

    /// What the run directory lacks: the list of files, or checksums of it.
    pub(crate) fn new_files(&mut self) -> Option<Fact> {
        let lacks = std::mem::take(&mut self.checksums.unsaved) || self.former_files.is_none();
        let listed = |(file, sample): (&DataFile, u32)| ListedFile {
            path: file.path.clone(),
            size: file.size,
            checksum: self.checksums.of(sample),
        };
        lacks.then(|| Fact::FilesListed {
            files: self.files.iter().zip(0..).map(listed).collect(),
        })
    }

    pub(crate) fn noted_changes(&self) -> Option<DataError> {
        let Checksums { changed, host, .. } = &self.checksums;
        (!changed.is_empty()).then(|| self.changed(host, changed.iter().copied()))
    }

    /// The error of a host with other contents of these.
    pub(crate) fn changed(&self, host: &str, changed: impl Iterator<Item = u32>) -> DataError {
        let paths: Vec<String> = changed.map(|sample| self.path_of(sample)).collect();
        let difference = Box::new(Difference::rewritten(&paths));
        let host = host.to_owned();
        if !self.checksums.stored {
            return DataError::Unequal { host, difference };
        }
        let fingerprint = self.fingerprint.clone().unwrap_or_default();
        let folder = |host| DataFolder {
            host,
            fingerprint: fingerprint.clone(),
        };
        DataError::Mismatch {
            known: folder(None),
            other: folder(Some(host)),
            difference,
        }
    }

    /// Learns classes and files from the first worker that knows them, and keeps no second copy of the
    /// list. That also tells the split of a resumed run.
    pub(crate) fn adopt(&mut self, scan: &mut Scan) -> Result<Option<Fact>, DataError> {
        let files = std::mem::take(&mut scan.files);
        if !self.files.is_empty() {
            return Ok(None);
        }
        self.split = self.restored_split(&files)?;
        let stored = self.former_files.as_deref();
        self.checksums = Checksums::new(files.iter().map(|file| file.path.as_str()), stored);
        self.files = files;
        self.classes.clone_from(&scan.classes);
        self.fingerprint = Some(scan.fingerprint.clone());
        Ok(self.split_fact())
    }

    /// The split of a resumed run, as places in the list of files.
    fn restored_split(&self, files: &[DataFile]) -> Result<Option<Split>, DataError> {
        let Some(split) = &self.former_split else {
            return Ok(None);
        };
        let index: HashMap<&str, u32> = (files.iter().zip(0..))
            .map(|(file, at)| (file.path.as_str(), at))
            .collect();
        let find = |paths: &[String]| -> Result<Vec<u32>, DataError> {
            let find = |path: &String| {
                let missing = || DataError::Missing { path: path.clone() };
                index.get(path.as_str()).copied().ok_or_else(missing)
            };
            paths.iter().map(find).collect()
        };
        Ok(Some(Split {
            train: find(&split.train)?,
            validation: find(&split.validation)?,
            test: find(&split.test)?,
        }))
    }

    pub(crate) fn samples(&self) -> Vec<u32> {
        (0..self.files.len() as u32).collect()
    }

    /// Samples that the shared cache lacks.
    pub(crate) fn not_cached(&self) -> Vec<u32> {
        let mut samples = self.samples();
        samples.retain(|sample| !self.cached.contains(sample));
        samples
    }

    /// The class of a sample.
    pub(crate) fn label(&self, sample: u32) -> u32 {
        self.files.get(sample as usize).map_or(0, |file| file.label)
    }

    /// Weights by which the classes of `train` count alike, and those of these batches.
    pub(crate) fn class_weights<'a>(
        &self,
        train: &[u32],
        batches: impl Iterator<Item = &'a [u32]>,
    ) -> ClassWeights {
        let label = |sample: &u32| self.files.get(*sample as usize).map(|file| file.label);
        let of_classes = balanced(self.classes.len(), train.iter().filter_map(label));
        let weight = |sample: &u32| of_classes.get(label(sample)? as usize).copied();
        let of_batches = batches.map(|batch| batch.iter().filter_map(weight).sum());
        ClassWeights {
            of_batches: of_batches.collect(),
            of_classes,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.files.len()
    }

    /// Whether a worker that cannot decode `bad` can train on all that the run trains on.
    pub(crate) fn check_usable(&self, bad: &[(u32, String)]) -> Result<(), DataError> {
        let Some(split) = &self.split else {
            return Ok(());
        };
        let used: BTreeSet<u32> = split.samples().collect();
        match bad.iter().find(|(sample, _)| used.contains(sample)) {
            None => Ok(()),
            Some((sample, error)) => Err(DataError::Undecodable {
                path: self.path_of(*sample),
                error: error.clone(),
            }),
        }
    }

    /// Divides the samples that decode into the sets; reports the files that are left out, and the
    /// classes of which the split leaves nothing to train on.
    pub(crate) fn make_split(
        &mut self,
        recipe: &Recipe,
        mut report: impl FnMut(Fact),
    ) -> Result<(), DataError> {
        let bad = self.bad.iter().map(|(sample, error)| BadFile {
            path: self.path_of(*sample),
            error: error.clone(),
        });
        let bad: Vec<BadFile> = bad.collect();
        if let Some(BadFile { path, error }) = bad.first() {
            if recipe.strict_data {
                let (path, error, files) = (path.clone(), error.clone(), bad.len());
                return Err(DataError::Strict { path, error, files });
            }
            report(Fact::BadFiles(bad));
        }
        let files = Files {
            all: &self.files,
            classes: &self.classes,
            bad: &self.bad,
        };
        let sets = files.divide(recipe)?;
        if !sets.untrained.is_empty() {
            report(Fact::NothingToTrainOn(sets.untrained));
        }
        let repeated = self.checksums.repeated(&sets.split, &self.files);
        self.split = Some(sets.split);
        repeated
            .into_iter()
            .chain(self.split_fact())
            .for_each(report);
        Ok(())
    }

    pub(crate) fn split(&self) -> Option<&Split> {
        self.split.as_ref()
    }

    fn split_fact(&self) -> Option<Fact> {
        Some(Fact::SplitReady {
            fingerprint: self.fingerprint.clone().unwrap_or_default(),
            classes: self.classes.clone(),
            files: self.files.iter().map(|file| file.path.clone()).collect(),
            labels: self.files.iter().map(|file| file.label).collect(),
            split: self.split.clone()?,
        })
    }

    /// Images of the training set; 0 before the split is known.
    pub(crate) fn to_train(&self) -> usize {
        let known = self.split.as_ref().map(|split| split.train.len());
        let former = self.former_split.as_ref().map(|split| split.train.len());
        known.or(former).unwrap_or(0)
    }

    /// These samples by true and predicted class; none if `sum` is not of an evaluation of them.
    pub(crate) fn evaluated(&self, of: &[u32], sum: &ValidationSum) -> Option<Confusion> {
        let mut confusion = self.confusion();
        if [sum.predicted.len(), sum.losses.len()] != [of.len(); 2] {
            return None;
        }
        for ((&sample, &predicted), &loss) in of.iter().zip(&sum.predicted).zip(&sum.losses) {
            let truth = self.files.get(sample as usize)?.label;
            if predicted >= confusion.classes() {
                return None;
            }
            confusion.record(Evaluated {
                sample,
                truth,
                predicted,
                loss,
            });
        }
        let possible = confusion.correct()..=confusion.samples();
        let is_possible = possible.contains(&sum.top5_correct.into());
        is_possible.then_some(confusion)
    }

    /// What the validation images of these reports look like.
    pub(crate) fn known(&self, reports: &[EpochReport], chunk_size: usize) -> Option<Known> {
        let every = every(self.files.len());
        let validation = &self.split()?.validation;
        let mut images = Vec::new();
        for sum in reports.iter().flat_map(|report| &report.validation) {
            let chunk = validation.chunks(chunk_size).nth(sum.chunk as usize)?;
            let samples = chunk.iter().step_by(every);
            let length = sum.features.len() / samples.len().max(1);
            let features = sum.features.chunks_exact(length.max(1));
            let label = |sample: &u32| self.files[*sample as usize].label;
            images.extend(samples.map(label).zip(features));
        }
        Known::of(&images, self.classes.len())
    }

    pub(crate) fn confusion(&self) -> Confusion {
        Confusion::new(self.classes.len() as u32)
    }

    fn path_of(&self, sample: u32) -> String {
        let file = self.files.get(sample as usize);
        file.map_or_else(String::new, |file| file.path.clone())
    }
}

/// What is known of the contents. A sample is the place of its file in the list.
#[derive(Debug, Default)]
pub(crate) struct Checksums {
    known: Vec<Option<Checksum>>,
    /// Some of them are those of the run directory.
    stored: bool,
    /// Others are not there yet.
    unsaved: bool,
    /// Samples whose file differs from what is known, with the host that says so first.
    changed: BTreeSet<u32>,
    host: String,
}

impl Checksums {
    /// For files with these paths, of which the run directory has `stored`.
    fn new<'a>(paths: impl Iterator<Item = &'a str>, stored: Option<&[ListedFile]>) -> Self {
        let stored: HashMap<&str, Checksum> = (stored.into_iter().flatten())
            .filter_map(|file| Some((file.path.as_str(), file.checksum?)))
            .collect();
        Self {
            known: paths.map(|path| stored.get(path).copied()).collect(),
            stored: !stored.is_empty(),
            ..Self::default()
        }
    }

    /// Takes what a worker read of these samples, and returns those that differ. Nothing is learned
    /// from a worker with another file.
    pub(crate) fn learn(&mut self, samples: &[u32], read: &[Option<Checksum>]) -> Vec<u32> {
        let read = || samples.iter().copied().zip(read.iter().copied());
        let differs = |(sample, read): (u32, Option<Checksum>)| {
            let known = self.of(sample);
            (known.is_some() && read.is_some() && known != read).then_some(sample)
        };
        let changed: Vec<u32> = read().filter_map(differs).collect();
        if changed.is_empty() {
            for (sample, read) in read() {
                if let Some(known) = self.known.get_mut(sample as usize)
                    && known.is_none()
                    && read.is_some()
                {
                    *known = read;
                    self.unsaved = true;
                }
            }
        }
        changed
    }

    /// Notes that these differ on `host`, for an end of the run once all is read.
    pub(crate) fn note(&mut self, host: &str, changed: Vec<u32>) {
        if self.changed.is_empty() {
            host.clone_into(&mut self.host);
        }
        self.changed.extend(changed);
    }

    fn of(&self, sample: u32) -> Option<Checksum> {
        *self.known.get(sample as usize)?
    }

    /// The images that validate or test, and have the contents of one that trains.
    fn repeated(&self, split: &Split, files: &[DataFile]) -> Option<Fact> {
        let known = |sample: &u32| Some((self.of(*sample)?, *sample));
        let trained: HashMap<Checksum, u32> = split.train.iter().filter_map(known).collect();
        let others = split.validation.iter().chain(&split.test);
        let again = others.filter_map(known);
        let again = again.filter_map(|(sum, sample)| Some((*trained.get(&sum)?, sample)));
        let again: Vec<(u32, u32)> = again.collect();
        let (trained, other) = *again.first()?;
        Some(Fact::Repeated {
            images: again.len(),
            trained: files.get(trained as usize)?.path.clone(),
            other: files.get(other as usize)?.path.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_changed_since_the_run_is_not_taken_for_the_runs() {
        let file = |path: &str| DataFile {
            path: path.to_owned(),
            ..DataFile::default()
        };
        let scan = |fingerprint: &str, paths: [&str; 3]| Scan {
            fingerprint: fingerprint.to_owned(),
            files: paths.map(file).into(),
            ..Scan::default()
        };
        let paths = ["a/1", "a/2", "a/3"];
        let [train, validation, test] = paths.map(|path| vec![path.to_owned()]);
        let split = SplitPaths {
            train,
            validation,
            test,
        };
        let run = |files| Dataset::remembered("same".to_owned(), split.clone(), files);
        let mut changed = scan("other", ["a/0", "a/1", "a/2"]);
        let files = paths.map(|path| ListedFile {
            path: path.to_owned(),
            size: 0,
            checksum: None,
        });
        let files = files.to_vec();
        let mut known = run(Some(files.clone()));
        let difference = known.difference(&changed.files).to_string();
        assert_eq!(difference, "1 added (a/0), 1 removed (a/3)");
        assert_eq!(known.new_files(), None);
        // The directory of an older version has the split only.
        let mut dataset = run(None);
        let difference = dataset.difference(&changed.files).to_string();
        assert_eq!(difference, "1 removed (a/3)");
        dataset.adopt(&mut changed).unwrap_err();
        assert_eq!(dataset.differs("same"), None);
        let adopted = dataset.adopt(&mut scan("same", paths));
        assert!(matches!(adopted, Ok(Some(Fact::SplitReady { .. }))));
        assert_eq!(dataset.new_files(), Some(Fact::FilesListed { files }));
    }

    #[test]
    fn images_that_train_and_validate_are_counted_with_an_example() {
        let files = ["a", "b", "c", "d", "e"].map(|path| DataFile {
            path: path.to_owned(),
            ..DataFile::default()
        });
        let checksums = Checksums {
            known: [7, 8, 7, 0, 8].map(Checksum::new).into(),
            ..Checksums::default()
        };
        let repeated = |train: [u32; 2], validation: [u32; 2]| {
            let split = Split {
                train: train.into(),
                validation: validation.into(),
                test: vec![4],
            };
            checksums.repeated(&split, &files)
        };
        let expected = Fact::Repeated {
            images: 2,
            trained: "a".to_owned(),
            other: "c".to_owned(),
        };
        assert_eq!(repeated([0, 1], [3, 2]), Some(expected));
        // Twice in one set is a matter of weight.
        assert_eq!(repeated([0, 2], [1, 3]), None);
    }
}
