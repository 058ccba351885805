//! Compares the *heads*: linear probes and multilayer heads, which are fitted to a frozen backbone.
//!
//! One forward pass serves both heads of a backbone, and cross-validation on the whole sample decides between them.
//! docs/development/design-decisions.md describes how the image sizes were chosen.

use super::evidence::{Evidence, Found, NOISE_MARGIN, ordered};
use super::plan::{Plan, nearest_size};
use super::{Backbone, Choice, Effort, Space, TrialKind};

/// The side up to which files are small, and the image size that suffices for their multilayer head.
const SMALL_SIZE: u32 = 128;
/// The image size that suffices for the multilayer head of a Vision Transformer on larger files.
const TRANSFORMER_SIZE: u32 = 168;

/// A head with its cross-validated loss.
#[derive(Debug, Clone)]
pub(super) struct Head {
    pub(super) choice: Choice,
    pub(super) loss: f64,
}

/// The heads that have been scored.
pub(super) struct Heads(Vec<Head>);

impl Heads {
    /// Scores the heads of the preferred backbone.
    pub(super) fn of_preferred(
        space: &Space,
        plan: &Plan<'_>,
        evidence: &mut Evidence<'_>,
    ) -> Found<Self> {
        let (preferred, mut heads) = (&space.backbones[0], Self(Vec::new()));
        heads.add(
            plan,
            evidence,
            plan.probe(preferred, first_size(plan, preferred)),
        )?;
        Ok(heads)
    }

    /// Scores the other backbones, and then the best on larger images, for as long as that stays within `work`. By
    /// default, a head that is nearly perfect needs no rival.
    pub(super) fn extend(
        &mut self,
        space: &Space,
        plan: &Plan<'_>,
        evidence: &mut Evidence<'_>,
        work: f64,
    ) -> Found<()> {
        if plan.prunes() && evidence.is_negligible(self.best(evidence).loss) {
            return Ok(());
        }
        let limit = evidence.spent(space) + work;
        // A trial must leave room for what its backbone costs more than the best on the images outside the sample.
        let fits = |evidence: &Evidence<'_>, best: &Choice, probe: &Choice| {
            let (sampled, forward) = (evidence.sample_size(), space.forward(probe));
            let others = plan.job.images().saturating_sub(sampled) as f64;
            let extra = (forward - space.forward(best)).max(0.0);
            evidence.spent(space) + sampled as f64 * forward + others * extra <= limit
        };
        let others = space.backbones[1..]
            .iter()
            .filter(|backbone| backbone.is_probed);
        for backbone in others.take(if plan.prunes() { 1 } else { usize::MAX }) {
            let best = self.best(evidence).choice;
            // Where the last layer is enough, classes differ in details that smaller images lose.
            let size = match best.is_multilayer {
                true => first_size(plan, backbone),
                false => plan.probe_size(backbone),
            };
            let probe = plan.probe(backbone, size);
            if !fits(evidence, &best, &probe) {
                break;
            }
            self.add(plan, evidence, probe)?;
        }
        let best = self.best(evidence).choice;
        if best.is_multilayer && saves_work(plan) {
            return Ok(());
        }
        let backbone = space.backbone(&best);
        for size in plan.larger_sizes(backbone, best.image_size.side()) {
            let probe = plan.probe(backbone, size);
            // A linear probe has had smaller images only because it shared its pass with a multilayer head.
            let is_owed = size == plan.probe_size(backbone) && plan.job.time.is_none();
            if !is_owed && !fits(evidence, &self.best(evidence).choice, &probe) {
                break;
            }
            self.add(plan, evidence, probe)?;
        }
        Ok(())
    }

    /// Scores `probe`, and the multilayer head on the same features if the search tries those.
    fn add(&mut self, plan: &Plan<'_>, evidence: &mut Evidence<'_>, probe: Choice) -> Found<()> {
        let mut probe_loss = None;
        if plan.tries_multilayer() {
            let choice = Choice {
                is_multilayer: true,
                ..probe.clone()
            };
            let score = evidence.score(&choice, TrialKind::CrossValidated)?;
            probe_loss = score.ablation.map(|losses| losses.last_stage);
            self.0.push(Head {
                choice,
                loss: score.loss,
            });
        }
        // A multilayer head that has run out of memory has not scored the probe either.
        let loss = match probe_loss {
            Some(loss) => loss,
            None => evidence.score(&probe, TrialKind::CrossValidated)?.loss,
        };
        self.0.push(Head {
            choice: probe,
            loss,
        });
        Ok(())
    }

    /// Keeps the heads for which `fits` holds, or else those of the preferred backbone.
    pub(super) fn retain(&mut self, fits: impl Fn(&Choice) -> bool) {
        let preferred = self.0[0].choice.model.clone();
        let any_fits = self.0.iter().any(|head| fits(&head.choice));
        self.0.retain(|head| match any_fits {
            true => fits(&head.choice),
            false => head.choice.model == preferred,
        });
    }

    /// Returns the head with the lowest loss. A multilayer head must lead every linear probe by more than noise, because
    /// timm cannot load it, and because the weights of its features have seen all folds.
    pub(super) fn best(&self, evidence: &Evidence<'_>) -> Head {
        best_of(self.0.iter(), evidence)
            .unwrap_or(&self.0[0])
            .clone()
    }

    /// Returns the lowest loss of a linear probe.
    pub(super) fn loss_of_probes(&self) -> f64 {
        let probes = self.0.iter().filter(|head| !head.choice.is_multilayer);
        probes.map(|head| head.loss).fold(f64::INFINITY, f64::min)
    }

    /// Returns the best head of another backbone. Different backbones make different mistakes, which suits an ensemble.
    pub(super) fn runner_up(&self, evidence: &Evidence<'_>) -> Option<Head> {
        let model = self.best(evidence).choice.model;
        let others = self.0.iter().filter(|head| head.choice.model != model);
        best_of(others, evidence).cloned()
    }
}

fn best_of<'a>(
    heads: impl Iterator<Item = &'a Head> + Clone,
    evidence: &Evidence<'_>,
) -> Option<&'a Head> {
    let lowest = |is_multilayer| {
        let of_kind = heads
            .clone()
            .filter(|head| head.choice.is_multilayer == is_multilayer);
        of_kind.min_by(|one, other| ordered(one.loss).total_cmp(&ordered(other.loss)))
    };
    let probe = lowest(false)?;
    let leads = |head: &&Head| {
        !evidence.is_near_zero(probe.loss)
            && evidence.is_lower_by(head.loss, probe.loss, NOISE_MARGIN)
    };
    lowest(true).filter(leads).or(Some(probe))
}

/// Returns whether multilayer heads get smaller images than linear probes.
fn saves_work(plan: &Plan<'_>) -> bool {
    plan.tries_multilayer() && !plan.job.on_gpu && plan.constraints.effort != Effort::Thorough
}

/// Returns the image size at which `backbone` is tried unless a linear probe leads.
pub(super) fn first_size(plan: &Plan<'_>, backbone: &Backbone) -> u32 {
    let usual = plan.probe_size(backbone);
    let enough = match plan.file_side {
        _ if !saves_work(plan) || plan.constraints.image_size.is_some() => usual,
        1..=SMALL_SIZE => SMALL_SIZE,
        _ if backbone.size_multiple > 1 => TRANSFORMER_SIZE,
        _ => usual,
    };
    nearest_size(backbone, enough).min(usual)
}
