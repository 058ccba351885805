//! The replicated training state: weights, [`optimizer`] state and position, identical on all ranks. It outlives
//! a process group, is broadcast when a new one forms, and is saved in checkpoints.

mod batch_norm;
pub mod ema;
mod grad_scaler;
pub mod optimizer;
mod overflows;
mod state;
mod validated;

use models::{Role, TensorSpec};
use protocol::{Objective, Position, Precision};
use settings::training::Head;
use tch::{Device, Kind, Tensor};
use worker_control::{State, TrainError};

use self::ema::Ema;
use self::optimizer::Optimizer;
use self::overflows::Overflows;
use super::failure::{collective, in_mixed_precision, internal, weights_failure};
use super::machine::device::kind_of;
use super::recovery::checksum::hash;
use super::recovery::snapshot::Snapshot;
use super::setup::Settings;
use super::step::micro_batch::forward_in_memory;
use crate::model::{Network, Statistics, weights};
use crate::policy::Policy;

/// One rank's copy of the model, optimizer, EMA and training position.
pub(super) struct Replica {
    pub(super) policy: Policy,
    pub(super) model: Network,
    pub(super) optimizer: Optimizer,
    pub(super) ema: Option<Ema>,
    /// A network with the EMA's weights or the statistics of precise BN, which is validated in place of `model`.
    validated: Option<Network>,
    /// The position of the weights for which precise BN has completed the statistics of `validated`.
    recomputed_at: Option<Position>,
    /// With `--refit`, the weight and bias of the linear probe that was fitted to the validation images too. They
    /// are saved in place of the classifier of epoch 1, and are never validated or trained.
    pub(super) refitted_head: Option<[Tensor; 2]>,
    /// The table of a linear probe's out-of-fold outputs; see `out_of_fold.rs`.
    pub(super) out_of_fold: Option<Tensor>,
    /// Whether validation can use the feature cache, which needs the validated network to have the same
    /// frozen stages as `model`. The EMA's differ if those stages were trained before a resume froze them.
    pub(super) validates_from_cache: bool,
    /// The number of frozen stages before `--unfreeze-epoch`.
    frozen_at_first: usize,
    pub(super) position: Position,
    /// The loss summed over all ranks' samples so far in this epoch.
    pub(super) loss_sum: f64,
    unfreeze_epoch: u32,
    device: Device,
    precision: Precision,
    /// BatchNorm's running statistics before the current step, flattened. A failed step restores them.
    statistics: Option<Tensor>,
    overflows: Overflows,
}

impl Replica {
    /// Creates a replica with random weights and a new optimizer.
    pub(super) fn new(settings: &Settings, classes: usize, device: Device) -> Self {
        Self::with_seed(settings, classes, device, Some(settings.seed))
    }

    /// Without a `seed`, no weights are drawn.
    pub(super) fn with_seed(
        settings: &Settings,
        classes: usize,
        device: Device,
        seed: Option<u64>,
    ) -> Self {
        let (model, input) = (
            settings.training.model,
            settings.transform.preprocessing.input_shape(),
        );
        let readout = settings.training.head.readout();
        let model = Network::with_readout(model, readout, input, classes, device, seed);
        let model = model
            .with_convolution(settings.training.convolution)
            .with_drop_path(settings.training.drop_path);
        let optimizer = Optimizer::new(model.parameters(), &settings.training);
        let decay = Some(settings.training.ema).filter(|decay| *decay > 0.0);
        let refits = settings.training.refits();
        Self {
            policy: settings.policy(device),
            refitted_head: refits.then(|| model.head().map(|part| part.zeros_like())),
            frozen_at_first: settings.training.frozen_stages(0),
            unfreeze_epoch: settings.training.unfreeze_epoch,
            ema: decay.map(|decay| Ema::new(model.parameters(), decay)),
            validated: None,
            recomputed_at: None,
            out_of_fold: None,
            validates_from_cache: true,
            model,
            optimizer,
            position: Position::start_of(1),
            loss_sum: 0.0,
            device,
            precision: Precision::Fp32,
            statistics: None,
            overflows: Overflows::default(),
        }
    }

    /// Sets the precision that the group agreed on.
    pub(super) fn compute_in(&mut self, precision: Precision) {
        self.precision = precision;
        self.optimizer.scaler.is_enabled = precision == Precision::Fp16;
    }

    /// Tells cuDNN whether the shapes of the next convolutions will recur, as `torch.backends.cudnn.benchmark` does. It
    /// keeps its first plan for each shape.
    pub(super) fn expect_shapes(&self, recur: bool) {
        let searches = self.policy.searches_convolutions;
        cuda::configure_cudnn(searches && recur, !searches);
    }

    pub(super) fn device(&self) -> Device {
        self.device
    }

    pub(super) fn precision(&self) -> Precision {
        self.precision
    }

    /// Returns whether a later epoch unfreezes parameter groups that are frozen now.
    pub(super) fn unfreezes_later(&self) -> bool {
        self.position.epoch < self.unfreeze_epoch
    }

    /// Returns the number of leading stages whose weights and running statistics are frozen in the current
    /// epoch.
    pub(super) fn frozen_stages(&self) -> usize {
        let is_frozen = self.unfreeze_epoch == 0 || self.unfreezes_later();
        if is_frozen { self.frozen_at_first } else { 0 }
    }

    /// Freezes all stages, as the settings of a linear probe do.
    pub(super) fn freeze_backbone(&mut self) {
        let classifier = self.model.parameters().last();
        self.frozen_at_first = classifier.map_or(0, |parameter| parameter.group);
        self.unfreeze_epoch = 0;
    }

    /// Returns the output of the frozen stages for images `[B, 3, S, S]`.
    pub(super) fn forward_frozen(&self, images: &Tensor) -> Result<Tensor, TrainError> {
        self.infer(images, |images| {
            self.model.forward_frozen(self.frozen_stages(), images)
        })
    }

    /// Returns the feature cache's key: a hash of the frozen stages' state, the precision and the algorithm, which determine
    /// the outputs of [`forward_frozen`](Self::forward_frozen).
    pub(super) fn cache_key(&self) -> Result<u64, TrainError> {
        self.key_of(self.model.state())
    }

    fn key_of(&self, state: Vec<(String, Tensor)>) -> Result<u64, TrainError> {
        let frozen = self.select(state, |spec| spec.group < self.frozen_stages());
        let algorithm = self.model.convolution() as u64;
        Ok(hash(frozen, self.device)? ^ self.precision as u64 ^ (algorithm << 2))
    }

    /// Filters a state dict of this network by `wanted`. `num_batches_tracked` is always left out, because a
    /// rank without samples does not increment it.
    fn select(
        &self,
        state: Vec<(String, Tensor)>,
        wanted: impl Fn(&TensorSpec) -> bool,
    ) -> impl Iterator<Item = (String, Tensor)> {
        let entries = self.model.specs().zip(state);
        let entries =
            entries.filter(move |(spec, _)| spec.role != Role::BatchCounter && wanted(spec));
        entries.map(|(_, entry)| entry)
    }

    /// Returns the image dtype that [`logits`](Self::logits) takes without a cast.
    pub(super) fn image_kind(&self) -> Kind {
        kind_of(self.precision)
    }

    /// Loads pretrained weights. The rows of their head are matched with `classes` by name, or by
    /// position if the file has no names and as many rows. Other classes keep their random rows with
    /// [`Head::Random`], and otherwise get zeros, which mark them for fitting. A head of another objective is not used.
    pub(super) fn load_pretrained(
        &mut self,
        pretrained: weights::Pretrained,
        settings: &Settings,
        mut classes: &[String],
    ) -> Result<(), TrainError> {
        let (path, task) = (pretrained.path, pretrained.task);
        let (mut entries, mut class_names) = (pretrained.entries, pretrained.class_names);
        let training = &settings.training;
        if Objective::of_weights(task.as_deref()) != Some(settings.objective) {
            class_names.get_or_insert_with(|| vec![String::new(); self.classes() as usize]);
            classes = &[];
        }
        if training.head != Head::Random {
            let empty = |mut part: Tensor| drop(part.zero_());
            self.model.head().into_iter().for_each(empty);
        }
        if let Some(names) = class_names.filter(|_| training.head != Head::Multilayer) {
            let head = self.model.head();
            weights::match_head_by_name(head, training.model, &mut entries, &names, classes);
        }
        let plan = self.model.load_pretrained(entries, pretrained.image_size);
        let plan = plan.map_err(|error| weights_failure(format!("{path}: {error}")))?;
        for note in plan.notes {
            tracing::info!("{path}: {note}");
        }
        Ok(())
    }

    pub(super) fn classes(&self) -> i64 {
        let [_, bias] = self.model.head();
        bias.numel() as i64
    }

    /// Returns float32 logits `[B, classes]` for the output of [`forward_frozen`](Self::forward_frozen),
    /// computed in the process group's precision.
    pub(super) fn logits(
        &self,
        inputs: &Tensor,
        mode: Statistics<'_>,
        keys: Option<&Tensor>,
    ) -> Result<Tensor, TrainError> {
        let frozen = self.frozen_stages();
        self.compute(mode, || self.model.forward_from(frozen, inputs, mode, keys))
    }

    /// Returns the classifier's input, float32 `[B, features]`, for the output of
    /// [`forward_frozen`](Self::forward_frozen).
    pub(super) fn features(&self, inputs: &Tensor) -> Result<Tensor, TrainError> {
        let (frozen, mode) = (self.frozen_stages(), Statistics::Running);
        let features = self.infer(inputs, |inputs| self.model.features(frozen, inputs, mode))?;
        Ok(features.to_kind(Kind::Float))
    }

    /// Returns the result of [`Network::stage_features`] in float32.
    pub(super) fn stage_features(&self, images: &Tensor) -> Result<Tensor, TrainError> {
        self.infer(images, |images| self.model.stage_features(images))
    }

    /// Runs a forward pass with BatchNorm's running statistics, in as many parts as the memory requires.
    fn infer(
        &self,
        batch: &Tensor,
        forward: impl Fn(&Tensor) -> Result<Tensor, kernels::Error>,
    ) -> Result<Tensor, TrainError> {
        forward_in_memory(batch, &|part| {
            self.compute(Statistics::Running, || forward(part))
        })
    }

    fn compute<T>(
        &self,
        mode: Statistics<'_>,
        forward: impl FnOnce() -> Result<T, kernels::Error>,
    ) -> Result<T, TrainError> {
        let result = match self.precision {
            Precision::Fp32 => forward(),
            Precision::Bf16 => kernels::autocast_bf16(self.device, forward).map_err(internal)?,
            Precision::Fp16 => kernels::autocast_fp16(self.device, forward).map_err(internal)?,
        };
        result.map_err(|error| match mode {
            Statistics::AllRanks(_) => collective(error),
            _ if self.precision == Precision::Fp32 => internal(error),
            _ => in_mixed_precision(error, self.precision),
        })
    }

    /// Saves BatchNorm's running statistics if the step will update them, so that a failed step can be
    /// undone.
    pub(super) fn begin_step(&mut self, moves_statistics: bool) {
        self.statistics = moves_statistics.then(|| self.flat_statistics()).flatten();
        if self.precision == Precision::Fp16
            && let Some(statistics) = self.flat_statistics()
        {
            self.overflows.remember(statistics);
        }
    }

    /// Commits a step and advances the position. The step can no longer be undone.
    pub(super) fn end_step(&mut self, moved_statistics: bool) {
        self.statistics = None;
        if moved_statistics {
            self.model.count_batch(self.frozen_stages());
        }
        self.position.completed += 1;
    }

    /// Returns the loss that counts for a completed training step. In fp16, an isolated overflow counts as the loss
    /// before it, and BatchNorm's statistics are repaired. The loss scaler has already skipped that step's update.
    pub(super) fn tolerate_overflow(&mut self, mean_loss: f64) -> f64 {
        if self.precision != Precision::Fp16 {
            return mean_loss;
        }
        if !mean_loss.is_finite()
            && let Some(statistics) = self.flat_statistics()
        {
            let repaired = self.overflows.repaired(statistics);
            self.set_statistics(&repaired);
        }
        self.overflows.counted(mean_loss)
    }

    /// Adds the loss of a completed step to the epoch's sum.
    pub(super) fn add_loss(&mut self, mean_loss: f64, samples: u32) {
        self.loss_sum += mean_loss * f64::from(samples);
    }
}

impl State for Replica {
    type Weights = Snapshot;

    fn position(&self) -> Position {
        self.position
    }

    fn loss_sum(&self) -> f64 {
        self.loss_sum
    }

    fn next_epoch(&mut self) {
        self.position = Position::start_of(self.position.epoch + 1);
        self.loss_sum = 0.0;
    }

    fn undo_step(&mut self) {
        if let Some(before) = self.statistics.take() {
            self.set_statistics(&before);
        }
    }
}

#[cfg(test)]
mod tests;
