//! Lists the images of a review or of a student, each with the id by which a decision names it.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use common::inference::Unreadable;
use common::review::{ReviewImage, Role};
use coordinator_config::RunConfig;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::count;
use dataset::content_id::ContentId;
use dataset::image_file::{ImageFile, ReadError};
use dataset::manifest::{Companions, Layout, Manifest, Part, exists, is_collection};
use dataset::storage::{is_dir, read_each};
use input::class_name::positions;
use input::text::printable;
use scoring::stratified_sample;

use crate::error;
use crate::exit::Failure;
use crate::inference::images::ImageArgs;
use crate::output::printable_path;
use crate::stored::remote::mount_data;
use crate::stored::run_data::RunData;

pub struct Image {
    pub request: ReviewImage<ImageFile>,
    pub id: ContentId,
    /// Its path in the data or in its collection.
    pub name: String,
}

/// The images that `--unlabelled` names.
pub struct Collection {
    path: PathBuf,
    pub files: Vec<ImageFile>,
}

impl Collection {
    pub fn list(path: &Path, companions: Companions) -> Result<Self, Failure> {
        mount_data([path])?;
        if !exists(path) || !(is_dir(path) || is_collection(path)) {
            let name = printable_path(path);
            return Err(error::data(format!(
                "--unlabelled {name} is no folder, archive or list of images: check its path"
            )));
        }
        let listing = ImageArgs {
            paths: vec![path.to_owned()],
            path_column: None,
            allow_unreadable: true,
        };
        Ok(Self {
            path: path.to_owned(),
            files: listing.list(&[], companions)?.files,
        })
    }
}

#[derive(Default)]
pub struct Inventory {
    pub images: Vec<Image>,
    /// The run's held-out images that are not among the `images`.
    references: Vec<ReviewImage<ImageFile>>,
    /// The run's training images that are not among the `images`, with their sizes in bytes.
    unsampled: Vec<(u64, ImageFile)>,
    pub collection: Option<PathBuf>,
    /// The number of images taken from that collection, and of those that repeat a file or were decided on before.
    pub unlabelled: usize,
    pub repeated: usize,
    /// The number of all images in that collection.
    pub listed: usize,
    /// The images that have a label or a decision.
    known: HashSet<ContentId>,
    /// The path and the error of each image that is skipped.
    unreadable: Vec<String>,
    group_warning: Option<Warning>,
}

impl Inventory {
    /// Lists a run's images. `sample` selects them by their indices in the run's manifest, and must be sorted.
    pub fn of_run(data: &RunData, sample: &[usize]) -> Result<Self, Failure> {
        let RunData {
            manifest,
            source,
            split,
            ..
        } = data;
        let decisions = source
            .annotations
            .iter()
            .flat_map(|annotations| &annotations.decisions);
        let known = decisions.clone().map(|(_, decision)| decision.id).collect();
        let confirmed: HashSet<&String> = decisions
            .filter_map(|(path, decision)| decision.is_confirmed.then_some(path))
            .collect();
        let classes = positions(&split.classes, &manifest.classes);
        let mut inventory = Self {
            known,
            references: references(manifest, sample),
            unsampled: unsampled(manifest, sample),
            ..Self::default()
        };
        let files = Vec::from_iter(sample.iter().filter_map(|at| manifest.image(*at as u32)));
        for (at, id, image) in inventory.identify(files)? {
            let file = &manifest.files[sample[at]];
            let label = match source.layout.objective().class_of(file.label) {
                None => file.label,
                Some(class) => classes[class as usize].ok_or_else(|| {
                    error::data(printable(&format!(
                        "{} now has a class that the run lacks: train again, and review that run",
                        file.path
                    )))
                })? as u32,
            };
            let targets = file
                .targets
                .iter()
                .filter(|(output, _)| (*output as usize) < split.classes.len());
            let request = ReviewImage {
                role: match file.part {
                    Part::Validation => Role::Validation,
                    Part::Test => Role::Test,
                    Part::Any | Part::Train => Role::Train,
                },
                label,
                targets: targets
                    .map(|(output, value)| (output, (!value.is_nan()).then_some(value)))
                    .collect(),
                group: file.group,
                is_confirmed: confirmed.contains(&file.path),
                ..unlabelled(image, id.checksum)
            };
            inventory.known.insert(id);
            inventory.images.push(Image {
                request,
                id,
                name: file.path.clone(),
            });
        }
        Ok(inventory)
    }

    /// Adds the images of `collection`, or a random sample with this `seed` if there are more than `most`.
    pub fn add_unlabelled(
        &mut self,
        collection: Collection,
        most: usize,
        seed: u64,
    ) -> Result<(), Failure> {
        let sample = stratified_sample(collection.files.iter().map(|_| ((), None)), most, seed);
        let files = sample
            .iter()
            .map(|at| collection.files[*at].clone())
            .collect();
        self.collection = Some(collection.path.clone());
        self.unlabelled = sample.len();
        self.listed = collection.files.len();
        let identified = self.identify(files)?;
        self.know_unsampled(&identified.iter().map(|(_, id, _)| id.size).collect())?;
        for (_, id, file) in identified {
            if !self.known.insert(id) {
                self.repeated += 1;
                continue;
            }
            // The images of a list or of shards lie beside it.
            let path = Path::new(file.path());
            let below = collection
                .path
                .ancestors()
                .find_map(|folder| path.strip_prefix(folder).ok());
            let name = below.unwrap_or(path).to_string_lossy().into_owned();
            self.images.push(Image {
                request: unlabelled(file, id.checksum),
                id,
                name,
            });
        }
        Ok(())
    }

    /// Adds those training images outside the sample to the known ones that have one of these `sizes`.
    fn know_unsampled(&mut self, sizes: &HashSet<u64>) -> Result<(), Failure> {
        let unsampled = std::mem::take(&mut self.unsampled).into_iter();
        let alike = unsampled.filter_map(|(size, file)| sizes.contains(&size).then_some(file));
        let identified = self.identify(alike.collect())?;
        self.known
            .extend(identified.into_iter().map(|(_, id, _)| id));
        Ok(())
    }

    /// Returns the input of `worker review` and `worker teach`. It begins with the `images`.
    pub fn requests(&self) -> Vec<&ReviewImage<ImageFile>> {
        let images = self.images.iter().map(|image| &image.request);
        let references = self.references.iter().filter(|_| self.collection.is_some());
        images.chain(references).collect()
    }

    /// Gives the unlabelled images their groups, which are found as those of the run's own.
    pub fn add_groups(&mut self, data: &RunData) -> Result<(), Failure> {
        let (Some(origin), Some(collection)) =
            (&data.manifest.reading.groups_from, &self.collection)
        else {
            return Ok(());
        };
        let images = Vec::from_iter(
            self.images
                .iter_mut()
                .filter(|image| image.request.role == Role::Unlabelled),
        );
        let source = RunConfig::source_at(collection, Layout::default());
        let files = Vec::from_iter(images.iter().map(|image| &image.request.file));
        let known = data
            .manifest
            .known_groups(&source, &files)
            .map_err(error::data)?;
        let names = Vec::from_iter(images.iter().map(|image| image.name.as_str()));
        let pattern = data.source.layout.group_pattern.as_deref();
        let (groups, unknown) = known.unwrap_or_else(|| {
            let groups = data.manifest.groups_of(pattern, &names);
            // A pattern with folders may take in the class, which an unlabelled path lacks.
            let is_reliable = pattern.is_some_and(|pattern| !pattern.contains('/'));
            let unknown = groups
                .iter()
                .filter(|group| group.is_none() || !is_reliable)
                .count();
            (groups, unknown)
        });
        for (image, group) in images.into_iter().zip(groups) {
            image.request.group = group;
        }
        self.group_warning = (unknown > 0).then(|| {
            let cause = format!(
                "the run's groups come from {origin}, which may not cover {}",
                count(unknown, "unlabelled image")
            );
            let remedy =
                "leave out those that belong to a held-out group, because they would train";
            Warning::new(WarningKind::UnusedGroups, cause, remedy)
        });
        Ok(())
    }

    /// Reads the `files`, and returns those that are readable with their indices and their ids.
    fn identify(
        &mut self,
        files: Vec<ImageFile>,
    ) -> Result<Vec<(usize, ContentId, ImageFile)>, Failure> {
        let mut identified = Vec::new();
        for (at, (id, file)) in read_each(&files, ContentId::read)
            .into_iter()
            .zip(files)
            .enumerate()
        {
            match id {
                Ok(id) => identified.push((at, id, file)),
                Err(ReadError::Bucket(error)) => {
                    return Err(crate::stored::remote::data_failure(error));
                }
                Err(error) => self.unreadable.push(format!("{} {error}", file.path())),
            }
        }
        Ok(identified)
    }

    /// Records the images that the worker could not decode. Fails if those are all the unlabelled ones.
    pub fn add_unreadable(&mut self, failed: &[Unreadable]) -> Result<(), Failure> {
        let is_unlabelled = |at: &usize| self.images[*at].request.role == Role::Unlabelled;
        let sent = (0..self.images.len()).filter(is_unlabelled).count();
        let lost = failed
            .iter()
            .map(|file| file.image)
            .filter(is_unlabelled)
            .count();
        let describe = |file: &Unreadable| {
            format!(
                "{} {}",
                self.images[file.image].request.file.path(),
                file.error
            )
        };
        self.unreadable.extend(failed.iter().map(describe));
        match self.unreadable.last() {
            Some(example) if self.collection.is_some() && lost == sent && self.repeated == 0 => {
                Err(error::data(printable(&format!(
                    "the model can read none of the unlabelled images: {example}"
                ))))
            }
            _ => Ok(()),
        }
    }

    /// Says how many images were taken, if they are only a sample of the unlabelled ones or of `all` labelled ones.
    pub fn describe_sample(&self, labelled: usize, all: usize) -> Option<String> {
        let kinds = [
            (labelled, all, "labelled"),
            (self.unlabelled, self.listed, "unlabelled"),
        ];
        let sampled = kinds.into_iter().filter(|(taken, all, _)| taken < all);
        let parts: Vec<_> = sampled
            .map(|(taken, all, kind)| format!("{taken} of {all} {kind} images"))
            .collect();
        (!parts.is_empty()).then(|| parts.join(" and "))
    }

    pub fn warnings(&self, subject: &str) -> Vec<Warning> {
        let skipped = self.unreadable.first().map(|example| {
            let cause = format!(
                "the {subject} skips {}: {example}",
                count(self.unreadable.len(), "unreadable image")
            );
            Warning::new(
                WarningKind::SkippedFiles,
                cause,
                "`coordinator predict` names each",
            )
        });
        self.group_warning.iter().cloned().chain(skipped).collect()
    }
}

fn references(manifest: &Manifest, sample: &[usize]) -> Vec<ReviewImage<ImageFile>> {
    let files = manifest.files.iter().enumerate();
    files
        .filter(|(_, file)| matches!(file.part, Part::Validation | Part::Test))
        .filter(|(at, _)| sample.binary_search(at).is_err())
        .filter_map(|(at, file)| {
            Some(ReviewImage {
                role: Role::Reference,
                group: file.group,
                ..unlabelled(manifest.image(at as u32)?, 0)
            })
        })
        .collect()
}

fn unsampled(manifest: &Manifest, sample: &[usize]) -> Vec<(u64, ImageFile)> {
    let files = manifest.files.iter().enumerate();
    files
        .filter(|(at, file)| file.part == Part::Train && sample.binary_search(at).is_err())
        .filter_map(|(at, file)| Some((file.size, manifest.image(at as u32)?)))
        .collect()
}

fn unlabelled(file: ImageFile, checksum: u64) -> ReviewImage<ImageFile> {
    ReviewImage {
        file,
        checksum,
        role: Role::Unlabelled,
        label: 0,
        targets: Vec::new(),
        group: None,
        is_confirmed: false,
        is_reported: false,
    }
}
