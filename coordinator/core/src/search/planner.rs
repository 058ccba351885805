//! Decides which trials to run, and what to choose once they have run.
//!
//! 1. Each backbone gets the largest image size at which the budget pays for enough epochs of fine-tuning.
//! 2. A linear probe is scored on flipped images, which shows the flips that keep the classes apart.
//! 3. Successive halving (Jamieson, Talwalkar: "Non-stochastic best arm identification and hyperparameter
//!    optimization", 2016) finds the best backbone and learning rate to fine-tune.
//! 4. If the winner does not beat a linear probe, the backbones are compared as linear probes instead.
//!
//! Regression skips the last two steps if the budget pays for one arm, and a probe on that arm's smaller images beats
//! the reference probe.
//!
//! docs/reference/benchmarks.md describes how the constants were chosen.

use protocol::Objective;

use super::budget::Budget;
use super::{Backbone, Choice, FineTuning, Job, Space, Step, Trial, TrialResult, TrialScore};

/// The image sizes to choose from, in pixels.
const SIZES: [u32; 6] = [64, 96, 128, 160, 192, 224];
/// The image size of the linear probe that fine-tuning has to beat, unless fine-tuning uses a larger one. That
/// probe is weaker than the final one, as a fine-tuning trial is weaker than the final run.
const REFERENCE_SIZE: u32 = 128;

/// With fewer images per class, a trial cannot tell whether fine-tuning overfits, and the probe is chosen.
const MIN_IMAGES_PER_CLASS: usize = 12;
/// The epochs that an image size must leave room for, unless it is the smallest.
const ENOUGH_EPOCHS: u32 = 6;
/// With fewer epochs, fine-tuning is not tried.
const MIN_EPOCHS: u32 = 3;
/// The most epochs that the search chooses.
pub const MAX_EPOCHS: u32 = 30;
const TRIAL_EPOCHS: u32 = 2;
/// The factors of a backbone's learning rate that are tried.
const LR_FACTORS: [f64; 3] = [1.0, 1.0 / 3.0, 3.0];

/// The number of training images of the trial that measures the speed of a worker, and the fewest of any trial.
const MIN_TRIAL_IMAGES: usize = 96;

/// If a time limit leaves a trial fewer training images than this, its probe is too weak to show that flips do harm.
const FLIP_IMAGES: usize = 200;

/// An epsilon that is added to losses before their ratio is taken, so that losses near zero compare as equal.
const LOSS_EPSILON: f64 = 0.03;
/// The factor by which the loss of a choice must be lower than that of a preferred one.
const PREFERENCE_MARGIN: f64 = 1.15;
/// The factor by which a flip must raise the loss of a probe to be left out. It is small, because pretrained features
/// hardly change under a horizontal flip, even where the flip changes the class.
const FLIP_MARGIN: f64 = 1.05;
/// The fewest planned epochs at which upright images, which a vertical flip harms, are flipped horizontally. A probe
/// can miss that this changes a class, such as a character's, and shorter runs gain too little for that risk.
const UPRIGHT_FLIP_EPOCHS: u32 = 10;

/// Returns the trials that the search needs next, or its choice.
pub fn next(space: &Space, job: &Job, results: &[TrialResult]) -> Step {
    let mut planner = Planner {
        space,
        job,
        results,
        images: job.sample,
        missing: Vec::new(),
    };
    planner
        .choose()
        .map_or(Step::Run(planner.missing), Step::Choose)
}

/// One pass over the decisions. A method returns `None` if it lacks a result, after it has added that trial, and
/// all others that do not depend on it, to `missing`.
struct Planner<'a> {
    space: &'a Space,
    job: &'a Job,
    results: &'a [TrialResult],
    /// The numbers of training and validation images of the trials.
    images: [usize; 2],
    missing: Vec<Trial>,
}

impl Planner<'_> {
    fn choose(&mut self) -> Option<Choice> {
        let budget = self.budget()?;
        let arms = self.arms(&budget);
        let Some(first) = arms.first() else {
            return self.best_probe(&budget);
        };
        let preferred = &self.space.backbones[0];
        let largest = self.probe_size(preferred, &budget, budget.probe);
        let size = self
            .size(preferred, first.image_size.max(REFERENCE_SIZE))
            .min(largest);
        // The probes run side by side, so both are requested before either is awaited.
        let may_probe = self.space.constraints.may_probe;
        let reference = may_probe.then(|| self.score(probe(preferred, size), false));
        let arms = self.with_flips(arms)?;
        let arms = self.affordable(arms, &budget);
        let winner = match (&arms[..], reference) {
            ([only], None) => only.clone(),
            ([only], Some(reference)) if self.starts_ahead(only, reference)? => only.clone(),
            _ => {
                let (winner, loss) = self.successive_halving(arms, &budget)?;
                if let Some(reference) = reference
                    && !is_below(loss, reference?.loss, 1.0)
                {
                    return self.best_probe(&budget);
                }
                winner
            }
        };
        Some(self.shortened(winner, &budget))
    }

    /// Returns whether the probe from which a regression `arm` starts already beats the `reference`. Fine-tuning then
    /// gives up nothing for its smaller images, and gains more than a short trial would show.
    fn starts_ahead(&mut self, arm: &Choice, reference: Option<TrialScore>) -> Option<bool> {
        if self.job.objective != Objective::Regression {
            return Some(false);
        }
        let start = self.score(probe(self.space.backbone(arm), arm.image_size), false)?;
        Some(is_below(start.loss, reference?.loss, 1.0))
    }

    fn score(&mut self, choice: Choice, tests_flips: bool) -> Option<TrialScore> {
        let trial = Trial {
            choice,
            images: self.images,
            tests_flips,
        };
        // The trial that tests flips is a linear probe too.
        let answers = |result: &&TrialResult| {
            (&result.trial.choice, result.trial.images) == (&trial.choice, trial.images)
                && result.trial.tests_flips >= tests_flips
        };
        let found = self.results.iter().find(answers).map(|result| result.score);
        if found.is_none() {
            self.missing.retain(|other| other.choice != trial.choice);
            self.missing.push(trial);
        }
        found
    }

    /// Returns the budget. With a time limit, a small trial first measures the speed of a worker, and the later
    /// trials get no more images than they have time for.
    fn budget(&mut self) -> Option<Budget> {
        let Some(time) = self.job.time else {
            return Some(Budget::unlimited(self.job));
        };
        let preferred = &self.space.backbones[0];
        // Small images do not keep a GPU busy.
        let size = self.size(preferred, if self.job.on_gpu { 224 } else { SIZES[0] });
        self.limit_images(MIN_TRIAL_IMAGES);
        let measured = self.score(probe(preferred, size), false)?;
        let budget = Budget::within(time, measured.images_per_second * preferred.forward(size));
        let per_image = f64::from(TRIAL_EPOCHS + 1) * preferred.step(size);
        self.limit_images(((budget.trials / per_image) as usize).max(MIN_TRIAL_IMAGES));
        Some(budget)
    }

    fn limit_images(&mut self, train: usize) {
        let [all, validation] = self.job.sample;
        let train = train.min(all);
        self.images = [train, (validation * train).div_ceil(all.max(1))];
    }

    /// Returns the user's image size, or else the one nearest to `size` that the backbone takes.
    fn size(&self, backbone: &Backbone, size: u32) -> u32 {
        let multiple = backbone.size_multiple;
        let nearest = (size + multiple / 2) / multiple * multiple;
        self.space.constraints.image_size.unwrap_or(nearest)
    }

    /// Returns the largest image size that `fits`, or else the smallest.
    fn largest_size(&self, backbone: &Backbone, fits: impl Fn(u32) -> bool) -> u32 {
        let sizes = SIZES.map(|size| self.size(backbone, size));
        sizes
            .into_iter()
            .rfind(|size| fits(*size))
            .unwrap_or(sizes[0])
    }

    fn probe_size(&self, backbone: &Backbone, budget: &Budget, work: f64) -> u32 {
        self.largest_size(backbone, |size| {
            budget.of_probe(self.job, backbone, size) <= work
        })
    }

    /// Returns the ways to fine-tune that are worth a trial, in order of preference and at their full length.
    fn arms(&self, budget: &Budget) -> Vec<Choice> {
        let (space, job, constraints) = (self.space, self.job, self.space.constraints);
        let has_few_images = job.train + job.validation < MIN_IMAGES_PER_CLASS * job.classes;
        if !constraints.may_fine_tune || constraints.may_probe && has_few_images {
            return Vec::new();
        }
        let arm = |backbone: &Backbone, factor: f64| {
            let affordable = |size| budget.epochs(budget.training, job, backbone, size);
            let enough = constraints.epochs.unwrap_or(ENOUGH_EPOCHS);
            let image_size = self.largest_size(backbone, |size| affordable(size) >= enough);
            // Without a time limit, a size or a model that the user has chosen may cost more than the budget.
            let fewest = if job.time.is_some() { 0 } else { ENOUGH_EPOCHS };
            let epochs = affordable(image_size).clamp(fewest, MAX_EPOCHS);
            let lr = backbone.schedule.base.values().last().unwrap_or_default();
            let tuning = FineTuning {
                epochs: constraints
                    .epochs
                    .unwrap_or(epochs.max(constraints.min_epochs)),
                lr: if factor == 1.0 {
                    lr
                } else {
                    rounded(lr * factor)
                },
                hflip: false,
                vflip: false,
            };
            (epochs >= enough.min(MIN_EPOCHS) || !constraints.may_probe).then(|| Choice {
                model: backbone.model.clone(),
                image_size,
                fine_tuning: Some(tuning),
            })
        };
        // The preferred backbone's second learning rate comes before other backbones. It guards against a first one
        // that is too high for the data.
        let [usual, lower, higher] = LR_FACTORS;
        let (preferred, others) = space.backbones.split_at(1);
        let order = [
            (preferred, usual),
            (preferred, lower),
            (others, usual),
            (preferred, higher),
            (others, lower),
        ];
        let mut arms = Vec::new();
        for (backbones, factor) in order {
            if constraints.tunes_lr || factor == usual {
                arms.extend(backbones.iter().filter_map(|of| arm(of, factor)));
            }
        }
        arms
    }

    /// Adds the flips that do not raise the loss of a linear probe, subject to [`UPRIGHT_FLIP_EPOCHS`].
    fn with_flips(&mut self, mut arms: Vec<Choice>) -> Option<Vec<Choice>> {
        let space = self.space;
        let is_too_small = self.images[0] < FLIP_IMAGES.min(self.job.sample[0]);
        if is_too_small || !space.constraints.tunes_hflip && !space.constraints.tunes_vflip {
            return Some(arms);
        }
        let score = self.score(probe(space.backbone(&arms[0]), arms[0].image_size), true)?;
        let losses = score.flipped_losses.unwrap_or([f64::NAN; 2]);
        let [hflip, vflip] = losses.map(|flipped| !is_below(score.loss, flipped, FLIP_MARGIN));
        for tuning in arms.iter_mut().flat_map(|arm| &mut arm.fine_tuning) {
            let pays = vflip || tuning.epochs >= UPRIGHT_FLIP_EPOCHS;
            tuning.hflip = hflip && pays && space.constraints.tunes_hflip;
            tuning.vflip = vflip && space.constraints.tunes_vflip;
        }
        Some(arms)
    }

    /// Returns the epochs that each of `arms` gets in one of `rounds` rounds of trials.
    fn trial_epochs(&self, arms: &[Choice], rounds: u32, budget: &Budget) -> u32 {
        let step = |arm: &Choice| self.space.backbone(arm).step(arm.image_size);
        let epoch = self.images[0] as f64 * arms.iter().map(step).sum::<f64>();
        (budget.trials / f64::from(rounds) / epoch) as u32
    }

    /// Leaves out the last arms if the budget is too small for their trials.
    fn affordable(&self, mut arms: Vec<Choice>, budget: &Budget) -> Vec<Choice> {
        while arms.len() > 1 && self.trial_epochs(&arms, rounds(&arms), budget) < TRIAL_EPOCHS {
            arms.pop();
        }
        arms
    }

    /// Returns the best of `arms` with the loss of its last trial. Each round gets the same work, and keeps the
    /// better half.
    fn successive_halving(
        &mut self,
        mut arms: Vec<Choice>,
        budget: &Budget,
    ) -> Option<(Choice, f64)> {
        let rounds = rounds(&arms);
        loop {
            let epochs = self.trial_epochs(&arms, rounds, budget);
            let shortened = |arm: &Choice| {
                with_epochs(arm, |full| epochs.min(full / 2).max(TRIAL_EPOCHS).min(full))
            };
            let mut ranked = self.ranked(arms, shortened)?;
            if ranked.len() <= 2 {
                return Some(ranked.swap_remove(0));
            }
            ranked.truncate(ranked.len().div_ceil(2));
            arms = ranked.into_iter().map(|(arm, _)| arm).collect();
        }
    }

    /// Shortens fine-tuning to the time that the trials have left.
    fn shortened(&self, choice: Choice, budget: &Budget) -> Choice {
        let (space, size) = (self.space, choice.image_size);
        let left = budget.epochs(budget.left, self.job, space.backbone(&choice), size);
        with_epochs(&choice, |full| {
            match (space.constraints.epochs, self.job.time) {
                (None, Some(_)) => left.min(MAX_EPOCHS).max(space.constraints.min_epochs),
                _ => full,
            }
        })
    }

    /// Compares linear probes of as many backbones as the budget pays for. If it does not pay for two at their
    /// final sizes, they are compared at the reference size, where the preferred one usually has a result already.
    fn best_probe(&mut self, budget: &Budget) -> Option<Choice> {
        let (space, images) = (self.space, self.images.iter().sum::<usize>() as f64);
        let largest = |backbone| self.probe_size(backbone, budget, budget.probe);
        let first_two = space.backbones.iter().take(2);
        let work_of_two: f64 = first_two.map(|of| images * of.forward(largest(of))).sum();
        let (mut probes, mut work) = (Vec::new(), 0.0);
        for backbone in &space.backbones {
            let size = match work_of_two <= budget.trials {
                true => largest(backbone),
                false => largest(backbone).min(self.size(backbone, REFERENCE_SIZE)),
            };
            if !probes.is_empty() {
                work += images * backbone.forward(size);
            }
            if work <= budget.trials {
                probes.push(probe(backbone, size));
            }
        }
        let backbone = if probes.len() > 1 {
            space.backbone(&self.ranked(probes, Choice::clone)?[0].0)
        } else {
            space.backbone(&probes[0])
        };
        let size = self.probe_size(backbone, budget, budget.left);
        Some(probe(backbone, size))
    }

    /// Sorts `choices` by the loss of their `trial`, once all have one. The first keeps its place unless another is
    /// clearly better.
    fn ranked(
        &mut self,
        choices: Vec<Choice>,
        trial: impl Fn(&Choice) -> Choice,
    ) -> Option<Vec<(Choice, f64)>> {
        // All trials are requested before any is awaited.
        let loss = |choice| Some(self.score(trial(choice), false)?.loss);
        let losses = Vec::from_iter(choices.iter().map(loss));
        let losses: Vec<f64> = losses.into_iter().collect::<Option<_>>()?;
        let mut all = Vec::from_iter(choices.into_iter().zip(losses).enumerate());
        let key = |(place, (_, loss)): &(usize, (Choice, f64))| {
            handicapped(*loss, if *place == 0 { 1.0 } else { PREFERENCE_MARGIN })
        };
        all.sort_by(|one, other| key(one).total_cmp(&key(other)));
        Some(all.into_iter().map(|(_, scored)| scored).collect())
    }
}

/// Returns the number of rounds of successive halving.
fn rounds(arms: &[Choice]) -> u32 {
    arms.len().next_power_of_two().ilog2().max(1)
}

fn probe(backbone: &Backbone, image_size: u32) -> Choice {
    Choice {
        model: backbone.model.clone(),
        image_size,
        fine_tuning: None,
    }
}

/// Returns `choice` with `change` applied to its number of epochs.
fn with_epochs(choice: &Choice, change: impl Fn(u32) -> u32) -> Choice {
    let mut changed = choice.clone();
    if let Some(tuning) = &mut changed.fine_tuning {
        tuning.epochs = change(tuning.epochs);
    }
    changed
}

/// Returns whether `loss` is lower than `other` by `factor`. NaN is higher than any number.
fn is_below(loss: f64, other: f64, factor: f64) -> bool {
    handicapped(loss, factor) < handicapped(other, 1.0)
}

fn handicapped(loss: f64, factor: f64) -> f64 {
    if loss.is_nan() {
        f64::INFINITY
    } else {
        (loss + LOSS_EPSILON) * factor
    }
}

/// Rounds a learning rate to two significant digits.
fn rounded(lr: f64) -> f64 {
    format!("{lr:.1e}").parse().unwrap_or(lr)
}
