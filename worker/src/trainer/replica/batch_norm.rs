//! Combines BatchNorm's running statistics over the ranks.

use tch::Tensor;
use worker_control::TrainError;

use super::Replica;
use crate::model::{MOMENTUM, no_grad};
use crate::trainer::failure::{collective, internal};

impl Replica {
    /// Averages the running statistics that each rank has updated from its own samples, which are `share` of all. So no
    /// rank has a state that would be lost with it. The step must be undone unless the group then confirms the all-reduce.
    pub(in crate::trainer) fn average_statistics(
        &self,
        group: Option<&c10d::ProcessGroup>,
        share: f64,
    ) -> Result<(), TrainError> {
        let Some((group, mut mean)) =
            group.and_then(|group| Some((group, self.flat_statistics()?)))
        else {
            return Ok(());
        };
        mean *= share;
        group.all_reduce_sum(&mut mean).map_err(collective)?;
        self.copy_statistics(&mean)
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
        self.copy_statistics(&before.lerp(&mean, MOMENTUM))
    }

    fn copy_statistics(&self, flat: &Tensor) -> Result<(), TrainError> {
        let own = self.model.batch_norm_statistics(self.frozen_stages());
        let sizes = Vec::from_iter(own.iter().map(|tensor| tensor.numel() as i64));
        // Interpolating all the way copies all tensors in one kernel launch.
        kernels::lerp(&own, &flat.split_with_sizes(sizes, 0), 1.0).map_err(internal)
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
