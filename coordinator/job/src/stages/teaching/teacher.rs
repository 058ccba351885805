//! Opens the run that `--teacher` names, and says what a student takes over from it.

use std::collections::HashSet;
use std::path::Path;

use coordinator_config::{Asked, DataSource, RunConfig};
use coordinator_core::class_weights;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::{count, few};
use input::text::printable;
use models::ImageSize;
use rundir::{CONFIG, ENSEMBLE, RunState, StoredRun};
use settings::augment::Augment;
use settings::training::{AskedTraining, ClassWeights};
use tempfile::NamedTempFile;

use crate::error;
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::inference::candidate::before_refit;
use crate::inference::weights::Weights;
use crate::output::printable_path;
use crate::stored::find::{self, Needs};
use crate::stored::identity::{lasting, reviewed};
use crate::stored::remote::mount_data;
use crate::stored::run_data::{self, RunData};

pub(super) struct Teacher {
    pub(super) run: StoredRun,
    pub(super) data: RunData,
    /// Its ensemble or its best weights.
    pub(super) weights: Weights,
    /// Its settings, with those that an older version has not stored.
    config: RunConfig,
}

impl Teacher {
    /// `asked` are the user's settings for the student.
    pub(super) fn open(asked: &Asked) -> Result<Self, Failure> {
        let name = asked.teacher.clone().unwrap_or_default();
        Self::read(&name, asked).map_err(|failure| {
            Failure::new(
                failure.code,
                printable(&format!(
                    "--teacher {}: {}",
                    name.display(),
                    failure.message
                )),
            )
        })
    }

    fn read(name: &Path, asked: &Asked) -> Result<Self, Failure> {
        let run = StoredRun::read(&find::existing(name, Needs::Weights)?)?;
        if !matches!(run.state, RunState::Ended(_)) {
            return Err(Failure::new(
                ExitCode::RunDirectory,
                "the run has not finished: wait for it, or continue it with --resume",
            ));
        }
        let weights = Weights::find(&run.path)?;
        let mut config = RunConfig::of_file(run.path.join(CONFIG))?.config;
        config.layout.task.get_or_insert(weights.objective);
        let mut fixed = asked.only(|setting| setting.decides_split);
        (fixed.streaming, fixed.corrections) = (None, asked.corrections.clone());
        let other = fixed.unlike(&config.saved()).entries().next();
        if let Some((setting, value)) = other {
            return Err(Failure::usage(format!(
                "a student has its teacher's labels and split: leave out --{} {value}, or train a teacher with it",
                setting.name
            )));
        }
        let data = Self::data(&run, asked)?;
        Ok(Self {
            run,
            data,
            weights,
            config,
        })
    }

    fn data(run: &StoredRun, asked: &Asked) -> Result<RunData, Failure> {
        let moved = asked.data.as_ref().and_then(DataSource::path);
        let mut source = run_data::source(run, asked.unlabelled.as_deref(), moved.is_none())?;
        source.data = moved.map_or(source.data, Path::to_owned);
        source.validation = asked.validation.clone().or(source.validation);
        mount_data(source.paths())?;
        let place = printable_path(&source.data);
        let unrelated = |cause: String| {
            error::data(format!(
                "{cause}; name the teacher's own images with --data, or train a teacher on {place}"
            ))
        };
        let data = RunData::at(run, source).map_err(|failure| unrelated(failure.message))?;
        if data.gone > 0 {
            return Err(unrelated(format!(
                "{place} lacks {} of that run",
                count(data.gone, "image")
            )));
        }
        if data.manifest.classes != data.split.classes {
            let [own, other] =
                [&data.split.classes, &data.manifest.classes].map(|names| few(names));
            return Err(unrelated(format!(
                "that run predicts {own}, but {place} has {other}"
            )));
        }
        Ok(data)
    }

    pub(super) fn describe(&self) -> String {
        let name = printable_path(bucket::cache::origin(&self.run.path));
        match self.weights.path.ends_with(ENSEMBLE) {
            true => format!("the ensemble of {name}"),
            false => name,
        }
    }

    /// Gives a student's `settings` the teacher's data, and by default its way to read the files.
    pub(super) fn hand_down(&self, settings: &mut Asked) {
        let source = &self.data.source;
        settings.teacher = Some(reviewed(&self.run).location);
        settings.data = Some(DataSource::Directory(source.data.clone()));
        settings.validation = source.validation.clone().or(settings.validation.take());
        settings.unlabelled = settings.unlabelled.as_deref().map(lasting);
        let mut inherited = self.config.saved().only(|setting| setting.is_of_teacher);
        inherited.training.class_weights = Some(self.config.training.class_weights);
        *settings = std::mem::take(settings).or(&inherited);
    }

    /// Returns the weight of each class in the teacher's loss, or of each label's positive images. It is empty for an
    /// unweighted loss.
    pub(super) fn class_weights(&self, has_trained: impl Fn(&str) -> bool) -> Vec<f64> {
        if self.config.training.class_weights == ClassWeights::None {
            return Vec::new();
        }
        let outputs = self.weights.names.len();
        let files = self.data.manifest.files.iter();
        let files: Vec<_> = files.filter(|file| has_trained(&file.path)).collect();
        if self.weights.objective.has_classes() {
            class_weights::balanced(outputs, files.iter().map(|file| file.label))
        } else {
            scoring::positive_weights(files.iter().map(|file| &file.targets), outputs)
        }
    }

    /// Returns the settings of the teacher, or else of another candidate of its study, that has augmented its images.
    pub(super) fn augmentation(&self) -> Result<Option<AskedTraining>, Failure> {
        // The candidates that have lost a sweep may have lost by their augmentation.
        let study = self.run.study()?.filter(|study| !study.is_sweep());
        let others = study
            .into_iter()
            .flat_map(|study| study.candidates)
            .map(|candidate| Asked::from_valid_texts(&candidate.settings));
        let mut all = [self.config.saved()]
            .into_iter()
            .chain(others)
            .map(|settings| settings.training);
        Ok(all.find(|training| training.augment > Some(Augment::None)))
    }

    /// Returns a warning if the data has gained images since the teacher was trained.
    pub(super) fn new_images(&self) -> Result<Option<Warning>, Failure> {
        let known: HashSet<String> = self
            .run
            .files()?
            .into_iter()
            .map(|file| file.path)
            .collect();
        let new = self
            .data
            .unused
            .iter()
            .filter(|path| !known.contains(*path))
            .count();
        let cause = format!(
            "the student leaves out {} that its teacher's run lacks",
            count(new, "labelled image")
        );
        let warning = Warning::new(
            WarningKind::UnlistedFiles,
            cause,
            "to use their labels, train a new teacher",
        );
        Ok((new > 0 && self.config.limit_per_class.is_none()).then(|| warning.with_count(new)))
    }

    /// Returns the warnings about the teacher's own model: that its run has found it no better than a model that ignores
    /// the images, and that it has trained on the student's validation images.
    pub(super) fn weakness(&self) -> Result<Vec<Warning>, Failure> {
        let own = self
            .run
            .warnings()?
            .unwrap_or_default()
            .into_iter()
            .find(|warning| warning.kind == WarningKind::NotAboveBaseline);
        let weak = own.map(|own| {
            Warning::new(
                WarningKind::SuspectLabels,
                format!("the teacher may have nothing to teach: {}", own.cause),
                "train a better teacher first",
            )
        });
        let leaked = self.run.joins_folds().then(|| {
            Warning::new(
                WarningKind::LeakedImages,
                "the teacher's folds have trained on the validation images, so the student's validation figures are \
                 optimistic",
                "judge the student by a test set",
            )
        });
        Ok(weak.into_iter().chain(leaked).collect())
    }

    pub(super) fn image_size(&self) -> ImageSize {
        self.config.preprocessing.image_size
    }

    /// Returns a typical image's size in pixels before resizing, as the geometric mean of its width and height.
    pub(super) fn file_side(&self) -> Result<u32, Failure> {
        Ok(self
            .run
            .original_size()?
            .map_or(u32::MAX, |[width, height]| {
                ImageSize::new(height, width).side()
            }))
    }

    /// Returns a file with the head from before the refit, if there was one. The refitted head would pass on the labels
    /// of the validation images.
    pub(super) fn before_refit(&self) -> Result<Option<NamedTempFile>, Failure> {
        before_refit(&self.run.path)
    }
}
