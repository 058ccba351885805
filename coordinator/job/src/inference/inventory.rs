//! Lists the images of a review or of a student, each with the id by which a decision names it.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use common::inference::Unreadable;
use common::review::{ReviewImage, Role};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::count;
use dataset::content_id::ContentId;
use dataset::image_file::{ImageFile, ReadError};
use dataset::manifest::{Companions, Part, exists, is_collection};
use dataset::storage::{is_dir, read_each};
use input::class_name::positions;
use input::text::printable;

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

#[derive(Default)]
pub struct Inventory {
    pub images: Vec<Image>,
    pub collection: Option<PathBuf>,
    /// The number of images in that collection, and of those that repeat a file or were decided on before.
    pub unlabelled: usize,
    pub repeated: usize,
    /// The images that have a label or a decision.
    known: HashSet<ContentId>,
    /// The path and the error of each image that is skipped.
    unreadable: Vec<String>,
    group_warning: Option<Warning>,
}

impl Inventory {
    pub fn of_run(data: &RunData) -> Result<Self, Failure> {
        let RunData {
            manifest,
            source,
            split,
            ..
        } = data;
        let decisions = source
            .annotations
            .iter()
            .flat_map(|annotations| annotations.decisions.values());
        let known = decisions.clone().map(|decision| decision.id).collect();
        let confirmed: HashSet<ContentId> = decisions
            .filter(|decision| decision.is_confirmed)
            .map(|decision| decision.id)
            .collect();
        let classes = positions(&split.classes, &manifest.classes);
        let mut inventory = Self {
            known,
            ..Self::default()
        };
        let files =
            Vec::from_iter((0..manifest.files.len() as u32).filter_map(|at| manifest.image(at)));
        for (at, id, image) in inventory.identify(files)? {
            let file = &manifest.files[at];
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
                is_confirmed: confirmed.contains(&id),
                ..unlabelled(image, id)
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

    /// `check_count` may refuse the number of images before they are read.
    pub fn add_unlabelled(
        &mut self,
        collection: &Path,
        companions: Companions,
        check_count: impl FnOnce(usize) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        mount_data([collection])?;
        if !exists(collection) || !(is_dir(collection) || is_collection(collection)) {
            let name = printable_path(collection);
            return Err(error::data(format!(
                "--unlabelled {name} is no folder, archive or list of images: check its path"
            )));
        }
        let listing = ImageArgs {
            paths: vec![collection.to_owned()],
            path_column: None,
            allow_unreadable: true,
        };
        let files = listing.list(&[], companions)?.files;
        self.collection = Some(collection.to_owned());
        self.unlabelled = files.len();
        check_count(files.len())?;
        for (_, id, file) in self.identify(files)? {
            if !self.known.insert(id) {
                self.repeated += 1;
                continue;
            }
            // The images of a list or of shards lie beside it.
            let path = Path::new(file.path());
            let below = collection
                .ancestors()
                .find_map(|folder| path.strip_prefix(folder).ok());
            let name = below.unwrap_or(path).to_string_lossy().into_owned();
            self.images.push(Image {
                request: unlabelled(file, id),
                id,
                name,
            });
        }
        Ok(())
    }

    /// Gives the unlabelled images the groups that the run's pattern finds in their names.
    pub fn add_groups(&mut self, data: &RunData) {
        let Some(origin) = &data.manifest.reading.groups_from else {
            return;
        };
        let images = Vec::from_iter(
            self.images
                .iter_mut()
                .filter(|image| image.request.role == Role::Unlabelled),
        );
        let names = Vec::from_iter(images.iter().map(|image| image.name.as_str()));
        let pattern = data.source.layout.group_pattern.as_deref();
        let groups = data.manifest.groups_of(pattern, &names);
        // A pattern with folders may take in the class, which an unlabelled path lacks.
        let is_reliable = pattern.is_some_and(|pattern| !pattern.contains('/'));
        let unknown = groups
            .iter()
            .filter(|group| group.is_none() || !is_reliable)
            .count();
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

fn unlabelled(file: ImageFile, id: ContentId) -> ReviewImage<ImageFile> {
    ReviewImage {
        file,
        checksum: id.checksum,
        role: Role::Unlabelled,
        label: 0,
        targets: Vec::new(),
        group: None,
        is_confirmed: false,
    }
}
