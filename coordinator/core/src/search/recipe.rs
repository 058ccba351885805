//! The strategy of `--recipe auto`. It never lets a short trial decide between a linear probe and fine-tuning.
//!
//! 1. A pilot measures the speed and the files, from which `plan` derives the image sizes. If the files are elongated
//!    or differ in their proportions, linear probes then compare the `framing`s.
//! 2. The preferred backbone is cross-validated twice: as the linear probe that the run could train, and as a probe on
//!    all stages at the image size of fine-tuning. The second shows what fine-tuning has to work with.
//! 3. As far as the budget pays for it, cross-validation finds the best probe among other backbones and larger images.
//! 4. That probe and the first ways to fine-tune in the `portfolio` become the candidates of a study. A side that was
//!    clearly behind in step 2 is left out, unless it costs next to nothing. A large data set is fine-tuned in any case.
//!
//! By default, the search also *prunes*: it probes only two backbones, leaves out a probe that is behind in step 2, and
//! trains a second way to fine-tune only if the pretrained features are of little use.
//!
//! With `--head multilayer`, one trial of that head replaces steps 2 and 3, and step 4 follows only if it is weak.
//!
//! docs/development/design-decisions.md describes how the constants were chosen.

use super::decision::ordered;
use super::framing::Framing;
use super::plan::{self, MIN_TRIAL_IMAGES, Plan};
use super::{
    AspectRatios, Augmentations, Choice, Constraints, Decision, Effort, Job, Reason, Space, Step,
    Trial, TrialKind, TrialResult, TrialScore, multilayer, portfolio,
};

/// The share of the baseline's loss that is added to two losses before their ratio is taken, so that losses near zero
/// compare as equal.
const LOSS_EPSILON: f64 = 0.02;
/// The factor by which a loss must be lower than another to be clearly ahead of it.
const CLEAR_MARGIN: f64 = 1.5;
/// The factor by which a loss must be lower than another for the difference not to count as noise.
const NOISE_MARGIN: f64 = 1.1;
/// The factor by which affine transforms may raise the loss of a probe. Unlike a flip, they blur an image and repeat its
/// border, which costs every probe something. Images that are aligned with their axes, such as plots, lose far more.
const AFFINE_TOLERANCE: f64 = 2.0;
/// The share of the gap between two classes from which a flip turns one into the other. A flip that only leaves a
/// class unrecognisable reverses up to half.
const FLIP_REVERSAL: f64 = 0.6;
/// The same for the largest rotation. The ranges of two classes overlap long before it swaps them.
const ROTATION_REVERSAL: f64 = 0.4;

/// The share of the budget for comparing linear probes, as long as fine-tuning needs the rest.
const PROBES_SHARE: f64 = 0.1;
/// That share if the linear probe has a lower cross-validated loss than the probe on all stages. On CPUs, it lets
/// `--effort normal` try a second backbone even on a small data set.
const LEADING_PROBES_SHARE: f64 = 0.25;
const THOROUGH_PROBES_SHARE: f64 = 0.4;
/// The share of a time limit for the two cross-validated probes of the preferred backbone. They use fewer images if
/// they would exceed it.
const TRIALS_SHARE: f64 = 0.1;
/// The forward passes per image of the augmentation ablation: unchanged, flipped horizontally, flipped vertically, and
/// with an affine transform.
const ABLATION_PASSES: f64 = 4.0;
/// The forward passes per image of the test of symmetries: unchanged, with each flip and with both, and rotated each way.
const SYMMETRY_PASSES: f64 = 6.0;
/// The share of a time limit for that test.
const SYMMETRIES_SHARE: f64 = 0.05;

pub(super) fn next(
    space: &Space,
    constraints: Constraints,
    job: &Job,
    results: &[TrialResult],
) -> Step {
    let preferred = &space.backbones[0];
    let pilot = plan::pilot(preferred, constraints, job);
    let Some(measured) = results.iter().find(|result| result.trial == pilot) else {
        return Step::Run(pilot);
    };
    let mut search = Search {
        space,
        constraints,
        job,
        results,
        plan: Plan::new(preferred, constraints, job, &measured.score),
        images: job.sample,
        epsilon: LOSS_EPSILON * measured.score.baseline_loss,
        used: vec![measured.clone()],
    };
    search
        .choose(&measured.score)
        .map_or_else(Step::Run, Step::Choose)
}

/// A value that follows from the results of trials, or else the trial whose result is missing.
type Found<T> = Result<T, Trial>;

/// One pass over the decisions.
struct Search<'a> {
    space: &'a Space,
    constraints: Constraints,
    job: &'a Job,
    results: &'a [TrialResult],
    plan: Plan<'a>,
    /// The numbers of the sample's training and validation images that the trials use.
    images: [usize; 2],
    epsilon: f64,
    /// The results that this pass has read.
    used: Vec<TrialResult>,
}

impl Search<'_> {
    fn choose(&mut self, pilot: &TrialScore) -> Found<Decision> {
        let preferred = &self.space.backbones[0];
        let total = self.plan.budget.total;
        let usual = |plan: &Plan<'_>| {
            (
                plan.probe(preferred, plan.probe_size(preferred)),
                plan.fine_tuning(preferred, total),
            )
        };
        let (probe, tuning) = usual(&self.plan);
        self.fit_sample_into_time(&probe, tuning.as_ref());
        if let Some(ratios) = pilot
            .aspect_ratios
            .filter(|_| self.constraints.tunes_resize)
        {
            self.plan.framing = self.best_framing(ratios)?;
        }
        let (probe, tuning) = usual(&self.plan);
        if self.constraints.tries_multilayer {
            let head = multilayer::head(self.space, &self.plan, pilot.file_side);
            return self.compare_heads(head, tuning);
        }
        let Some(tuning) = tuning else {
            let probe = self.only_probe(probe)?;
            return Ok(self.decide(probe, Vec::new(), self.why_no_fine_tuning()));
        };
        if !self.constraints.may_probe {
            return self.line_up(tuning, None, self.spent(), Reason::Settings);
        }
        self.compare(probe, tuning)
    }

    /// Returns the reason for which the plan has no way to fine-tune.
    fn why_no_fine_tuning(&self) -> Reason {
        match self.constraints.may_fine_tune {
            true => Reason::Time,
            false => Reason::Settings,
        }
    }

    /// Decides between the `multilayer` head and the probe on the last layer of its backbone. `tuning` becomes their rival
    /// if their features are of little use, or if the job has room for it.
    fn compare_heads(&mut self, multilayer: Choice, tuning: Option<Choice>) -> Found<Decision> {
        let score = self.score(&multilayer, TrialKind::CrossValidated)?;
        let last_layer_loss = score.ablation.map_or(f64::NAN, |losses| losses.last_stage);
        let head = Choice {
            is_multilayer: !self.is_lower_by(last_layer_loss, score.loss, 1.0),
            ..multilayer
        };
        let best_loss = score.loss.min(last_layer_loss);
        let is_useful = self.is_lower_by(best_loss, score.baseline_loss, CLEAR_MARGIN);
        let suffices = multilayer::may_suffice(self.constraints, &self.plan)
            && (is_useful || self.constraints.candidates == Some(1));
        match tuning {
            None => Ok(self.decide(head, Vec::new(), self.why_no_fine_tuning())),
            Some(_) if suffices => Ok(self.decide(head, Vec::new(), Reason::Trials)),
            Some(tuning) => {
                let spent = self.spent() + self.rest_of(&head);
                self.line_up(tuning, Some(head), spent, Reason::Trials)
            }
        }
    }

    /// Decides whether to train linear probes, to fine-tune, or both. `probe` and `tuning` have the preferred backbone.
    fn compare(&mut self, probe: Choice, tuning: Choice) -> Found<Decision> {
        let probe_loss = self.score(&probe, TrialKind::CrossValidated)?.loss;
        let all_stages = self.all_stages(&tuning)?;
        let last_stage_loss = all_stages
            .ablation
            .map_or(f64::NAN, |ablation| ablation.last_stage);
        // Fine-tuning pays where the last stage misses much that the earlier ones have. Otherwise, it cannot make up
        // for images that are too small.
        let stages_help = self.is_lower_by(all_stages.loss, last_stage_loss, CLEAR_MARGIN);
        let probe_leads =
            !stages_help && self.is_lower_by(probe_loss, all_stages.loss, CLEAR_MARGIN);
        if probe_leads && !self.job.is_large() {
            let spent = self.spent();
            let probe = self.only_probe(probe)?;
            let has_room = self.plan.lineup.has_idle_workers();
            return match self
                .constraints
                .candidates
                .map_or(has_room, |asked| asked > 1)
            {
                true => self.line_up(tuning, Some(probe), spent, Reason::Trials),
                false => self.line_up_probes(probe),
            };
        }
        // The probe of a small data set has all its features already, and guards against a run that diverges.
        let has_features = self.sample_size() >= self.job.train + self.job.validation;
        let is_behind =
            !has_features && self.is_lower_by(all_stages.loss, probe_loss, CLEAR_MARGIN);
        if is_behind || self.constraints.candidates == Some(1) {
            let reason = if probe_leads {
                Reason::Settings
            } else {
                Reason::Trials
            };
            return self.line_up(tuning, None, self.spent(), reason);
        }
        let share = if self.constraints.effort == Effort::Thorough {
            THOROUGH_PROBES_SHARE
        } else if self.is_lower_by(probe_loss, all_stages.loss, 1.0) {
            LEADING_PROBES_SHARE
        } else {
            PROBES_SHARE
        };
        let probe = self.best_probe(probe, share * self.plan.budget.total)?;
        let spent = self.spent() + self.rest_of(&probe);
        let best_loss = self.score(&probe, TrialKind::CrossValidated)?.loss;
        // The trials underrate fine-tuning, so a probe that is behind in them is unlikely to win. It stays as a
        // fallback if the user has set the learning rate or the epochs.
        let has_usual_schedule = self.constraints.tunes_lr && self.constraints.epochs.is_none();
        let is_pruned = self.plan.prunes()
            && has_usual_schedule
            && self.is_lower_by(all_stages.loss, best_loss, NOISE_MARGIN);
        self.line_up(tuning, (!is_pruned).then_some(probe), spent, Reason::Trials)
    }

    /// Decides on the `best` probe. A runner-up that is level with it, and that its trial has mostly paid for, becomes a
    /// candidate too, because the two make a good ensemble.
    fn line_up_probes(&mut self, best: Choice) -> Found<Decision> {
        let may_add = self.constraints.candidates.is_none() && self.job.time.is_none();
        let is_cheap =
            self.sample_has_most_images() && self.plan.caches_features(best.image_size.side());
        if let Some(second) = self.runner_up(&best).filter(|_| may_add && is_cheap) {
            let best_loss = self.score(&best, TrialKind::CrossValidated)?.loss;
            let second_loss = self.score(&second, TrialKind::CrossValidated)?.loss;
            if !self.is_lower_by(best_loss, second_loss, NOISE_MARGIN) {
                return Ok(self.decide(best, vec![second], Reason::Provisional));
            }
        }
        Ok(self.decide(best, Vec::new(), Reason::Trials))
    }

    /// Returns whether any probe has clearly beaten a model that ignores the images.
    fn has_useful_features(&self) -> bool {
        self.used.iter().any(|TrialResult { trial, score }| {
            matches!(trial.kind, TrialKind::CrossValidated | TrialKind::AllStages)
                && self.is_lower_by(score.loss, score.baseline_loss, CLEAR_MARGIN)
        })
    }

    /// Returns the framing whose linear probe has the lowest loss, if that beats the square's by more than noise.
    fn best_framing(&mut self, ratios: AspectRatios) -> Found<Framing> {
        let (preferred, rivals) = (
            &self.space.backbones[0],
            Framing::rivals(ratios, self.constraints.image_size.is_none()),
        );
        // A small rectangle cannot be long, whereas proportions show at any size.
        let size = match rivals.first() {
            None => return Ok(Framing::Square),
            Some(Framing::Rectangle(_)) => self.plan.probe_size(preferred),
            Some(_) => self.plan.smallest_size(preferred),
        };
        let mut losses = Vec::new();
        for framing in [Framing::Square].into_iter().chain(rivals) {
            self.plan.framing = framing;
            losses.push((
                framing,
                self.score(&self.plan.probe(preferred, size), TrialKind::CrossValidated)?
                    .loss,
            ));
        }
        let clearly_better = losses
            .iter()
            .filter(|(_, loss)| self.is_lower_by(*loss, losses[0].1, NOISE_MARGIN));
        let best = clearly_better.min_by(|(_, one), (_, other)| one.total_cmp(other));
        Ok(best.map_or(Framing::Square, |(framing, _)| *framing))
    }

    /// Returns the work of `probe` on the images whose features its trial has not left in the cache.
    fn rest_of(&self, probe: &Choice) -> f64 {
        let (backbone, size) = (self.space.backbone(probe), probe.image_size.side());
        let cached = if self.plan.caches_features(size) {
            self.sample_size()
        } else {
            0
        };
        (self.job.train + self.job.validation).saturating_sub(cached) as f64
            * backbone.forward(size)
    }

    /// Decides on the `probe` and on the first ways to fine-tune, of which `usual` has yet to get its epochs and
    /// augmentations. They get what the work that is `spent` has left of the budget. `reason` holds if there is only one.
    fn line_up(
        &mut self,
        mut usual: Choice,
        probe: Option<Choice>,
        spent: f64,
        reason: Reason,
    ) -> Found<Decision> {
        let augmentations = self.augmentations(&usual)?;
        if self.plan.prunes() && self.has_useful_features() {
            self.plan.lineup = self.plan.lineup.paying_for_one();
        }
        let (space, plan, job) = (self.space, &self.plan, self.job);
        let probe_work =
            |probe: &Choice| plan.probe_work(space.backbone(probe), probe.image_size.side());
        let left = plan
            .budget
            .left
            .map(|left| left - probe.as_ref().map_or(0.0, probe_work));
        let work = left.unwrap_or(plan.budget.total - spent);
        usual = plan
            .fine_tuning(space.backbone(&usual), work)
            .unwrap_or(usual);
        if let Some(tuning) = &mut usual.fine_tuning {
            tuning.augmentations = augmentations;
        }
        let mut candidates = portfolio::fine_tunings(space, self.constraints, plan, usual, work);
        let runner_up = probe.as_ref().and_then(|best| self.runner_up(best));
        let mut probes = Vec::from_iter(probe.into_iter().chain(runner_up));
        plan.shorten(space, &mut candidates, &mut probes);
        let fine_tunings = candidates.len();
        let is_alone = fine_tunings + probes.len() == 1;
        let workers = if is_alone {
            job.workers
        } else {
            plan.lineup.group(fine_tunings)
        };
        plan.fit_batches(space, &mut candidates, workers);
        // The longest start first, so that all workers end at about the same time. The first one leads in any case,
        // because the run directory shows the first candidate while it trains.
        let work = |choice: &Choice| space.backbone(choice).work(job, choice);
        candidates[1..].sort_by(|one, other| work(other).total_cmp(&work(one)));
        candidates.extend(probes);
        let first = candidates.remove(0);
        if candidates.is_empty() {
            return Ok(self.decide(first, candidates, reason));
        }
        let rounds = plan.lineup.rounds(fine_tunings) as f64;
        Ok(Decision {
            workers_per_candidate: plan.lineup.group(fine_tunings),
            seconds_per_candidate: left.map(|left| (left / plan.budget.speed / rounds) as u64),
            ..self.decide(first, candidates, Reason::Provisional)
        })
    }

    /// Returns the best probe of another backbone than that of `best`, if it too has beaten the probe on all stages.
    /// It is meant for ensembles, because linear probes of different backbones make different mistakes.
    fn runner_up(&self, best: &Choice) -> Option<Choice> {
        let of_kind = |kind| self.used.iter().filter(move |used| used.trial.kind == kind);
        let all_stages = of_kind(TrialKind::AllStages).next()?;
        of_kind(TrialKind::CrossValidated)
            .filter(|other| other.trial.choice.model != best.model)
            .filter(|other| self.is_lower_by(other.score.loss, all_stages.score.loss, 1.0))
            .min_by(|one, other| one.score.loss.total_cmp(&other.score.loss))
            .map(|other| other.trial.choice.clone())
    }

    fn decide(&self, choice: Choice, rivals: Vec<Choice>, reason: Reason) -> Decision {
        Decision {
            choice,
            rivals,
            workers_per_candidate: self.job.workers,
            seconds_per_candidate: None,
            reason,
            trials: self.used.clone(),
        }
    }

    /// Within a time limit, leaves the trials no more images than they have time for.
    fn fit_sample_into_time(&mut self, probe: &Choice, tuning: Option<&Choice>) {
        if self.job.time.is_some() {
            let forward = |choice: &Choice| {
                self.space
                    .backbone(choice)
                    .forward(choice.image_size.side())
            };
            let per_image = forward(probe) + ABLATION_PASSES * tuning.map_or(0.0, forward);
            let affordable = (TRIALS_SHARE * self.plan.budget.total / per_image) as usize;
            let share =
                (affordable.max(MIN_TRIAL_IMAGES) as f64 / self.sample_size() as f64).min(1.0);
            self.images = self
                .images
                .map(|images| (images as f64 * share).ceil() as usize);
        }
    }

    fn sample_size(&self) -> usize {
        self.images.iter().sum()
    }

    fn sample_has_most_images(&self) -> bool {
        2 * self.sample_size() >= self.job.train + self.job.validation
    }

    fn score(&mut self, choice: &Choice, kind: TrialKind) -> Found<TrialScore> {
        self.result(Trial {
            choice: choice.clone(),
            kind,
            images: self.images,
        })
    }

    fn result(&mut self, trial: Trial) -> Found<TrialScore> {
        let Some(result) = self.results.iter().find(|result| result.trial == trial) else {
            return Err(trial);
        };
        if !self.used.iter().any(|used| used.trial == trial) {
            self.used.push(result.clone());
        }
        Ok(result.score)
    }

    /// Scores the probe on all stages that has the backbone and the image size of `tuning`.
    fn all_stages(&mut self, tuning: &Choice) -> Found<TrialScore> {
        let probe = Choice {
            fine_tuning: None,
            ..tuning.clone()
        };
        self.score(&probe, TrialKind::AllStages)
    }

    /// Returns whether `loss` is lower than `other` by `factor`. NaN is higher than any number.
    fn is_lower_by(&self, loss: f64, other: f64, factor: f64) -> bool {
        (ordered(loss) + self.epsilon) * factor < ordered(other) + self.epsilon
    }

    /// Returns the work of the trials so far.
    fn spent(&self) -> f64 {
        let work = |TrialResult { trial, .. }: &TrialResult| {
            let forward = self
                .space
                .backbone(&trial.choice)
                .forward(trial.choice.image_size.side());
            let passes = if trial.kind == TrialKind::AllStages {
                ABLATION_PASSES
            } else {
                1.0
            };
            passes * trial.images.iter().sum::<usize>() as f64 * forward
        };
        self.used.iter().map(work).sum()
    }

    /// Returns the linear probe for a run that does not fine-tune, and so can spend its budget on comparing probes.
    fn only_probe(&mut self, first: Choice) -> Found<Choice> {
        let (space, budget) = (self.space, self.plan.budget);
        let preferred = space.backbone(&first);
        let training = preferred.pass(
            self.job,
            self.plan
                .probe_size_within(preferred, budget.left.map(|_| budget.total)),
        );
        let best = self.best_probe(first, budget.total - training - self.spent())?;
        let backbone = space.backbone(&best);
        let fits = budget
            .left
            .is_none_or(|left| backbone.pass(self.job, best.image_size.side()) <= left);
        let largest = self.plan.probe_size_within(backbone, budget.left);
        Ok(if fits && largest <= best.image_size.side() {
            best
        } else {
            self.plan.probe(backbone, largest)
        })
    }

    /// Compares the probe `first` with those of the other backbones, and then the best with itself on larger images,
    /// for as long as the trials stay within `work`.
    fn best_probe(&mut self, first: Choice, work: f64) -> Found<Choice> {
        let (space, limit) = (self.space, self.spent() + work);
        let others = space.backbones[1..]
            .iter()
            .filter(|backbone| backbone.is_probed)
            .take(if self.plan.prunes() { 1 } else { usize::MAX });
        let others =
            others.map(|backbone| self.plan.probe(backbone, self.plan.probe_size(backbone)));
        let best = self.best_among(first, others.collect(), limit)?;
        let backbone = space.backbone(&best);
        let larger = self.plan.larger_sizes(backbone, best.image_size.side());
        let larger = larger
            .into_iter()
            .map(|size| self.plan.probe(backbone, size));
        self.best_among(best, larger.collect(), limit)
    }

    /// Returns the probe with the lowest cross-validated loss among `best` and the `challengers`. It stops at the first
    /// challenger that would raise the work above `limit`, with its trial and with what it costs more on all other images.
    fn best_among(
        &mut self,
        mut best: Choice,
        challengers: Vec<Choice>,
        limit: f64,
    ) -> Found<Choice> {
        let space = self.space;
        let forward = |probe: &Choice| space.backbone(probe).forward(probe.image_size.side());
        let sampled = self.sample_size() as f64;
        let others = (self.job.train + self.job.validation) as f64 - sampled;
        for challenger in challengers {
            let extra = (forward(&challenger) - forward(&best)).max(0.0);
            if self.spent() + sampled * forward(&challenger) + others * extra > limit {
                break;
            }
            let best_loss = self.score(&best, TrialKind::CrossValidated)?.loss;
            let challenger_loss = self.score(&challenger, TrialKind::CrossValidated)?.loss;
            if self.is_lower_by(challenger_loss, best_loss, 1.0) {
                best = challenger;
            }
        }
        Ok(best)
    }

    /// Returns the augmentations that the user has not set and that pass the ablation of a probe on all stages.
    /// That judges the mean loss, so they must also leave each class, label and target as it is.
    fn augmentations(&mut self, tuning: &Choice) -> Found<Augmentations> {
        let open = self.constraints.tunes;
        if open == Augmentations::default() {
            return Ok(open);
        }
        let score = self.all_stages(tuning)?;
        // A probe that is no better than the baseline cannot tell whether an augmentation changes the targets.
        let can_tell = self.is_lower_by(score.loss, score.baseline_loss, NOISE_MARGIN);
        let Some(ablation) = score.ablation.filter(|_| can_tell) else {
            return Ok(Augmentations::default());
        };
        let is_harmless = |loss, factor| !self.is_lower_by(score.loss, loss, factor);
        let usable = Augmentations {
            hflip: open.hflip && is_harmless(ablation.hflip, NOISE_MARGIN),
            vflip: open.vflip && is_harmless(ablation.vflip, NOISE_MARGIN),
            affine: open.affine && is_harmless(ablation.affine, AFFINE_TOLERANCE),
        };
        if usable == Augmentations::default() {
            return Ok(usable);
        }
        let Some(reversals) = self.symmetries(tuning)?.reversals else {
            return Ok(Augmentations::default());
        };
        let hflip = usable.hflip && reversals.hflip < FLIP_REVERSAL;
        // The user's own setting may flip horizontally too.
        let turns_over = (hflip || !open.hflip) && reversals.both_flips >= FLIP_REVERSAL;
        Ok(Augmentations {
            hflip,
            vflip: usable.vflip && reversals.vflip < FLIP_REVERSAL && !turns_over,
            affine: usable.affine && reversals.rotation < ROTATION_REVERSAL,
        })
    }

    /// Tests the flips and the rotations with the backbone and the image size of `tuning`.
    fn symmetries(&mut self, tuning: &Choice) -> Found<TrialScore> {
        let forward = self
            .space
            .backbone(tuning)
            .forward(tuning.image_size.side());
        let affordable = SYMMETRIES_SHARE * self.plan.budget.total / (SYMMETRY_PASSES * forward);
        let most = match self.job.time {
            Some(_) => MIN_TRIAL_IMAGES.max(affordable as usize),
            None => usize::MAX,
        };
        self.result(Trial {
            choice: Choice {
                fine_tuning: None,
                ..tuning.clone()
            },
            kind: TrialKind::Symmetries,
            images: [self.job.balanced_sample.min(most), 0],
        })
    }
}
