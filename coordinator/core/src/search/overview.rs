//! What `--recipe auto` expects to train and how long that takes, as far as its first trial tells.

use super::budget::OVERHEAD;
use super::plan::Plan;
use super::{Choice, Job, Space, TrialKind, TrialResult, heads, portfolio};

/// What a run is going to compare, for the user.
#[derive(Debug, Clone, PartialEq)]
pub struct Overview {
    /// The linear probe and the ways to fine-tune that the search expects to train, as far as they are possible.
    pub candidates: Vec<Choice>,
    /// The estimated time of the rest of the run, if it trains all candidates.
    pub seconds: f64,
    /// Whether the trials may call for a fine-tuning that is not among the candidates.
    pub may_take_longer: bool,
}

/// Returns the overview of `--recipe auto` if `result` is that of its first trial.
pub fn overview(space: &Space, job: &Job, result: &TrialResult) -> Option<Overview> {
    let constraints = space.constraints;
    if constraints.chooses_only_model || result.trial.kind != TrialKind::Pilot {
        return None;
    }
    let space = &space.with_batches_of(job);
    let backbone = &space.backbones[0];
    let mut plan = Plan::new(backbone, constraints, job, &result.score);
    if plan.prunes() {
        plan.lineup = plan.lineup.paying_for_one();
    }
    let probe = constraints
        .may_probe
        .then(|| plan.probe(backbone, heads::first_size(&plan, backbone)));
    let probe_work = probe
        .as_ref()
        .map_or(0.0, |probe| backbone.pass(job, probe.image_size.side()));
    let work = plan.budget.total - probe_work;
    let usual = plan.fine_tuning(backbone, work);
    let is_needless =
        |usual: &Choice| (probe.as_ref()).is_some_and(|head| plan.head_may_suffice(head, usual));
    let may_take_longer = usual.as_ref().is_some_and(is_needless);
    let usual = usual.filter(|_| !may_take_longer);
    let mut fine_tunings = usual.map_or_else(Vec::new, |usual| {
        portfolio::fine_tunings(space, constraints, &plan, usual, work)
    });
    let mut candidates = Vec::from_iter(probe);
    plan.shorten(space, &mut fine_tunings, &mut candidates);
    candidates.extend(fine_tunings);
    // The trial of a second backbone costs about as much as that of the first.
    let sampled = job.sample.iter().sum::<usize>() as f64 / job.images() as f64;
    let trials = if space.backbones.len() > 1 {
        sampled * probe_work
    } else {
        0.0
    };
    let seconds = seconds(space, &plan, &candidates, trials)?;
    Some(Overview {
        candidates,
        seconds,
        may_take_longer,
    })
}

/// Estimates the time in which a job does the work of its further `trials`, trains `candidates`, and tests the first.
fn seconds(space: &Space, plan: &Plan<'_>, candidates: &[Choice], trials: f64) -> Option<f64> {
    let (job, first) = (plan.job, candidates.first()?);
    let test = job.time.map_or(job.test, |_| 0) as f64
        * space.backbone(first).forward(first.image_size.side());
    let work = |choice: &Choice| space.backbone(choice).work(job, choice);
    let seconds =
        OVERHEAD + (candidates.iter().map(work).sum::<f64>() + trials + test) / plan.budget.speed;
    Some(
        job.time
            .map_or(seconds, |time| seconds.min(time.left.as_secs_f64())),
    )
}
