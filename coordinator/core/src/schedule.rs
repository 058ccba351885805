//! The layer-wise learning rates of each epoch.

pub use protocol::GroupLrs;

/// How the rates change from epoch to epoch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Decay {
    Constant,
    /// Multiplied by `gamma` every `every` epochs.
    Step {
        /// Epochs between two falls, at least 1.
        every: u32,
        /// The factor of one fall.
        gamma: f64,
    },
    /// Half a cosine from 1 towards 0 over the epochs after the warm-up
    /// (Loshchilov, Hutter: "SGDR", 2017, without restarts).
    Cosine,
    /// Not from epoch to epoch: they grow by the same factor from step to step, over the factors
    /// [`SWEPT`] in one epoch of [`SWEEP_STEPS`] (Smith: "Cyclical Learning Rates for Training Neural Networks", 2017).
    Sweep,
}

/// The factors of the rates at the first and at the last step of a sweep.
pub const SWEPT: (f64, f64) = (1e-3, 30.0);

/// Steps of a sweep, however many images there are: some 20 for each power of ten.
pub const SWEEP_STEPS: usize = 100;

/// Base rates, their decay, and a linear warm-up in front of it.
#[derive(Debug, Clone, PartialEq)]
pub struct Schedule {
    pub base: GroupLrs,
    pub decay: Decay,
    /// Epochs of linear warm-up; 0 for none.
    pub warmup_epochs: u32,
    /// The names of the groups that are not trained at first.
    pub frozen: Vec<String>,
    /// The first epoch that trains them; 0 if none does.
    pub unfreeze_epoch: u32,
}

impl Schedule {
    /// A schedule without warm-up or frozen groups.
    pub fn new(base: GroupLrs, decay: Decay) -> Self {
        Self {
            base,
            decay,
            warmup_epochs: 0,
            frozen: Vec::new(),
            unfreeze_epoch: 0,
        }
    }

    /// The rates of `epoch`, which counts from 1, in a run of so many `epochs`. They are 0 for groups
    /// that are not trained.
    pub fn lrs(&self, epoch: u32, epochs: u32) -> GroupLrs {
        let factor = self.factor(epoch, epochs);
        let freezes = self.unfreeze_epoch == 0 || epoch < self.unfreeze_epoch;
        let is_frozen = |group| freezes && self.frozen.iter().any(|frozen| frozen == group);
        let lr = |(group, lr)| (group, if is_frozen(group) { 0.0 } else { lr * factor });
        self.base.iter().map(lr).collect()
    }

    /// The factor of the rates from one step to the next, in an epoch of so many `steps`.
    pub fn growth(&self, steps: u32) -> f64 {
        let (first, last) = SWEPT;
        match self.decay {
            Decay::Sweep => (last / first).powf(1.0 / f64::from(steps.max(2) - 1)),
            Decay::Constant | Decay::Step { .. } | Decay::Cosine => 1.0,
        }
    }

    fn factor(&self, epoch: u32, epochs: u32) -> f64 {
        let warmup = self.warmup_epochs;
        let done = (epoch - 1).saturating_sub(warmup);
        match self.decay {
            Decay::Sweep => SWEPT.0,
            _ if epoch <= warmup => f64::from(epoch) / f64::from(warmup + 1),
            Decay::Constant => 1.0,
            Decay::Step { every, gamma } => gamma.powf((done / every.max(1)).into()),
            Decay::Cosine => {
                let span = epochs.saturating_sub(warmup).max(1);
                let progress = f64::from(done.min(span)) / f64::from(span);
                0.5 * (1.0 + (std::f64::consts::PI * progress).cos())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All rates are 1 where nothing changes them.
    fn schedule(decay: Decay, warmup_epochs: u32) -> Schedule {
        Schedule {
            warmup_epochs,
            ..Schedule::new(GroupLrs::uniform(["stem", "body", "head"], 1.0), decay)
        }
    }

    fn factors(decay: Decay, warmup_epochs: u32) -> Vec<f64> {
        let schedule = schedule(decay, warmup_epochs);
        (1..=6).map(|epoch| schedule.lrs(epoch, 6)[0]).collect()
    }

    #[test]
    fn each_decay_has_its_shape() {
        assert_eq!(factors(Decay::Constant, 0), [1.0; 6]);
        let step = Decay::Step {
            every: 2,
            gamma: 0.5,
        };
        assert_eq!(factors(step, 0), [1.0, 1.0, 0.5, 0.5, 0.25, 0.25]);
        let cosine = factors(Decay::Cosine, 0);
        assert_eq!(cosine[0], 1.0);
        assert!(
            (cosine[3] - 0.5).abs() < 1e-12,
            "half way is half: {cosine:?}"
        );
        assert!(cosine.windows(2).all(|pair| pair[1] < pair[0]));
        let warm = factors(Decay::Constant, 3);
        assert_eq!(warm, [0.25, 0.5, 0.75, 1.0, 1.0, 1.0]);
    }

    #[test]
    fn a_sweep_ends_at_the_last_step_of_its_epoch() {
        let sweep = schedule(Decay::Sweep, 3);
        let first = sweep.lrs(1, 1)[0];
        let last = first * sweep.growth(25).powi(24);
        assert_eq!(first, SWEPT.0);
        assert!((last / SWEPT.1 - 1.0).abs() < 1e-12, "{last}");
        assert!(sweep.growth(1).is_finite());
        assert_eq!(schedule(Decay::Cosine, 3).growth(25), 1.0);
    }

    #[test]
    fn frozen_groups_have_no_rate_until_their_epoch() {
        let mut schedule = schedule(Decay::Constant, 0);
        schedule.frozen = vec!["stem".to_owned()];
        schedule.unfreeze_epoch = 3;
        let lrs = |schedule: &Schedule, epoch| Vec::from_iter(schedule.lrs(epoch, 6).values());
        let frozen = [0.0, 1.0, 1.0];
        let first = [1, 2, 3].map(|epoch| lrs(&schedule, epoch));
        assert_eq!(first, [frozen, frozen, [1.0; 3]]);
        schedule.unfreeze_epoch = 0;
        assert_eq!(lrs(&schedule, 6), frozen);
    }
}
