//! What `--recipe auto` expects to train and how long that takes, as far as its first trial tells.

use super::budget::OVERHEAD;
use super::plan::Plan;
use super::{Choice, Job, Space, Strategy, TrialKind, TrialResult, multilayer, portfolio};

/// The seconds that `--head multilayer` must save to be worth a mention.
const NOTABLE_SAVING: f64 = 120.0;

/// What a run is going to compare, for the user.
#[derive(Debug, Clone, PartialEq)]
pub struct Overview {
    /// The linear probe and the ways to fine-tune that the search expects to train, as far as they are possible.
    pub candidates: Vec<Choice>,
    /// The estimated time of the rest of the run, if it trains all candidates.
    pub seconds: f64,
    /// The estimated time with `--head multilayer`, if the settings allow that and it would save minutes on CPUs.
    pub multilayer_seconds: Option<f64>,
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
    let head = [multilayer::head(space, &plan, result.score.file_side)];
    let head_seconds = seconds(space, &plan, &head)?;
    let head_may_suffice = multilayer::may_suffice(constraints, &plan);
    if constraints.tries_multilayer {
        candidates.retain(|choice| !head_may_suffice && choice.fine_tuning.is_some());
        candidates.splice(0..0, head);
    }
    let seconds = seconds(space, &plan, &candidates)?;
    let is_open = constraints.may_probe
        && constraints.tunes_model
        && constraints.tunes_head
        && constraints.epochs.is_none();
    let saves_time = head_may_suffice && !job.on_gpu && seconds - head_seconds >= NOTABLE_SAVING;
    Some(Overview {
        candidates,
        seconds,
        multilayer_seconds: (is_open && saves_time).then_some(head_seconds),
    })
}

/// Estimates the time in which a job trains `candidates`, if there are any, and tests the first.
fn seconds(space: &Space, plan: &Plan<'_>, candidates: &[Choice]) -> Option<f64> {
    let (job, first) = (plan.job, candidates.first()?);
    let test = job.time.map_or(job.test, |_| 0) as f64
        * space.backbone(first).forward(first.image_size.side());
    let work = |choice: &Choice| space.backbone(choice).work(job, choice);
    let seconds = OVERHEAD + (candidates.iter().map(work).sum::<f64>() + test) / plan.budget.speed;
    Some(
        job.time
            .map_or(seconds, |time| seconds.min(time.left.as_secs_f64())),
    )
}
