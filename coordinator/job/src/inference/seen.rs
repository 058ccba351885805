//! Finds the images that a model has seen in training: its training images under any name, their near duplicates, and
//! the other members of their groups.

use std::collections::HashSet;
use std::ffi::OsString;
use std::iter::zip;
use std::num::NonZeroUsize;

use common::inference::CopiesLine;
use coordinator_config::Device;
use coordinator_core::split::{Groups, Pair, Set};
use dataset::image_file::ImageFile;
use dataset::manifest::{Manifest, Part};
use dataset::storage::read_each;
use input::class_name::positions;
use report::assessment::objective;
use report::duplicates::RunFiles;
use rundir::StoredRun;

use crate::exit::Failure;
use crate::inference::workers::{WorkerArgs, run_workers};
use crate::output::{Output, print_to_stderr};
use crate::stored::find;
use crate::stored::run_data::RunData;

/// The worker program that searches for duplicates, and where it shows its progress.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    pub workers: &'a WorkerArgs,
    pub output: &'a Output,
}

pub(crate) struct TrainingImages<'a> {
    run: &'a StoredRun,
    files: RunFiles,
    classes: Vec<String>,
    with_validation: bool,
}

impl<'a> TrainingImages<'a> {
    /// `with_validation` says whether the validation images of the `run` count as training images.
    pub(crate) fn of(run: &'a StoredRun, with_validation: bool) -> Result<Self, Failure> {
        let mut split = run.split()?.unwrap_or_default();
        if with_validation {
            split.train.append(&mut split.validation);
        }
        Ok(Self {
            run,
            files: RunFiles::read(run, &split)?,
            classes: split.classes,
            with_validation,
        })
    }

    /// Returns the images that have trained the model with which the `run` predicts.
    pub(crate) fn of_model(run: &'a StoredRun) -> Result<Self, Failure> {
        Self::of(
            run,
            run.model_metadata("refit").is_some() || run.joins_folds(),
        )
    }

    /// Moves those images of `manifest` to the training set of another run's `sets` that this run has seen in training.
    pub(crate) fn mark(
        &self,
        manifest: &Manifest,
        sets: &mut [Option<Set>],
        search: Search<'_>,
    ) -> Result<(), Failure> {
        let mut own = self.recognize(manifest);
        if own.contains(&None) {
            self.add_relatives(manifest, &mut own, search)?;
        }
        for (set, own) in zip(sets, own) {
            *set = own.filter(|own| *own == Set::Train).or(*set);
        }
        Ok(())
    }

    /// Returns for each image of `manifest` the set in which the run has an exact copy of it.
    pub(crate) fn recognize(&self, manifest: &Manifest) -> Vec<Option<Set>> {
        let files = Vec::from_iter(manifest.files.iter().zip(0..));
        read_each(&files, |(file, at)| {
            (self.files).set_of(&file.path, file.size, || manifest.read(*at).ok())
        })
    }

    /// Moves each image of `manifest` that has none of the `sets` to the training set if it shares a group with a training
    /// image or is its near duplicate. Returns pairs that connect the images of each such unit.
    pub(crate) fn add_relatives(
        &self,
        manifest: &Manifest,
        sets: &mut [Option<Set>],
        search: Search<'_>,
    ) -> Result<Vec<Pair>, Failure> {
        let originals = match sets.contains(&None) {
            true => self.originals(),
            false => Manifest::empty(),
        };
        // The training images come last, so that the first image of a unit is in `manifest`.
        let mut units = Groups::by_key(group_keys(manifest, 0).chain(group_keys(&originals, 1)));
        units.join(&self.duplicates([manifest, &originals], search)?);
        let units = units.numbers();
        let (own, of_originals) = units.split_at(sets.len());
        let copies = zip(own, &*sets).filter(|(_, set)| **set == Some(Set::Train));
        let trained: HashSet<&u32> = copies.map(|(unit, _)| unit).chain(of_originals).collect();
        for (set, unit) in zip(sets, own) {
            *set = set.or(trained.contains(unit).then_some(Set::Train));
        }
        Ok(own.iter().copied().zip(0..).collect())
    }

    /// Lists the training images. A model is often evaluated where these are not, so that is no error.
    fn originals(&self) -> Manifest {
        let (mut manifest, gone) = match RunData::of(self.run, None) {
            Ok(data) => (data.manifest, data.gone > 0),
            Err(_) => (Manifest::empty(), true),
        };
        if gone {
            print_to_stderr(
                "some or all images of the run are gone, so only exact copies of those are recognized",
            );
        }
        manifest.retain(|file| {
            file.part == Part::Train || self.with_validation && file.part == Part::Validation
        });
        manifest
    }

    /// Returns the pairs of duplicates among the images of `both` manifests, which are numbered through.
    fn duplicates(&self, both: [&Manifest; 2], search: Search<'_>) -> Result<Vec<Pair>, Failure> {
        let mut images: Vec<(ImageFile, usize)> = Vec::new();
        for manifest in both {
            let classes = positions(
                &self.classes,
                objective(self.run).classes(&manifest.classes),
            );
            for (file, at) in manifest.files.iter().zip(0..) {
                let image = manifest.image(at);
                let image = image.unwrap_or_else(|| ImageFile::Plain(file.path.clone()));
                let class = classes.get(file.label as usize).copied().flatten();
                images.push((image, class.unwrap_or(self.classes.len())));
            }
        }
        let weights = find::best_weights(&self.run.path)?;
        let arguments: [OsString; 3] = ["copies".into(), "--weights".into(), weights.into()];
        let workers = WorkerArgs {
            workers: NonZeroUsize::MIN,
            device: Device::Cpu,
            ..search.workers.clone()
        };
        let mut counter = search.output.counter("images", images.len())?;
        counter.name_step("searching for copies");
        let mut pairs = Vec::new();
        run_workers(&workers, &arguments, &images, |line| {
            match line {
                CopiesLine::Done(done) => counter.set(done, images.len()),
                CopiesLine::Pairs(found) => pairs = found,
            }
            Ok(())
        })?;
        Ok(pairs)
    }
}

/// What identifies a group among several manifests.
#[derive(PartialEq, Eq, Hash)]
enum GroupKey<'a> {
    Name(&'a str),
    /// The position of a manifest, and the number of a group in it.
    Unnamed(usize, u32),
}

fn group_keys(manifest: &Manifest, position: usize) -> impl Iterator<Item = Option<GroupKey<'_>>> {
    manifest.files.iter().map(move |file| {
        let group = file.group?;
        let name = manifest.group_name(group);
        Some(name.map_or(GroupKey::Unnamed(position, group), GroupKey::Name))
    })
}
