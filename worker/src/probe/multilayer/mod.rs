//! Fits a multilayer head: a ridge regression on tens of thousands of features, which folds into one linear layer.
//!
//! ```text
//! features ─▶ basis ─▶ coordinates ─▶ ridge ─▶ calibration ─▶ outputs
//! ```
//!
//! The first [`Readout::BASIS_IMAGES`] samples span the [`basis`], so up to that number the regression is exact. Further samples
//! are projected onto it, which is the Nyström method (Williams and Seeger, 2001), and their cost grows only linearly.
//! The exact out-of-fold outputs of the [`ridge`] regression choose its penalty and the [`calibration`].
//!
//! All tensors are in host memory, and one process holds all samples.

mod basis;
mod calibration;
mod ridge;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use basis::Basis;
use calibration::Calibration;
use models::{FeatureGroup, Readout};
use protocol::{MIN_UNSEEN_IMAGES, Objective};
use ridge::Ridge;
use tch::kind::FLOAT_CPU;
use tch::{Kind, Tensor};
use worker_control::TrainError;

/// The most samples that choose the penalty and the calibration.
const MAX_SCORED: usize = 4096;
/// The L2 penalties that are tried. The coordinates of a sample have a mean squared length of 1.
const PENALTIES: [f64; 8] = [0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0];

/// A function that is called between the steps of a fit. An error ends the fit.
pub(crate) type Proceed<'a> = &'a dyn Fn() -> Result<(), TrainError>;

/// What the outputs are fitted to.
#[derive(Clone, Copy)]
pub(crate) struct Problem<'a> {
    pub(crate) objective: Objective,
    /// The weight of each class, or of each label's positive samples. It is empty for an unweighted loss.
    pub(crate) class_weights: &'a [f64],
}

/// How a sample takes part in the cross-validation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeldOut {
    /// Samples with the same number are held out together. There may be as many folds as samples.
    pub(crate) fold: i64,
    /// Whether its out-of-fold outputs count. Those of an image on which the backbone has trained are too good.
    pub(crate) is_scored: bool,
}

/// Collects the samples of a multilayer head, and fits it.
pub(crate) struct MultilayerFit {
    groups: Vec<FeatureGroup>,
    basis_samples: usize,
    /// The basis, once enough samples have arrived to fix it.
    basis: Option<Basis>,
    /// The features of the samples, batch by batch. Once there is a basis, they are its coordinates.
    rows: Vec<Tensor>,
    /// The class probabilities, labels or numbers of the samples, batch by batch. NaN is an unknown target.
    targets: Vec<Tensor>,
}

/// A fitted head. Its outputs are logits, or numbers for a regression.
pub(crate) struct Fitted {
    /// The weight `[outputs, features]` and the bias of the linear layer.
    pub(crate) head: [Tensor; 2],
    /// The layer's outputs for the samples, `[n, outputs]`.
    pub(crate) outputs: Tensor,
    /// The outputs of each sample from a regression that has not seen its fold.
    pub(crate) out_of_fold: Tensor,
}

impl MultilayerFit {
    pub(crate) fn new(groups: Vec<FeatureGroup>) -> Self {
        Self {
            groups,
            basis_samples: Readout::BASIS_IMAGES,
            basis: None,
            rows: Vec::new(),
            targets: Vec::new(),
        }
    }

    /// Returns what [`add`](Self::add) needs of samples with these float32 `features`, `[n, features]`. Once there is
    /// a basis, that is much less, so several processes can share this work and exchange its result.
    pub(crate) fn encode(&self, features: &Tensor) -> Tensor {
        match &self.basis {
            Some(basis) => basis.inner_products(features),
            None => features.shallow_clone(),
        }
    }

    /// Returns whether adding so many `samples` fixes the basis, which takes long.
    pub(crate) fn spans_with(&self, samples: usize) -> bool {
        let count = || {
            self.rows
                .iter()
                .map(|rows| rows.size()[0] as usize)
                .sum::<usize>()
        };
        self.basis.is_none() && count() + samples >= self.basis_samples
    }

    /// Adds samples that were [encoded](Self::encode) since the last call, with their `targets`, `[n, outputs]`.
    pub(crate) fn add(
        &mut self,
        encoded: &Tensor,
        targets: &Tensor,
        proceed: Proceed<'_>,
    ) -> Result<(), TrainError> {
        if !encoded.sum(Kind::Double).double_value(&[]).is_finite() {
            let cause = "the backbone's features are not finite, so no head can be fitted to them";
            return Err(TrainError::Weights(cause.to_owned()));
        }
        self.targets.push(targets.shallow_clone());
        if let Some(basis) = &self.basis {
            self.rows.push(basis.coordinates(encoded));
            return Ok(());
        }
        self.rows.push(encoded.shallow_clone());
        let needed = self.basis_samples as i64;
        if self.spans_with(0) {
            let all = Tensor::cat(&std::mem::take(&mut self.rows), 0);
            let (basis, coordinates) = self.span(all.narrow(0, 0, needed), proceed)?;
            let further = basis.inner_products(&all.slice(0, needed, None, 1));
            self.rows = vec![coordinates, basis.coordinates(&further)];
            self.basis = Some(basis);
        }
        Ok(())
    }

    /// Returns the basis that these `features` of the first samples span, and their coordinates.
    fn span(&self, features: Tensor, proceed: Proceed<'_>) -> Result<(Basis, Tensor), TrainError> {
        let targets = Tensor::cat(&self.targets, 0).narrow(0, 0, features.size()[0]);
        Basis::new(features, &self.groups, &targets, proceed)
    }

    /// Fits the samples so far, each of which has an entry in `plan`.
    pub(crate) fn fit(
        &self,
        problem: Problem<'_>,
        plan: &[HeldOut],
        proceed: Proceed<'_>,
    ) -> Result<Fitted, TrainError> {
        let (rows, targets) = (Tensor::cat(&self.rows, 0), Tensor::cat(&self.targets, 0));
        let spanned;
        let (basis, coordinates) = match &self.basis {
            Some(basis) => (basis, &rows),
            None => {
                spanned = self.span(rows, proceed)?;
                (&spanned.0, &spanned.1)
            }
        };
        let mut weights = Tensor::zeros([coordinates.size()[1], targets.size()[1]], FLOAT_CPU);
        let mut bias = Tensor::zeros([targets.size()[1]], FLOAT_CPU);
        let mut held_out = targets.full_like(f64::NAN);
        for (known, columns) in by_known_samples(&targets) {
            let plan = Vec::from_iter(known.iter().map(|sample| plan[*sample as usize]));
            let folds = Vec::from_iter(plan.iter().map(|sample| sample.fold));
            let (known, columns) = (Tensor::from_slice(&known), Tensor::from_slice(&columns));
            let own = targets.index_select(0, &known).index_select(1, &columns);
            let inputs = coordinates.index_select(0, &known);
            let ridge = Ridge::new(inputs, &own, &folds, proceed)?;
            let (solution, calibration) = Self::best_penalty(
                &ridge,
                problem.objective,
                &own,
                &scored_rows(&plan),
                proceed,
            )?;
            let _ = weights.index_copy_(1, &columns, &(solution.weights * calibration.scale));
            let _ = bias.index_copy_(0, &columns, &calibration.apply(&solution.bias));
            let cells = [Some(known.unsqueeze(1)), Some(columns)];
            let _ = held_out.index_put_(&cells, &calibration.apply(&solution.out_of_fold), false);
        }
        // For calibrated logits, this has the effect of weighting the loss (Menon et al., 2021).
        if !problem.class_weights.is_empty() {
            let weights = Tensor::from_slice(problem.class_weights).to_kind(Kind::Float);
            let adjustment = weights.clamp_min(1e-6).log();
            bias += &adjustment;
            held_out += &adjustment;
        }
        let outputs = coordinates.matmul(&weights) + &bias;
        Ok(Fitted {
            head: basis.linear_layer(&weights, &bias),
            // No regression has seen an unknown target.
            out_of_fold: outputs.where_self(&held_out.isnan(), &held_out),
            outputs,
        })
    }

    /// Returns the solution whose calibrated out-of-fold outputs have the lowest loss in the `scored` rows.
    fn best_penalty(
        ridge: &Ridge,
        objective: Objective,
        targets: &Tensor,
        scored: &Tensor,
        proceed: Proceed<'_>,
    ) -> Result<(ridge::Solution, Calibration), TrainError> {
        let targets = targets.index_select(0, scored);
        let solve = |penalty| {
            let solution = ridge.solve(penalty, proceed)?;
            let outputs = solution.out_of_fold.index_select(0, scored);
            let calibration = Calibration::fit(objective, &outputs, &targets);
            Ok::<_, TrainError>((solution, calibration))
        };
        let [weakest, others @ ..] = PENALTIES;
        let mut best = solve(weakest)?;
        for penalty in others {
            let next = solve(penalty)?;
            if next.1.loss < best.1.loss {
                best = next;
            }
        }
        Ok(best)
    }
}

/// Returns the indices of the samples that choose the penalty and the calibration. All count if too few are scored.
fn scored_rows(plan: &[HeldOut]) -> Tensor {
    let has_enough = plan.iter().filter(|sample| sample.is_scored).count() >= MIN_UNSEEN_IMAGES;
    let rows = (0_i64..)
        .zip(plan)
        .filter(|(_, sample)| sample.is_scored || !has_enough);
    Tensor::from_slice(&Vec::from_iter(rows.map(|(row, _)| row).take(MAX_SCORED)))
}

/// Groups the columns of `targets` by the samples for which they are known, because each such set needs a regression of
/// its own. A column without any known target is left out.
fn by_known_samples(targets: &Tensor) -> BTreeMap<Vec<i64>, Vec<i64>> {
    let mut columns: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (column, values) in (0..).zip(targets.unbind(1)) {
        let known = values.isnan().logical_not().nonzero().view([-1]);
        let known = Vec::<i64>::try_from(known).unwrap_or_default();
        if !known.is_empty() {
            columns.entry(known).or_default().push(column);
        }
    }
    columns
}
