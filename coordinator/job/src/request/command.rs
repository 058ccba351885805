//! What a command says about the model to train. A job keeps that in its plan, so that `--resume-if-exists` can tell the
//! command that started a run from one that asks for another model.

use std::fs::File;
use std::path::{Path, PathBuf};

use coordinator_config::{
    Asked, DataSource, Declaration, RunConfig, Sources, Texts, TrainArgs, Weights,
};
use coordinator_core::warning::WarningKind;
use data_encoding::HEXLOWER;
use digest_io::IoWrapper;
use rundir::StoredRun;
use settings::model::AskedModel;
use sha2::{Digest, Sha256};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::JobRequest;
use crate::request::changed_data::{self, Comparison};
use crate::stored::find::LATEST;
use crate::stored::remote;

/// The entry for the contents of the file that `--pretrained` names, or else `--model`.
const WEIGHTS_SHA256: &str = "weights-sha256";
const ENSEMBLE: &str = "ensemble";

pub(crate) struct Command {
    /// The settings that decide the model, from flags, variables and `--config`, without any default.
    asked: Asked,
    /// What else decides it: the grid of a sweep, the size of an ensemble, and the checksum of the weights.
    further: Texts,
    /// Whether it has `--resume-if-exists`, and no run has been compared with it yet.
    must_match: bool,
}

impl Command {
    pub(crate) fn of(arguments: &TrainArgs) -> Result<Self, Failure> {
        let file = arguments
            .config
            .as_deref()
            .filter(|_| arguments.resume.is_none());
        let file = file.map(remote::config_file).transpose()?;
        // Invalid settings are reported when they are loaded.
        let given = Sources::new(file, arguments.settings.clone()).merged();
        let asked = given.unwrap_or_default().only(Declaration::decides_model);
        let sum = match (&asked.pretrained, &asked.training.model) {
            (Some(Weights::Named(file)), _) => sha256(file),
            (None | Some(Weights::Auto), Some(AskedModel::Source(file))) => sha256(file.as_ref()),
            _ => None,
        };
        let mut further = Texts::from_iter(sum.map(|sum| (WEIGHTS_SHA256.to_owned(), sum)));
        if let Some(sweep) = arguments.sweep.as_ref().filter(|sweep| !sweep.is_empty()) {
            let grid = match sweep.arguments() {
                varied if varied.is_empty() => ("folds", sweep.folds.to_string()),
                varied => ("vary", varied.join(" ")),
            };
            further.insert(grid.0.to_owned(), grid.1);
        }
        further.extend(
            arguments
                .ensemble
                .map(|size| (ENSEMBLE.to_owned(), size.to_string())),
        );
        Ok(Self {
            asked,
            further,
            must_match: arguments.resume_if_exists,
        })
    }

    /// Turns the settings of `--config` that are not the `earlier` ones into flags, as a resume does not read that file.
    pub(crate) fn apply_file(&self, arguments: &mut TrainArgs, earlier: &Texts) {
        if arguments.config.is_some() && self.must_match {
            arguments.settings =
                std::mem::take(&mut arguments.settings).or(&self.differences(earlier));
        }
    }

    /// Refuses to let the run of `request` stand for a command that asks for another model. Otherwise adds this command
    /// to the `earlier` ones of the job. Only the job's first run is compared, because the job derives the others.
    pub(crate) fn settle(
        &mut self,
        request: &JobRequest,
        earlier: &mut Texts,
    ) -> Result<(), Failure> {
        let must_match = std::mem::take(&mut self.must_match);
        let (mut asked, mut further) = (self.asked.clone(), self.further.clone());
        if let Some(resume) = &request.resume {
            if must_match {
                self.check_data(request, &resume.saved, earlier)?;
                self.check_settings(request, &resume.saved, earlier)?;
            }
            if request.ended.is_some() {
                return Ok(());
            }
            if !must_match {
                // A supervisor's command must not have to repeat what a manual resume has added.
                asked = asked.only(|setting| earlier.contains_key(setting.name));
                further.retain(|key, _| earlier.contains_key(key));
            }
            if !must_match || Asked::from_valid_texts(earlier).pretrained.is_some() {
                // A resume takes its weights from a checkpoint.
                asked.pretrained = None;
                further.remove(WEIGHTS_SHA256);
            }
        }
        earlier.extend(asked.texts().into_iter().chain(further));
        Ok(())
    }

    /// Returns the settings that the `earlier` commands have given other values, or none.
    fn differences(&self, earlier: &Texts) -> Asked {
        self.asked.unlike(&Asked::from_valid_texts(earlier))
    }

    fn check_data(
        &self,
        request: &JobRequest,
        saved: &RunConfig,
        earlier: &Texts,
    ) -> Result<(), Failure> {
        let now = &request.config;
        let places = |config: &RunConfig| {
            (
                config.data.clone(),
                config.validation.clone(),
                config.unlabelled.clone(),
            )
        };
        let other = self.differences(earlier);
        let has_moved = places(now) != places(saved)
            && (other.data.is_some() || other.validation.is_some() || other.unlabelled.is_some());
        // Workers compare their files with those of a run before it trains on.
        if !has_moved && request.ended.is_none() {
            return Ok(());
        }
        let run = StoredRun::read(&now.run_dir)?;
        let is_demo = [now, saved].map(|config| config.data == DataSource::Demo);
        let will_compare = request.ended.is_none() && run.split()?.is_some();
        let cause = match changed_data::compare(&run, now) {
            _ if is_demo[0] != is_demo[1] => {
                format!("it trains on {}, not on {}", saved.data, now.data)
            }
            Comparison::Different(cause) => cause,
            Comparison::Unreadable(error) => {
                let line = format!(
                    "cannot check that the run in {} is for this data: {error}",
                    place(now)
                );
                return Err(Failure::new(ExitCode::Data, line));
            }
            Comparison::Unknown if has_moved && !will_compare => {
                "the images are at another path, and cannot be compared with the run's".to_owned()
            }
            Comparison::Same | Comparison::Unknown => return Ok(()),
        };
        let line = format!(
            "the run in {} is for other data: {cause}; to train on this data, choose another --run-dir",
            place(now)
        );
        Err(Failure::new(ExitCode::Data, line))
    }

    fn check_settings(
        &self,
        request: &JobRequest,
        saved: &RunConfig,
        earlier: &Texts,
    ) -> Result<(), Failure> {
        let now = &request.config;
        let mut causes = Vec::new();
        for (setting, value) in self.differences(earlier).entries() {
            let is_default = value == "auto" && !earlier.contains_key(setting.name);
            let moves_the_end = setting.is_limit() && request.ended.is_none();
            if !is_default && !moves_the_end {
                causes.extend(now.change_of(setting, saved));
            }
        }
        causes.extend(
            self.asked
                .undone
                .iter()
                .filter_map(|setting| now.change_of(setting, saved)),
        );
        if causes.is_empty() && !self.differences(earlier).is_empty() {
            // The candidates that have ended would keep their settings.
            let warnings = request.warnings.iter();
            let mixed = warnings.filter(|warning| warning.kind == WarningKind::MixedSettings);
            causes.extend(mixed.map(|warning| warning.cause.clone()));
        }
        if self.has_other_weights(now, saved, earlier) {
            causes.push("it has started from other weights".to_owned());
        }
        // A command that names only a run, and perhaps its limits, asks for whatever that run trains.
        if !(self.asked.entries().all(|(setting, _)| setting.is_limit()) && self.further.is_empty())
        {
            let own = self.asked.texts();
            let is_left_out = |key: &String| {
                !(own.contains_key(key) || self.further.contains_key(key) || key == WEIGHTS_SHA256)
            };
            let left_out = earlier.iter().filter(|(key, _)| is_left_out(key));
            causes.extend(left_out.map(|(key, value)| format!("{key} {value} -> not set")));
        }
        if causes.is_empty() {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "the run in {} has other settings: {}; choose another --run-dir to train with these, or continue that run \
             with `{}`",
            place(now),
            causes.join(", "),
            now.resume_command()
        )))
    }

    fn has_other_weights(&self, now: &RunConfig, saved: &RunConfig, earlier: &Texts) -> bool {
        if let Some((before, asked)) = earlier
            .get(WEIGHTS_SHA256)
            .zip(self.further.get(WEIGHTS_SHA256))
        {
            return before != asked;
        }
        match (
            &self.asked.pretrained,
            Asked::from_valid_texts(earlier).pretrained,
        ) {
            (Some(asked), Some(before)) => *asked != before,
            (None | Some(Weights::Auto), _) => false,
            // It has come to mean another run. A job whose plan has no settings may well have started with it.
            (Some(Weights::Named(name)), None) if name.as_os_str() == LATEST => !earlier.is_empty(),
            (Some(_), None) => initial_weights(now) != initial_weights(saved),
        }
    }
}

/// Returns the checksum of a file of `weights`, with the key of its state dict. A file with random weights has none,
/// because each export draws new ones.
fn sha256(weights: &Path) -> Option<String> {
    let (file, state_dict) = weight_files::named(weights.to_str()?);
    let mut hasher = IoWrapper(Sha256::new());
    let is_partly_random = || !weight_files::listed(file, "untrained_groups").is_empty();
    if !file.is_file() || weight_files::is_untrained(file) || is_partly_random() {
        return None;
    }
    std::io::copy(&mut File::open(file).ok()?, &mut hasher).ok()?;
    let state_dict = state_dict.map(|key| format!("#{key}")).unwrap_or_default();
    Some(HEXLOWER.encode(&hasher.0.finalize()) + &state_dict)
}

fn initial_weights(config: &RunConfig) -> Option<PathBuf> {
    let mut candidates = config.selection.iter().flat_map(|open| &open.candidates);
    let file = candidates.next().unwrap_or(config).pretrained.as_ref()?;
    file.canonicalize()
        .or_else(|_| std::path::absolute(file))
        .ok()
}

fn place(config: &RunConfig) -> String {
    bucket::cache::origin(&config.run_dir).display().to_string()
}
