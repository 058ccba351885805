//! The replicated training state: weights, [`optimizer`] state and position, identical on all ranks. It outlives
//! a process group, is broadcast when a new one forms, and is saved in checkpoints.

mod batch_norm;
pub mod ema;
mod grad_scaler;
pub mod optimizer;
mod overflows;

use std::collections::BTreeMap;

use models::{Role, TensorSpec};
use protocol::{Assignment, Objective, Origin, Position, Precision};
use settings::training::Head;
use tch::{Device, Kind, Tensor};
use worker_control::{State, TrainError};

use self::ema::Ema;
use self::optimizer::Optimizer;
use self::overflows::Overflows;
use super::failure::{collective, in_mixed_precision, internal, weights_failure};
use super::machine::device::kind_of;
use super::recovery::checkpoint::{OUT_OF_FOLD, restore_unused_state};
use super::recovery::checksum::hash;
use super::recovery::snapshot::Snapshot;
use super::setup::Settings;
use super::step::micro_batch::forward_in_memory;
use crate::model::state::overwrite;
use crate::model::{Explained, Network, Statistics, no_grad, weights};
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

    /// Resets the EMA, if any, to the current weights.
    pub(super) fn restart_ema(&self) -> Result<(), TrainError> {
        let mut ema = self.ema.iter();
        ema.try_for_each(Ema::restart).map_err(internal)
    }

    /// Returns the state dict that is validated and saved: the model's, but with the EMA's weights if there is one, and
    /// with the statistics of precise BN if they are those of the current weights.
    pub(super) fn validated_state(&self) -> Vec<(String, Tensor)> {
        match &self.ema {
            _ if self.is_recomputed() => self.validated_model().state(),
            None => self.model.state(),
            Some(ema) => ema.in_place_of_weights(&self.model),
        }
    }

    fn is_recomputed(&self) -> bool {
        self.recomputed_at == Some(self.position)
    }

    fn validated_model(&self) -> &Network {
        self.validated.as_ref().unwrap_or(&self.model)
    }

    /// Returns the state dict that is saved if the current epoch is the best: the validated one, with the refitted
    /// head if this is the epoch of the linear probe.
    pub(super) fn saved_state(&self) -> Vec<(String, Tensor)> {
        let mut state = self.validated_state();
        if let (Some(head), 1) = (&self.refitted_head, self.position.epoch) {
            // The classifier's weight and bias come last.
            for ((_, tensor), refitted) in state.iter_mut().rev().zip(head.iter().rev()) {
                *tensor = refitted.shallow_clone();
            }
        }
        state
    }

    /// Returns whether the model is still the linear probe that was validated before its refit.
    pub(super) fn is_probe_before_refit(&self) -> bool {
        self.refitted_head.is_some() && self.position <= Position::start_of(2)
    }

    /// Makes [`evaluate`](Self::evaluate) use the [validated state](Self::validated_state).
    pub(super) fn begin_validation(&mut self) -> Result<(), TrainError> {
        if self.is_recomputed() {
            return Ok(());
        }
        if self.ema.is_none() {
            self.validated = None;
            return Ok(());
        }
        self.copy_for_validation()
    }

    /// Loads the current weights, or their EMA, and the running statistics into a network of their own.
    pub(super) fn copy_for_validation(&mut self) -> Result<(), TrainError> {
        self.recomputed_at = None;
        self.validates_from_cache = self.frozen_stages() == 0
            || self.key_of(self.validated_state())? == self.cache_key()?;
        let state = self.validated_state();
        let fresh = || self.model.new_like();
        let validated = self.validated.get_or_insert_with(fresh);
        validated.load(state).map_err(internal)
    }

    /// Returns the output of the validated network's frozen stages, without the feature cache.
    pub(super) fn validated_frozen(&self, images: &Tensor) -> Result<Tensor, TrainError> {
        self.infer(images, |images| {
            self.validated_model()
                .forward_frozen(self.frozen_stages(), images)
        })
    }

    /// Sets the statistics of the [copy](Self::copy_for_validation) to their mean over some ghost groups and the `before`
    /// earlier ones. `inputs` are their output of the frozen stages.
    pub(super) fn add_to_statistics(
        &self,
        inputs: &Tensor,
        keys: Option<&Tensor>,
        before: usize,
    ) -> Result<(), TrainError> {
        let copy = self.validated.as_ref();
        let copy = copy.ok_or_else(|| internal("there is no copy of the weights"))?;
        let mode = Statistics::Precise { before };
        let forward = || copy.forward_from(self.frozen_stages(), inputs, mode, keys);
        no_grad(|| self.compute(mode, forward)).map(drop)
    }

    /// Makes the recomputed statistics part of the validated state. One that has overflowed, as it can in fp16, falls back
    /// to the running statistic.
    pub(super) fn keep_recomputed_statistics(&mut self) {
        let frozen = self.frozen_stages();
        let recomputed = self.validated_model().batch_norm_statistics(frozen);
        let running = self.model.batch_norm_statistics(frozen);
        for (mut recomputed, running) in recomputed.into_iter().zip(running) {
            let finite = recomputed.where_self(&recomputed.isfinite(), &running);
            recomputed.copy_(&finite);
        }
        self.recomputed_at = Some(self.position);
    }

    /// Makes the recomputed statistics the running ones, and returns those. They share the model's memory.
    pub(super) fn adopt_recomputed_statistics(&mut self) -> Vec<Tensor> {
        let frozen = self.frozen_stages();
        let running = self.model.batch_norm_statistics(frozen);
        let recomputed = self.validated_model().batch_norm_statistics(frozen);
        for (running, recomputed) in running.iter().zip(&recomputed) {
            running.shallow_clone().copy_(recomputed);
        }
        self.recomputed_at = None;
        running
    }

    /// Returns the validated network's float32 logits followed by its features, `[B, classes + features]`.
    /// `inputs` are the output of the first `frozen` stages.
    pub(super) fn evaluate(&self, frozen: usize, inputs: &Tensor) -> Result<Tensor, TrainError> {
        let model = self.validated_model();
        self.infer(inputs, |inputs| model.evaluate(frozen, inputs))
    }

    pub(super) fn classes(&self) -> i64 {
        let [_, bias] = self.model.head();
        bias.numel() as i64
    }

    /// Returns the validated network's predictions and class activation maps for `images`, in fp32.
    pub(super) fn explain(
        &self,
        images: &Tensor,
        choose: impl FnOnce(&Tensor) -> Tensor,
    ) -> Result<Explained, TrainError> {
        let model = self.validated_model();
        model.explain_outputs(images, choose).map_err(internal)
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

    /// Returns the complete training state: `model.*` under timm's names, `optimizer.*`, `average.*` for an
    /// EMA, `refit.*` for a refitted head, `scaler.*` in fp16, `out_of_fold` for a linear probe,
    /// and `counters`, float64 `[3]`, with the epoch, its
    /// completed steps and its loss sum.
    fn entries(&self) -> Vec<(String, Tensor)> {
        let prefixed = |prefix: &str, entries: Vec<(String, Tensor)>| {
            let name = |(name, tensor)| (format!("{prefix}.{name}"), tensor);
            entries.into_iter().map(name).collect::<Vec<_>>()
        };
        let counters = [
            f64::from(self.position.epoch),
            f64::from(self.position.completed),
            self.loss_sum,
        ];
        let counters = Tensor::from_slice(&counters);
        let mut entries = prefixed("model", self.model.state());
        entries.extend(prefixed("optimizer", self.optimizer.state()));
        entries.extend(prefixed("scaler", self.optimizer.scaler.state()));
        entries.extend(prefixed("average", self.averages()));
        let refitted = self.refitted_head.iter().flatten();
        let names = ["refit.weight", "refit.bias"].map(str::to_owned);
        entries.extend(names.into_iter().zip(refitted.map(Tensor::shallow_clone)));
        entries.extend(
            self.out_of_fold
                .iter()
                .map(|table| (OUT_OF_FOLD.to_owned(), table.shallow_clone())),
        );
        entries.push(("counters".to_owned(), counters));
        entries
    }

    fn averages(&self) -> Vec<(String, Tensor)> {
        self.ema.as_ref().map_or_else(Vec::new, Ema::state)
    }

    /// Loads a state in the form of [`entries`](Self::entries) from any device. A mismatch changes nothing.
    fn load(&mut self, entries: Vec<(String, Tensor)>) -> Result<(), TrainError> {
        let targets = self.entries();
        overwrite(&targets, &BTreeMap::from_iter(entries), |_| false).map_err(internal)?;
        let counters = targets.last().and_then(|(_, last)| last.try_into().ok());
        let counters: Vec<f64> = counters.unwrap_or_default();
        let [epoch, completed, loss_sum] = counters[..] else {
            return Err(internal("a state without counters"));
        };
        self.position = Position {
            epoch: epoch as u32,
            completed: completed as u32,
        };
        self.loss_sum = loss_sum;
        self.statistics = None;
        self.recomputed_at = None;
        Ok(())
    }

    /// Broadcasts the training state from the source rank to all ranks. If this rank `retains` an earlier
    /// state, that stays intact until the whole broadcast has succeeded.
    pub(super) fn broadcast_state(
        &mut self,
        group: &c10d::ProcessGroup,
        assignment: &Assignment,
        retains: bool,
    ) -> Result<(), TrainError> {
        // The state of a new optimizer is zero on every rank, and twice the size of the weights.
        let is_sent = |(name, _): &(String, Tensor)| {
            assignment.origin != Origin::Fresh || !name.starts_with("optimizer.")
        };
        let (entries, own): (Vec<_>, Vec<_>) = self.entries().into_iter().partition(is_sent);
        let source = assignment.source;
        if group.rank() == source {
            let on_device = |(_, tensor): (_, Tensor)| tensor.to_device(self.device);
            let tensors: Vec<Tensor> = entries.into_iter().map(on_device).collect();
            group.broadcast(&tensors, source).map_err(collective)?;
            return group.confirm().map_err(collective);
        }
        let place = |(name, tensor): (String, Tensor)| {
            let own = tensor.to_device(self.device).detach();
            (name, if retains { own.empty_like() } else { own })
        };
        let (names, staging): (Vec<String>, Vec<Tensor>) = entries.into_iter().map(place).unzip();
        group.broadcast(&staging, source).map_err(collective)?;
        group.confirm().map_err(collective)?;
        self.load(names.into_iter().zip(staging).chain(own).collect())
    }

    /// Returns a checksum of the training state. It is equal on ranks with bitwise identical state, and any
    /// single flipped bit changes it. It excludes `num_batches_tracked`.
    pub(super) fn checksum(&self) -> Result<u64, TrainError> {
        let model = self.select(self.model.state(), |_| true);
        let others = self.optimizer.state().into_iter().chain(self.averages());
        let tensors = model.chain(others).chain(self.optimizer.scaler.state());
        hash(tensors, self.device)
    }

    /// Starts copying the complete training state to the host, for a checkpoint. Only the first epoch needs the
    /// out-of-fold outputs.
    pub(super) fn snapshot(&self) -> Result<Snapshot, TrainError> {
        let mut entries = self.entries();
        entries.retain(|(name, _)| name != OUT_OF_FOLD || self.position.epoch == 1);
        self.snapshot_of(entries)
    }

    pub(super) fn snapshot_of(
        &self,
        entries: Vec<(String, Tensor)>,
    ) -> Result<Snapshot, TrainError> {
        Snapshot::take(entries, self.policy.is_asynchronous.then_some(self.device))
    }

    pub(super) fn load_checkpoint(&mut self, bytes: &[u8]) -> Result<(), TrainError> {
        let mut entries = weights::parse(bytes)
            .map_err(|error| internal(format!("the checkpoint cannot be read: {error}")))?;
        // The precision of the group, which is set afterwards, may differ from that of the checkpoint.
        self.optimizer.scaler.is_enabled =
            entries.iter().any(|(name, _)| name.starts_with("scaler."));
        restore_unused_state(&mut entries, self.entries());
        self.load(entries)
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
