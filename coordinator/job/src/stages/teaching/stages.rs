//! The auto recipe under a limit: one command that trains a teacher in `RUN-teacher`, and then its student in `RUN`.
//!
//! Each stage replaces the process by an ordinary training command. The teacher stores the student's settings, so the
//! directories alone say what is left to do.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use coordinator_config::{
    Given, OTHER_VARIABLES, PATH_SETTINGS, Preset, RunConfig, Sources, TrainArgs, decides_split,
    divide_settings,
};
use coordinator_core::warning::{Warning, WarningKind};
use dataset::manifest::Companions;
use rundir::{Lineage, STUDENT, StoredRun};
use serde::{Deserialize, Serialize};

use super::screening::screen;
use super::teacher::is_inherited;
use super::{check_new, labelling, load, one_worker, recipe, stored_run};
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::inference::inventory::Inventory;
use crate::output::Output;
use crate::request::corrections::lasting;
use crate::request::{JobRequest, lineage};
use crate::weights::backbone;
use crate::{error, limits};

const SUFFIX: &str = "-teacher";
/// The settings of training that apply to both stages. The others, such as `--model` and `--epochs`, are the student's.
const SHARED: [&str; 12] = [
    "recipe",
    "effort",
    "seed",
    "precision",
    "micro-batch",
    "class-weights",
    "augment",
    "crop-scale",
    "hflip",
    "vflip",
    "affine-degrees",
    "candidates",
];
/// Workers generate the demo set, so it may not exist yet.
const DEMO_CLASSES: usize = 10;

/// The contents of `student.json`.
#[derive(Serialize, Deserialize)]
pub(super) struct StudentPlan {
    settings: BTreeMap<String, String>,
    /// The side of the largest square image with which the student is fast enough.
    pub(super) side: u32,
}

impl StudentPlan {
    pub(super) fn parse(json: &[u8]) -> Result<Self, Failure> {
        serde_json::from_slice(json).map_err(|error| {
            Failure::new(
                ExitCode::RunDirectory,
                format!("{STUDENT} is damaged: {error}"),
            )
        })
    }
}

/// Prepares a new run with limits and without a teacher. Returns if it needs none.
pub(super) fn prepare(
    arguments: &mut TrainArgs,
    mut asked: Given,
    output: &Output,
) -> Result<(), Failure> {
    if !asked.is("pretrained", "none") && asked.or("recipe", "auto") {
        arguments.settings.set("recipe", "auto");
    }
    let named = asked.text("run-dir").map(PathBuf::from);
    if let Some(student) = named.as_ref().filter(|_| arguments.resume_if_exists) {
        resume_teacher_of(student, &asked, arguments)?;
    }
    let config = load(arguments, &asked)?;
    let manifest = config
        .source()
        .map(|source| source.read())
        .transpose()
        .map_err(error::data)?;
    let outputs = manifest
        .as_ref()
        .map_or(DEMO_CLASSES, |manifest| manifest.classes.len());
    if !needs_teacher(&config, outputs, output)? {
        let cause = "--unlabelled is not used, because this run meets its limits without a student";
        let warning = Warning::new(
            WarningKind::UnlistedFiles,
            cause,
            "to train one, name this run as --teacher",
        );
        arguments
            .warnings
            .extend(has_unlabelled(&config).then_some(warning));
        return Ok(());
    }
    let has_lineage = lineage::of(&config) != Lineage::default();
    if config.no_spawn || config.max_time.is_some() || has_lineage {
        let line = "this limit takes two runs, which cannot share --no-spawn, --max-time or the weights of an earlier run: \
                    train a teacher without the limit, and then its student with --teacher RUN and the limit";
        return Err(Failure::usage(line.to_owned()));
    }
    let plan = plan(
        &asked,
        manifest.map_or(0, |manifest| manifest.files.len()),
        outputs,
        output,
    )?;
    let student = named.map_or_else(|| rundir::claim(&config.run_dir), Ok)?;
    let teacher = teacher_location(&student);
    check_new(&teacher)?;
    output.note(&format!(
        "limits: a teacher trains in {}, and then its student in {}",
        teacher.display(),
        student.display()
    ));
    Err(replace_process(
        &divide(&asked).0,
        &teacher,
        Some(&plan),
        arguments,
    ))
}

fn has_unlabelled(config: &RunConfig) -> bool {
    config.unlabelled.is_some() && config.corrections.is_none()
}

/// Only the auto recipe trains a teacher. With other settings, this fails unless they are within their limits.
fn needs_teacher(config: &RunConfig, outputs: usize, output: &Output) -> Result<bool, Failure> {
    let candidates = config
        .selection
        .as_ref()
        .map_or(std::slice::from_ref(config), |selection| {
            &selection.candidates
        });
    if config.selection.is_none() || config.recipe != Preset::Auto {
        for candidate in candidates {
            limits::largest_that_fits(
                candidate,
                outputs,
                &[candidate.preprocessing.image_size],
                output,
            )?;
        }
        return Ok(false);
    }
    let is_named = candidates.len() == 1;
    let is_needed = is_named && has_unlabelled(config) || !limits::all_fit(candidates, outputs)?;
    if !is_needed {
        output.note("limits: every model that this run may choose fits, so it trains no student");
    }
    Ok(is_needed)
}

/// Checks all that the student needs and that does not depend on its teacher.
fn plan(
    asked: &Given,
    labelled: usize,
    outputs: usize,
    output: &Output,
) -> Result<StudentPlan, Failure> {
    let mut settings = asked.clone();
    settings.set("teacher", SUFFIX);
    recipe::choose_model(&mut settings);
    let draft = JobRequest::load(None, None, settings.clone())?.config;
    let sizes = recipe::image_sizes(
        &settings,
        &draft,
        recipe::SIDES[0].into(),
        u32::MAX,
        u32::MAX,
    );
    let size = limits::largest_that_fits(&draft, outputs, &sizes, output)?;

    let check = |further: usize| {
        labelling::check_count(labelled + further, draft.layout.objective(), outputs)
    };
    check(0)?;
    let weights = backbone::weights(&draft, output)?;
    if let Some(collection) = &draft.unlabelled {
        let companions = if draft.preprocessing.reads_measurements() {
            Companions::Kept
        } else {
            Companions::Detected
        };
        let mut inventory = Inventory::default();
        inventory.add_unlabelled(collection, companions, check)?;
        if let Some(weights) = weights {
            let mut model = vec!["embed".into(), "--weights".into(), weights.into()];
            let _architecture = backbone::add_arguments(&draft, &mut model)?;
            screen(&inventory, &model, &one_worker(&draft))?;
        }
    }
    Ok(StudentPlan {
        settings: divide(asked).1.texts().map(in_any_directory).collect(),
        side: recipe::SIDES
            .into_iter()
            .rfind(|side| *side >= size.side())
            .unwrap_or(u32::MAX),
    })
}

/// Makes a setting that names a file hold in another working directory, where the job may be resumed.
fn in_any_directory((key, value): (String, String)) -> (String, String) {
    let is_path = PATH_SETTINGS.contains(&key.as_str()) || key == "model" && value.contains('.');
    match is_path && Path::new(&value).exists() {
        true => (key, lasting(value.as_ref()).display().to_string()),
        false => (key, value),
    }
}

/// Divides the user's settings into the teacher's and the student's. The student inherits the data. It has the
/// settings of the split too, so that the command that has started both also resumes it.
fn divide(asked: &Given) -> (Given, Given) {
    let (_, of_job) = divide_settings(asked);
    let mut teacher = Given::default();
    let mut student = Given::default();
    for (key, value) in asked.texts() {
        let (to_teacher, to_student) = match key.as_str() {
            "run-dir" => (false, false),
            "unlabelled" => (asked.has("corrections"), true),
            "data" | "validation" | "corrections" => (true, false),
            key if of_job.has(key) || SHARED.contains(&key) || decides_split(key) => (true, true),
            key if is_inherited(key) => (true, false),
            _ => (false, true),
        };
        if to_teacher {
            teacher.set(&key, &value);
        }
        if to_student {
            student.set(&key, &value);
        }
    }
    (teacher, student)
}

fn teacher_location(student: &Path) -> PathBuf {
    format!(
        "{}{SUFFIX}",
        student.to_string_lossy().trim_end_matches('/')
    )
    .into()
}

/// Returns `None` if the teacher has been renamed, which makes it an ordinary run.
fn student_location(teacher: &Path) -> Option<PathBuf> {
    teacher
        .to_str()?
        .trim_end_matches('/')
        .strip_suffix(SUFFIX)
        .map(PathBuf::from)
}

/// Replaces this process by a resume of the teacher of `student`, if there is one. `asked` are the user's settings.
pub(super) fn resume_teacher_of(
    student: &Path,
    asked: &Given,
    arguments: &TrainArgs,
) -> Result<(), Failure> {
    let location = teacher_location(student);
    // Credentials may allow only the run's own place in a bucket.
    let Some(stored) = stored_run(&location)
        .or_else(|failure| match failure.code.is_retryable() {
            true => Err(failure),
            false => Ok(None),
        })?
        .map(|run| run.file(STUDENT))
        .transpose()?
        .flatten()
    else {
        return Ok(());
    };
    let plan = StudentPlan::parse(&stored)?;
    let (mut of_teacher, of_student) = divide(asked);
    let differs = |(key, value): &(String, String)| plan.settings.get(key) != Some(value);
    if let Some((key, _)) = divide_settings(&of_student)
        .0
        .texts()
        .map(in_any_directory)
        .find(differs)
    {
        return Err(Failure::usage(format!(
            "--{key} cannot change before the student has started: leave it out, and later train another student with --teacher {}",
            location.display()
        )));
    }
    // The teacher passes the settings of the job on.
    divide_settings(&of_student)
        .1
        .texts()
        .for_each(|(key, value)| of_teacher.set(&key, &value));
    Err(replace_process(&of_teacher, &location, None, arguments))
}

/// Whether `run` was started as a teacher, and its student has not begun to train.
pub(super) fn awaits_student(run: &StoredRun) -> Result<bool, Failure> {
    let student = student_location(&bucket::cache::origin(&run.path));
    match student.filter(|_| run.path.join(STUDENT).exists()) {
        Some(student) => {
            Ok(stored_run(&student)?.is_none_or(|student| !student.record.has_progress()))
        }
        None => Ok(false),
    }
}

/// Replaces this process by the student of the run at `location`, if that awaits one. `arguments` are this process's.
pub fn continue_with_student(location: &Path, arguments: &TrainArgs) -> Result<(), Failure> {
    let Some(student) = student_location(location) else {
        return Ok(());
    };
    let teacher = match stored_run(location)? {
        Some(teacher) if awaits_student(&teacher)? => teacher,
        _ => return Ok(()),
    };
    let plan = StudentPlan::parse(&teacher.file(STUDENT)?.unwrap_or_default())?;
    // A resume may have named other workers, or new places of the images.
    let (_, of_job) =
        divide_settings(&Sources::of_process(None, arguments.settings.clone()).merged()?);
    let mut settings = Given::from_iter(plan.settings.clone().into_iter().chain(of_job.texts()));
    settings.remove("run-dir");
    settings.remove("corrections");
    settings.set("teacher", &location.to_string_lossy());
    Err(replace_process(&settings, &student, Some(&plan), arguments))
}

/// Starts or resumes the run at `location` with exactly these `settings`. Returns only if that fails.
fn replace_process(
    settings: &Given,
    location: &Path,
    plan: Option<&StudentPlan>,
    arguments: &TrainArgs,
) -> Failure {
    let mut command = Command::new(std::env::current_exe().unwrap_or_default());
    command.arg0(std::env::args_os().next().unwrap_or_default());
    command
        .args(["train", "--resume-if-exists", "--run-dir"])
        .arg(location);
    command.arg(format!(
        "--upload-timeout={}",
        arguments.upload_timeout.as_secs()
    ));
    command.args(
        settings
            .texts()
            .map(|(key, value)| format!("--{key}={value}")),
    );
    command.args(plan.map(|plan| format!("--student-plan={}", serde_json::json!(plan))));
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in variables
        .filter(|name| name.starts_with("FINETUNE_") && !OTHER_VARIABLES.contains(&name.as_str()))
    {
        command.env_remove(name);
    }
    let error = command.env_remove("FINETUNE_CONFIG").exec();
    error::worker(format!(
        "cannot start the run in {}: {error}",
        location.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_teacher_gets_the_data_and_the_student_the_hyperparameters() {
        let keys = "bands data epochs hflip max-latency model run-dir task test-fraction unlabelled workers";
        let (teacher, student) = divide(
            &keys
                .split(' ')
                .map(|key| (key.to_owned(), "1".to_owned()))
                .collect(),
        );
        let keys = |settings: Given| Vec::from_iter(settings.texts().map(|(key, _)| key)).join(" ");
        assert_eq!(keys(teacher), "bands data hflip task test-fraction workers");
        assert_eq!(
            keys(student),
            "epochs hflip max-latency model task test-fraction unlabelled workers"
        );
    }
}
