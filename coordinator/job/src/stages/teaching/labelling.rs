//! Has the teacher compute the soft targets of its training images and of the unlabelled ones.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;

use common::inference::Unreadable;
use common::marks::Tally;
use common::review::{Role, TeacherLine};
use coordinator_core::warning::{Warning, one_per_kind};
use coordinator_core::words::count;
use dataset::content_id::ContentId;
use dataset::manifest::Part;
use dataset::manifest::annotations::{Annotations, Distillation, SoftTargets, UnlabelledImage};
use input::text::printable;
use scoring::{Objective, Targets};

use super::screening::screen;
use super::selection::{MAX_IMAGES, MAX_TARGETS, Selection, most_images};
use super::soft_targets;
use super::teacher::Teacher;
use crate::error;
use crate::exit::Failure;
use crate::inference::inventory::{Collection, Image, Inventory};
use crate::inference::weights::companions_of;
use crate::inference::workers::{WorkerArgs, run_workers};
use crate::output::{Output, printable_path};
use crate::stored::identity::{lasting, reviewed};

/// The room for a student's annotations in a message of 64 MiB.
const MAX_BYTES: usize = 56 << 20;

/// The images for which a teacher computes soft targets.
pub(super) struct Lesson {
    inventory: Inventory,
    /// The number of the teacher's training images, and of those that get no soft targets.
    train: usize,
    untaught: usize,
    /// See [`Distillation::left_out`].
    left_out: Option<BTreeSet<String>>,
}

impl Lesson {
    /// Returns the number of the student's training images, before any turn out to be unusable.
    pub(super) fn training_images(&self) -> usize {
        let images = self.inventory.images.iter();
        let taught = images.filter(|image| !image.request.role.is_held_out());
        taught.count() + self.left_out.as_ref().map_or(0, |_| self.untaught)
    }

    /// Returns a line for the user if only a sample gets soft targets.
    pub(super) fn sample_note(&self) -> Option<String> {
        let sample = self
            .inventory
            .describe_sample(self.train - self.untaught, self.train)?;
        let others = match self.left_out {
            Some(_) => "the other labelled ones train on their labels",
            None => "the student leaves out the others",
        };
        Some(format!("sample: {sample} get soft targets; {others}"))
    }
}

/// Lists the teacher's images and the `unlabelled` ones, or samples of them.
pub(super) fn list(teacher: &Teacher, unlabelled: Option<&Path>) -> Result<Lesson, Failure> {
    let Teacher { data, weights, .. } = teacher;
    let collection = unlabelled
        .map(|path| Collection::list(path, companions_of(&weights.path)))
        .transpose()?;
    let files = &data.manifest.files;
    let selection = Selection::new(
        files,
        collection.as_ref().map_or(0, |listed| listed.files.len()),
        most_images(weights.objective, weights.names.len()),
    );
    let mut inventory = Inventory::of_run(data, &selection.labelled)?;
    check_unchanged(teacher, &inventory)?;
    if let Some(collection) = collection {
        inventory.add_unlabelled(collection, selection.unlabelled, 0)?;
        inventory.add_groups(data)?;
    }
    let trains = |at: &usize| files[*at].part == Part::Train;
    let train = (0..files.len()).filter(trains).count();
    let untaught = train - selection.labelled.into_iter().filter(trains).count();
    // The paths that the teacher has not used must fit into the message too. Those of a student are not known.
    let annotations = data.source.annotations.as_ref();
    let is_student = annotations.is_some_and(|annotations| annotations.distillation.is_some());
    let trains_on_all = untaught > 0 && !is_student && data.unused.len() <= MAX_IMAGES;
    Ok(Lesson {
        inventory,
        train,
        untaught,
        left_out: trains_on_all.then(|| data.unused.iter().cloned().collect()),
    })
}

fn check_unchanged(teacher: &Teacher, inventory: &Inventory) -> Result<(), Failure> {
    let checksums: HashMap<_, _> = teacher
        .run
        .files()?
        .into_iter()
        .filter_map(|file| Some((file.path, file.checksum?)))
        .collect();
    let has_changed = |image: &&Image| {
        checksums
            .get(&image.name)
            .is_some_and(|known| u64::from(*known) != image.id.checksum)
    };
    if let Some(image) = inventory.images.iter().find(has_changed) {
        return Err(error::data(printable(&format!(
            "{} is not the image that the teacher has known by this name: name the teacher's own images with --data, or \
             train a new teacher",
            image.request.file.path()
        ))));
    }
    Ok(())
}

/// Returns the student's view of the data, and what casts doubt on it.
pub(super) fn label(
    teacher: &Teacher,
    Lesson {
        mut inventory,
        left_out,
        ..
    }: Lesson,
    workers: &WorkerArgs,
    output: &Output,
) -> Result<(Annotations, Vec<Warning>), Failure> {
    let strangers = screen(
        &inventory,
        &teacher.weights.arguments(&["--top=1"]),
        workers,
    )?;
    let answers = ask(teacher, &inventory, workers, output)?;
    inventory.add_unreadable(&answers.unreadable)?;
    let mut labelled = BTreeMap::new();
    let mut unlabelled = Vec::new();
    for (at, targets) in answers.targets {
        let Image { request, id, name } = &inventory.images[at];
        match request.role {
            Role::Unlabelled => unlabelled.push(UnlabelledImage {
                id: *id,
                entry: name.clone(),
                targets,
            }),
            _ => drop(labelled.insert(name.clone(), targets)),
        }
    }
    let mut distillation = Distillation {
        teacher: reviewed(&teacher.run),
        outputs: teacher.weights.names.clone(),
        labelled,
        left_out,
        labels: ContentId::of(&[]),
        collection: inventory.collection.as_deref().map(lasting),
        unlabelled,
        teacher_weights: Vec::new(),
    };
    let files = &teacher.data.manifest.files;
    distillation.labels = distillation.digest(files, teacher.weights.objective);
    let trained = files.iter().filter(|file| distillation.trains_on(file));
    let trained: HashSet<&str> = trained.map(|file| file.path.as_str()).collect();
    distillation.teacher_weights = teacher.class_weights(|path| trained.contains(path));
    output.note(&summary(&distillation, &inventory)?);
    let split = &teacher.data.split;
    let annotations = Annotations {
        reviewed: None,
        validation: split.validation.iter().cloned().collect(),
        test: split.test.iter().cloned().collect(),
        distillation: Some(distillation),
        ..teacher.run.annotations()?.unwrap_or_default()
    };
    if annotations.to_json().len() > MAX_BYTES {
        return Err(error::data(format!(
            "the paths and the soft targets of these images exceed {} MiB: use fewer images",
            MAX_BYTES >> 20
        )));
    }
    let marked = answers.marks.warnings().into_iter().map(|warning| Warning {
        cause: format!(
            "the student leaves out unlabelled images with {}",
            warning.cause
        ),
        ..warning
    });
    let warnings = strangers
        .into_iter()
        .chain(marked)
        .chain(inventory.warnings("student"))
        .chain(teacher.new_images()?)
        .chain(teacher.weakness()?);
    Ok((
        annotations,
        one_per_kind(warnings.map(|warning| warning.map_text(printable))),
    ))
}

fn summary(distillation: &Distillation, inventory: &Inventory) -> Result<String, Failure> {
    const CAUSES: &str = "near duplicates of other images, in a held-out group, or unusable";
    let labelled = count(distillation.labelled.len(), "labelled image");
    let used = distillation.unlabelled.len();
    Ok(match (&inventory.collection, inventory.unlabelled - used) {
        (None, _) => format!(
            "soft targets: {labelled}; a student gains most from further images, which --unlabelled adds"
        ),
        (Some(collection), _) if used == 0 => {
            return Err(error::data(format!(
                "all images of --unlabelled {} are {CAUSES}: give new ones, or leave the flag out",
                printable_path(collection)
            )));
        }
        (_, 0) => format!("soft targets: {labelled} and {used} unlabelled"),
        (_, others) => format!(
            "soft targets: {labelled} and {used} unlabelled; left out are {others} that are {CAUSES}"
        ),
    })
}

#[derive(Default)]
struct Answers {
    /// The targets of the images that train, by their indices in the inventory.
    targets: BTreeMap<usize, SoftTargets>,
    unreadable: Vec<Unreadable>,
    marks: Tally,
}

fn ask(
    teacher: &Teacher,
    inventory: &Inventory,
    workers: &WorkerArgs,
    output: &Output,
) -> Result<Answers, Failure> {
    let before_refit = teacher.before_refit()?;
    let weights = before_refit
        .as_ref()
        .map_or(&*teacher.weights.path, |file| file.path());
    let arguments = ["teach".into(), "--weights".into(), weights.into()];
    let requests = inventory.requests();
    let objective = teacher.weights.objective;
    let mut answers = Answers::default();
    let mut marked = HashMap::new();
    let mut counter = output.counter("images", requests.len())?;
    run_workers(workers, &arguments, &requests, |line| {
        match line {
            TeacherLine::Progress(done, all) => counter.set(done, all),
            TeacherLine::Unreadable(image) => answers.unreadable.push(image),
            TeacherLine::Marked(image, marks) => drop(marked.insert(image, marks)),
            TeacherLine::Outputs(image, row) if !row.values().all(f32::is_finite) => {
                answers.unreadable.push(Unreadable {
                    image,
                    error: "has no finite output in the teacher".to_owned(),
                });
            }
            TeacherLine::Outputs(image, row) if !marked.contains_key(&image) => {
                let label = label_of(&inventory.images[image], objective);
                let most = MAX_TARGETS / inventory.images.len();
                answers.targets.insert(
                    image,
                    soft_targets::of(
                        objective,
                        &Vec::from_iter(row.values()),
                        label.as_ref(),
                        most,
                    ),
                );
            }
            TeacherLine::Outputs(..) => {}
        }
        Ok(())
    })?;
    for (at, request) in requests
        .iter()
        .enumerate()
        .filter(|(_, request)| request.role == Role::Unlabelled)
    {
        answers
            .marks
            .add(request.file.path(), &marked.remove(&at).unwrap_or_default());
    }
    Ok(answers)
}

fn label_of(Image { request, .. }: &Image, objective: Objective) -> Option<Targets> {
    let class = objective.class_of(request.label).map(|class| (class, 1.0));
    let targets = request
        .targets
        .iter()
        .map(|(output, value)| (*output, value.unwrap_or(f32::NAN)));
    (request.role != Role::Unlabelled).then(|| class.into_iter().chain(targets).collect())
}
