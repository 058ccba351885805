//! The run's data set: its files, their checksums, which of them can be decoded, and the split.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use protocol::calibration::every;

use super::sets::Files;
use crate::Recipe;
use crate::class_weights::{ClassWeights, balanced};
use crate::event::{
    BadFile, Checksum, Confusion, DataError, DataFile, DataFolder, Difference, EpochReport,
    Evaluated, Fact, ListedFile, Scan, ValidationSum,
};
use crate::known::ClassCentroids;
use crate::split::Split;

#[derive(Debug, Default)]
pub(crate) struct Dataset {
    /// The SHA-256 over the files' paths and sizes, once it is known.
    fingerprint: Option<String>,
    classes: Vec<String>,
    /// The data set's files, indexed by sample.
    files: Vec<DataFile>,
    /// The samples that cannot be decoded, each with the decoder's error message.
    pub(crate) bad: BTreeMap<u32, String>,
    /// The samples that are already decoded in the cache that the local workers share.
    pub(crate) cached: BTreeSet<u32>,
    pub(crate) checksums: Checksums,
    split: Option<Split>,
    /// The split that a resumed run stored in its run directory.
    former_split: Option<SplitPaths>,
    /// The file list that a resumed run stored in its run directory, if there is one.
    former_files: Option<Vec<ListedFile>>,
}

/// The paths of the training, validation and test sets, relative to the data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SplitPaths {
    pub train: Vec<String>,
    pub validation: Vec<String>,
    /// The paths of the test set. Empty if the run has no test set.
    pub test: Vec<String>,
}

fn sizes(files: &[DataFile]) -> Vec<(String, u64)> {
    let files = files.iter();
    files.map(|file| (file.path.clone(), file.size)).collect()
}

impl Dataset {
    /// Creates the data set of a resumed run from the records in its run directory.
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

    /// Returns the run's fingerprint if it is known and differs from `other`.
    pub(crate) fn differs(&self, other: &str) -> Option<&str> {
        let known = self.fingerprint.as_deref()?;
        (known != other).then_some(known)
    }

    /// Returns the differences between a worker's `files` and the run's files.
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

    /// Returns the file list to store, if the run directory lacks the list or some of its checksums.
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

    /// Returns the error for a host on which the `changed` samples have different contents.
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

    /// Takes the file list out of `scan`, and adopts it and the classes if this is the first scan. For a
    /// resumed run, this also restores the split and returns its fact.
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

    /// Converts a resumed run's stored split from paths to indices into `files`.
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

    /// Returns the samples that are not yet in the shared cache.
    pub(crate) fn not_cached(&self) -> Vec<u32> {
        let mut samples = self.samples();
        samples.retain(|sample| !self.cached.contains(sample));
        samples
    }

    /// Returns the label of a sample.
    pub(crate) fn label(&self, sample: u32) -> u32 {
        self.files.get(sample as usize).map_or(0, |file| file.label)
    }

    /// Returns the balanced class weights of the `train` samples, and the total weight of each batch.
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

    /// Checks that none of the samples that a worker cannot decode, `bad`, is part of the split.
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

    /// Splits the decodable samples into sets. Reports the split, the excluded files, the classes without
    /// training images, and duplicates between the sets.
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

    /// Returns the number of training images, or 0 before the split is known.
    pub(crate) fn train_len(&self) -> usize {
        let known = self.split.as_ref().map(|split| split.train.len());
        let former = self.former_split.as_ref().map(|split| split.train.len());
        known.or(former).unwrap_or(0)
    }

    /// Returns the confusion matrix of the samples `of`, or `None` if `sum` is not a valid evaluation of
    /// them.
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

    /// Computes the class centroids for out-of-distribution detection from the validation features in
    /// `reports`.
    pub(crate) fn class_centroids(
        &self,
        reports: &[EpochReport],
        chunk_size: usize,
    ) -> Option<ClassCentroids> {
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
        ClassCentroids::of(&images, self.classes.len())
    }

    pub(crate) fn confusion(&self) -> Confusion {
        Confusion::new(self.classes.len() as u32)
    }

    fn path_of(&self, sample: u32) -> String {
        let file = self.files.get(sample as usize);
        file.map_or_else(String::new, |file| file.path.clone())
    }
}

/// The checksums of the files' contents, indexed by sample.
#[derive(Debug, Default)]
pub(crate) struct Checksums {
    known: Vec<Option<Checksum>>,
    /// Whether some checksums were loaded from the run directory.
    stored: bool,
    /// Whether some checksums have not been written to the run directory yet.
    unsaved: bool,
    /// The samples whose checksum differs from the known one. `host` is the first host that reported any.
    changed: BTreeSet<u32>,
    host: String,
}

impl Checksums {
    /// Creates the table for the files at `paths`, filled with the checksums `stored` in the run directory.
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

    /// Records the checksums that a worker `read` for `samples`, and returns the samples that conflict with
    /// known checksums. If any conflict, nothing is recorded.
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

    /// Records samples that differ on `host`, so that the run can fail once all files are read.
    pub(crate) fn note(&mut self, host: &str, changed: Vec<u32>) {
        if self.changed.is_empty() {
            host.clone_into(&mut self.host);
        }
        self.changed.extend(changed);
    }

    fn of(&self, sample: u32) -> Option<Checksum> {
        *self.known.get(sample as usize)?
    }

    /// Reports the validation and test images that are exact duplicates of training images, if there are any.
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
        // The run directory of an older version has the split, but no file list.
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
        // A duplicate within one set is not leakage: it only gives the image more weight.
        assert_eq!(repeated([0, 2], [1, 3]), None);
    }
}
