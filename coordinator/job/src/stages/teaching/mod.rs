//! The stage in which a teacher computes the soft targets of its student.
//!
//! ```text
//! teacher ─▶ recipe, limits ─▶ labelling ─▶ the student's run
//! its data   the settings      soft targets
//! ```
//!
//! The student stores its soft targets, so it resumes and repeats without its teacher.

mod labelling;
pub(crate) mod recipe;
pub(crate) mod screening;
pub(crate) mod selection;
mod soft_targets;
pub(crate) mod teacher;

use coordinator_config::{Asked, Point, RunConfig, Sources, TrainArgs};
use coordinator_core::words::count;
use labelling::Lesson;
use settings::training::Head;
use teacher::Teacher;

use crate::exit::Failure;
use crate::inference::workers::WorkerArgs;
use crate::limits;
use crate::output::Output;
use crate::request::{JobRequest, RunArguments};
use crate::weights::backbone;

/// A student whose settings are resolved, and which has no soft targets yet.
pub(crate) struct Student {
    pub(crate) config: RunConfig,
    arguments: TrainArgs,
    teacher: Teacher,
    lesson: Lesson,
}

/// Returns the values of the varied settings at each point of a sweep. Any other job has one point without any.
fn varied_values(arguments: &TrainArgs) -> Result<Vec<Asked>, Failure> {
    let Some(sweep) = &arguments.sweep else {
        return Ok(vec![Asked::default()]);
    };
    let points = sweep.points(Sources::new(None, arguments.settings.clone()))?;
    let varied = |point: &Point| point.flags.only(|setting| sweep.varies(setting));
    Ok(points.iter().map(varied).collect())
}

impl Student {
    /// Opens the teacher, and completes the settings that the user has `asked` for. `largest_side` bounds the image size
    /// of a student whose limits have been checked already.
    pub(crate) fn prepare(
        mut arguments: TrainArgs,
        asked: Asked,
        largest_side: Option<u32>,
        output: &Output,
    ) -> Result<Self, Failure> {
        let teacher = Teacher::open(&asked)?;
        let lesson = labelling::list(&teacher, asked.unlabelled.as_deref())?;
        let load = |settings: &Asked| JobRequest::new_config(&arguments, settings);

        // The first point of a sweep stands for all, and a varied setting gets no default.
        let points = varied_values(&arguments)?;
        let mut settings = points[0].clone().or(&asked);
        let varied = &points[0];
        teacher.hand_down(&mut settings);
        recipe::choose_model(&mut settings);
        recipe::add_defaults(
            &mut settings,
            teacher.augmentation()?.as_ref(),
            lesson.training_images(),
            varied.epochs.is_some(),
        );

        let mut draft = load(&settings)?;
        if varied.training.model.is_none()
            && varied.pretrained.is_none()
            && varied.preprocessing.bands.is_none()
        {
            recipe::freeze_first_stages(&mut settings, &draft);
        }
        if varied.recipe.is_some() || varied.training.head.is_some() {
            // The image size must not depend on whether the first point is a probe.
            draft.training.head = Head::Random;
        }
        let largest = largest_side.unwrap_or(u32::MAX);
        let sizes = recipe::image_sizes(
            &settings,
            &draft,
            teacher.image_size(),
            teacher.file_side()?,
            largest,
        );
        let size = if largest_side.is_none() && draft.has_limits() {
            limits::largest_that_fits(&draft, teacher.weights.names.len(), &sizes, output)?
        } else {
            sizes[0]
        };
        settings.preprocessing.image_size = Some(size);
        let config = load(&settings)?;
        let others = points[1..].iter();
        let others = others.map(|point| load(&point.clone().or(&settings)));
        let others = others.collect::<Result<Vec<_>, _>>()?;
        arguments
            .sources()
            .refuse_idle(&Vec::from_iter([&config].into_iter().chain(&others)), None)?;
        backbone::weights(&config, output)?;
        let fixed = settings.only(|setting| !varied.has(setting));
        arguments.settings = fixed.derived();
        Ok(Self {
            config,
            arguments,
            teacher,
            lesson,
        })
    }

    /// Returns the student's run with its soft targets, and the result of the stage.
    pub(crate) fn teach(self, output: &Output) -> Result<(RunArguments, String), Failure> {
        output.note(&format!(
            "student: {} at {} px, taught by {}",
            self.config.training.model.title(),
            self.config.preprocessing.image_size,
            self.teacher.describe()
        ));
        if let Some(note) = self.lesson.sample_note() {
            output.note(&note);
        }
        let workers = WorkerArgs::of_job(&self.config);
        let (taught, warnings) = labelling::label(&self.teacher, self.lesson, &workers, output)?;
        let images = taught
            .distillation
            .iter()
            .map(|targets| targets.labelled.len() + targets.unlabelled.len());
        let result = format!("soft targets for {}", count(images.sum(), "image"));
        let run = RunArguments {
            taught: Some(taught.into()),
            warnings,
            ..self.arguments.into()
        };
        Ok((run, result))
    }
}
