//! Finds where a command begins: with a run, with the teacher that a limit needs, or with the teaching of a student.

use std::path::Path;

use coordinator_config::{Asked, Sources, Sweep, TrainArgs};
use rundir::{CONFIG, StoredRun};

use super::teacher_first;
use crate::exit::Failure;
use crate::output::Output;
use crate::request::RunArguments;
use crate::request::corrections::config_of;
use crate::stages::teaching::Student;
use crate::stored::find::{self, LATEST, Needs};
use crate::stored::identity::reviewed;
use crate::stored::location::{check_new, named_run, stored_run};
use crate::stored::remote;

pub(crate) enum Start {
    Run(Box<RunArguments>),
    Student(Box<Student>),
}

/// Checks what can be checked of a teacher and of limits before any training.
pub(crate) fn start(mut arguments: TrainArgs, output: &Output) -> Result<Start, Failure> {
    let run = |run: RunArguments| Start::Run(Box::new(run));
    if let Some(name) = arguments.resume.clone() {
        return resume(&name, arguments, output).map(run);
    }
    let named = arguments
        .config
        .as_deref()
        .map(remote::config_file)
        .transpose()?;
    let varied = arguments.sweep.as_ref().map(Sweep::first_values);
    arguments.config = config_of(named, &mut arguments.settings, &varied.unwrap_or_default());
    let sources = arguments.sources();
    // Invalid settings are reported when they are loaded.
    let asked = sources.merged().unwrap_or_default();
    refuse_combinations(&arguments, &asked)?;
    if asked.teacher.is_none() && !asked.has_limits() {
        return Ok(run(arguments.into()));
    }
    if let Some(directory) = &asked.run_dir {
        if !arguments.resume_if_exists {
            check_new(directory)?;
        } else if let Some(stored) = stored_run(directory)? {
            check_teacher(&stored, &asked)?;
            return Ok(run(arguments.into()));
        }
    }
    if is_repeated(&sources)? {
        Ok(run(arguments.into()))
    } else if asked.teacher.is_some() {
        let student = Student::prepare(arguments, asked, None, output)?;
        Ok(Start::Student(Box::new(student)))
    } else {
        teacher_first::first_run(arguments, asked, output).map(run)
    }
}

/// Returns the run that `--resume` continues. That is the teacher if the run with this `name` is still to come.
fn resume(name: &Path, arguments: TrainArgs, output: &Output) -> Result<RunArguments, Failure> {
    match named_run(name) {
        Ok(Some(run)) => {
            if arguments.settings.unlabelled.is_some() && run.distillation()?.is_some() {
                output.note("a resume adds no images: --unlabelled only names the place of the student's own");
            }
            check_teacher(&run, &arguments.settings)?;
        }
        Ok(None) => {
            let student = find::run(name, Needs::Nothing).unwrap_or(name.to_owned());
            if let Some(teacher) =
                teacher_first::resumed_teacher(&student, &arguments.settings, &arguments)?
            {
                return Ok(teacher);
            }
        }
        // The resume itself reports a run that cannot be read.
        Err(_) => {}
    }
    Ok(arguments.into())
}

/// Refuses a new student or new limits in a command that trains nothing.
pub fn refuse_in_check(sources: &Sources) -> Result<(), Failure> {
    let asked = sources.merged()?;
    if (asked.teacher.is_some() || asked.has_limits()) && !is_repeated(sources)? {
        let line = "check cannot plan --teacher, --max-model-size or --max-latency: leave them out; the run itself checks \
                    them before it trains";
        return Err(Failure::usage(line.to_owned()));
    }
    Ok(())
}

/// Refuses limits and teachers in the jobs that they do not suit. `asked` are the user's settings.
pub fn refuse_combinations(arguments: &TrainArgs, asked: &Asked) -> Result<(), Failure> {
    let sweep = arguments.sweep.as_ref();
    let is_limited = asked.has_limits()
        || sweep
            .map(Sweep::first_values)
            .is_some_and(|varied| varied.has_limits());
    let has_folds = arguments.folds.is_some() || sweep.is_some_and(|sweep| sweep.folds > 1);
    let has_ensemble = arguments.ensemble.is_some();
    let has_candidates = arguments.settings.without_variables().candidates.is_some();
    let line = if is_limited
        && (sweep.is_some() || has_folds || has_ensemble || asked.lr_finder == Some(true))
    {
        "--max-model-size and --max-latency give one model, so they suit no sweep, --folds, --ensemble or --lr-finder: \
         leave them out"
    } else if asked.min_recall.is_some() && has_folds {
        "--min-recall takes its threshold from one validation set: leave out --folds"
    } else if asked.teacher.is_some() && has_folds {
        "a student cannot be cross-validated, because its teacher has trained on every fold: leave out --folds"
    } else if asked.teacher.is_some() && sweep.is_none() && (has_ensemble || has_candidates) {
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
    let is_stored = if asked.teacher.is_some() {
        sources
            .stored_annotations()?
            .is_some_and(|stored| stored.distillation.is_some())
    } else {
        sources
            .file
            .as_ref()
            .is_some_and(|file| file.with_file_name(rundir::SPLIT).exists())
    };
    let own = &sources.flags;
    let has_other_labels =
        own.teacher.is_some() || own.unlabelled.is_some() || own.corrections.is_some();
    let has_other_data = own.data.is_some() && asked.teacher.is_none()
        || own.entries().any(|(setting, _)| setting.decides_split);
    let input = &own.preprocessing;
    let has_other_model =
        own.training.model.is_some() || input.image_size.is_some() || input.bands.is_some();
    Ok(is_stored
        && !(has_other_labels
            || has_other_data
            || own.has_limits()
            || has_other_model && asked.has_limits()))
}

/// Refuses to resume `run` with another teacher than its own. `latest` may have come to mean the run itself.
fn check_teacher(run: &StoredRun, flags: &Asked) -> Result<(), Failure> {
    let Some(name) = &flags.teacher else {
        return Ok(());
    };
    let named = named_run(name)
        .unwrap_or_default()
        .filter(|_| name.as_os_str() != LATEST);
    match run.distillation()? {
        Some(own) if named.is_none_or(|named| reviewed(&named).id == own.teacher.id) => Ok(()),
        _ => Err(Failure::usage(
            "a resume cannot change the teacher: leave out --teacher, or start a new run"
                .to_owned(),
        )),
    }
}
