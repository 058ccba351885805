//! Fits the image sizes and the epochs of `--recipe auto` to its budget. Of all trials, only the pilot affects them.
//!
//! A size is the side of a square here. The plan's framing turns it into an input of about that area.

use protocol::{ImageSize, TimingPlan};

use super::budget::Budget;
use super::framing::Framing;
use super::lineup::Lineup;
use super::{
    Augmentations, Backbone, Choice, Constraints, Effort, FineTuning, Job, MAX_CANDIDATES,
    Multilayer, Space, Trial, TrialKind, TrialResult, TrialScore,
};
use crate::scaling::NetworkChoice;

/// The image sizes to choose from, in pixels.
const SIZES: [u32; 8] = [64, 96, 128, 160, 192, 224, 320, 448];
/// The size at which the backbones were pretrained. Only `--effort thorough` goes beyond it.
pub(super) const USUAL_SIZE: u32 = 224;

/// The share of the budget by which fine-tuning gets its image size. It gets its epochs from what the trials leave.
const FINE_TUNING_SHARE: f64 = 0.55;
/// The share of a time limit for the linear probe that fine-tuning has to beat.
const RIVAL_PROBE_SHARE: f64 = 0.25;
/// The share of a time limit for a linear probe if fine-tuning is ruled out.
const PROBE_SHARE: f64 = 0.75;

/// The epochs and the steps that an image size must leave room for, unless it is the smallest.
const ENOUGH_EPOCHS: u32 = 6;
const ENOUGH_STEPS: usize = 60;
/// With fewer epochs within a time limit, fine-tuning is not tried, unless the data set is large.
const MIN_EPOCHS: u32 = 3;
/// The most epochs that the search chooses.
pub const MAX_EPOCHS: u32 = 30;

/// The seconds that it takes to restart the workers with other settings.
const RESTART: f64 = 5.0;

/// The images per worker with which the pilot times three rounds of batches on GPUs.
const PILOT_IMAGES_PER_WORKER: usize = 96;
/// The fewest training images of a trial.
pub(super) const MIN_TRIAL_IMAGES: usize = 96;

impl Effort {
    /// Returns the largest image size that the search may choose.
    pub const fn max_image_size(self) -> u32 {
        match self {
            Self::Quick | Self::Normal => USUAL_SIZE,
            Self::Thorough => SIZES[SIZES.len() - 1],
        }
    }
}

/// Returns the first trial, a linear probe of the `preferred` backbone.
pub(super) fn pilot(preferred: &Backbone, constraints: Constraints, job: &Job) -> Trial {
    // Small images do not keep a GPU busy.
    let size = if job.on_gpu { USUAL_SIZE } else { SIZES[0] };
    let size = ImageSize::square(nearest_size(preferred, size));
    // A model may take only the rectangle that the settings name.
    let fixed = constraints
        .image_size
        .filter(|fixed| !fixed.is_square() || fixed.area() < size.area());
    // The measured speed matters only for a time limit, so other choices do not depend on the number of workers.
    let timed = job
        .time
        .map_or(0, |_| PILOT_IMAGES_PER_WORKER * job.workers);
    Trial {
        choice: preferred.probe(fixed.unwrap_or(size)),
        kind: TrialKind::Pilot,
        images: [job.sample[0].min(MIN_TRIAL_IMAGES.max(timed)), 0],
    }
}

/// Returns the plan for timing the usual fine-tuning, once the pilot has settled its image size.
pub(crate) fn timing(space: &Space, job: &Job, results: &[TrialResult]) -> Option<TimingPlan> {
    let space = space.with_batches_of(job);
    let (constraints, preferred) = (space.constraints, &space.backbones[0]);
    let pilot = pilot(preferred, constraints, job);
    let measured = results.iter().find(|result| result.trial == pilot)?;
    let plan = Plan::new(preferred, constraints, job, &measured.score);
    Some(TimingPlan {
        training: preferred.training.clone(),
        image_size: plan.fine_tuning(preferred, plan.budget.total)?.image_size,
        trained_groups: preferred.schedule.trained_groups(),
        batch: preferred.batch_size as u32,
        ..TimingPlan::default()
    })
}

pub(super) struct Plan<'a> {
    pub(super) job: &'a Job,
    pub(super) constraints: Constraints,
    /// The side of a typical file, or 0 if it is not known.
    pub(super) file_side: u32,
    pub(super) budget: Budget,
    pub(super) lineup: Lineup,
    pub(super) framing: Framing,
    network_choice: Option<NetworkChoice>,
    /// The share of the work that each way to fine-tune gets. Only a time limit has to be divided.
    share: f64,
    /// The largest image size that the effort allows, and for which the files have enough pixels.
    max_size: u32,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        preferred: &Backbone,
        constraints: Constraints,
        job: &'a Job,
        pilot_score: &TrialScore,
    ) -> Self {
        let size = pilot(preferred, constraints, job).choice.image_size.side();
        let speed = pilot_score.images_per_second * preferred.forward(size);
        let lineup = Lineup::new(preferred, constraints, job);
        let with = |lineup: Lineup| Self {
            lineup,
            framing: Framing::Square,
            network_choice: constraints.network_choice(preferred, job),
            share: job.time.map_or(1.0, |_| {
                lineup.share(lineup.planned(constraints.candidates))
            }),
            job,
            constraints,
            file_side: pilot_score.file_side,
            budget: Budget::new(job, constraints.effort, speed),
            // Small files are scaled up to the usual size, because the backbones expect it.
            max_size: (pilot_score.file_side)
                .clamp(USUAL_SIZE, constraints.effort.max_image_size()),
        };
        let plan = with(lineup);
        let smallest = plan.smallest_size(preferred);
        // One model with enough epochs is worth more than several without.
        match job.time.is_some()
            && plan.affordable(preferred, smallest) < plan.enough_epochs(preferred)
        {
            true => with(lineup.paying_for_one()),
            false => plan,
        }
    }

    /// Returns whether the search leaves out what is unlikely to win. That would gain nothing within a time limit, or
    /// with workers that would otherwise be idle.
    pub(super) fn prunes(&self) -> bool {
        self.constraints.allow_pruning()
            && self.job.time.is_none()
            && !self.lineup.has_idle_workers()
    }

    pub(super) fn tries_multilayer(&self) -> bool {
        self.constraints
            .multilayer
            .is_tried_on(self.job.images(), self.job.outputs)
    }

    /// Returns whether a good `head` makes `tuning` needless. On smaller images, fine-tuning rarely beats the best of the
    /// multilayer heads and the probes of the default backbones. A user who asks for a multilayer head wants no more either.
    pub(super) fn head_may_suffice(&self, head: &Choice, tuning: &Choice) -> bool {
        let open = self.constraints;
        let has_room = self.lineup.has_idle_workers()
            || open.effort == Effort::Thorough
            || open.wants_ensemble;
        let wants_more = self.job.is_large() || open.candidates.map_or(has_room, |asked| asked > 1);
        let is_usual = open.tunes_model && open.tunes_lr && self.job.time.is_none();
        let is_outdone = is_usual && self.tries_multilayer() && tuning.is_smaller_than(head);
        !wants_more && (is_outdone || open.multilayer == Multilayer::Always)
    }

    /// Returns the linear probe of `backbone` at an image `size`, in the plan's framing.
    pub(super) fn probe(&self, backbone: &Backbone, size: u32) -> Choice {
        let framed = || self.framing.size(size, backbone.size_multiple);
        Choice {
            is_letterboxed: self.framing == Framing::Letterbox,
            ..backbone.probe(self.constraints.image_size.unwrap_or_else(framed))
        }
    }

    /// Returns the smallest image size that `backbone` may have.
    pub(super) fn smallest_size(&self, backbone: &Backbone) -> u32 {
        self.sizes(backbone, self.max_size)[0]
    }

    /// Returns the epochs at an image `size` that fine-tuning's share of the budget pays for.
    fn affordable(&self, backbone: &Backbone, size: u32) -> u32 {
        backbone.epochs(
            FINE_TUNING_SHARE * self.share * self.budget.total,
            self.job,
            size,
        )
    }

    /// Returns the image sizes that `backbone` may have, in ascending order and up to about `most`.
    fn sizes(&self, backbone: &Backbone, most: u32) -> Vec<u32> {
        let open = SIZES.into_iter().filter(|size| *size <= most);
        let open = open.map(|size| nearest_size(backbone, size));
        self.constraints
            .image_size
            .map_or_else(|| open.collect(), |size| vec![size.side()])
    }

    /// Returns the largest image size up to `most` that `fits`, or else the smallest.
    fn largest_size(&self, backbone: &Backbone, most: u32, fits: impl Fn(u32) -> bool) -> u32 {
        let sizes = self.sizes(backbone, most);
        sizes
            .iter()
            .copied()
            .rfind(|size| fits(*size))
            .unwrap_or(sizes[0])
    }

    /// Returns the image size of `backbone` that is nearest to `size`, or the one after that if it `is_larger`.
    pub(super) fn size_near(&self, backbone: &Backbone, size: u32, is_larger: bool) -> u32 {
        let sizes = self.sizes(backbone, self.max_size);
        let nearest = (0..sizes.len()).min_by_key(|at| sizes[*at].abs_diff(size));
        sizes[(nearest.unwrap_or(0) + usize::from(is_larger)).min(sizes.len() - 1)]
    }

    /// Truncates `fine_tunings` and `probes` to those that the job trains. A second probe is the
    /// fourth candidate, and a time limit has no room for it.
    pub(super) fn shorten(
        &self,
        space: &Space,
        fine_tunings: &mut Vec<Choice>,
        probes: &mut Vec<Choice>,
    ) {
        let work = |choice| space.backbone(choice).work(self.job, choice);
        let default = match self.job.time {
            Some(_) => self.lineup.planned(None),
            None => (self.lineup).default_count(&Vec::from_iter(fine_tunings.iter().map(work))),
        };
        let asked = self.constraints.candidates;
        if self.job.time.is_some() || asked.unwrap_or(default + 1) < 4 {
            probes.truncate(1);
        }
        let count = asked.unwrap_or(default + probes.len()).min(MAX_CANDIDATES);
        fine_tunings.truncate(count - probes.len());
    }

    /// Doubles the batch of `fine_tunings` if the network calls for it, and their groups of `workers` span machines. The
    /// learning rate follows the square root rule.
    pub(super) fn fit_batches(&self, space: &Space, fine_tunings: &mut [Choice], workers: usize) {
        let doubles = |network_choice: NetworkChoice| {
            network_choice.doubles_batch && workers > network_choice.network.machine_workers
        };
        for choice in fine_tunings
            .iter_mut()
            .filter(|_| self.network_choice.is_some_and(doubles))
        {
            let usual = space.backbone(choice).batch_size;
            if let Some(tuning) = &mut choice.fine_tuning {
                tuning.batch_size = Some(2 * tuning.batch_size.unwrap_or(usual));
                if self.constraints.tunes_lr {
                    tuning.lr = scaled(tuning.lr, std::f64::consts::SQRT_2);
                }
            }
        }
    }

    /// Returns the image size at which the linear probes of the backbones are compared.
    pub(super) fn probe_size(&self, backbone: &Backbone) -> u32 {
        let fine_tunes = self.fine_tuning(backbone, self.budget.total).is_some();
        let share = if fine_tunes {
            RIVAL_PROBE_SHARE
        } else {
            PROBE_SHARE
        };
        self.probe_size_within(
            backbone,
            self.budget.left.map(|_| share * self.budget.total),
        )
    }

    /// Returns the usual image size, or a smaller one if a linear probe must not cost more than `work`.
    pub(super) fn probe_size_within(&self, backbone: &Backbone, work: Option<f64>) -> u32 {
        let fits = |size| work.is_none_or(|work| backbone.pass(self.job, size) <= work);
        self.largest_size(backbone, USUAL_SIZE, fits)
    }

    /// Returns the image sizes above `size` at which a linear probe may see more detail.
    pub(super) fn larger_sizes(&self, backbone: &Backbone, size: u32) -> Vec<u32> {
        let mut sizes = self.sizes(backbone, self.max_size);
        let usual = self.probe_size(backbone);
        sizes.retain(|larger| *larger > size && (*larger == usual || *larger > USUAL_SIZE));
        sizes
    }

    /// Returns whether the trials leave the features of a probe at this image `size` in the feature cache. They do on
    /// CPUs, at the size of the cached images or beside a multilayer head.
    pub(super) fn caches_features(&self, size: u32) -> bool {
        let Constraints {
            image_size, effort, ..
        } = self.constraints;
        let has_cached_size = size == image_size.map_or(effort.max_image_size(), ImageSize::side)
            && self.framing == Framing::Square;
        (has_cached_size || self.tries_multilayer()) && !self.job.on_gpu
    }

    /// Returns the work of a linear probe as a candidate, and of the restart that evaluates the winner.
    pub(super) fn probe_work(&self, backbone: &Backbone, size: u32) -> f64 {
        let cached = match self.caches_features(size) {
            true => self.job.sample.iter().sum::<usize>() as f64 * backbone.forward(size),
            false => 0.0,
        };
        backbone.pass(self.job, size) - cached + 2.0 * RESTART * self.budget.speed
    }

    /// Returns the fine-tuning of `backbone` with its usual learning rate and the epochs that `work` pays for. Returns
    /// `None` if the settings or the time limit leave only a linear probe.
    pub(super) fn fine_tuning(&self, backbone: &Backbone, work: f64) -> Option<Choice> {
        let (job, constraints) = (self.job, self.constraints);
        let needed = self.needed_epochs(backbone);
        let affordable = |size| self.affordable(backbone, size);
        let image_size =
            self.largest_size(backbone, self.max_size, |size| affordable(size) >= needed);
        let fewest = if job.is_large() { 1 } else { MIN_EPOCHS };
        let is_too_slow = job.time.is_some() && affordable(image_size) < needed.min(fewest);
        if !constraints.may_fine_tune || constraints.may_probe && is_too_slow {
            return None;
        }
        Some(Choice {
            fine_tuning: Some(FineTuning {
                epochs: self.epochs(backbone, image_size, work, MAX_EPOCHS),
                lr: backbone.lr(),
                augmentations: Augmentations::default(),
                has_random_head: false,
                has_whole_images: false,
                exchange: self
                    .network_choice
                    .map(|choice| choice.exchange)
                    .unwrap_or_default(),
                batch_size: self.batch_size(backbone),
                follows_paper: false,
            }),
            ..self.probe(backbone, image_size)
        })
    }

    /// Returns the batch size of `backbone`, if the search has chosen it.
    pub(super) fn batch_size(&self, backbone: &Backbone) -> Option<usize> {
        (self.constraints.grows_batch(self.job)).then_some(backbone.batch_size)
    }

    /// Returns the epochs that fine-tuning must be able to afford. The user's epochs count only if they have to fit into a
    /// time limit.
    fn needed_epochs(&self, backbone: &Backbone) -> u32 {
        let limited = self.constraints.epochs.filter(|_| self.job.time.is_some());
        limited.unwrap_or_else(|| self.enough_epochs(backbone))
    }

    /// Returns whether a candidate's share of `work` pays for enough epochs of `backbone`.
    pub(super) fn pays_for(&self, backbone: &Backbone, image_size: u32, work: f64) -> bool {
        backbone.epochs(self.share * work, self.job, image_size) >= self.needed_epochs(backbone)
    }

    fn enough_epochs(&self, backbone: &Backbone) -> u32 {
        let steps_per_epoch = self.job.train.div_ceil(backbone.batch_size).max(1);
        (ENOUGH_STEPS.div_ceil(steps_per_epoch) as u32).clamp(ENOUGH_EPOCHS, MAX_EPOCHS)
    }

    /// Returns the user's epochs, or else those up to `most` that a candidate's share of `work` pays for.
    pub(super) fn epochs(&self, backbone: &Backbone, image_size: u32, work: f64, most: u32) -> u32 {
        // Without a time limit, a small data set, or a size or a model of the user's, may cost more than the budget.
        let fewest = self.job.time.map_or(self.enough_epochs(backbone), |_| 1);
        let affordable = backbone.epochs(self.share * work, self.job, image_size);
        let epochs = affordable
            .min(most)
            .max(fewest)
            .max(self.constraints.min_epochs);
        self.constraints.epochs.unwrap_or(epochs)
    }
}

/// Returns the image size nearest to `size` that `backbone` takes.
pub(super) fn nearest_size(backbone: &Backbone, size: u32) -> u32 {
    let multiple = backbone.size_multiple;
    (size + multiple / 2) / multiple * multiple
}

/// Multiplies a learning rate, and rounds a changed one to two significant digits.
pub(super) fn scaled(lr: f64, factor: f64) -> f64 {
    match factor {
        1.0 => lr,
        _ => format!("{:.1e}", lr * factor).parse().unwrap_or(lr),
    }
}
