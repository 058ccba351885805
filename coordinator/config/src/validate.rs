//! The rules that involve several settings. The allowed values of a single setting are declared in `run_config.rs`, and
//! `idle.rs` refuses the settings that have no effect.

use coordinator_core::shard::Grouping;
use dataset::manifest::is_list;
use models::bands::IntensityRange;
use settings::augment::{Augment, AugmentOn};
use settings::layout::Objective;
use settings::training::{BatchNorm, ClassWeights, Head, Optimizer};

use super::exposure::Policy;
use super::{BrokenRule, ConfigError, DataSource, Precision, RunConfig, batch, key, layer_lr};

/// Adds a message about the listed settings to the broken rules, unless the condition holds.
macro_rules! rule {
    ($broken:ident, [$($setting:expr),+], $holds:expr => $($sentence:tt)+) => {
        if !$holds {
            $broken.push(BrokenRule::new(&[$($setting),+], format!($($sentence)+)));
        }
    };
}

impl RunConfig {
    /// Checks every rule and reports all that are broken in one line.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut broken = Vec::new();
        self.check_membership(&mut broken);
        self.check_training(&mut broken);
        self.check_multilayer_head(&mut broken);
        self.check_timm_compatible(&mut broken);
        self.check_task(&mut broken);
        self.check_image_sizes(&mut broken);
        self.check_bands(&mut broken);
        self.check_data(&mut broken);
        self.check_learning_rates(&mut broken);
        self.check_timeouts(&mut broken);
        self.check_network(&mut broken);
        if broken.is_empty() {
            Ok(())
        } else {
            Err(ConfigError::Invalid(broken))
        }
    }

    fn check_membership(&self, broken: &mut Vec<BrokenRule>) {
        let (workers, batch) = (self.workers, self.global_batch);
        let (least, most) = (self.min_workers, self.max_workers);
        let limit = match self.data {
            DataSource::Demo => batch,
            DataSource::Directory(_) => batch::most_workers(batch, self.recipe),
        };
        rule!(broken, [key::WORKERS, key::MIN_WORKERS], (1..=workers).contains(&least) =>
            "min-workers must be from 1 to workers {workers}, not {least}");
        rule!(broken, [key::WORKERS, key::MAX_WORKERS, key::GLOBAL_BATCH],
            most == workers || (workers..=limit).contains(&most) =>
            "max-workers must be from workers {workers} to {limit} with --batch-size {batch}, not {most}");
        rule!(broken, [key::MAX_WORKERS, key::SPARES], self.spares <= most =>
            "spares must be at most max-workers {most}, not {}", self.spares);
        rule!(broken, [key::WORKERS, key::GLOBAL_BATCH], workers <= limit =>
            "--batch-size {batch} is smaller than workers {workers}: each worker needs at least \
             one sample per step");
    }

    fn check_training(&self, broken: &mut Vec<BrokenRule>) {
        let training = &self.training;
        rule!(broken, [key::TEACHER, key::HEAD, key::EPOCHS],
            self.teacher.is_none() || training.head != Head::Probe || self.epochs == 1 =>
            "a student with head probe has only one epoch: use --recipe probe, or add --head random to fine-tune");
        rule!(broken, [key::AUGMENT, key::AUGMENT_ON],
            training.augment != Augment::Randaugment || training.augment_on != AugmentOn::Device =>
            "augment randaugment runs only on the host: use augment standard, or leave out augment-on device");
        rule!(broken, [key::NESTEROV, key::OPTIMIZER, key::MOMENTUM],
            !training.nesterov || (training.optimizer == Optimizer::Sgd && training.momentum > 0.0) =>
            "nesterov needs optimizer sgd and a momentum above 0");
        rule!(broken, [key::OPTIMIZER, key::WEIGHT_DECAY],
            training.optimizer != Optimizer::Adamw || training.weight_decay > 0.0 =>
            "optimizer adamw without weight-decay is the same as adam: set a weight-decay, such as 0.01");
        rule!(broken, [key::UNFREEZE_EPOCH, key::EPOCHS], training.unfreeze_epoch <= self.epochs =>
            "unfreeze-epoch {} is after the last epoch, {}", training.unfreeze_epoch, self.epochs);
        rule!(broken, [key::DROP_PATH, key::MODEL], training.drop_path == 0.0 || training.model.graph().is_none() =>
            "drop-path does not apply to the exported model {}, which keeps its own stochastic depth: set the rate \
             before you export it, as with timm's drop_path_rate", training.model.title());
        let frozen = || training.freeze.iter().map(String::as_str);
        if let Err(reason) = layer_lr::check_groups(training.model, frozen()) {
            broken.push(BrokenRule::new(&[key::FREEZE], format!("freeze {reason}")));
        }
        let trains = |(group, lr)| lr != 0.0 && !frozen().any(|frozen| frozen == group);
        rule!(broken, [key::FREEZE, key::LAYER_LR], training.freeze.is_empty() || self.layer_lr.iter().any(trains) =>
            "freeze leaves nothing to train in the first epoch");
        rule!(broken, [key::UNFREEZE_EPOCH, key::FREEZE],
            training.unfreeze_epoch == 0 || !training.freeze.is_empty() =>
            "unfreeze-epoch needs freeze, which names the groups to unfreeze");
    }

    fn check_multilayer_head(&self, broken: &mut Vec<BrokenRule>) {
        let training = &self.training;
        if training.head != Head::Multilayer {
            return;
        }
        let stages = training.model.groups().len() - 1;
        let is_frozen = training.frozen_stages(1) == stages && training.unfreeze_epoch == 0;
        rule!(broken, [key::HEAD, key::MODEL], training.model.graph().is_none() =>
            "head multilayer needs the blocks of a built-in model: name one with --model, or use --head probe");
        rule!(broken, [key::HEAD, key::FREEZE, key::EPOCHS], is_frozen && self.epochs == 1 =>
            "head multilayer is fitted to a frozen backbone in one epoch, and cannot be trained further: use \
             --recipe probe without --freeze and --epochs, or fine-tune with another --head. --timm-compatible keeps \
             --recipe auto from choosing it");
        rule!(broken, [key::HEAD, key::LR_FINDER], !self.lr_finder =>
            "head multilayer has no learning rate: leave out lr-finder");
        rule!(broken, [key::HEAD, key::PRECISION], self.precision == Precision::Fp32 =>
            "head multilayer computes only in fp32, because its sums have tens of thousands of terms: leave out \
             precision");
    }

    fn check_timm_compatible(&self, broken: &mut Vec<BrokenRule>) {
        if !self.timm_compatible {
            return;
        }
        let training = &self.training;
        rule!(broken, [key::TIMM_COMPATIBLE, key::HEAD], training.head != Head::Multilayer =>
            "timm cannot load head multilayer: use --head probe, or --recipe auto without --head and --config, or leave \
             out timm-compatible");
        rule!(broken, [key::TIMM_COMPATIBLE, key::MODEL], training.model.graph().is_none() =>
            "timm-compatible needs a built-in model, not the exported model {}: name one with --model, or leave \
             out timm-compatible", training.model.title());
    }

    fn check_task(&self, broken: &mut Vec<BrokenRule>) {
        let (task, training) = (self.layout.objective(), &self.training);
        rule!(broken, [key::TASK, key::DATA], task == Objective::default() || self.data != DataSource::Demo =>
            "task {task} needs your own data: each image of the demo set has one class");
        if let Some(required) = &self.required_score {
            let unreachable = required.unreachable(task, self.required_metric());
            broken.extend(
                unreachable.map(|sentence| BrokenRule::new(&[key::REQUIRED_SCORE], sentence)),
            );
            rule!(broken, [key::REQUIRED_SCORE, key::LR_FINDER], !self.lr_finder =>
                "lr-finder keeps no model that could reach required-score: leave one out");
        }
        if let Some(metric) = self.metric {
            rule!(broken, [key::TASK, key::METRIC], metric.suits(task) =>
                "metric {metric} does not apply to task {task}, which has {}", super::Criterion::names_for(task));
        }
        rule!(broken, [key::TASK, key::MIN_RECALL], task != Objective::Regression || self.min_recall.is_none() =>
            "min-recall does not apply to task {task}, whose targets are numbers");
        rule!(broken, [key::TASK, key::LIMIT_PER_CLASS], task.supports(key::LIMIT_PER_CLASS) || self.limit_per_class.is_none() =>
            "limit-per-class does not apply to task {task}, whose images are not divided into classes");
        rule!(broken, [key::TASK, key::LABEL_SMOOTHING], task.supports(key::LABEL_SMOOTHING) || training.label_smoothing == 0.0 =>
            "label-smoothing does not apply to task {task}, whose targets are numbers");
        rule!(broken, [key::TASK, key::CLASS_WEIGHTS], task.supports(key::CLASS_WEIGHTS) || training.class_weights == ClassWeights::None =>
            "class-weights does not apply to task {task}, whose targets are numbers");
    }

    fn check_image_sizes(&self, broken: &mut Vec<BrokenRule>) {
        let (size, last) = (
            self.preprocessing.image_size,
            self.training.image_size_schedule.last,
        );
        let draft = self.preprocessing.jpeg_draft;
        rule!(broken, [key::JPEG_DRAFT, key::IMAGE_SIZE], draft == 0 || draft >= size.side() =>
            "jpeg-draft {draft} would blur the images: it is in pixels, and must be 0 or at least image-size {size}");
        if let Some(graph) = self.training.model.graph().filter(|graph| !graph.resizable) {
            rule!(broken, [key::IMAGE_SIZE, key::IMAGE_SIZE_SCHEDULE, key::MODEL], size == graph.image_size && last.is_none() =>
                "{} takes only the image-size {} that it was exported with, and no image-size-schedule",
                graph.name, graph.image_size);
        }
        if let Some(patch) = self.training.model.patch_size() {
            let (model, above) = (
                self.training.model.name(),
                size.map(|side| side.next_multiple_of(patch)),
            );
            rule!(broken, [key::IMAGE_SIZE, key::MODEL], size == above =>
                "image-size {size} must be a multiple of {patch} for {model}, such as {} or {}",
                above.map(|side| (side - patch).max(3 * patch)), above.map(|side| side.max(4 * patch)));
            rule!(broken, [key::IMAGE_SIZE_SCHEDULE, key::MODEL], last.is_none() =>
                "{model} takes images of one size, because of its position embeddings: leave out image-size-schedule");
        }
        rule!(broken, [key::IMAGE_SIZE, key::IMAGE_SIZE_SCHEDULE], last.is_none() || size.is_square() =>
            "image-size-schedule resizes only squares, but image-size is {size}; leave one out");
        rule!(broken, [key::IMAGE_SIZE, key::IMAGE_SIZE_SCHEDULE], last.is_none_or(|last| size == last.into()) || !size.is_square() =>
            "image-size-schedule must end with image-size {size}, which validation uses");
        rule!(broken, [key::IMAGE_SIZE_SCHEDULE, key::EPOCHS],
            self.training.image_size_schedule.smaller(self.epochs).is_none() =>
            "image-size-schedule does not reach {size} pixels by the last epoch, {}", self.epochs);
        rule!(broken, [key::MAX_TIME, key::IMAGE_SIZE_SCHEDULE], last.is_none() || self.max_time.is_none() =>
            "max-time expects epochs to take as long as those before, but image-size-schedule makes \
             them longer; leave one out");
    }

    fn check_bands(&self, broken: &mut Vec<BrokenRule>) {
        let (preprocessing, model) = (&self.preprocessing, self.training.model);
        let channels = preprocessing.channels();
        rule!(broken, [key::BANDS, key::MODEL], channels == 3 || model.graph().is_none() =>
            "the exported model {} takes one band or three, not {channels}: select them with bands, or use a \
             built-in model", model.title());
        if let (Some(names), false) = (
            preprocessing.band_names.count(),
            preprocessing.bands.is_open(),
        ) {
            let bands = preprocessing.bands.count().unwrap_or(3);
            rule!(broken, [key::BAND_NAMES, key::BANDS], names == bands =>
                "band-names has {names} names for {bands} bands: give one for each, or pass band-names auto");
        }
        if let (IntensityRange::Fixed(windows), false) = (
            &preprocessing.intensity_range,
            preprocessing.bands.is_open(),
        ) {
            let (given, bands) = (windows.len(), preprocessing.bands.count().unwrap_or(3));
            rule!(broken, [key::INTENSITY_RANGE, key::BANDS], given == 1 || given == bands =>
                "intensity-range has {given} ranges for {bands} bands: give one for all, or one for each");
        }
    }

    fn check_data(&self, broken: &mut Vec<BrokenRule>) {
        let size = self.preprocessing.image_size;
        rule!(broken, [key::MICRO_BATCH, key::BATCH_NORM],
            self.micro_batch.is_none() || self.training.batch_norm != BatchNorm::Sync =>
            "micro-batch cannot be set with batch-norm sync, which needs the statistics of the whole \
             batch; use micro-batch auto, or batch-norm frozen");
        let group = Grouping::GHOST.size() as u32;
        rule!(broken, [key::MICRO_BATCH, key::BATCH_NORM],
            self.micro_batch.is_none_or(|samples| samples.get() % group == 0)
                || self.training.batch_norm != BatchNorm::Ghost =>
            "micro-batch must be a multiple of {group} with batch-norm ghost, which normalizes groups of \
             that size");
        rule!(broken, [key::IMAGE_SIZE, key::BATCH_NORM],
            !self.training.model.lacks_variance_at(self.preprocessing.input_shape()) || self.training.batch_norm == BatchNorm::Frozen =>
            "image-size {size} leaves one pixel to the last layers, so BatchNorm has no variance on a \
             worker with one sample; use {} or more, or batch-norm frozen", size.side() + 1);
        let (validation, test) = (self.validation_fraction, self.test_fraction);
        rule!(broken, [key::VALIDATION_FRACTION, key::TEST_FRACTION], (0.0..1.0).contains(&(validation + test)) =>
            "validation-fraction {validation} and test-fraction {test} leave nothing to train on");
        self.check_validation(broken);
    }

    /// Checks that `--validation` is compatible with `--data` and with the split settings.
    fn check_validation(&self, broken: &mut Vec<BrokenRule>) {
        let Some(validation) = &self.validation else {
            return;
        };
        for setting in self.division_asked().iter().map(|asked| asked.name()) {
            rule!(broken, [setting, key::VALIDATION], false =>
                "{setting} contradicts validation, which supplies the whole validation set; leave \
                 one out");
        }
        let alone = match &self.data {
            DataSource::Demo => Some("the demo set takes no separate validation set"),
            DataSource::Directory(data) => (is_list(data) != is_list(validation))
                .then_some("both must be folders or archives, or both lists"),
        };
        if let Some(why) = alone {
            let data = &self.data;
            rule!(broken, [key::VALIDATION, key::DATA], false =>
                "validation cannot be used with {data}: {why}");
        }
    }

    fn check_learning_rates(&self, broken: &mut Vec<BrokenRule>) {
        let (warmup, epochs) = (self.warmup_epochs, self.epochs);
        for (group, lr) in self.layer_lr.iter() {
            rule!(broken, [key::LAYER_LR], lr >= 0.0 && lr.is_finite() =>
                "--lr of {group} must be 0 or a positive number, not {lr}");
        }
        rule!(broken, [key::LAYER_LR], self.layer_lr.values().any(|lr| lr != 0.0) =>
            "--lr is 0 for every group, so nothing would be trained");
        rule!(broken, [key::EPOCHS, key::WARMUP_EPOCHS], warmup < epochs || self.training.head.is_probe() =>
            "warmup-epochs {warmup} leaves no epoch of {epochs} at full learning rate");
    }

    fn check_timeouts(&self, broken: &mut Vec<BrokenRule>) {
        let (collective, stall) = (self.collective_timeout, self.stall_timeout);
        rule!(broken, [key::COLLECTIVE_TIMEOUT, key::STALL_TIMEOUT], collective < stall =>
            "collective-timeout {} must be shorter than stall-timeout {}: a rank whose peer hangs \
             must time out of its collective before it counts as stalled itself",
            collective.as_secs(), stall.as_secs());
    }

    fn check_network(&self, broken: &mut Vec<BrokenRule>) {
        let listen = self.listen;
        rule!(broken, [key::LISTEN, key::METRICS_LISTEN], self.metrics_listen != listen || listen.port() == 0 =>
            "listen and metrics-listen are both {listen}");
        if let Some(uri) = &self.mlflow_uri {
            // The message leaves the value out, because it may hold a password.
            let address = uri.strip_prefix("http://").or(uri.strip_prefix("https://"));
            let is_plain = |rest: &str| !rest.is_empty() && !rest.contains(['@', '?', '#', ' ']);
            rule!(broken, [key::MLFLOW_URI], address.is_some_and(is_plain) =>
                "mlflow-uri must be the http:// or https:// address of a server, without credentials or a query{}",
                if uri.contains('@') { ": set MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD" } else { "" });
        }
        if let Some(endpoint) = &self.otlp_endpoint {
            rule!(broken, [key::OTLP_ENDPOINT], common::trace::is_endpoint(endpoint) =>
                "otlp-endpoint must be http://HOST:PORT, where a collector takes OTLP over gRPC, \
                 not {endpoint}");
        }
        let tls = [
            ("--tls-cert", &self.tls_cert),
            ("--tls-key", &self.tls_key),
            ("--tls-ca", &self.tls_ca),
        ];
        let missing = tls.iter().filter(|(_, file)| file.is_none());
        let missing: Vec<_> = missing.map(|(flag, _)| *flag).collect();
        let partly = !missing.is_empty() && missing.len() < tls.len();
        rule!(broken, [key::TLS_CERT, key::TLS_KEY, key::TLS_CA], !partly =>
            "--tls-cert, --tls-key and --tls-ca belong together; add {}", missing.join(" and "));
        rule!(broken, [key::LISTEN], partly || Policy::of(self).allows(listen) =>
            "listen {listen} can be reached from other machines: give --tls-cert, --tls-key and \
             --tls-ca, or --token-file, so that only your workers join, or --insecure to let every \
             process join");
    }
}
