//! Compares and combines candidates by the outputs that they have stored for the validation set. No model runs for it.

use coordinator_core::budget::ValidatedEpoch;
use rundir::StoredRun;
use rundir::study::{EnsembleAdvice, StudyRecord};
use scoring::ensemble::{CONTENDERS_PER_MEMBER, DEFAULT_SIZE, select_if_clearly_better};
use scoring::{ImageGroups, Objective, OutputStats, Ranking, Truth, ValidationOutputs, paired};

use super::lineup::Lineup;

/// The fewest validation images for a paired test, which assumes that the mean difference is about normally distributed.
const MIN_IMAGES: usize = 32;
/// The most by which float32 rounding changes a mean loss.
const ROUNDING: f64 = 1e-5;

/// The outputs of a candidate's best epoch.
pub(crate) struct BestOutputs {
    objective: Objective,
    validation: ValidationOutputs,
    stats: Vec<OutputStats>,
    temperature: f64,
    groups: ImageGroups,
}

impl BestOutputs {
    /// Returns `None` if the run has not stored them, as in an older version, or if they suit no paired test.
    pub(crate) fn read(run: &StoredRun, objective: Objective) -> Option<Self> {
        let best = run.record.best()?;
        let breakdown = run.breakdown(best.epoch).ok()??;
        let validation = breakdown.outputs?;
        let outputs = Self {
            objective,
            stats: breakdown.validation.output_stats(),
            groups: run
                .groups_of(&validation)
                .unwrap_or_else(|| ImageGroups::independent(validation.samples.len())),
            validation,
            temperature: best.calibration.map_or(1.0, |fitted| fitted.temperature),
        };
        // The loss that ranks a candidate leaves out the images on which an earlier run has trained its backbone.
        // Without such images, the two losses differ only because a large data set takes samples for them.
        let ranked = ValidatedEpoch::from(best).scaled_loss;
        let loss = outputs.truth().loss(&outputs.validation.outputs);
        let is_ranked = outputs.validation.are_unseen || is_same_loss(loss, ranked);
        (is_ranked && outputs.validation.samples.len() >= MIN_IMAGES).then_some(outputs)
    }

    pub(crate) fn block_losses(&self) -> Vec<f64> {
        self.losses_of(&ImageGroups::independent(self.validation.samples.len()))
    }

    /// Returns nothing if no two images share a group.
    pub(crate) fn group_losses(&self) -> Vec<f64> {
        if self.groups.are_independent() {
            return Vec::new();
        }
        self.losses_of(&self.groups)
    }

    fn losses_of(&self, groups: &ImageGroups) -> Vec<f64> {
        paired::block_losses(&self.truth().image_losses(&self.validation.outputs), groups)
    }

    fn truth(&self) -> Truth<'_> {
        Truth {
            objective: self.objective,
            labels: &self.validation.labels,
            targets: &self.validation.targets,
            stats: &self.stats,
        }
    }

    fn calibrated(&self) -> Vec<f32> {
        let outputs = self.validation.outputs.iter();
        outputs
            .map(|output| output / self.temperature as f32)
            .collect()
    }
}

/// Returns the balanced loss of the `run`'s best epoch, if it has stored its outputs.
pub(crate) fn balanced_loss(run: &StoredRun, objective: Objective) -> Option<f64> {
    let breakdown = run.breakdown(run.record.best_epoch()?).ok()??;
    let validation = breakdown.outputs?;
    let truth = Truth {
        objective,
        labels: &validation.labels,
        targets: &validation.targets,
        stats: &breakdown.validation.output_stats(),
    };
    truth.balanced_loss(&validation.outputs)
}

/// Returns the ensemble that `coordinator ensemble` would build, if it is clearly better than the study's leader.
pub(crate) fn advise_ensemble(lineup: &Lineup, study: &StudyRecord) -> Option<EnsembleAdvice> {
    let is_by_loss = !study.ranks_by_balanced_loss() && study.ranked_by().is_none();
    // The gain under a threshold is known only once the ensemble has its own.
    if study.folds > 1 || !is_by_loss || lineup.config.min_recall.is_some() {
        return None;
    }
    let mut standings = study.standings();
    standings.truncate(CONTENDERS_PER_MEMBER * DEFAULT_SIZE);
    let mut contenders = standings.iter().map(|standing| {
        let run = StoredRun::read(&lineup.directory(standing.candidate)).ok()?;
        // The working copy of a candidate in a bucket is outdated if another machine has finished it.
        let figures = study.candidates[standing.candidate].figures()?;
        let is_current = figures.are_those_of(&run.record.best()?.into());
        // An ensemble needs a probe's head from before its refit, whose checkpoint later epochs replace.
        let is_refitted = lineup.candidates[standing.candidate]
            .config
            .training
            .refits()
            && run.record.best()?.epoch == 1;
        let has_validated_head = !is_refitted || run.record.epochs.len() == 1;
        let best = BestOutputs::read(&run, lineup.config.layout.objective())
            .filter(|_| is_current && has_validated_head)?;
        Some((standing.candidate, best))
    });
    let (leader, best) = contenders.next()??;
    let mut indices = vec![leader];
    let mut outputs = vec![best.calibrated()];
    for (index, other) in contenders.flatten() {
        if other.validation.samples == best.validation.samples {
            indices.push(index);
            outputs.push(other.calibrated());
        }
    }
    let truth = best.truth();
    let ranking = Ranking::by_loss(truth);
    let (members, mean) = select_if_clearly_better(&outputs, ranking, &best.groups)?;
    let members = members.iter().map(|member| indices[*member]);
    let work = |index: usize| lineup.candidates[index].config.forward_work();
    let (mut loss, mut metric) = (truth.loss(&mean), ranking.figure(&mean).1);
    // The advice stands beside the leader's figures. If those are of other images, it adds its gain to them.
    let figures = study.candidates[leader].figures()?;
    let own = &best.validation.outputs;
    let own_loss = truth.loss(own);
    if !is_same_loss(own_loss, figures.loss) {
        loss = (loss + figures.loss - own_loss).max(0.0);
        metric += figures.metric - ranking.figure(own).1;
        if best.objective != Objective::Regression {
            metric = metric.min(1.0);
        }
    }
    Some(EnsembleAdvice {
        latency_factor: members.clone().map(work).sum::<f64>() / work(leader),
        members: members.map(|index| index + 1).collect(),
        loss,
        metric,
    })
}

fn is_same_loss(loss: f64, ranked: f64) -> bool {
    (loss - ranked).abs() <= ROUNDING * (1.0 + ranked)
}
