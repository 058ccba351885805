//! Ridge regression with exact out-of-fold outputs. One eigendecomposition serves all penalties and all folds, as in
//! scikit-learn's `RidgeCV`, which holds out only single samples.

use std::collections::BTreeMap;

use tch::kind::DOUBLE_CPU;
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::Proceed;

/// The square of scikit-learn's `intercept_scaling`. A large value leaves the bias almost without an L2 penalty.
const SQUARED_INTERCEPT: f64 = 10.0;
/// The number of samples in one step of the work.
const STEP_SAMPLES: i64 = 2048;

pub(super) struct Ridge {
    /// The eigenvalues and the eigenvectors of the inputs' second moments, in float64.
    values: Tensor,
    vectors: Tensor,
    /// The inputs in the basis of those eigenvectors, `[n, inputs + 1]`.
    rotated: Tensor,
    targets: Tensor,
    /// The inner products of the columns of `rotated` with those of the targets.
    correlations: Tensor,
    /// The samples of each fold that has several.
    shared_folds: Vec<Tensor>,
}

pub(super) struct Solution {
    /// The weights, `[inputs, outputs]`.
    pub(super) weights: Tensor,
    pub(super) bias: Tensor,
    pub(super) out_of_fold: Tensor,
}

impl Ridge {
    /// Prepares the regression of `targets` on `inputs`. Samples with the same number in `folds` are held out together.
    pub(super) fn new(
        inputs: Tensor,
        targets: &Tensor,
        folds: &[i64],
        proceed: Proceed<'_>,
    ) -> Result<Self, TrainError> {
        let rotated = inputs.pad([0, 1], "constant", SQUARED_INTERCEPT.sqrt());
        drop(inputs);
        let width = rotated.size()[1];
        let mut moments = Tensor::zeros([width, width], DOUBLE_CPU);
        for rows in rotated.split(STEP_SAMPLES, 0) {
            proceed()?;
            let rows = rows.to_kind(Kind::Double);
            moments += rows.tr().matmul(&rows);
        }
        let (values, vectors) = moments.linalg_eigh("L");
        for mut rows in rotated.split(STEP_SAMPLES, 0) {
            proceed()?;
            let product = rows.to_kind(Kind::Double).matmul(&vectors);
            rows.copy_(&product);
        }
        let mut members: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        for (sample, fold) in (0..).zip(folds) {
            members.entry(*fold).or_default().push(sample);
        }
        let shared = members.values().filter(|samples| samples.len() > 1);
        Ok(Self {
            values,
            vectors,
            correlations: rotated.tr().matmul(targets),
            rotated,
            targets: targets.shallow_clone(),
            shared_folds: shared.map(|samples| Tensor::from_slice(samples)).collect(),
        })
    }

    pub(super) fn solve(&self, penalty: f64, proceed: Proceed<'_>) -> Result<Solution, TrainError> {
        proceed()?;
        let shrinkage = (&self.values + penalty).reciprocal().to_kind(Kind::Float);
        let coefficients = &self.correlations * shrinkage.unsqueeze(1);
        let residuals = &self.targets - self.rotated.matmul(&coefficients);
        let leverages = self.rotated.split(STEP_SAMPLES, 0).into_iter();
        let leverages = Vec::from_iter(leverages.map(|rows| rows.square().matmul(&shrinkage)));
        let mut held_out = &residuals / (-Tensor::cat(&leverages, 0) + 1.0).unsqueeze(1);
        let mut pending = 0;
        for samples in &self.shared_folds {
            let own = self.of_fold(samples, &residuals.index_select(0, samples), penalty);
            let _ = held_out.index_copy_(0, samples, &own);
            pending += samples.size()[0];
            if pending >= STEP_SAMPLES {
                proceed()?;
                pending = 0;
            }
        }
        let all = self.vectors.to_kind(Kind::Float).matmul(&coefficients);
        Ok(Solution {
            weights: all.slice(0, 0, -1, 1),
            bias: all.select(0, -1) * SQUARED_INTERCEPT.sqrt(),
            out_of_fold: &self.targets - held_out,
        })
    }

    /// Returns the residuals of a fold's `samples` under the regression without them, given their `residuals` under the
    /// regression on all samples. These are related by the fold's block of the hat matrix, `H = U Uᵀ`.
    fn of_fold(&self, samples: &Tensor, residuals: &Tensor, penalty: f64) -> Tensor {
        let rows = self.rotated.index_select(0, samples) / (&self.values + penalty).sqrt();
        let residuals = residuals.to_kind(Kind::Double);
        let solve = |product: Tensor, right: &Tensor| {
            let complement = Tensor::eye(product.size()[0], DOUBLE_CPU) - product;
            Tensor::linalg_solve(&complement, right, true)
        };
        let held_out = if rows.size()[0] <= rows.size()[1] {
            solve(rows.matmul(&rows.tr()), &residuals)
        } else {
            // Woodbury's identity leaves the smaller system to solve.
            let inner = solve(rows.tr().matmul(&rows), &rows.tr().matmul(&residuals));
            rows.matmul(&inner) + residuals
        };
        held_out.to_kind(Kind::Float)
    }
}
