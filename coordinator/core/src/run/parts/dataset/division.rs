//! Applies the split to a run's data set, and derives its folds and the sample of its trials.

use std::collections::{HashMap, HashSet};

use protocol::groups::Blocks;
use protocol::{MIN_UNSEEN_IMAGES, Part};

use super::Dataset;
use crate::RunSpec;
use crate::event::{BadFile, DataError, Fact, LeakCause, SplitNote};
use crate::run::parts::inherited::EarlierSets;
use crate::run::parts::related::{leak, shared};
use crate::run::parts::sets::Sets;
use crate::search::sample;
use crate::shard::epoch_order;
use crate::split::{Duplicates, Groups, Split, SplitState};

impl Dataset {
    /// Searches the images that have a signature for duplicates and mirrored classes. Returns `None` if there are none.
    fn find_duplicates(&mut self) -> Option<Duplicates> {
        let mut signatures = self.signatures.take(self.files.len())?;
        for sample in self.bad.keys() {
            signatures[*sample as usize] = None;
        }
        let labels = Vec::from_iter(self.files.iter().map(|file| file.label));
        if self.objective.has_classes() {
            self.flipped_classes = duplicates::flipped_classes(&signatures, &labels);
        }
        Some(duplicates::find(&signatures, &labels))
    }

    /// Reports the files that cannot be decoded, before a run that does not stream splits the others.
    pub(crate) fn check_decoded(&self, strict: bool) -> Result<Option<Fact>, DataError> {
        let bad = Vec::from_iter(self.bad.keys().map(|sample| self.bad_file(*sample)));
        match bad.first().cloned() {
            Some(BadFile { path, error }) if strict => {
                let files = bad.len();
                Err(DataError::Strict { path, error, files })
            }
            first => Ok(first.map(|_| Fact::BadFiles(bad))),
        }
    }

    /// Searches for duplicates, and divides the images. Returns the sets, and the facts about their labels.
    pub(crate) fn divide(&mut self, spec: &RunSpec) -> Result<Sets, DataError> {
        let found = self.find_duplicates();
        let mut sets = self.listing().divide(spec, found.as_ref())?;
        sets.notes.extend(self.conflicts(found.as_ref()));
        Ok(sets)
    }

    /// Like [`Self::divide`], but keeps the training set.
    pub(crate) fn narrow(&mut self, spec: &RunSpec) -> Sets {
        let found = self.find_duplicates().unwrap_or_default();
        let split = self.split.clone().unwrap_or_default();
        self.listing().narrow(spec, &found, split)
    }

    /// Makes these the run's `sets`, and returns what there is to say about them.
    pub(crate) fn use_sets(&mut self, sets: Sets, state: SplitState) -> Vec<Fact> {
        (self.split, self.duplicate_pairs) = (Some(sets.split), sets.duplicates);
        self.split_state = state;
        let untrained = Some(sets.untrained).filter(|classes| !classes.is_empty());
        let notes = sets.notes.into_iter().map(Fact::SplitNote);
        notes.chain(untrained.map(Fact::NothingToTrainOn)).collect()
    }

    /// Reports the identical images that have different labels, by their checksums and by what a search has `found`.
    fn conflicts(&self, found: Option<&Duplicates>) -> Option<SplitNote> {
        let identical = found.map_or(&[][..], |found| &found.identical);
        let is_bad = |sample| self.bad.contains_key(&sample);
        self.checksums.conflicts(&self.files, identical, is_bad)
    }

    /// Reports the groups of the data set that a resumed run's split divides.
    pub(crate) fn groups_across_stored_split(&self) -> Option<Fact> {
        let (split, mut groups) = (self.split()?, Groups::units(&self.files, &[]));
        let held_out = Vec::from_iter(split.held_out().copied());
        let leak = leak(&self.files, &shared(&mut groups, &held_out, &split.train))?;
        Some(Fact::SplitNote(SplitNote::Leaks(leak, LeakCause::Stored)))
    }

    /// Finds the samples on which an earlier run fine-tuned the initial backbone. Returns what that means for the
    /// run's cross-validation, and for the trials on `sample`.
    pub(crate) fn find_fine_tuned(
        &mut self,
        spec: &RunSpec,
        sample: Option<&Split>,
    ) -> Option<SplitNote> {
        if spec.inherited.is_empty() {
            return None;
        }
        // A run that streams learns checksums and duplicates as it goes, so a resume would find other samples with them.
        let streams = self.files.len() >= spec.streams_from;
        let (checksums, duplicates) = match streams {
            true => (&[][..], &[][..]),
            false => (&self.checksums.known[..], &self.duplicate_pairs[..]),
        };
        let groups = Groups::units(&self.files, duplicates);
        self.fine_tuned =
            EarlierSets::new(&self.files, checksums, &spec.inherited).fine_tuned(groups);
        if let Some(sample) = sample.filter(|_| spec.search.is_some()) {
            let unseen = sample
                .samples()
                .filter(|at| !self.is_fine_tuned(*at))
                .count();
            if unseen < MIN_UNSEEN_IMAGES && unseen < sample.samples().count() {
                return Some(SplitNote::SearchOnFineTuned { unseen });
            }
        }
        let images = self
            .split()?
            .train
            .iter()
            .filter(|at| self.is_fine_tuned(**at))
            .count();
        let cross_validates = spec.search.is_some() || spec.schedule.probes_first;
        (images > 0 && cross_validates).then_some(SplitNote::FineTunedBefore { images })
    }

    pub(crate) fn check_min_recall(&self, spec: &RunSpec) -> Result<(), DataError> {
        let Some(split) = self.split() else {
            return Ok(());
        };
        spec.check_min_recall(&self.classes, self.files.len(), |output| {
            let counts = |sample: &&u32| {
                let file = &self.files[**sample as usize];
                let is_positive = match spec.objective.has_classes() {
                    true => file.label == output,
                    false => file.targets.get(output) > 0.0,
                };
                is_positive && !self.is_fine_tuned(**sample)
            };
            [&split.train, &split.validation].map(|set| set.iter().filter(counts).count())
        })
    }

    pub(super) fn is_fine_tuned(&self, sample: u32) -> bool {
        self.fine_tuned.binary_search(&sample).is_ok()
    }

    /// Divides the training and validation images into `folds` stratified folds, each of which takes whole units, whole
    /// published folds, and all or none of the data's own validation set. Returns the fold of each image in the order of their paths, or `folds` for one that always trains.
    pub(crate) fn folds(&self, folds: usize, seed: u64) -> Option<Vec<usize>> {
        let split = self.split()?;
        let mut samples = [&split.train[..], &split.validation].concat();
        samples.sort_by_key(|sample| &self.files[*sample as usize].path);
        let blocks = Blocks::of(&self.files, &self.duplicate_pairs);
        let mut folded = samples.clone();
        folded.retain(|sample| !blocks.always_trains(*sample));
        let labels = Vec::from_iter(folded.iter().map(|sample| self.label(*sample)));
        let order = epoch_order(&Vec::from_iter(0..folded.len() as u32), seed, 0);
        // The data's own validation set may be of other subjects than its training set, without naming them.
        let block = |sample: &u32| blocks.numbers[*sample as usize];
        let is_given = |sample: &&u32| {
            self.files[**sample as usize].part == Part::Validation
                && blocks.fold(**sample).is_none()
        };
        let given = HashSet::<u32>::from_iter(folded.iter().filter(is_given).map(block));
        let keys = (folded.iter().map(block))
            .map(|block| Some((!given.contains(&block)).then_some(block)));
        let drawn = Groups::by_key(keys).folds(&labels, folds, &order);
        let drawn = HashMap::<u32, usize>::from_iter(folded.into_iter().zip(drawn));
        // The folds are numbered in the order of the published ones.
        let mut firsts = vec![None; folds];
        for (sample, fold) in &drawn {
            firsts[*fold] = firsts[*fold].into_iter().chain(blocks.fold(*sample)).min();
        }
        let mut order = Vec::from_iter(0..folds);
        order.sort_by_key(|fold| firsts[*fold]);
        let number = |sample| {
            order
                .iter()
                .position(|fold| Some(fold) == drawn.get(sample))
        };
        Some(Vec::from_iter(
            samples.iter().map(|at| number(at).unwrap_or(folds)),
        ))
    }

    /// Draws the images of the trials, if the run has a search.
    pub(crate) fn trial_sample(&self, spec: &RunSpec) -> Option<Split> {
        let label = |sample| self.label(sample);
        spec.search.as_ref()?;
        let blocks = Blocks::of(&self.files, &self.duplicate_pairs).numbers;
        let earlier = EarlierSets::new(&self.files, &self.checksums.known, &spec.inherited);
        let has_trained = |sample| earlier.has_trained(sample);
        Some(sample::draw(
            self.split()?,
            label,
            spec.seed,
            &blocks,
            has_trained,
        ))
    }
}
