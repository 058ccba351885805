//! Loads the settings of a run: merges their sources, gathers the facts, and resolves each candidate once.

use std::time::SystemTime;

use coordinator_core::warning::Warning;
use declaration::Settings;
use models::Model;
use settings::model::AskedModel;

use super::facts::{self, Facts, Images, InitialWeights};
use super::sources::{Merged, Origin, Origins, merge};
use super::workers::{Devices, Leeway};
use super::{
    Asked, ConfigError, DEFAULT_RUNS, DataSource, Preset, RunConfig, Sources, auto_recipe, key,
    model_file, phases, resolve, selection, workers,
};

#[derive(Debug, Clone)]
pub struct Loaded {
    pub config: RunConfig,
    /// One line for the user about each automatic choice.
    pub notes: Vec<String>,
    /// What casts doubt on the results of a run with these settings.
    pub warnings: Vec<Warning>,
    pub(super) origins: Origins,
    /// Whether these are the settings of the default recipe for pretrained weights.
    fine_tunes: bool,
}

/// What all candidates of one command share.
struct Loader<'a> {
    sources: &'a Sources,
    origins: Origins,
    images: Images,
    annotations: Option<std::sync::Arc<dataset::manifest::annotations::Annotations>>,
    /// Whether the file has the complete settings of a run, to which no recipe adds anything.
    is_stored: bool,
    /// The value of [`Facts::gpus`].
    gpus: usize,
}

impl RunConfig {
    /// Merges the sources, resolves the automatic values, and validates the result.
    pub fn load(sources: &Sources) -> Result<Loaded, ConfigError> {
        let Merged {
            mut asked,
            mut origins,
            mut notes,
            of_run,
        } = merge(sources)?;
        let is_resumed = sources
            .file
            .as_ref()
            .is_some_and(|file| file.parent() == sources.flags.run_dir.as_deref());
        let resumed = of_run.as_ref().filter(|_| is_resumed);
        let devices = workers::resolve_here(sources, &mut asked, resumed)
            .map_err(|error| origins.explain(error))?;
        let warning = model_file::warning(&asked).filter(|_| sources.choice.is_none());
        model_file::resolve(&mut asked, sources.file.as_deref())?;
        notes.extend(model_file::choose_precision(&mut asked));
        if let Some(choice) = &sources.choice {
            auto_recipe::apply(choice, &mut asked, &mut origins);
        }
        let own = asked.only(|setting| !matches!(origins.of(setting.name), Some(Origin::File(_))));
        if let Some(stored) = &of_run {
            // The command that has started a run changes nothing when it resumes that run.
            let own = if is_resumed {
                own.unlike(stored)
            } else {
                own.clone()
            };
            resolve::yield_to_flags(&mut asked, &own);
        }
        if asked.data.is_none() {
            let (data, note) = facts::default_data(&sources.root);
            asked.data = Some(data);
            notes.extend((!asked.has_to_choose()).then_some(note));
        }
        // Corrected labels and soft targets can add or remove images.
        let annotations = match &sources.annotations {
            None if asked.corrections.is_some() || asked.teacher.is_some() => {
                sources.stored_annotations()?
            }
            resolved => resolved.clone(),
        };
        let draft = Self {
            annotations: annotations.clone(),
            ..Self::with_defaults(&asked)
        };
        let stored = of_run.filter(|stored| !stored.has_to_choose() && !asked.has_to_choose());
        let leeway = Leeway::of(sources, &asked, &own, stored.as_ref());
        let loader = Loader {
            sources,
            origins,
            images: Images::of(&draft, &sources.root),
            annotations,
            is_stored: stored.is_some(),
            gpus: match (devices, leeway) {
                (Some(Devices::Gpus(_)), Some(_)) => draft.workers,
                _ => 0,
            },
        };
        let mut loaded = loader.all(asked.clone())?;
        let leeway = leeway.filter(|_| loaded.fine_tunes);
        match devices.and_then(|devices| devices.fewer_workers(&loaded.config, leeway)) {
            Some(fewer) => {
                // The batch size follows the GPUs of the loader, so it stays the same.
                let further_spares = fewer.apply(&mut asked);
                loaded = loader.all(asked)?;
                loaded.config.further_spares = further_spares;
                notes.push(fewer.note);
            }
            None => notes.extend(devices.and_then(Devices::shortage)),
        }
        loaded.notes.splice(0..0, notes);
        loaded.warnings.extend(warning);
        Ok(loaded)
    }
}

impl Loader<'_> {
    /// Resolves the settings for their model, or for each candidate if they leave a choice.
    fn all(&self, asked: Asked) -> Result<Loaded, ConfigError> {
        let one = |asked| self.one(asked);
        if self.sources.choice.is_none() && auto_recipe::is_open(&asked) {
            let asked_head = self
                .origins
                .of(key::HEAD)
                .filter(|_| asked.has_multilayer_head());
            let weights = InitialWeights::find(&asked, Model::TINY, self.sources);
            let mut loaded = auto_recipe::load(
                asked,
                &Facts {
                    images: &self.images,
                    weights,
                    gpus: self.gpus,
                },
                one,
            )?;
            if let Some(origin) = asked_head {
                // The recipe has set the head of the candidates that would fine-tune.
                loaded.origins.add(key::HEAD, origin.clone());
            }
            Ok(loaded)
        } else if asked.training.model == Some(AskedModel::Auto) {
            selection::refuse_without_model(&asked, selection::MODEL_AUTO)?;
            selection::load_candidates(asked, Model::CANDIDATES, selection::MODEL_AUTO, one)
        } else {
            one(asked)
        }
    }

    fn one(&self, mut asked: Asked) -> Result<Loaded, ConfigError> {
        let mut notes = Vec::new();
        if asked.data == Some(DataSource::Demo)
            && asked.weights().is_none()
            && asked.training.model.is_none()
        {
            asked.training.model = Some(Model::TINY.into());
            notes.push(String::from(
                "model: a small ResNet18, so that the demo is quick (--model resnet18 trains the full one)",
            ));
        }
        let facts = Facts {
            images: &self.images,
            weights: InitialWeights::find(&asked, asked.model().unwrap_or_default(), self.sources),
            gpus: self.gpus,
        };
        let resolve = if self.is_stored {
            resolve::stored
        } else {
            resolve::new
        };
        let resolved = resolve(&asked, &facts).map_err(|error| self.origins.explain(error))?;
        let (mut config, mut origins) = (resolved.config, self.origins.clone());
        for (setting, _) in resolved.of_recipe.entries() {
            origins.add(setting.name, Origin::Recipe(config.recipe));
        }
        config.annotations.clone_from(&self.annotations);
        config.run_dir = asked
            .run_dir
            .clone()
            .unwrap_or_else(|| asked.default_run_dir().into());
        config.open_exchange =
            auto_recipe::open_exchange(&asked, &config).filter(|_| self.sources.choice.is_none());
        config.validate().map_err(|error| origins.explain(error))?;
        notes.extend(resolved.notes);
        notes.extend(phases::shortened_warmup(&config));
        Ok(Loaded {
            warnings: Vec::new(),
            fine_tunes: config.recipe == Preset::Default && facts.weights.are_pretrained(),
            config,
            notes,
            origins,
        })
    }
}

impl Asked {
    /// Returns the directory of a run with these settings that starts now, unless `--run-dir` names one.
    pub fn default_run_dir(&self) -> String {
        run_dir(self.lr_finder == Some(true), SystemTime::now())
    }
}

/// Returns the default run directory; the store appends a number if the name is taken. Runs of `--lr-finder`
/// produce no usable weights, so they go into a subdirectory where `latest` does not find them.
fn run_dir(lr_finder: bool, now: SystemTime) -> String {
    let folder = if lr_finder { "lr-finder/" } else { "" };
    format!("{DEFAULT_RUNS}/{folder}{}", timestamp(now))
}

/// Formats a time in UTC, such as `20260131-235959`.
fn timestamp(time: SystemTime) -> String {
    let time = jiff::Timestamp::try_from(time).unwrap_or_default();
    time.strftime("%Y%m%d-%H%M%S").to_string()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn run_directories_carry_the_time() {
        let later = UNIX_EPOCH + Duration::from_secs(1_767_225_599);
        assert_eq!(timestamp(later), "20251231-235959");
        let run_dir = |lr_finder| run_dir(lr_finder, UNIX_EPOCH);
        assert_eq!(run_dir(false), "runs/19700101-000000");
        assert_eq!(run_dir(true), "runs/lr-finder/19700101-000000");
    }
}
