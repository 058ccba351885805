//! A job whose limits need a student: it trains a teacher in `RUN-teacher`, and then the student in `RUN`.
//!
//! The teacher stores the student's settings in `student.json`, so a resume of either name continues the job.

use std::path::Path;
use std::time::Duration;

use coordinator_config::{Asked, Declaration, Preset, RunConfig, Texts, TrainArgs, Weights};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_server::launcher::worker_program;
use dataset::manifest::Companions;
use rundir::{Lineage, STUDENT, StoreError};
use serde::{Deserialize, Serialize};
use settings::model::AskedModel;
use settings::training::Head;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::inference::inventory::{Collection, Inventory};
use crate::inference::workers::WorkerArgs;
use crate::output::Output;
use crate::request::{JobRequest, RunArguments, lineage};
use crate::stages::teaching::screening::screen;
use crate::stages::teaching::{Student, recipe, selection};
use crate::stored::identity::{lasting, reviewed};
use crate::stored::location::{check_new, stored_run};
use crate::stored::teacher::{SUFFIX, student_location, teacher_location};
use crate::weights::backbone;
use crate::{error, limits};

/// Workers generate the demo set, so it may not exist yet.
const DEMO_CLASSES: usize = 10;

/// The contents of `student.json`.
#[derive(Serialize, Deserialize)]
struct StudentSettings {
    settings: Texts,
    /// The side of the largest square image with which the student is fast enough.
    side: u32,
    /// Whether the auto recipe gives the student precise BN. It did not in the version that first wrote this file.
    #[serde(default)]
    has_precise_batch_norm: bool,
}

impl StudentSettings {
    fn parse(json: &[u8]) -> Result<Self, Failure> {
        serde_json::from_slice(json).map_err(|error| {
            Failure::new(
                ExitCode::RunDirectory,
                format!("{STUDENT} is damaged: {error}"),
            )
        })
    }
}

/// Returns the first run of a job that has limits and names no teacher: the teacher if it needs one, and otherwise the
/// job's only run. `asked` are the user's settings.
pub(super) fn first_run(
    mut arguments: TrainArgs,
    mut asked: Asked,
    output: &Output,
) -> Result<RunArguments, Failure> {
    if asked.pretrained != Some(Weights::Random) && asked.recipe.is_none() {
        asked.recipe = Some(Preset::Auto);
        arguments.settings.recipe = asked.recipe;
    }
    let named = asked.run_dir.clone();
    if let Some(student) = named.as_ref().filter(|_| arguments.resume_if_exists)
        && let Some(teacher) = resumed_teacher(student, &asked, &arguments)?
    {
        return Ok(teacher);
    }
    let config = JobRequest::new_config(&arguments, &asked)?;
    arguments.sources().refuse_idle(&[&config], None)?;
    let manifest = config
        .source()
        .map(|source| source.read())
        .transpose()
        .map_err(error::data)?;
    let outputs = manifest
        .as_ref()
        .map_or(DEMO_CLASSES, |manifest| manifest.classes.len());
    if !needs_teacher(&config, outputs, output)? {
        let mut run = RunArguments::from(arguments);
        if has_unlabelled(&config) {
            run.warnings.push(Warning::new(
                WarningKind::UnlistedFiles,
                "--unlabelled is not used, because this run meets its limits without a student",
                "to train one, name this run as --teacher",
            ));
        }
        return Ok(run);
    }
    if lineage::of(&config) != Lineage::default() {
        let line = "this limit takes two runs, which cannot share the weights of an earlier run: train a teacher without \
                    the limit, and then its student with --teacher RUN and the limit";
        return Err(Failure::usage(line.to_owned()));
    }
    if asked.has_multilayer_head() {
        let line = "this limit takes a teacher and its student, and --head multilayer could mean either: train that head \
                    without the limit, and then its student with --teacher RUN and the limit";
        return Err(Failure::usage(line.to_owned()));
    }
    // Even with remote workers, a worker on this machine applies the teacher.
    worker_program(config.worker_binary.as_deref())?;
    let settings = check_student(&asked, outputs, output)?;
    let student = named.map_or_else(|| rundir::claim(&config.run_dir), Ok)?;
    let teacher = teacher_location(&student);
    check_new(&teacher)?;
    output.note(&format!(
        "limits: a teacher trains in {}, and then its student in {}",
        teacher.display(),
        student.display()
    ));
    Ok(RunArguments {
        student: Some(serde_json::to_string(&settings).map_err(Failure::internal)?),
        ..run_at(&teacher, divide(&asked).0, &arguments).into()
    })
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
    let mut candidates = candidates.to_vec();
    if (config.selection.as_ref()).is_some_and(|open| open.asked.has_multilayer_head()) {
        // The search may choose a multilayer head, which is larger than the ordinary one, so assume its size.
        for candidate in &mut candidates {
            candidate.training.head = Head::Multilayer;
        }
    }
    let is_named = candidates.len() == 1;
    let is_needed = is_named && has_unlabelled(config) || !limits::all_fit(&candidates, outputs)?;
    if !is_needed {
        output.note("limits: every model that this run may choose fits, so it trains no student");
    }
    Ok(is_needed)
}

/// Checks all that the student needs and that does not depend on its teacher.
fn check_student(
    asked: &Asked,
    outputs: usize,
    output: &Output,
) -> Result<StudentSettings, Failure> {
    let mut settings = asked.clone();
    settings.teacher = Some(SUFFIX.into());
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

    let weights = backbone::weights(&draft, output)?;
    if let Some(collection) = &draft.unlabelled {
        let companions = if draft.preprocessing.reads_measurements() {
            Companions::Kept
        } else {
            Companions::Detected
        };
        let mut inventory = Inventory::default();
        let most = selection::most_images(draft.layout.objective(), outputs);
        inventory.add_unlabelled(Collection::list(collection, companions)?, most, 0)?;
        if let Some(weights) = weights {
            let mut model = vec!["embed".into(), "--weights".into(), weights.into()];
            let _architecture = backbone::add_arguments(&draft, &mut model)?;
            screen(&inventory, &model, &WorkerArgs::of_job(&draft))?;
        }
    }
    Ok(StudentSettings {
        settings: in_any_directory(divide(asked).1).texts(),
        side: recipe::SIDES
            .into_iter()
            .rfind(|side| *side >= size.side())
            .unwrap_or(u32::MAX),
        has_precise_batch_norm: true,
    })
}

/// Makes the settings of a student that name files hold in another working directory, where the job may be resumed.
fn in_any_directory(mut settings: Asked) -> Asked {
    let weights = match &mut settings.pretrained {
        Some(Weights::Named(file)) => Some(file),
        _ => None,
    };
    let others = [
        &mut settings.unlabelled,
        &mut settings.worker_binary,
        &mut settings.tls_cert,
        &mut settings.tls_key,
        &mut settings.tls_ca,
        &mut settings.token_file,
    ];
    for path in others
        .into_iter()
        .flatten()
        .chain(weights)
        .filter(|path| path.exists())
    {
        *path = lasting(path);
    }
    if let Some(AskedModel::Source(file)) = &mut settings.training.model
        && Path::new(file).exists()
    {
        *file = lasting(file.as_ref()).display().to_string();
    }
    settings
}

/// Divides the user's settings into the teacher's and the student's. The student inherits the data. It has the
/// settings of the split too, so that the command that has started both also resumes it.
fn divide(asked: &Asked) -> (Asked, Asked) {
    let is_of_both = |setting: &Declaration| {
        !setting.is_of_candidate() || setting.is_shared || setting.decides_split
    };
    let mut teacher = asked.only(|setting| is_of_both(setting) || setting.is_of_teacher);
    let mut student = asked.only(|setting| is_of_both(setting) || !setting.is_of_teacher);
    (teacher.run_dir, student.run_dir) = (None, None);
    teacher.unlabelled.take_if(|_| asked.corrections.is_none());
    (student.data, student.validation, student.corrections) = (None, None, None);
    (teacher, student)
}

/// Returns the arguments that resume the teacher of `student`, if there is one. `asked` are the user's settings.
pub(super) fn resumed_teacher(
    student: &Path,
    asked: &Asked,
    arguments: &TrainArgs,
) -> Result<Option<RunArguments>, Failure> {
    let location = teacher_location(student);
    let teacher = match stored_run(&location) {
        Err(failure) if failure.code.is_retryable() => return Err(failure),
        // Credentials may allow only the run's own place in a bucket.
        found => found.unwrap_or_default(),
    };
    let Some(stored) = teacher.map(|run| run.file(STUDENT)).transpose()?.flatten() else {
        return Ok(None);
    };
    let stored = StudentSettings::parse(&stored)?;
    let (of_teacher, of_student) = divide(asked);
    let changed =
        in_any_directory(of_student.of_training()).unlike(&Asked::from_texts(&stored.settings)?);
    if let Some((Declaration { name: key, .. }, _)) = changed.entries().next() {
        return Err(Failure::usage(format!(
            "--{key} cannot change before the student has started: leave it out, and later train another student with --teacher {}",
            location.display()
        )));
    }
    // The teacher passes the settings of the job on.
    Ok(Some(
        run_at(&location, of_student.of_job().or(&of_teacher), arguments).into(),
    ))
}

/// Gives a run half of the `--max-time` in `arguments`, which limits the teacher and the student together.
pub(crate) fn halve_time(arguments: &mut TrainArgs) {
    if let Some(Some(time)) = &mut arguments.settings.max_time {
        *time = Duration::from_secs((time.as_secs() / 2).max(1));
    }
}

/// Has the trained `teacher`, whose run had these `arguments`, teach its student. Returns the student's run and the
/// result of the stage.
pub(crate) fn teach(
    teacher: &RunConfig,
    arguments: TrainArgs,
    output: &Output,
) -> Result<(RunArguments, String), Failure> {
    let location = bucket::cache::origin(&teacher.run_dir);
    let stored = stored_run(&location)?
        .map(|run| run.file(STUDENT))
        .transpose()?
        .flatten();
    let stored = StudentSettings::parse(&stored.unwrap_or_default())?;
    let student =
        student_location(&location).ok_or_else(|| Failure::internal("the run is no teacher"))?;
    // A resume may have named other workers, or new places of the images.
    let of_job = arguments.settings.of_job();
    let mut settings = of_job.or(&Asked::from_texts(&stored.settings)?);
    settings.corrections = None;
    if !stored.has_precise_batch_norm {
        settings.training.precise_batch_norm.get_or_insert(0);
    }
    settings.teacher = Some(location.clone());
    let arguments = run_at(&student, settings, &arguments);
    let with_remedy = |failure: Failure| {
        failure.advising(format!(
            "the teacher is complete, so a new command can name it as --teacher {}",
            location.display()
        ))
    };
    if let Some(found) = stored_run(&student)? {
        let own = stored_run(&location)?.map(|teacher| reviewed(&teacher).id);
        if found.distillation()?.map(|taught| taught.teacher.id) != own {
            return Err(with_remedy(StoreError::NotEmpty { path: student }.into()));
        }
        return Ok((
            arguments.into(),
            "the student has its soft targets".to_owned(),
        ));
    }
    let asked = arguments.settings.clone();
    let taught = Student::prepare(arguments, asked, Some(stored.side), output)
        .and_then(|student| student.teach(output));
    taught.map_err(with_remedy)
}

/// Returns the arguments that start or resume the run at `location` with exactly these `settings`.
fn run_at(location: &Path, mut settings: Asked, job: &TrainArgs) -> TrainArgs {
    settings.run_dir = Some(location.to_owned());
    TrainArgs {
        config: None,
        resume: None,
        resume_if_exists: true,
        settings: settings.derived(),
        ..job.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_teacher_gets_the_data_and_the_student_the_hyperparameters() {
        let asked = "bands = 1\ndata = 'a'\nepochs = 1\nhflip = 0\nmax-latency = 1\nmodel = 'resnet18'\nrun-dir = 'b'\n\
                     task = 'regression'\ntest-fraction = 0.1\nunlabelled = 'c'\nworkers = 1";
        let (teacher, student) = divide(&toml::from_str(asked).unwrap());
        let keys = |settings: Asked| Vec::from_iter(settings.texts().into_keys()).join(" ");
        assert_eq!(keys(teacher), "bands data hflip task test-fraction workers");
        assert_eq!(
            keys(student),
            "epochs hflip max-latency model task test-fraction unlabelled workers"
        );
    }
}
