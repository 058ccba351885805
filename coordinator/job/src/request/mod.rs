//! What a command line asks of a job: its settings, and whether it starts a run or resumes one.

pub(crate) mod amend;
mod changed_data;
pub(crate) mod command;
pub(crate) mod continuation;
pub mod corrections;
mod fallback;
pub(crate) mod foreign_rank;
pub mod lineage;
pub(crate) mod load;
mod measurements;
mod model_source;
pub(crate) mod sweep;
pub(crate) mod widen;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coordinator_config::{Asked, Preset, RunConfig, Setting, Sources, TrainArgs};
use coordinator_core::RunSpec;
use coordinator_core::run::{NetworkTiming, Scope};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_server::launcher::worker_program;
use dataset::manifest::annotations::Annotations;
use dataset::manifest::exists;
use rundir::study::StudyRecord;
use rundir::{CONFIG, RunState, RunStore, StoreError, StoredRun, exports};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::continuation::{Continuation, ended, exports_note, refuse_ended};
use crate::run::spec;
use crate::stored::find::{self, Needs};
use crate::stored::remote;

/// The arguments of one run of a job, and what the job has prepared for it.
pub(crate) struct RunArguments {
    pub(crate) arguments: TrainArgs,
    /// The data of a new student, with its soft targets.
    pub(crate) taught: Option<Arc<Annotations>>,
    pub(crate) warnings: Vec<Warning>,
    /// The contents of `student.json`, if the run is a new teacher.
    pub(crate) student: Option<String>,
}

impl From<TrainArgs> for RunArguments {
    fn from(arguments: TrainArgs) -> Self {
        Self {
            arguments,
            taught: None,
            warnings: Vec::new(),
            student: None,
        }
    }
}

/// Returns the directory of the run that `arguments` resume, if they do.
pub(crate) fn directory_to_resume(arguments: &TrainArgs) -> Result<Option<PathBuf>, Failure> {
    if let Some(name) = &arguments.resume {
        return Ok(Some(find::run(name, Needs::Progress)?));
    }
    if !arguments.resume_if_exists {
        return Ok(None);
    }
    let asked = arguments.sources();
    // Without a configured run directory, the run gets a new name, so there is nothing to resume.
    let run_dir = asked.merged()?.run_dir;
    Ok(run_dir.filter(|run| run.join(CONFIG).is_file()))
}

#[derive(Debug)]
pub struct JobRequest {
    pub config: RunConfig,
    pub resume: Option<Resume>,
    /// Whether `--listen` was given on the command line.
    pub(super) listen_asked: bool,
    pub notes: Vec<String>,
    /// What casts doubt on the results before any worker has started. Opening the run journals it.
    pub warnings: Vec<Warning>,
    /// Messages about the settings that a resume changes. They are printed only after the run has been
    /// reopened.
    pub changes: Vec<String>,
    pub settings: Vec<Setting>,
    /// The job's study, with the changes of this resume. Until it has a winner, `config` has the settings of the job and
    /// of any one candidate.
    pub(super) study: Option<StudyRecord>,
    /// The value of `--ensemble`, which the plan and a study remember.
    pub(super) ensemble: Option<u32>,
    /// If the run has ended and these settings do not continue it, the lines that say why, and what differs.
    pub(crate) ended: Option<Vec<String>>,
}

/// The saved settings of a resumed run, and how the new settings differ from them.
#[derive(Debug)]
pub struct Resume {
    /// One line for each changed setting that affects the results.
    pub(super) changed: Vec<String>,
    pub(super) saved: RunConfig,
    /// Whether the run is a sweep that gets further candidates, and so continues even if it has ended.
    pub(super) widens: bool,
}

impl Resume {
    pub(super) fn new(now: &RunConfig, saved: RunConfig) -> Self {
        let changed = now.changed(&saved);
        Self {
            changed,
            saved,
            widens: false,
        }
    }

    /// Returns the lines of [`JobRequest::ended`] if the run has ended, and cannot continue with `config`.
    /// A command that `is_compared` with the run gets no warning, because [`command::Command`] refuses a difference.
    fn why_nothing_is_left(
        &self,
        config: &RunConfig,
        is_compared: bool,
    ) -> Result<Option<Vec<String>>, Failure> {
        let store = RunStore::open(&config.run_dir)?;
        let run = StoredRun::read(store.root())?;
        let Some(line) = ended(&run, config, &self.saved) else {
            return Ok(None);
        };
        let mut lines = vec![line];
        if !is_compared {
            lines.extend(changed_data::warning(&run, config));
        }
        Ok(Some(lines))
    }
}

impl JobRequest {
    /// Loads the settings from the command line.
    pub(crate) fn of(cli: TrainArgs) -> Result<Self, Failure> {
        let resume = directory_to_resume(&cli)?;
        let mut settings = cli.settings.clone();
        if let Some(directory) = resume.as_ref().filter(|run| run.join(CONFIG).is_file()) {
            rundir::verify(directory)?;
            fallback::migrate(directory)?;
        }
        let mut study = resume
            .as_deref()
            .map(StudyRecord::read)
            .transpose()?
            .flatten();
        let file = cli.config.clone().filter(|_| resume.is_none());
        let own = Sources::new(file, cli.settings);
        let mut widens = false;
        match (&cli.sweep, &resume) {
            // The other points are loaded once there is a console.
            (Some(sweep), None) => settings = sweep.points(own.clone())?.swap_remove(0).flags,
            (Some(sweep), Some(_)) => widens = amend::has_other_values(sweep, study.as_ref())?,
            (None, _) => {}
        }
        if let Some((study, directory)) = study.as_mut().zip(resume.as_ref()).filter(|_| widens) {
            amend::reopen(study, directory)?;
        }
        let asked = Sources::new(None, settings.clone());
        if let Some(study) = study.as_ref().filter(|study| study.winner.is_none()) {
            // A sweep that gets further values has stored only the workers of its winner.
            let stored = resume.as_ref().filter(|_| !study.is_sweep());
            let file = stored.map(|directory| directory.join(CONFIG));
            settings = asked.clone().with_all_workers(file)?;
            settings.is_of_sweep = study.is_sweep();
        }
        let mut request = Self::load_noting_edits(cli.config, resume, settings)?;
        request.ensemble = cli
            .ensemble
            .or(study.as_ref().and_then(|study| study.ensemble));
        if cli.ensemble.is_some() {
            check_ensemble(&request, cli.sweep.is_some() || study.is_some())?;
        }
        if let Some(resume) = &mut request.resume {
            let config = &request.config;
            resume.widens = widens;
            if !widens {
                request.ended = resume.why_nothing_is_left(config, cli.resume_if_exists)?;
            }
            // A supervisor repeats its command, and a job with limits may have only its export left.
            let is_repeated = cli.resume.is_none() || resume.saved.has_limits();
            if request.ended.is_none() || !is_repeated {
                config.check_continues(&resume.saved)?;
            }
            if request.ended.is_some() {
                return Ok(request);
            }
            if let Some(study) = &study
                && let Some(warning) = amend::missed_by_winner(study, config, &resume.saved)?
            {
                request.config = config.with_candidate(&resume.saved.candidate_settings(), None)?;
                request.warnings.push(warning);
                request.changes.clear();
                resume.changed.clear();
            }
            let config = &request.config;
            // A crash may have come between a study and the settings that it needs. The search then writes both again.
            if let Some(mut study) = study.filter(|_| config.selection.is_none()) {
                let warning = amend::apply(&mut study, config, &resume.saved, &asked)?;
                request.warnings.extend(warning);
                study.ensemble = request.ensemble;
                request.study = Some(study);
            }
        }
        // A sweep checks its settings once it has loaded its new candidates.
        if cli.sweep.is_none() || request.resume.is_some() && !widens {
            request.refuse_idle(&own)?;
        }
        Ok(request)
    }

    /// Refuses the settings that the user has `asked` for, if they have no effect on what is left to train.
    pub fn refuse_idle(&self, asked: &Sources) -> Result<(), Failure> {
        let open = self.study.iter().filter(|study| study.winner.is_none());
        let candidates = open
            .flat_map(|study| &study.candidates)
            .map(|candidate| self.config.with_candidate(&candidate.settings, None))
            .collect::<Result<Vec<_>, _>>()?;
        let configs = Vec::from_iter([&self.config].into_iter().chain(&candidates));
        let saved = self.resume.as_ref().map(|resume| &resume.saved);
        Ok(asked.refuse_idle(&configs, saved)?)
    }

    /// Resolves and validates the `settings` of a new run with these `arguments`.
    pub(crate) fn new_config(
        arguments: &TrainArgs,
        settings: &Asked,
    ) -> Result<RunConfig, Failure> {
        Ok(Self::load(arguments.config.clone(), None, settings.clone())?.config)
    }

    /// Returns the address at which the workers of a resumed run look for it, unless the user has named another.
    pub(crate) fn former_address(&self) -> Result<Option<SocketAddr>, Failure> {
        if self.resume.is_none() {
            return Ok(None);
        }
        let address = RunStore::open(&self.config.run_dir)?.read_address();
        Ok(address.filter(|_| !self.listen_asked))
    }

    /// Like [`Self::load`], but says so if the settings of the run to resume have been edited.
    fn load_noting_edits(
        file: Option<PathBuf>,
        resume: Option<PathBuf>,
        settings: Asked,
    ) -> Result<Self, Failure> {
        let edited = resume
            .as_ref()
            .filter(|run| rundir::has_edited_settings(run));
        let edited = edited.map(|run| run.join(CONFIG).display().to_string());
        let edited = edited.map(|file| format!("{file} has been edited"));
        let mut request = Self::load(file, resume, settings).map_err(|mut failure| {
            if let Some(edited) = &edited {
                failure.message += &format!("; {edited}, so fix it or restore it from a backup");
            }
            failure
        })?;
        request.warnings.extend(edited.map(|edited| {
            let cause = format!("{edited}, and a resume has used it");
            Warning::new(
                WarningKind::EditedSettings,
                cause,
                "if that was not meant, restore it before the run trains on",
            )
        }));
        Ok(request)
    }

    pub fn load(
        file: Option<PathBuf>,
        resume: Option<PathBuf>,
        settings: Asked,
    ) -> Result<Self, Failure> {
        let saved = resume.as_ref().map(|directory| directory.join(CONFIG));
        // The defaults depend on the data.
        remote::mount_data_sets(&Sources::new(saved.or(file.clone()), settings.clone()))?;
        let own_file = file.clone().filter(|_| resume.is_none());
        let mut settings = model_source::resolve(Sources::new(own_file, settings))?;
        let listen_asked = settings.without_variables().listen.is_some();
        let mut changes = Vec::new();
        let (loaded, resume) = match resume {
            None => (load::new(Sources::new(file, settings))?, None),
            Some(directory) => {
                if directory.to_str().is_none() {
                    let line = format!("{}: its name is not valid UTF-8", directory.display());
                    return Err(Failure::usage(line));
                }
                settings.run_dir = Some(directory.clone());
                let file = directory.join(CONFIG);
                if !file.is_file() {
                    let error = StoreError::not_a_run(&directory);
                    return Err(Failure::usage(error.to_string()));
                }
                let (loaded, saved) = load::resumed(file, settings)?;
                let now = &loaded.config;
                let resume = Resume::new(now, saved);
                changes = Continuation {
                    now,
                    saved: &resume.saved,
                }
                .notes(&resume.changed);
                changes.extend(exports_note(&exports::list(&now.run_dir)));
                (loaded, Some(resume))
            }
        };
        if let Some(source) = loaded.config.source() {
            let checked = source.paths().try_for_each(dataset::storage::check);
            checked.map_err(remote::data_failure)?;
        }
        Ok(Self {
            settings: loaded.listed(),
            config: loaded.config,
            notes: loaded.notes,
            warnings: loaded.warnings,
            resume,
            listen_asked,
            changes,
            study: None,
            ensemble: None,
            ended: None,
        })
    }

    /// Returns whether the job compares its candidates next. They need the job's split.
    pub(super) fn is_comparison_due(&self, is_split: bool) -> bool {
        let is_due = |study: &StudyRecord| study.winner.is_none() && study.is_prepared();
        is_split && self.study.as_ref().is_some_and(is_due)
    }

    /// Returns the specification of the next run in the job's own directory.
    pub(super) fn run_spec(&self) -> RunSpec {
        let mut run_spec = spec::run_spec(&self.config);
        if let Some(space) = &mut run_spec.search {
            space.constraints.wants_ensemble = self.ensemble.is_some();
        }
        if let Some(study) = &self.study {
            run_spec.scope = study.winner.map_or(Scope::Split, |_| Scope::Whole);
            run_spec.budget.epochs = study.winner_epochs.unwrap_or(run_spec.budget.epochs);
            run_spec.budget.time = study
                .seconds_per_candidate
                .map(Duration::from_secs)
                .or(run_spec.budget.time);
        } else if let Some(constraints) = self.config.open_exchange {
            run_spec.network = NetworkTiming::Choose(constraints);
        }
        run_spec
    }

    /// Fails early if the data of a new run with local workers is missing. Converts parquet files here, where
    /// the user sees the progress, and mounts the objects that a list names, which the workers inherit.
    pub fn find_data(&self) -> Result<(), Failure> {
        let is_here = self.config.local_workers() > 0;
        let Some(source) = self.config.source().filter(|_| is_here) else {
            return Ok(());
        };
        source.mount_listed();
        if self.resume.is_some() {
            return Ok(());
        }
        let found = match source.paths().all(exists) {
            true => source.prepare(),
            false => source.read().map(drop),
        };
        found.map_err(|error| Failure::new(ExitCode::Data, error))
    }

    /// Refuses to change the settings of a run whose training has ended, and which they do not continue.
    pub(crate) fn refuse_changes(&self) -> Result<(), Failure> {
        match &self.resume {
            Some(Resume { changed, .. }) if !changed.is_empty() => Err(Failure::usage(format!(
                "the training has ended, so these settings have no effect: {}; leave them out, or start a new run",
                changed.join(", ")
            ))),
            _ => Ok(()),
        }
    }

    pub fn resumed(&self) -> Result<Option<StoredRun>, Failure> {
        let Some(resume) = &self.resume else {
            return Ok(None);
        };
        self.config.check_continues(&resume.saved)?;
        let stored = StoredRun::read(&self.config.run_dir)?;
        if stored.state == RunState::Running {
            return Err(StoreError::Active { path: stored.path }.into());
        }
        refuse_ended(&stored, &self.config, &resume.saved)?;
        Ok(Some(stored))
    }
}

/// Refuses `--ensemble` before training if it would fail afterwards.
fn check_ensemble(request: &JobRequest, has_study: bool) -> Result<(), Failure> {
    let config = &request.config;
    // The trials of a resumed run may have left it one candidate, and its command must still continue it.
    let may_compare =
        request.resume.is_some() || config.selection.is_some() && config.candidates != Some(1);
    if !(has_study || config.recipe == Preset::Auto && may_compare) {
        return Err(Failure::usage(
            "--ensemble needs the candidates of --recipe auto or of a sweep, and these settings train one model"
                .to_owned(),
        ));
    }
    match worker_program(config.worker_binary.as_deref()) {
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::new(
            ExitCode::Environment,
            format!(
                "--ensemble needs a worker on this machine, or run `coordinator ensemble` later on another: {error}"
            ),
        )),
    }
}
