//! Compares a worker's copy of the data set with the run's: first the list of files, and then their contents.

use super::{Checksums, Dataset};
use crate::event::{Checksum, DataError, DataFile, DataFolder, Decoded, Difference, Listing, Scan};

/// The number of evenly spaced files that are compared where reading all would take too long.
const SPOT_CHECKED: usize = 128;

fn sizes(files: &[DataFile]) -> Vec<(String, u64)> {
    let files = files.iter();
    files.map(|file| (file.path.clone(), file.size)).collect()
}

impl Dataset {
    /// Takes the coordinator's own copy as the run's data, unless the run has started on other files.
    pub(crate) fn list(&mut self, mut listing: Listing) {
        if *self
            .fingerprint
            .get_or_insert_with(|| listing.fingerprint.clone())
            == listing.fingerprint
        {
            if !self.files.is_empty() {
                listing.files = Vec::new();
            }
            self.own_copy.listing = Some(listing);
        }
    }

    /// Checks that `host` has listed the run's files. `other_host` is that of a member which has.
    pub(crate) fn check_listing(
        &self,
        host: &str,
        scan: &Scan,
        other_host: Option<&String>,
    ) -> Result<(), DataError> {
        let Some(known) = self
            .fingerprint
            .as_ref()
            .filter(|known| **known != scan.fingerprint)
        else {
            return Ok(());
        };
        let (host, difference) = (host.to_owned(), Box::new(self.difference(&scan.files)));
        if self.own_copy.is_listed() {
            return Err(DataError::Stale { host, difference });
        }
        Err(DataError::Mismatch {
            known: DataFolder {
                host: other_host.cloned(),
                fingerprint: known.clone(),
            },
            other: DataFolder {
                host: Some(host),
                fingerprint: scan.fingerprint.clone(),
            },
            difference,
        })
    }

    /// Returns the differences between a worker's `files` and the run's files.
    pub(super) fn difference(&self, files: &[DataFile]) -> Difference {
        let files = sizes(files);
        match (
            &self.former_files,
            &self.own_copy.listing,
            &self.former_split,
        ) {
            (Some(known), ..) => {
                let known = known.iter().map(|file| (file.path.clone(), file.size));
                Difference::between(&known.collect::<Vec<_>>(), &files)
            }
            (None, Some(listing), _) if self.files.is_empty() => {
                Difference::between(&listing.files, &files)
            }
            (None, None, Some(split)) if self.files.is_empty() => {
                let train = split.train.iter();
                let all = train.chain(&split.validation).chain(&split.test);
                Difference::missing(all, &files)
            }
            _ => Difference::between(&sizes(&self.files), &files),
        }
    }

    fn spot_check_step(&self) -> usize {
        self.files.len().div_ceil(SPOT_CHECKED).max(1)
    }

    /// Returns the samples that the external workers of `cache` have yet to read before they train in a run that streams.
    pub(crate) fn spot_check(&self, cache: u64) -> Vec<u32> {
        let mut samples = self.disputed.clone();
        samples.extend((0..self.files.len() as u32).step_by(self.spot_check_step()));
        let passed = self.spot_checked.get(&cache);
        samples.retain(|sample| !passed.is_some_and(|passed| passed.contains(sample)));
        samples.into_iter().collect()
    }

    pub(crate) fn pass_spot_check(&mut self, cache: u64, samples: &[u32]) {
        self.spot_checked.entry(cache).or_default().extend(samples);
    }

    /// Returns those of `samples` that the coordinator must read in order to judge a worker's files. Of a bucket, which
    /// the workers usually read too, it downloads only the spot check.
    pub(crate) fn request(&mut self, samples: &[u32]) -> Vec<u32> {
        let step = match &self.own_copy.listing {
            None => return Vec::new(),
            Some(listing) if listing.is_in_bucket => self.spot_check_step(),
            Some(_) => 1,
        };
        let is_new = |sample: &u32| {
            let is_unknown = self.checksums.known.get(*sample as usize) == Some(&None);
            is_unknown && (*sample as usize).is_multiple_of(step) && self.own_copy.request(*sample)
        };
        samples.iter().copied().filter(is_new).collect()
    }

    /// Returns a sample in which what a worker has `read` contradicts only another worker, so that the coordinator's file
    /// must decide.
    pub(crate) fn contested(&self, read: &Decoded) -> Option<u32> {
        let sample = *self.checksums.differing(read).first()?;
        let is_contested =
            self.own_copy.is_listed() && self.checksums.first_reader(sample).is_some();
        is_contested.then_some(sample)
    }

    /// Records the checksums that the coordinator has `read` in its own copy. Returns the caches whose workers have
    /// reported others, each with such a sample.
    pub(crate) fn learn_own(&mut self, read: &[(u32, Option<Checksum>)]) -> Vec<(u64, u32)> {
        let learn = |(sample, checksum): &(u32, Option<Checksum>)| {
            self.own_copy.answer(*sample, checksum.is_some());
            Some((self.checksums.confirm(*sample, (*checksum)?)?, *sample))
        };
        read.iter().filter_map(learn).collect()
    }

    /// Returns a sample that a worker has failed to `read`, although the run has read its file, with the error.
    pub(crate) fn unreadable(&self, read: &Decoded) -> Option<(u32, DataError)> {
        let mut checksums = read.samples.iter().zip(&read.checksums);
        let (sample, _) = checksums.find(|(sample, checksum)| {
            checksum.is_none()
                && self.checksums.of(**sample).is_some()
                && !self.bad.contains_key(sample)
        })?;
        let (_, error) = read.bad.iter().find(|(bad, _)| bad == sample)?;
        let (path, error) = (self.path_of(*sample), error.clone());
        Some((*sample, DataError::Undecodable { path, error }))
    }

    /// Returns whether a worker of `cache` has read the file of `sample`, and found what the run knows.
    pub(crate) fn has_read(&self, cache: u64, sample: u32) -> bool {
        let decoded = self.decoded.get(&cache);
        decoded.is_some_and(|decoded| decoded.get(sample as usize) == Some(&true))
    }

    /// Adds `sample` to the spot check, so that a copy which differs in it cannot train again.
    pub(crate) fn dispute(&mut self, sample: u32) {
        if (sample as usize) < self.files.len() {
            self.disputed.insert(sample);
            for passed in self.spot_checked.values_mut() {
                passed.remove(&sample);
            }
        }
    }

    pub(crate) fn noted_changes(&self) -> Option<DataError> {
        let Checksums { changed, host, .. } = &self.checksums;
        (!changed.is_empty())
            .then(|| self.other_contents(host, &Vec::from_iter(changed.iter().copied())))
    }

    /// Returns the error for a host on which the files of `samples` have changed since it listed or read them.
    pub(crate) fn changed(&self, host: &str, samples: &[u32]) -> DataError {
        DataError::Changed {
            host: host.to_owned(),
            difference: Box::new(Difference::changed(&self.paths_of(samples))),
        }
    }

    /// Returns the error for a host whose copies of `samples` have the run's sizes, but other contents.
    pub(crate) fn other_contents(&self, host: &str, samples: &[u32]) -> DataError {
        let difference = Box::new(Difference::rewritten(&self.paths_of(samples)));
        let host = host.to_owned();
        if !self.checksums.stored {
            return match self.own_copy.is_listed() {
                true => DataError::Stale { host, difference },
                false => DataError::Unequal { host, difference },
            };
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

    fn paths_of(&self, samples: &[u32]) -> Vec<String> {
        samples.iter().map(|sample| self.path_of(*sample)).collect()
    }
}
