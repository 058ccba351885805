//! The model's and the optimiser's state as named tensors, like a `state_dict`. Ranks broadcast and compare it, and
//! checkpoints store it.

use std::collections::BTreeMap;

use protocol::{Assignment, Origin, Position};
use tch::Tensor;
use worker_control::TrainError;

use super::Replica;
use super::ema::Ema;
use crate::model::state::overwrite;
use crate::model::weights;
use crate::trainer::failure::{collective, internal};
use crate::trainer::recovery::checkpoint::{OUT_OF_FOLD, restore_unused_state};
use crate::trainer::recovery::checksum::hash;
use crate::trainer::recovery::snapshot::Snapshot;

impl Replica {
    /// Returns the complete training state: `model.*` under timm's names, `optimizer.*`, `average.*` for an
    /// EMA, `refit.*` for a refitted head, `scaler.*` in fp16, `out_of_fold` for a linear probe,
    /// and `counters`, float64 `[3]`, with the epoch, its
    /// completed steps and its loss sum.
    pub(super) fn entries(&self) -> Vec<(String, Tensor)> {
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
    pub(super) fn load(&mut self, entries: Vec<(String, Tensor)>) -> Result<(), TrainError> {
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
    pub(in crate::trainer) fn broadcast_state(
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
    pub(in crate::trainer) fn checksum(&self) -> Result<u64, TrainError> {
        let model = self.select(self.model.state(), |_| true);
        let others = self.optimizer.state().into_iter().chain(self.averages());
        let tensors = model.chain(others).chain(self.optimizer.scaler.state());
        hash(tensors, self.device)
    }

    /// Starts copying the complete training state to the host, for a checkpoint. Only the first epoch needs the
    /// out-of-fold outputs.
    pub(in crate::trainer) fn snapshot(&self) -> Result<Snapshot, TrainError> {
        let mut entries = self.entries();
        entries.retain(|(name, _)| name != OUT_OF_FOLD || self.position.epoch == 1);
        self.snapshot_of(entries)
    }

    pub(in crate::trainer) fn snapshot_of(
        &self,
        entries: Vec<(String, Tensor)>,
    ) -> Result<Snapshot, TrainError> {
        Snapshot::take(entries, self.policy.is_asynchronous.then_some(self.device))
    }

    pub(in crate::trainer) fn load_checkpoint(&mut self, bytes: &[u8]) -> Result<(), TrainError> {
        let mut entries = weights::parse(bytes)
            .map_err(|error| internal(format!("the checkpoint cannot be read: {error}")))?;
        // The precision of the group, which is set afterwards, may differ from that of the checkpoint.
        self.optimizer.scaler.is_enabled =
            entries.iter().any(|(name, _)| name.starts_with("scaler."));
        restore_unused_state(&mut entries, self.entries());
        self.load(entries)
    }
}
