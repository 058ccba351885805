//! The settings of a run.
//!
//! Flags, variables and a file merge into [`Asked`], in which every setting is optional. `resolve.rs` turns that and the facts
//! about data and weights into a [`RunConfig`] for each candidate, in which every setting has its value. A run stores that,
//! and a resume only applies the user's changes to it. Only this crate refers to settings by their names.

mod asked;
mod auto_recipe;
mod auto_weights;
mod batch;
mod candidate;
pub mod changes;
mod criteria;
mod error;
pub mod exposure;
mod facts;
pub mod help;
mod idle;
mod inheritance;
mod key;
pub mod layer_lr;
mod listed;
mod load;
mod model_file;
mod normalization;
mod notes;
mod on_resume;
mod paths;
mod phases;
mod recipe;
mod resolve;
mod run_config;
mod run_file;
mod selection;
mod small_images;
mod sources;
mod split_size;
mod sweep;
mod train_args;
mod undo;
mod upgrade;
mod validate;
mod values;
mod variables;
mod workers;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub use asked::{Texts, is_keyword, value_text};
pub use auto_weights::{AutoWeights, fetch_command};
pub use common::cache_dirs::CACHE_VARIABLE;
use common::cache_dirs::{self, DEFAULT_CACHE, own_variable};
use common::tls::TlsFiles;
use coordinator_core::scaling::Exchange;
use coordinator_core::shard::Grouping;
use coordinator_core::split::DivisionSetting;
pub use criteria::{ClassRecalls, Criterion, RequiredScores};
use dataset::manifest::{Layout, Source};
pub use declaration::{Declaration, Settings};
pub use error::{BrokenRule, ConfigError};
pub use listed::Setting;
pub use load::Loaded;
use models::{ImageSize, Model};
pub use notes::{is_detail, is_of_workers};
pub use paths::check_path;
pub use phases::{Phase, scheduled_phases};
pub use recipe::pretrained_default;
pub use run_config::{AskedRunConfig as Asked, METRICS_LISTEN, RunConfig};
pub use run_file::{asks_for_json_logs, resolve_path};
pub use selection::Selection;
use settings::model::AskedModel;
use settings::training::{BatchNorm, GradientCompression};
pub use sources::Sources;
pub use sweep::{Point, Sweep, Varied};
pub use train_args::{MAX_ENSEMBLE, SweepArgs, TrainArgs};
pub use values::{
    Balance, DataParallel, DataSource, Device, Effort, LogFormat, LrInterval, LrSchedule, OrNone,
    Precision, Preset, SplitMethod, Streaming, Weights, Workers,
};
pub use variables::OTHER_VARIABLES;
pub use workers::too_few_gpus;

/// The directory of the default data set, which `coordinator fetch caltech101` downloads.
pub const DEFAULT_DATA: &str = "data/caltech101";
/// The directory in which a project can keep its own copy of pretrained weights.
pub const DEFAULT_WEIGHTS: &str = "data/weights";
/// The parent directory of runs without `--run-dir`.
pub const DEFAULT_RUNS: &str = "runs";

impl RunConfig {
    /// The number of workers that the run should have, including spares.
    pub fn wanted_workers(&self) -> usize {
        self.workers + self.all_spares()
    }

    /// The number of spares, including the workers that the batch does not keep busy.
    pub fn all_spares(&self) -> usize {
        self.spares + self.further_spares
    }

    /// Whether `--max-model-size` or `--max-latency` is set.
    pub fn has_limits(&self) -> bool {
        self.max_model_size.or(self.max_latency).is_some()
    }

    pub fn local_workers(&self) -> usize {
        if self.no_spawn {
            0
        } else {
            self.wanted_workers()
        }
    }

    /// Returns the values with which a run repeats or resumes these settings. They omit the run directory, which belongs to
    /// one run only.
    pub fn saved(&self) -> Asked {
        let mut saved = self.to_asked();
        saved.run_dir = None;
        if let Some(first) = self
            .selection
            .as_ref()
            .and_then(|open| open.candidates.first())
        {
            saved.pretrained = Some(first.pretrained.clone().into());
        }
        // These defaults are left out, because a saved value would count as set by the user.
        saved.metrics_listen.take_if(|_| !self.metrics_listen_asked);
        let unset = DivisionSetting::ALL
            .into_iter()
            .filter(|setting| !self.division_set.contains(setting));
        unset.for_each(|setting| {
            declaration::Values::copy(&mut saved, &Asked::default(), &mut |name| {
                name == setting.name()
            })
        });
        // The default follows --workers when a resume adds workers.
        saved.max_workers.take_if(|most| *most == self.workers);
        saved.verbose.take_if(|verbose| !*verbose);
        saved
    }

    /// Returns the settings of the split that the user has set, and that apply. They conflict with data that is already split,
    /// whereas their defaults do not.
    pub fn division_asked(&self) -> Vec<DivisionSetting> {
        // Annotations keep the reviewed run's split whatever these settings say, and a note tells the user so.
        let is_fixed =
            (self.annotations.as_ref()).is_some_and(|annotations| annotations.fixes_split());
        match is_fixed || self.teacher.is_some() {
            true => Vec::new(),
            false => self.division_set.clone(),
        }
    }

    /// The value of `--model`.
    pub fn model_name(&self) -> &'static str {
        match &self.selection {
            Some(selection) if selection.asked.model().is_none() => Model::AUTO,
            _ => self.training.model.name(),
        }
    }

    /// Returns the run's pretrained weights, or those of its candidates, that exist on this machine.
    pub fn available_weights(&self) -> Vec<String> {
        let candidates = self
            .selection
            .iter()
            .flat_map(|selection| &selection.candidates);
        let configs = candidates.chain([self]);
        let paths = configs.filter_map(|config| config.pretrained.as_ref()?.to_str());
        let available = paths.filter(|path| weight_files::named(path).0.is_file());
        available.map(str::to_owned).collect()
    }

    /// Returns the size of each copy of an image that the decoded-image cache keeps.
    pub fn copies(&self) -> impl Iterator<Item = ImageSize> + use<> {
        let larger = self.training.augment.larger(self.preprocessing.image_size);
        [self.preprocessing.image_size].into_iter().chain(larger)
    }

    /// Returns the bytes of each of the [`copies`](Self::copies).
    pub fn copy_bytes(&self) -> Vec<u64> {
        self.copies()
            .map(|size| self.preprocessing.bytes_at(size) as u64)
            .collect()
    }

    /// Returns the files for mutual TLS, if all three are configured.
    pub fn tls_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles {
            cert: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
            ca: self.tls_ca.clone()?,
        })
    }

    /// Returns the number of images from which the run streams. Below 20,000, decoding all images takes seconds,
    /// and finds corrupt files before the split is drawn.
    pub fn streams_from(&self) -> usize {
        match self.streaming {
            Streaming::On => 0,
            Streaming::Auto if !self.strict_data => 20_000,
            Streaming::Auto | Streaming::Off => usize::MAX,
        }
    }

    /// Whether load balancing is active. With per-rank BatchNorm, results would depend on each worker's share of
    /// the batch, and ghost BatchNorm's groups are too coarse to balance.
    pub fn balances(&self) -> bool {
        let mode = self.training.batch_norm;
        self.balance == Balance::Auto && matches!(mode, BatchNorm::Sync | BatchNorm::Frozen)
    }

    pub fn exchange(&self) -> Exchange {
        Exchange {
            compresses: self.training.gradient_compression == GradientCompression::Bf16,
            stays_on_one_machine: self.data_parallel == DataParallel::OneMachine,
        }
    }

    /// Returns the unit in which a batch is sharded over the workers: single samples, or the groups of ghost BatchNorm.
    pub fn grouping(&self) -> Grouping {
        match self.training.batch_norm {
            BatchNorm::Ghost => Grouping::GHOST,
            _ => Grouping::SAMPLES,
        }
    }

    /// Returns the most images of a batch that one of the workers gets, not counting the remainder in the last group.
    pub fn slice(&self) -> usize {
        let grouping = self.grouping();
        let groups = grouping.count(self.global_batch).div_ceil(self.workers);
        (groups * grouping.size()).min(self.global_batch)
    }

    /// Returns the cache directory. If the default one is read-only, the user's cache takes its place.
    pub fn cache_dir() -> PathBuf {
        static DEFAULT: LazyLock<PathBuf> = LazyLock::new(|| {
            bucket::writable_cache_dir(DEFAULT_CACHE.into(), cache_dirs::of_user(own_variable))
        });
        cache_dirs::named(own_variable).unwrap_or_else(|| DEFAULT.clone())
    }

    /// Returns the location in which local workers generate the demo set.
    pub fn demo_set(limit_per_class: Option<usize>) -> Source {
        let cache = cache_dirs::named(own_variable).unwrap_or(DEFAULT_CACHE.into());
        Source {
            data: cache.join("demo"),
            limit_per_class,
            ..Source::default()
        }
    }

    /// Returns the location of all images in `data`, with the cache directory.
    pub fn source_at(data: &Path, layout: Layout) -> Source {
        Source {
            data: data.to_owned(),
            layout,
            cache_dir: Self::cache_dir(),
            ..Source::default()
        }
    }

    /// Returns the location of the images, or `None` for the demo set, which workers generate.
    pub fn source(&self) -> Option<Source> {
        match &self.data {
            DataSource::Demo => None,
            DataSource::Directory(data) => Some(Source {
                validation: self.validation.clone(),
                limit_per_class: self.limit_per_class,
                annotations: self.annotations.clone(),
                unlabelled: self.unlabelled.clone(),
                ..Self::source_at(data, self.layout.clone())
            }),
        }
    }

    /// Formats the effective settings as a TOML file for `--config`.
    pub fn to_toml(&self) -> String {
        let settings = (self.selection.as_ref())
            .map_or_else(|| self.settled(), |selection| selection.asked.clone());
        run_file::heading(&self.run_dir) + &settings.to_toml()
    }
}

impl Asked {
    /// Whether the settings leave something for `--model auto` or `--recipe auto` to choose.
    pub fn has_to_choose(&self) -> bool {
        self.training.model == Some(AskedModel::Auto) || auto_recipe::is_open(self)
    }
}

#[cfg(test)]
mod tests;
