//! The run's data set: its files, their checksums, which of them can be decoded, and the split.

mod comparison;
mod division;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use protocol::calibration::every;
use scoring::Evaluator;

use super::checksums::Checksums;
use super::own_copy::OwnCopy;
use super::sets::Files;
use super::signatures::Signatures;
use crate::class_weights::{ClassWeights, balanced};
use crate::event::{BadFile, DataError, DataFile, EpochReport, Fact, ListedFile, Objective, Scan};
use crate::known::ClassCentroids;
use crate::search::Outputs;
use crate::split::{Flip, FlippedClasses, Pair, Split, SplitState};

#[derive(Debug, Default)]
pub(crate) struct Dataset {
    objective: Objective,
    /// The SHA-256 over the files' paths and sizes, once it is known.
    fingerprint: Option<String>,
    pub(crate) classes: Vec<String>,
    /// The data set's files, indexed by sample.
    files: Vec<DataFile>,
    /// The samples that cannot be decoded, each with the decoder's error message.
    pub(crate) bad: BTreeMap<u32, String>,
    /// The samples of `bad` that were found during training and have not been reported yet.
    unreported: Vec<u32>,
    /// For each image cache, whether its workers have decoded a sample, indexed by sample.
    decoded: BTreeMap<u64, Vec<bool>>,
    /// Whether the file list has been handed to the run directory.
    listed: bool,
    pub(crate) checksums: Checksums,
    pub(crate) own_copy: OwnCopy,
    /// A sample for each worker that was refused for its contents. Later workers read these first.
    disputed: BTreeSet<u32>,
    /// For each image cache, the samples of the spot check that its workers have passed.
    spot_checked: BTreeMap<u64, BTreeSet<u32>>,
    /// Whether a worker has reported its data after the first ones had begun to decode.
    pub(crate) has_newcomer: bool,
    pub(crate) signatures: Signatures,
    split: Option<Split>,
    pub(crate) split_state: SplitState,
    /// The duplicates that the search has found.
    pub(crate) duplicate_pairs: Vec<Pair>,
    flipped_classes: Vec<FlippedClasses>,
    /// The samples on which an earlier run fine-tuned the initial backbone, with their groups, in ascending order.
    pub(crate) fine_tuned: Vec<u32>,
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
    /// The pairs of duplicates, which a resumed run does not search for again.
    pub duplicates: Vec<[String; 2]>,
    pub flipped_classes: Vec<FlippedClasses>,
    pub state: SplitState,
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

    /// Returns the file list to store, if the run directory lacks the list or some of its checksums.
    pub(crate) fn new_files(&mut self) -> Option<Fact> {
        let is_stored = std::mem::replace(&mut self.listed, true) || self.former_files.is_some();
        let lacks = std::mem::take(&mut self.checksums.unsaved) || !is_stored;
        let listed = |(file, sample): (&DataFile, u32)| ListedFile {
            path: file.path.clone(),
            size: file.size,
            checksum: self.checksums.of(sample),
        };
        lacks.then(|| Fact::FilesListed {
            files: self.files.iter().zip(0..).map(listed).collect(),
        })
    }

    /// Takes the file list out of `scan`, and adopts it and the classes if this is the first scan. For a
    /// resumed run, this also restores the split and returns its fact.
    pub(crate) fn adopt(
        &mut self,
        scan: &mut Scan,
        objective: Objective,
    ) -> Result<Option<Fact>, DataError> {
        let files = std::mem::take(&mut scan.files);
        if !self.files.is_empty() {
            return Ok(None);
        }
        self.restore_split(&files)?;
        let stored = self.former_files.as_deref();
        self.checksums = Checksums::new(files.iter().map(|file| file.path.as_str()), stored);
        if let Some(listing) = &mut self.own_copy.listing {
            listing.files = Vec::new();
        }
        self.objective = objective;
        self.files = files;
        self.classes.clone_from(&scan.classes);
        self.fingerprint = Some(scan.fingerprint.clone());
        Ok(self.split_fact())
    }

    /// Converts a resumed run's stored split from paths to indices into `files`.
    fn restore_split(&mut self, files: &[DataFile]) -> Result<(), DataError> {
        let Some(split) = &self.former_split else {
            return Ok(());
        };
        let index: HashMap<&str, u32> = (files.iter().zip(0..))
            .map(|(file, at)| (file.path.as_str(), at))
            .collect();
        let find_one = |path: &String| {
            let missing = || DataError::Missing { path: path.clone() };
            index.get(path.as_str()).copied().ok_or_else(missing)
        };
        let find = |paths: &[String]| paths.iter().map(find_one).collect::<Result<Vec<u32>, _>>();
        let pairs = find(split.duplicates.as_flattened())?;
        self.duplicate_pairs = Vec::from_iter(pairs.as_chunks().0.iter().map(|&[a, b]| (a, b)));
        self.flipped_classes.clone_from(&split.flipped_classes);
        self.split_state = split.state;
        self.split = Some(Split {
            train: find(&split.train)?,
            validation: find(&split.validation)?,
            test: find(&split.test)?,
        });
        Ok(())
    }

    /// Returns the samples that no worker of `cache` has decoded yet.
    pub(crate) fn not_decoded(&self, cache: u64) -> Vec<u32> {
        let decoded = self.decoded.get(&cache);
        let is_left = |sample: &u32| !decoded.is_some_and(|decoded| decoded[*sample as usize]);
        (0..self.files.len() as u32).filter(is_left).collect()
    }

    /// Records that a worker of `cache` has decoded `samples`.
    pub(crate) fn decoded(&mut self, cache: u64, samples: &[u32]) {
        for sample in samples {
            let decoded = self.decoded.entry(cache);
            let decoded = decoded.or_insert_with(|| vec![false; self.files.len()]);
            if let Some(is_decoded) = decoded.get_mut(*sample as usize) {
                *is_decoded = true;
            }
        }
    }

    pub(crate) fn forget_caches_except(&mut self, caches: &BTreeSet<u64>) {
        self.decoded.retain(|cache, _| caches.contains(cache));
        self.spot_checked.retain(|cache, _| caches.contains(cache));
    }

    /// Records a sample that a worker could not decode during training.
    ///
    /// # Errors
    /// Fails if the run is `strict`.
    pub(crate) fn skip(
        &mut self,
        sample: u32,
        error: String,
        strict: bool,
    ) -> Result<(), DataError> {
        if self.bad.contains_key(&sample) || sample as usize >= self.files.len() {
            return Ok(());
        }
        let path = self.path_of(sample);
        if strict {
            let files = 1;
            return Err(DataError::Strict { path, error, files });
        }
        self.bad.insert(sample, error);
        self.unreported.push(sample);
        Ok(())
    }

    /// Returns the files that were skipped during training since the last call, if there are any.
    pub(crate) fn new_bad_files(&mut self) -> Option<Fact> {
        let files = Vec::from_iter(self.unreported.iter().map(|sample| self.bad_file(*sample)));
        self.unreported.clear();
        (!files.is_empty()).then_some(Fact::BadFiles(files))
    }

    /// Returns the names of two classes that `flip` turns into each other.
    pub(crate) fn mirrored_by(&self, flip: Flip) -> Option<[String; 2]> {
        let pair = self.flipped_classes.iter().find(|pair| pair.flip == flip)?;
        let [one, other] = pair
            .classes
            .map(|class| self.classes.get(class as usize).cloned());
        Some([one?, other?])
    }

    /// Reports all files that have been skipped so far.
    pub(crate) fn skipped_warning(&self) -> Option<Fact> {
        super::skipped::warning(&self.listing()).map(Fact::Warning)
    }

    fn bad_file(&self, sample: u32) -> BadFile {
        let (path, error) = (self.path_of(sample), self.bad[&sample].clone());
        BadFile { path, error }
    }

    /// Reports the classes whose training images are all known to be corrupt.
    pub(crate) fn undecodable_classes(&self) -> Option<Fact> {
        let note = self.listing().undecodable(&self.split()?.train);
        note.map(Fact::SplitNote)
    }

    fn listing(&self) -> Files<'_> {
        Files {
            all: &self.files,
            checksums: &self.checksums.known,
            classes: self.objective.classes(&self.classes),
            bad: &self.bad,
        }
    }

    /// Returns the class or the stratum of a sample.
    pub(crate) fn label(&self, sample: u32) -> u32 {
        self.files.get(sample as usize).map_or(0, |file| file.label)
    }

    /// Returns the balanced weights of the classes or labels of the `train` samples, and the total weight of each
    /// batch. A sample without a class has the weight 1.
    pub(crate) fn class_weights<'a>(
        &self,
        train: &[u32],
        batches: impl Iterator<Item = &'a [u32]>,
    ) -> ClassWeights {
        let class = |sample: &u32| self.objective.class_of(self.label(*sample));
        let classes = self.objective.classes(&self.classes).len();
        let of_classes = balanced(classes, train.iter().filter_map(class));
        let weight = |sample: &u32| {
            class(sample).map_or(Some(1.0), |class| of_classes.get(class as usize).copied())
        };
        let of_batches = batches.map(|batch| batch.iter().filter_map(weight).sum());
        let rows = train.iter().map(|at| &self.files[*at as usize].targets);
        let of_labels =
            scoring::positive_weights(rows, self.objective.target_count(self.classes.len()));
        ClassWeights {
            of_batches: of_batches.collect(),
            of_classes: [of_classes, of_labels].concat(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.files.len()
    }

    /// Checks that none of the samples that a worker cannot decode, `bad`, is part of the split.
    pub(crate) fn check_usable(&self, bad: &[(u32, String)]) -> Result<(), DataError> {
        let Some(split) = self.split.as_ref().filter(|_| !bad.is_empty()) else {
            return Ok(());
        };
        let used: BTreeSet<u32> = split.samples().collect();
        let Some((sample, error)) = bad.iter().find(|(sample, _)| used.contains(sample)) else {
            return Ok(());
        };
        let (path, error) = (self.path_of(*sample), error.clone());
        Err(DataError::Undecodable { path, error })
    }

    pub(crate) fn outputs(&self) -> Outputs {
        Outputs::of(&self.classes, &self.files)
    }

    pub(crate) fn split(&self) -> Option<&Split> {
        self.split.as_ref()
    }

    pub(crate) fn split_fact(&self) -> Option<Fact> {
        let targets = self.objective.targets(&self.classes);
        let with_targets = self.files.iter().filter(|_| !targets.is_empty());
        Some(Fact::SplitReady {
            targets: with_targets.map(|file| file.targets.clone()).collect(),
            fingerprint: self.fingerprint.clone().unwrap_or_default(),
            classes: self.classes.clone(),
            files: self.files.iter().map(|file| file.path.clone()).collect(),
            labels: self.files.iter().map(|file| file.label).collect(),
            split: self.split.clone()?,
            duplicates: self.duplicate_pairs.clone(),
            flipped_classes: self.flipped_classes.clone(),
            state: self.split_state,
        })
    }

    /// Returns the number of training images, or 0 before the split is known.
    pub(crate) fn train_len(&self) -> usize {
        let known = self.split.as_ref().map(|split| split.train.len());
        let former = self.former_split.as_ref().map(|split| split.train.len());
        known.or(former).unwrap_or(0)
    }

    pub(crate) fn evaluator(&self) -> Evaluator<'_> {
        Evaluator {
            objective: self.objective,
            files: &self.files,
            outputs: self.classes.len(),
            train: self.split().map_or(&[], |split| &split.train),
            fine_tuned: &self.fine_tuned,
            min_recall: &[],
        }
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
            let chunk = sum.evaluated(chunk);
            let samples = chunk.iter().step_by(every);
            let length = sum.features.len() / samples.len().max(1);
            let features = sum.features.chunks_exact(length.max(1));
            let unseen = samples
                .zip(features)
                .filter(|(sample, _)| !self.is_fine_tuned(**sample));
            images.extend(unseen.map(|(sample, features)| (self.label(*sample), features)));
        }
        ClassCentroids::of(&images, self.classes.len())
    }

    fn path_of(&self, sample: u32) -> String {
        let file = self.files.get(sample as usize);
        file.map_or_else(String::new, |file| file.path.clone())
    }
}

#[cfg(test)]
mod tests;
