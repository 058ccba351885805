//! The network that is validated and saved. It has the EMA's weights or the statistics of precise BN, if the run has those.

use protocol::Position;
use tch::Tensor;
use worker_control::TrainError;

use super::Replica;
use super::ema::Ema;
use crate::model::{Explained, Network, Statistics, no_grad};
use crate::trainer::failure::internal;

impl Replica {
    /// Resets the EMA, if any, to the current weights.
    pub(in crate::trainer) fn restart_ema(&self) -> Result<(), TrainError> {
        let mut ema = self.ema.iter();
        ema.try_for_each(Ema::restart).map_err(internal)
    }

    /// Returns the state dict that is validated and saved: the model's, but with the EMA's weights if there is one, and
    /// with the statistics of precise BN if they are those of the current weights.
    pub(in crate::trainer) fn validated_state(&self) -> Vec<(String, Tensor)> {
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
    pub(in crate::trainer) fn saved_state(&self) -> Vec<(String, Tensor)> {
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
    pub(in crate::trainer) fn is_probe_before_refit(&self) -> bool {
        self.refitted_head.is_some() && self.position <= Position::start_of(2)
    }

    /// Makes [`evaluate`](Self::evaluate) use the [validated state](Self::validated_state).
    pub(in crate::trainer) fn begin_validation(&mut self) -> Result<(), TrainError> {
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
    pub(in crate::trainer) fn copy_for_validation(&mut self) -> Result<(), TrainError> {
        self.recomputed_at = None;
        self.validates_from_cache = self.frozen_stages() == 0
            || self.key_of(self.validated_state())? == self.cache_key()?;
        let state = self.validated_state();
        let fresh = || self.model.new_like();
        let validated = self.validated.get_or_insert_with(fresh);
        validated.load(state).map_err(internal)
    }

    /// Returns the output of the validated network's frozen stages, without the feature cache.
    pub(in crate::trainer) fn validated_frozen(
        &self,
        images: &Tensor,
    ) -> Result<Tensor, TrainError> {
        self.infer(images, |images| {
            self.validated_model()
                .forward_frozen(self.frozen_stages(), images)
        })
    }

    /// Sets the statistics of the [copy](Self::copy_for_validation) to their mean over some ghost groups and the `before`
    /// earlier ones. `inputs` are their output of the frozen stages.
    pub(in crate::trainer) fn add_to_statistics(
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
    pub(in crate::trainer) fn keep_recomputed_statistics(&mut self) {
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
    pub(in crate::trainer) fn adopt_recomputed_statistics(&mut self) -> Vec<Tensor> {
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
    pub(in crate::trainer) fn evaluate(
        &self,
        frozen: usize,
        inputs: &Tensor,
    ) -> Result<Tensor, TrainError> {
        let model = self.validated_model();
        self.infer(inputs, |inputs| model.evaluate(frozen, inputs))
    }

    /// Returns the validated network's predictions and class activation maps for `images`, in fp32.
    pub(in crate::trainer) fn explain(
        &self,
        images: &Tensor,
        choose: impl FnOnce(&Tensor) -> Tensor,
    ) -> Result<Explained, TrainError> {
        let model = self.validated_model();
        model.explain_outputs(images, choose).map_err(internal)
    }
}
