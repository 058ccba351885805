//! Divides the settings of a study between its candidates, which differ in what they train, and the job, which decides
//! where they train.

use declaration::{Declaration, Settings};
use input::text::quoted;

use super::facts::{Facts, Images, InitialWeights};
use super::{
    Asked, ConfigError, RunConfig, Sources, Texts, Weights, key, model_file, resolve, upgrade,
};

impl Asked {
    /// Reads the [stored settings](RunConfig::candidate_settings) of a candidate.
    pub fn of_candidate(stored: &Texts) -> Result<Self, ConfigError> {
        let mut stored = stored.clone();
        upgrade::settings(&mut stored);
        Self::from_texts(stored)
    }

    /// Returns the values that belong to a candidate.
    #[must_use]
    pub fn of_training(&self) -> Self {
        self.only(Declaration::is_of_candidate)
    }

    /// Returns the flags with which another run reads the same images and labels, and has the same aims and device.
    pub fn flags_of_data(&self) -> String {
        let others = [key::SEED, key::METRIC, key::MIN_RECALL, key::DEVICE];
        let of_data = self.only(|setting| {
            setting.is_input
                || setting.decides_split
                || setting.is_of_teacher
                || others.contains(&setting.name)
        });
        let own = Self {
            data: None,
            ..of_data
        }
        .unlike(&RunConfig::defaults().to_asked());
        let data = self.data.iter().map(|data| quoted(&data.to_string()));
        let flags = own
            .entries()
            .map(|(setting, value)| format!("--{}={}", setting.name, quoted(&value)));
        Vec::from_iter(data.chain(flags)).join(" ")
    }

    /// Returns the values that belong to a job, whichever candidate it trains.
    #[must_use]
    pub fn of_job(&self) -> Self {
        self.only(|setting| !setting.is_of_candidate())
    }
}

impl RunConfig {
    /// Returns the settings on which this run's results depend, as a study stores them. They hold in any working directory.
    pub fn candidate_settings(&self) -> Texts {
        let mut settings = self.saved().of_training();
        if let Some(Ok(weights)) = self.pretrained.as_ref().map(std::path::absolute) {
            settings.pretrained = Some(Weights::Named(weights));
        }
        settings.texts()
    }

    /// Returns this job with the [`settings`](Self::candidate_settings) of a candidate, and with exactly `workers`
    /// workers if that is given.
    pub fn with_candidate(
        &self,
        settings: &Texts,
        workers: Option<usize>,
    ) -> Result<Self, ConfigError> {
        let mut asked = Asked::of_candidate(settings)?.or(&self.saved().of_job());
        if let Some(workers) = workers {
            asked.workers = Some(workers.into());
            asked.min_workers = Some(self.min_workers.min(workers));
            (asked.max_workers, asked.spares) = (None, None);
        }
        model_file::resolve(&mut asked, None)?;
        let model = asked.model().unwrap_or_default();
        let facts = Facts {
            // The job has drawn the split.
            images: &Images::default(),
            weights: InitialWeights::find(&asked, model, &Sources::default()),
            gpus: 0,
        };
        let config = Self {
            run_dir: self.run_dir.clone(),
            metrics_listen: self.metrics_listen,
            annotations: self.annotations.clone(),
            validation_fraction: self.validation_fraction,
            ..resolve::stored(&asked, &facts)?.config
        };
        config.validate().map(|()| config)
    }

    /// Returns this candidate with all the workers of its `job`.
    #[must_use]
    pub fn on_workers_of(&self, job: &Self) -> Self {
        Self {
            workers: job.workers,
            min_workers: job.min_workers,
            max_workers: job.max_workers,
            spares: job.spares,
            further_spares: job.further_spares,
            ..self.clone()
        }
    }
}
