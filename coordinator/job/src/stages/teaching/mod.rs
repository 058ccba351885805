//! Small models: `--teacher`, `--max-model-size` and `--max-latency`.
//!
//! ```text
//! a limit ─▶ stages ─▶ the teacher's job ─┐
//!                                         ▼
//! --teacher ───────▶ teacher ─▶ recipe, limits ─▶ labelling ─▶ the student's job ─▶ delivery
//!                    its data   the settings      soft targets                      table, ONNX file
//! ```
//!
//! Both jobs are ordinary ones. The student stores its soft targets, so it resumes and repeats without its teacher.

mod labelling;
mod recipe;
mod screening;
mod soft_targets;
pub mod stages;
mod teacher;

use std::num::NonZeroUsize;
use std::path::Path;

use coordinator_config::{Given, RunConfig, Sources, TrainArgs};
use mirror::MirrorError;
use rundir::{CONFIG, StoredRun};
use settings::training::Head;
use stages::StudentPlan;
use teacher::Teacher;

use crate::exit::Failure;
use crate::inference::workers::WorkerArgs;
use crate::limits::{self, LIMITS, has_limits};
use crate::output::Output;
use crate::request::JobRequest;
use crate::request::corrections::reviewed;
use crate::stored::find::{self, FindError, LATEST, Needs};
use crate::stored::remote;

/// Completes the `arguments` of a student or of a run with limits, and leaves others alone. If a teacher has to train
/// first, its command replaces this process.
pub fn prepare(arguments: &mut TrainArgs, output: &Output) -> Result<(), Failure> {
    if arguments.resume.is_some() {
        return resume(arguments, output);
    }
    arguments.config = arguments
        .config
        .as_deref()
        .map(remote::config_file)
        .transpose()?;
    let sources = Sources::of_process(arguments.config.clone(), arguments.settings.clone());
    // Invalid settings are reported when they are loaded.
    let asked = sources.merged().unwrap_or_default();
    refuse_combinations(arguments, &asked)?;
    if !asked.has("teacher") && !has_limits(&asked) {
        return Ok(());
    }
    if let Some(directory) = asked.text("run-dir") {
        match stored_run(directory.as_ref())? {
            Some(run) if arguments.resume_if_exists => {
                return check_teacher(&run, &arguments.settings);
            }
            _ if arguments.resume_if_exists => {}
            _ => check_new(directory.as_ref())?,
        }
    }
    if is_repeated(&sources)? {
        return Ok(());
    }
    let Some(teacher) = asked.text("teacher") else {
        return stages::prepare(arguments, asked, output);
    };
    let is_second_stage = arguments.student_plan.is_some();
    prepare_student(arguments, asked, output).map_err(|mut failure| {
        if is_second_stage {
            failure.message += &format!(
                "; the teacher is complete, so a new command can name it as --teacher {teacher}"
            );
        }
        failure
    })
}

/// Refuses a new student or new limits in a command that trains nothing.
pub fn refuse_in_check(sources: &Sources) -> Result<(), Failure> {
    let asked = sources.merged()?;
    if (asked.has("teacher") || has_limits(&asked)) && !is_repeated(sources)? {
        let line = "check cannot plan --teacher, --max-model-size or --max-latency: leave them out; the run itself checks \
                    them before it trains";
        return Err(Failure::usage(line.to_owned()));
    }
    Ok(())
}

fn refuse_combinations(arguments: &TrainArgs, asked: &Given) -> Result<(), Failure> {
    let sweep = arguments.sweep.as_ref();
    let is_limited =
        has_limits(asked) || sweep.is_some_and(|sweep| LIMITS.iter().any(|key| sweep.varies(key)));
    let has_folds = arguments.folds.is_some() || sweep.is_some_and(|sweep| sweep.folds > 1);
    let has_ensemble = arguments.ensemble.is_some();
    let has_candidates = arguments.settings.has("candidates") && arguments.student_plan.is_none();
    let line = if is_limited
        && (sweep.is_some() || has_folds || has_ensemble || asked.is("lr-finder", "true"))
    {
        "--max-model-size and --max-latency give one model, so they suit no sweep, --folds, --ensemble or --lr-finder: \
         leave them out"
    } else if asked.has("teacher") && has_folds {
        "a student cannot be cross-validated, because its teacher has trained on every fold: leave out --folds"
    } else if asked.has("teacher") && sweep.is_none() && (has_ensemble || has_candidates) {
        "--teacher trains one student: in place of --candidates or --ensemble, compare several with `coordinator sweep \
         --teacher RUN --vary SETTING=VALUES`"
    } else {
        return Ok(());
    };
    Err(Failure::usage(line.to_owned()))
}

/// Whether `--config` names a run's settings, and no flag or variable asks for other soft targets or a new measurement.
fn is_repeated(sources: &Sources) -> Result<bool, Failure> {
    let Some(Ok(_)) = sources
        .file
        .as_deref()
        .filter(|file| file.ends_with(CONFIG))
        .and_then(Path::parent)
        .map(StoredRun::read)
    else {
        return Ok(false);
    };
    let asked = sources.merged()?;
    let is_stored = match asked.has("teacher") {
        true => sources
            .stored_annotations()?
            .is_some_and(|stored| stored.distillation.is_some()),
        false => sources
            .file
            .as_ref()
            .is_some_and(|file| file.with_file_name(rundir::SPLIT).exists()),
    };
    let own = Sources {
        file: None,
        ..sources.clone()
    }
    .merged()?;
    let changes = |key: &str| match key {
        "teacher" | "unlabelled" | "corrections" => true,
        "model" | "image-size" | "bands" => has_limits(&asked),
        "data" => !asked.has("teacher"),
        key => LIMITS.contains(&key) || coordinator_config::decides_split(key),
    };
    Ok(is_stored && !own.texts().any(|(key, _)| changes(&key)))
}

fn prepare_student(
    arguments: &mut TrainArgs,
    asked: Given,
    output: &Output,
) -> Result<(), Failure> {
    let plan = arguments
        .student_plan
        .take()
        .map(|json| StudentPlan::parse(json.as_bytes()))
        .transpose()?;
    let teacher = Teacher::open(&asked)?;
    let inventory = labelling::list(&teacher, asked.text("unlabelled").as_deref().map(Path::new))?;

    // The first point of a sweep stands for all, and a varied setting gets no default.
    let mut settings = asked;
    let varied = arguments
        .sweep
        .as_ref()
        .map(|sweep| sweep.points(Sources::of_process(None, arguments.settings.clone())));
    let is_varied = |key: &str| {
        arguments
            .sweep
            .as_ref()
            .is_some_and(|sweep| sweep.varies(key))
    };
    if let Some(points) = varied.transpose()? {
        points[0]
            .flags
            .texts()
            .filter(|(key, _)| is_varied(key))
            .for_each(|(key, value)| settings.set(&key, &value));
    }
    teacher.hand_down(&mut settings);
    recipe::choose_model(&mut settings);
    let images = inventory
        .images
        .iter()
        .filter(|image| !image.request.role.is_held_out())
        .count();
    recipe::add_defaults(
        &mut settings,
        teacher.augmentation()?.as_ref(),
        images,
        is_varied("epochs"),
    );

    let mut draft = load(arguments, &settings)?;
    if !["model", "pretrained", "bands"].into_iter().any(is_varied) {
        recipe::freeze_first_stages(&mut settings, &draft);
    }
    if ["recipe", "head"].into_iter().any(is_varied) {
        // The image size must not depend on whether the first point is a probe.
        draft.training.head = Head::Random;
    }
    let largest = plan.as_ref().map_or(u32::MAX, |plan| plan.side);
    let sizes = recipe::image_sizes(
        &settings,
        &draft,
        teacher.image_size(),
        teacher.file_side()?,
        largest,
    );
    let size = match plan.is_none() && draft.has_limits() {
        true => limits::largest_that_fits(&draft, teacher.weights.names.len(), &sizes, output)?,
        false => sizes[0],
    };
    settings.set("image-size", &size.to_string());
    let config = load(arguments, &settings)?;
    crate::weights::backbone::weights(&config, output)?;
    announce(&config, &teacher, output);
    let (annotations, warnings) =
        labelling::label(&teacher, inventory, &one_worker(&config), output)?;
    arguments.settings = settings
        .texts()
        .filter(|(key, _)| !is_varied(key))
        .collect();
    arguments.taught = Some(annotations.into());
    arguments.warnings = warnings;
    Ok(())
}

fn announce(student: &RunConfig, teacher: &Teacher, output: &Output) {
    let line = format!(
        "student: {} at {} px, taught by {}",
        student.training.model.title(),
        student.preprocessing.image_size,
        teacher.describe()
    );
    output.note(&line);
}

/// Lets `--resume` continue a command with limits in whichever stage it has stopped.
fn resume(arguments: &mut TrainArgs, output: &Output) -> Result<(), Failure> {
    let name = arguments.resume.clone().unwrap_or_default();
    // The resume itself reports a run that cannot be read.
    let run = match named_run(&name) {
        Ok(Some(run)) => run,
        Ok(None) => {
            let asked = Sources::of_process(None, arguments.settings.clone()).merged()?;
            let student = find::run(&name, Needs::Nothing).unwrap_or(name);
            return stages::resume_teacher_of(&student, &asked, arguments);
        }
        Err(_) => return Ok(()),
    };
    if arguments.settings.has("unlabelled") && run.distillation()?.is_some() {
        output.note(
            "a resume adds no images: --unlabelled only names the place of the student's own",
        );
    }
    check_teacher(&run, &arguments.settings)?;
    let settings = Given::from_iter(report::facts::settings(&run).unwrap_or_default());
    if has_limits(&settings) || stages::awaits_student(&run)? {
        // Unlike a resume, this succeeds if only the steps after training are left.
        arguments.settings.set(
            "run-dir",
            &bucket::cache::origin(&run.path).to_string_lossy(),
        );
        arguments.resume = None;
        arguments.resume_if_exists = true;
    }
    Ok(())
}

/// Refuses to resume `run` with another teacher than its own. `latest` may have come to mean the run itself.
fn check_teacher(run: &StoredRun, flags: &Given) -> Result<(), Failure> {
    let Some(name) = flags.text("teacher") else {
        return Ok(());
    };
    let named = named_run(name.as_ref())
        .unwrap_or_default()
        .filter(|_| name != LATEST);
    match run.distillation()? {
        Some(own) if named.is_none_or(|named| reviewed(&named).id == own.teacher.id) => Ok(()),
        _ => Err(Failure::usage(
            "a resume cannot change the teacher: leave out --teacher, or start a new run"
                .to_owned(),
        )),
    }
}

/// Returns the run in this directory or at this URL, if there is one.
fn stored_run(location: &Path) -> Result<Option<StoredRun>, Failure> {
    match bucket::is_url(location) {
        true => named_run(location),
        false => Ok(location
            .join(CONFIG)
            .is_file()
            .then(|| StoredRun::read(location))
            .transpose()?),
    }
}

/// Like [`stored_run`], but also takes `latest` and the bare name of a run.
fn named_run(name: &Path) -> Result<Option<StoredRun>, Failure> {
    match find::run(name, Needs::Progress) {
        Ok(path) if path.join(CONFIG).is_file() => Ok(Some(StoredRun::read(&path)?)),
        Ok(_) | Err(FindError::Bucket(MirrorError::NoRun(_))) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn check_new(location: &Path) -> Result<(), Failure> {
    match remote::url(location)? {
        Some(url) => Ok(mirror::read::check_new(&url)?),
        None => Ok(rundir::check_new(location)?),
    }
}

/// Resolves and validates the settings of a new run.
fn load(arguments: &TrainArgs, settings: &Given) -> Result<RunConfig, Failure> {
    Ok(JobRequest::load(arguments.config.clone(), None, settings.clone())?.config)
}

/// Returns the worker that applies a model for the job with this `config`. Remote workers may have GPUs that this machine lacks.
fn one_worker(config: &RunConfig) -> WorkerArgs {
    WorkerArgs {
        workers: NonZeroUsize::MIN,
        device: if config.no_spawn {
            coordinator_config::Device::Auto
        } else {
            config.device
        },
        worker_binary: config.worker_binary.clone(),
    }
}
