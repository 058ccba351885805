//! Combines BatchNorm's running statistics over the ranks.

use tch::Tensor;
use worker_control::TrainError;

use super::Replica;
use crate::model::{MOMENTUM, no_grad};
use crate::trainer::failure::{collective, internal};

impl Replica {
    /// Averages BatchNorm's running statistics over all ranks, so that they evaluate and save the same model.
    pub(in crate::trainer) fn average_batch_norm(
        &mut self,
        group: &c10d::ProcessGroup,
    ) -> Result<(), TrainError> {
        let world_size = group.world_size();
        let Some(mut joined) = self.flat_statistics() else {
            return Ok(());
        };
        no_grad(|| group.all_reduce_sum(&mut joined)).map_err(collective)?;
        group.confirm().map_err(collective)?;
        self.set_statistics(&(joined / f64::from(world_size)));
        Ok(())
    }

    /// Updates the running statistics with the mean over all ghost groups of the step. The forward pass has left the
    /// mean over this rank's groups in their place, and those are `share` of all. The step must be undone unless the group
    /// then confirms the all-reduce.
    pub(in crate::trainer) fn update_ghost_statistics(
        &self,
        group: Option<&c10d::ProcessGroup>,
        share: f64,
    ) -> Result<(), TrainError> {
        let (Some(before), Some(mut mean)) = (&self.statistics, self.flat_statistics()) else {
            return Ok(());
        };
        if let Some(group) = group {
            mean *= share;
            group.all_reduce_sum(&mut mean).map_err(collective)?;
        }
        let own = self.model.batch_norm_statistics(self.frozen_stages());
        let sizes = Vec::from_iter(own.iter().map(|tensor| tensor.numel() as i64));
        let updated = before.lerp(&mean, MOMENTUM).split_with_sizes(sizes, 0);
        // Interpolating all the way copies all tensors in one kernel launch.
        kernels::lerp(&own, &updated, 1.0).map_err(internal)
    }

    /// Concatenates the running statistics of the unfrozen stages. Returns `None` if there are none, as when
    /// only the head trains.
    pub(super) fn flat_statistics(&self) -> Option<Tensor> {
        let statistics = self.model.batch_norm_statistics(self.frozen_stages());
        (!statistics.is_empty()).then(|| no_grad(|| Tensor::cat(&statistics, 0)))
    }

    pub(super) fn set_statistics(&mut self, flat: &Tensor) {
        no_grad(|| {
            let mut offset = 0;
            for mut tensor in self.model.batch_norm_statistics(self.frozen_stages()) {
                let length = tensor.numel() as i64;
                tensor.copy_(&flat.narrow(0, offset, length).view_as(&tensor));
                offset += length;
            }
        });
    }
}
