//! The decisions of `--recipe auto`. A *head* is a linear classifier on a frozen backbone.
//!
//! 1. A pilot measures the speed and the files, from which `plan` derives the image sizes. If the files are elongated
//!    or differ in their proportions, trials then compare the `framing`s.
//! 2. Cross-validation finds the best of the `heads`. If the backbones' features suit the images, and the budget would pay for fine-tuning only on
//!    smaller images, it is the choice.
//! 3. Otherwise, a probe on all stages at the image size of fine-tuning shows what fine-tuning has to work with. Unless a
//!    linear probe is clearly ahead of that, the best head competes in a study with the first ways to fine-tune in the `portfolio`.
//!
//! docs/development/design-decisions.md describes how the constants were chosen.

use super::evidence::{ABLATION_PASSES, CLEAR_MARGIN, Evidence, Found, NOISE_MARGIN, ordered};
use super::framing::Framing;
use super::heads::Heads;
use super::plan::{self, MIN_TRIAL_IMAGES, Plan};
use super::{
    AspectRatios, Choice, Decision, Effort, Job, Multilayer, Reason, Space, TrialKind, TrialResult,
    augmentations, portfolio,
};

/// The share of the budget for further heads, if fine-tuning may need the rest. On CPUs, it pays for a second backbone
/// with `--effort normal`.
const HEADS_SHARE: f64 = 0.25;
const THOROUGH_HEADS_SHARE: f64 = 0.4;
/// The share of a time limit for the two cross-validated probes of the preferred backbone. They use fewer images if
/// they would exceed it.
const TRIALS_SHARE: f64 = 0.1;

pub(super) fn choose(space: &Space, job: &Job, results: &[TrialResult]) -> Found<Decision> {
    let preferred = &space.backbones[0];
    let pilot = plan::pilot(preferred, space.constraints, job);
    let evidence = Evidence::new(results, pilot, job.sample)?;
    let pilot = evidence.used[0].score;
    let mut search = Search {
        space,
        job,
        plan: Plan::new(preferred, space.constraints, job, &pilot),
        evidence,
    };
    search.fit_sample_into_time();
    if let Some(ratios) = (pilot.aspect_ratios).filter(|_| space.constraints.tunes_resize) {
        search.plan.framing = search.best_framing(ratios)?;
    }
    match search.plan.fine_tuning(preferred, search.plan.budget.total) {
        None => search.only_head(),
        Some(tuning) if space.constraints.may_probe => search.compare(tuning),
        Some(tuning) => {
            let spent = search.evidence.spent(space);
            search.line_up(tuning, Vec::new(), spent, Reason::Settings)
        }
    }
}

/// One pass over the decisions.
struct Search<'a> {
    space: &'a Space,
    job: &'a Job,
    plan: Plan<'a>,
    evidence: Evidence<'a>,
}

impl Search<'_> {
    /// Decides whether to fit a head, to fine-tune, or both. `tuning` has the preferred backbone.
    fn compare(&mut self, tuning: Choice) -> Found<Decision> {
        let (space, constraints) = (self.space, self.space.constraints);
        let share = match constraints.effort {
            Effort::Thorough => THOROUGH_HEADS_SHARE,
            Effort::Quick | Effort::Normal => HEADS_SHARE,
        };
        let mut heads = Heads::of_preferred(space, &self.plan, &mut self.evidence)?;
        heads.extend(
            space,
            &self.plan,
            &mut self.evidence,
            share * self.plan.budget.total,
        )?;
        let best = heads.best(&self.evidence);
        let wants_only_head =
            constraints.multilayer == Multilayer::Always && constraints.candidates == Some(1);
        if wants_only_head
            || self.plan.head_may_suffice(&best.choice, &tuning) && self.has_useful_features()
        {
            return Ok(self.decide(best.choice, Vec::new(), Reason::Trials));
        }

        let all_stages = self.evidence.all_stages(&tuning)?;
        let (evidence, loss) = (&self.evidence, all_stages.loss);
        let spent = evidence.spent(space) + self.rest_of(&best.choice);
        let last_stage_loss = (all_stages.ablation).map_or(f64::NAN, |losses| losses.last_stage);
        // Fine-tuning pays where the last stage misses much that the earlier ones have. Otherwise, it cannot make up
        // for images that are too small.
        let probe_leads = !evidence.is_lower_by(loss, last_stage_loss, CLEAR_MARGIN)
            && evidence.is_lower_by(heads.loss_of_probes(), loss, CLEAR_MARGIN);
        let mut probes = vec![best.choice];
        let runner_up = heads.runner_up(evidence);
        let runner_up = runner_up.filter(|head| evidence.is_lower_by(head.loss, loss, 1.0));
        probes.extend(runner_up.map(|head| head.choice));
        let has_room =
            (constraints.candidates).map_or(self.plan.lineup.has_idle_workers(), |asked| asked > 1);
        if probe_leads && !has_room && !self.job.is_large() {
            let has_use_for_two = constraints.wants_ensemble
                && constraints.candidates.is_none()
                && self.job.time.is_none();
            let rivals = probes.split_off(1);
            return Ok(match has_use_for_two && !rivals.is_empty() {
                true => self.decide(probes.remove(0), rivals, Reason::Provisional),
                false => self.decide(probes.remove(0), Vec::new(), Reason::Trials),
            });
        }
        if constraints.candidates == Some(1) {
            let spent = self.evidence.spent(space);
            return self.line_up(tuning, Vec::new(), spent, Reason::Settings);
        }
        self.line_up(tuning, probes, spent, Reason::Trials)
    }

    /// Returns whether any probe has clearly beaten a model that ignores the images. A multilayer head does not count: it
    /// learns something even where the backbone's final features are useless, and fine-tuning then learns more.
    fn has_useful_features(&self) -> bool {
        self.evidence
            .used
            .iter()
            .any(|TrialResult { trial, score }| {
                let losses = score.ablation.filter(|_| trial.choice.is_multilayer);
                let loss = losses.map_or(score.loss, |losses| losses.last_stage);
                matches!(trial.kind, TrialKind::CrossValidated | TrialKind::AllStages)
                    && self
                        .evidence
                        .is_lower_by(loss, score.baseline_loss, CLEAR_MARGIN)
            })
    }

    /// Returns the framing whose head has the lowest loss, if that beats the square's by more than noise.
    fn best_framing(&mut self, ratios: AspectRatios) -> Found<Framing> {
        let (space, preferred) = (self.space, &self.space.backbones[0]);
        let rivals = Framing::rivals(ratios, space.constraints.image_size.is_none());
        // A small rectangle cannot be long, whereas proportions show at any size.
        let needs_full_size = match rivals.first() {
            None => return Ok(Framing::Square),
            Some(first) => matches!(first, Framing::Rectangle(_)),
        };
        let mut losses = Vec::new();
        for framing in [Framing::Square].into_iter().chain(rivals) {
            self.plan.framing = framing;
            let (plan, evidence) = (&self.plan, &mut self.evidence);
            let loss = if needs_full_size {
                Heads::of_preferred(space, plan, evidence)?
                    .best(evidence)
                    .loss
            } else {
                let probe = plan.probe(preferred, plan.smallest_size(preferred));
                evidence.score(&probe, TrialKind::CrossValidated)?.loss
            };
            losses.push((framing, loss));
        }
        let clearly_better = (losses.iter())
            .filter(|(_, loss)| self.evidence.is_lower_by(*loss, losses[0].1, NOISE_MARGIN));
        let best =
            clearly_better.min_by(|(_, one), (_, other)| ordered(*one).total_cmp(&ordered(*other)));
        Ok(best.map_or(Framing::Square, |(framing, _)| *framing))
    }

    /// Returns the work of `probe` on the images whose features its trial has not left in the cache.
    fn rest_of(&self, probe: &Choice) -> f64 {
        let cached = match self.plan.caches_features(probe.image_size.side()) {
            true => self.evidence.sample_size(),
            false => 0,
        };
        self.job.images().saturating_sub(cached) as f64 * self.space.forward(probe)
    }

    /// Decides on the `probes` and on the first ways to fine-tune, of which `usual` has yet to get its epochs and
    /// augmentations. They get what the work that is `spent` has left of the budget. `reason` holds if there is only one.
    fn line_up(
        &mut self,
        mut usual: Choice,
        mut probes: Vec<Choice>,
        spent: f64,
        reason: Reason,
    ) -> Found<Decision> {
        let augmentations =
            augmentations::harmless(self.space, &self.plan, &mut self.evidence, &usual)?;
        if self.plan.prunes() && self.has_useful_features() {
            self.plan.lineup = self.plan.lineup.paying_for_one();
        }
        let (space, plan, job) = (self.space, &self.plan, self.job);
        let probe_work =
            |probe: &Choice| plan.probe_work(space.backbone(probe), probe.image_size.side());
        let left = (plan.budget.left).map(|left| left - probes.first().map_or(0.0, probe_work));
        let work = left.unwrap_or(plan.budget.total - spent);
        usual = plan
            .fine_tuning(space.backbone(&usual), work)
            .unwrap_or(usual);
        if let Some(tuning) = &mut usual.fine_tuning {
            tuning.augmentations = augmentations;
        }
        let mut candidates = portfolio::fine_tunings(space, space.constraints, plan, usual, work);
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

    fn decide(&self, choice: Choice, rivals: Vec<Choice>, reason: Reason) -> Decision {
        Decision {
            choice,
            rivals,
            workers_per_candidate: self.job.workers,
            seconds_per_candidate: None,
            reason,
            trials: self.evidence.used.clone(),
        }
    }

    /// Within a time limit, leaves the trials no more images than they have time for.
    fn fit_sample_into_time(&mut self) {
        if self.job.time.is_none() {
            return;
        }
        let (plan, preferred) = (&self.plan, &self.space.backbones[0]);
        let tuning = plan.fine_tuning(preferred, plan.budget.total);
        let per_image = preferred.forward(plan.probe_size(preferred))
            + ABLATION_PASSES * tuning.map_or(0.0, |tuning| self.space.forward(&tuning));
        let affordable = (TRIALS_SHARE * plan.budget.total / per_image) as usize;
        let share = affordable.max(MIN_TRIAL_IMAGES) as f64 / self.evidence.sample_size() as f64;
        let shrink = |images| (images as f64 * share.min(1.0)).ceil() as usize;
        self.evidence.images = self.evidence.images.map(shrink);
    }

    /// Decides for a run that does not fine-tune, and so can spend its budget on comparing heads.
    fn only_head(&mut self) -> Found<Decision> {
        let (space, plan, budget) = (self.space, &self.plan, self.plan.budget);
        let preferred = &space.backbones[0];
        let size = plan.probe_size_within(preferred, budget.left.map(|_| budget.total));
        let mut heads = Heads::of_preferred(space, plan, &mut self.evidence)?;
        let mut work = budget.total - preferred.pass(self.job, size) - self.evidence.spent(space);
        if space.constraints.chooses_only_model && self.job.time.is_some() {
            // The run's own recipe needs the rest of the time.
            work = work.min(HEADS_SHARE * budget.total);
        }
        heads.extend(space, plan, &mut self.evidence, work)?;
        let fits = |head: &Choice| {
            let pass = space.backbone(head).pass(self.job, head.image_size.side());
            budget.left.is_none_or(|left| pass <= left)
        };
        if space.constraints.image_size.is_some() {
            heads.retain(fits);
        }
        let mut best = heads.best(&self.evidence).choice;
        let (backbone, size) = (space.backbone(&best), best.image_size.side());
        let largest = plan.probe_size_within(backbone, budget.left);
        if !fits(&best) || largest > size && !best.is_multilayer {
            best.image_size = plan.probe(backbone, largest).image_size;
        }
        let reason = match space.constraints.may_fine_tune {
            true => Reason::Time,
            false => Reason::Settings,
        };
        Ok(self.decide(best, Vec::new(), reason))
    }
}
