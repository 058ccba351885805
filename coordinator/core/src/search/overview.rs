//! What `--recipe auto` expects to train and how long that takes, as far as its first trial tells.

use super::budget::OVERHEAD;
use super::plan::Plan;
use super::portfolio;
use super::{Choice, Job, Space, Strategy, TrialKind, TrialResult};

/// What a run is going to compare, for the user.
#[derive(Debug, Clone, PartialEq)]
pub struct Overview {
    /// The linear probe and the ways to fine-tune that the search expects to train, as far as they are possible.
    pub candidates: Vec<Choice>,
    /// The estimated time of the rest of the run, if it trains all candidates.
    pub seconds: f64,
}

/// Returns the overview of `--recipe auto` if `result` is that of its first trial.
pub fn overview(space: &Space, job: &Job, result: &TrialResult) -> Option<Overview> {
    let (Strategy::Recipe(constraints), TrialKind::Pilot) = (space.strategy, result.trial.kind)
    else {
        return None;
    };
    let space = &space.with_batches_of(job);
    let backbone = &space.backbones[0];
    let mut plan = Plan::new(backbone, constraints, job, &result.score);
    if plan.prunes() {
        plan.lineup = plan.lineup.paying_for_one();
    }
    let probe = constraints
        .may_probe
        .then(|| plan.probe(backbone, plan.probe_size(backbone)));
    let probe_work = probe
        .as_ref()
        .map_or(0.0, |probe| backbone.pass(job, probe.image_size.side()));
    let work = plan.budget.total - probe_work;
    let usual = plan.fine_tuning(backbone, work);
    let mut fine_tunings = usual.map_or_else(Vec::new, |usual| {
        portfolio::fine_tunings(space, constraints, &plan, usual, work)
    });
    let mut candidates = Vec::from_iter(probe);
    plan.shorten(space, &mut fine_tunings, &mut candidates);
    candidates.extend(fine_tunings);
    let test = job.time.map_or(job.test, |_| 0) as f64
        * backbone.forward(candidates.first()?.image_size.side());
    let work = |choice: &Choice| space.backbone(choice).work(job, choice);
    let seconds = OVERHEAD + (candidates.iter().map(work).sum::<f64>() + test) / plan.budget.speed;
    Some(Overview {
        candidates,
        seconds: job
            .time
            .map_or(seconds, |time| seconds.min(time.left.as_secs_f64())),
    })
}
