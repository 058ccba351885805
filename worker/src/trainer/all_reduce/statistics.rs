//! The all-reduce with which synchronized BatchNorm computes statistics over the global batch.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kernels::SumOverRanks;
use protocol::Activity;
use tch::Tensor;

use crate::model::no_grad;
use crate::trainer::activity::ActivityTracker;

/// The all-reduce of BatchNorm statistics within one generation's process group.
pub(crate) struct GlobalStatistics {
    group: c10d::ProcessGroup,
    activity: ActivityTracker,
    /// The time spent in all-reduces since it was last read.
    waited: Mutex<Duration>,
}

impl GlobalStatistics {
    pub(crate) fn new(group: c10d::ProcessGroup, activity: ActivityTracker) -> Arc<Self> {
        Arc::new(Self {
            group,
            activity,
            waited: Mutex::default(),
        })
    }

    /// Returns and resets the seconds spent waiting for other ranks. On a GPU this only covers queueing the
    /// all-reduces.
    pub(crate) fn waited(&self) -> f64 {
        let mut waited = self.waited.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *waited).as_secs_f64()
    }
}

impl SumOverRanks for GlobalStatistics {
    fn sum(&self, values: &mut Tensor) -> Result<(), String> {
        let doing = self.activity.snapshot().activity;
        if doing == Activity::Forward {
            // Report the wait as the backward pass. The coordinator blames a stall on the rank that stays in
            // the forward pass.
            self.activity.enter(Activity::Backward);
        }
        let started = Instant::now();
        let summed = no_grad(|| self.group.all_reduce_sum(values));
        *self.waited.lock().unwrap_or_else(PoisonError::into_inner) += started.elapsed();
        if doing == Activity::Forward {
            self.activity.enter(doing);
        }
        summed.map_err(|error| error.to_string())
    }
}
