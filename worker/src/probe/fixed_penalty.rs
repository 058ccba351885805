//! Logistic regression with a fixed L2 penalty, which initializes a head before fine-tuning and finds label errors.

use tch::{Device, Kind, Tensor};
use worker_control::TrainError;

use super::logistic::{AllReduce, LOGITS};

/// The L2 penalty on the head's weights, for features with a variance of 1.
const L2_PENALTY: f64 = 2e-3;
/// The minimum curvature of the Hessian bound, relative to the mean square of the features. With less, as for
/// nearly identical images, rounding makes the bound singular.
const MIN_CURVATURE: f64 = 1e-4;
/// The number of solver iterations. On Caltech101, the validation loss is then within 0.01 of its converged
/// value.
const ITERATIONS: usize = 100;

/// Fits an unweighted L2-penalized logistic regression. The arguments and the result are those of [`Problem`].
pub(crate) fn fit(
    inputs: &Tensor,
    labels: &Tensor,
    classes: i64,
    all_reduce_sum: impl Fn(&mut Tensor) -> Result<(), TrainError>,
) -> Result<Tensor, TrainError> {
    Problem::unweighted(inputs, labels, classes).solve(&all_reduce_sum)
}

/// Appends the column of ones whose weight is the bias.
pub(crate) fn with_ones(features: &Tensor) -> Tensor {
    Tensor::cat(&[features, &features.narrow(1, 0, 1).ones_like()], 1)
}

/// An L2-penalized logistic regression on one rank's samples.
pub(crate) struct Problem<'a> {
    /// `[images, inputs]`, with ones in the last column.
    pub(crate) inputs: &'a Tensor,
    pub(crate) labels: &'a Tensor,
    pub(crate) classes: i64,
    /// The weight of each image in the loss, `[images]`.
    pub(crate) sample_weights: Option<Tensor>,
    /// Weights `[classes, inputs]` whose non-zero rows stay as they are, so that only the others are fitted.
    pub(crate) kept: Option<Tensor>,
}

impl<'a> Problem<'a> {
    fn unweighted(inputs: &'a Tensor, labels: &'a Tensor, classes: i64) -> Self {
        Self {
            inputs,
            labels,
            classes,
            sample_weights: None,
            kept: None,
        }
    }

    /// Returns the weights `[classes, inputs]`. `all_reduce_sum` sums a tensor over all ranks.
    ///
    /// Böhning's bound on the Hessian (1992) does not depend on the weights, so it is inverted once, and each
    /// iteration is one gradient and one matrix product. There is no line search, and all ranks take the same
    /// steps. Nesterov momentum restarts whenever it points uphill.
    pub(crate) fn solve(&self, all_reduce_sum: AllReduce<'_>) -> Result<Tensor, TrainError> {
        let on = self.inputs.device();
        let rows = (LOGITS / self.classes).max(1);
        let weighted = self.weighted(self.inputs.shallow_clone(), 0);
        let mut products = weighted.tr().matmul(self.inputs).to_kind(Kind::Double);
        drop(weighted);
        all_reduce_sum(&mut products)?;
        // On a GPU, the following operations would make libtorch load further libraries.
        let products = products.to_device(Device::Cpu);
        let last = products.size()[0] - 1;
        let images = products.double_value(&[last, last]);
        let products = products / images;
        let squares = products.diagonal(0, 0, 1) - products.select(0, last).square();
        let variance = squares.narrow(0, 0, last).mean(Kind::Double).relu();
        // A larger bound converges to the same weights.
        let least = products.diagonal(0, 0, 1).mean(Kind::Double) * MIN_CURVATURE;
        let lacking = (least - &variance * L2_PENALTY).relu();
        let decay = variance.expand([last + 1], false) * L2_PENALTY;
        // The bias is not penalized.
        let _ = decay.narrow(0, last, 1).zero_();
        let bound = products * 0.5 + (&decay + lacking).diag(0);
        let inverse = bound.f_linalg_cholesky(false).map_err(|error| {
            // The further lines are libtorch's stack trace.
            TrainError::Internal(error.to_string().lines().take(1).collect())
        })?;
        let inverse = inverse.cholesky_inverse(false).to_device(on);
        let decay = decay.to_device(on).to_kind(Kind::Float);
        let zeros = || Tensor::zeros([self.classes, last + 1], (Kind::Float, on));
        let mut weights = self.kept.as_ref().map_or_else(zeros, Tensor::copy);
        let is_kept = |kept: &Tensor| kept.narrow(1, 0, last).ne(0.0).any_dim(1, true);
        let is_kept = self.kept.as_ref().map(is_kept);
        let (mut ahead, mut momentum) = (weights.copy(), 1.0_f64);
        for _ in 0..ITERATIONS {
            let mut gradient = self.gradient(&ahead, rows);
            all_reduce_sum(&mut gradient)?;
            let mut gradient = gradient / images + &ahead * &decay;
            if let Some(is_kept) = &is_kept {
                gradient = gradient.masked_fill(is_kept, 0.0);
            }
            let step = gradient.to_kind(Kind::Double).matmul(&inverse);
            let next = &ahead - step.to_kind(Kind::Float);
            let moved = &next - &weights;
            let rise = ((&ahead - &next) * &moved).sum(Kind::Double);
            let is_uphill = rise.double_value(&[]) > 0.0;
            let before = if is_uphill { 0.0 } else { momentum };
            momentum = (1.0 + (1.0 + 4.0 * before * before).sqrt()) / 2.0;
            ahead = &next + moved * ((before - 1.0).max(0.0) / momentum);
            weights = next;
        }
        Ok(weights)
    }

    /// Returns the gradient of the summed cross-entropy with respect to `weights`, processing `rows` inputs at a
    /// time.
    fn gradient(&self, weights: &Tensor, rows: i64) -> Tensor {
        let mut sum = weights.zeros_like();
        let (inputs, labels) = (self.inputs.split(rows, 0), self.labels.split(rows, 0));
        for ((inputs, labels), batch) in inputs.iter().zip(labels).zip(0..) {
            let mut error = inputs.matmul(&weights.tr()).softmax(-1, Kind::Float);
            let truth = labels.unsqueeze(1);
            let _ = error.scatter_(1, &truth, &(error.gather(1, &truth, false) - 1.0));
            sum += self.weighted(error, batch * rows).tr().matmul(inputs);
        }
        sum
    }

    /// Multiplies each of `rows`, which belong to the images from `first` on, by the weight of its image.
    fn weighted(&self, rows: Tensor, first: i64) -> Tensor {
        match &self.sample_weights {
            Some(weights) => weights.narrow(0, first, rows.size()[0]).unsqueeze(1) * rows,
            None => rows,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, Mutex};

    use tch::Reduction;

    use super::*;
    use crate::probe::logistic::ALONE;
    use crate::probe::logistic::tests::{assert_probabilities, unbalanced};

    /// Returns the features and labels of three overlapping clusters.
    fn images() -> (Tensor, Tensor) {
        let options = (Kind::Float, Device::Cpu);
        let labels = Tensor::arange(300, (Kind::Int64, Device::Cpu)).remainder(3);
        let noise = (Tensor::arange(2100, options).square() * 0.37).sin();
        let centres = (Tensor::arange(21, options) * 1.7).sin() * 0.3;
        let features = centres.view([3, 7]).index_select(0, &labels) + noise.view([300, 7]);
        (with_ones(&features), labels)
    }

    #[test]
    fn no_other_classifier_has_a_smaller_loss() {
        let (inputs, labels) = images();
        let fitted = fit(&inputs, &labels, 3, ALONE).unwrap();
        let squares = inputs.narrow(1, 0, 7).var_dim([0].as_slice(), false, false);
        let decay = squares.mean(Kind::Float) * L2_PENALTY / 2.0;
        let loss = |weights: &Tensor| {
            let logits = inputs.matmul(&weights.tr());
            let none: Option<Tensor> = None;
            let entropy = logits.cross_entropy_loss(&labels, none, Reduction::Mean, -100, 0.0);
            entropy + &decay * weights.narrow(1, 0, 7).square().sum(Kind::Float)
        };
        let weights = fitted.set_requires_grad(true);
        loss(&weights).backward();
        let slope = weights.grad().abs().max().double_value(&[]);
        assert!(slope < 1e-4, "{slope}");
    }

    #[test]
    fn the_gradient_is_the_same_in_pieces() {
        let (inputs, labels) = images();
        let weights = inputs.narrow(0, 0, 3);
        let problem = Problem {
            sample_weights: Some(Tensor::linspace(0.5, 2.0, 300, tch::kind::FLOAT_CPU)),
            ..Problem::unweighted(&inputs, &labels, 3)
        };
        let [whole, pieces] = [300, 7].map(|rows| problem.gradient(&weights, rows));
        assert!(whole.allclose(&pieces, 1e-4, 1e-4, false));
    }

    /// The expected values are those of scikit-learn's `LogisticRegression` with the same penalty, without class
    /// weights and with `class_weight="balanced"`.
    #[test]
    fn class_weights_give_scikit_learns_classifier() {
        let samples = unbalanced();
        let inputs = with_ones(&samples.features);
        #[rustfmt::skip]
        let cases = [
            (None, [0.9153, 0.0813, 0.0034, 0.8683, 0.1272, 0.0045, 0.1975, 0.1424, 0.6601]),
            (Some(samples.weights), [0.6871, 0.2809, 0.032, 0.5732, 0.3988, 0.0279, 0.0359, 0.1075, 0.8566]),
        ];
        for (sample_weights, expected) in cases {
            let problem = Problem {
                sample_weights,
                ..Problem::unweighted(&inputs, &samples.labels, 3)
            };
            let fitted = problem.solve(ALONE).unwrap();
            assert_probabilities(&inputs.matmul(&fitted.tr()), expected);
        }
    }

    #[test]
    fn kept_rows_stay_and_the_others_are_fitted_to_them() {
        let (inputs, labels) = images();
        let all = fit(&inputs, &labels, 3, ALONE).unwrap();
        let without = |weights: &Tensor| weights.index_fill(0, &Tensor::from_slice(&[1_i64]), 0.0);
        let problem = Problem {
            kept: Some(without(&all)),
            ..Problem::unweighted(&inputs, &labels, 3)
        };
        let fitted = problem.solve(ALONE).unwrap();
        assert_eq!(without(&fitted), without(&all));
        assert!(fitted.allclose(&all, 0.0, 1e-3, false), "{fitted}");
    }

    #[test]
    fn images_that_are_all_alike_give_each_class_its_share() {
        let (inputs, labels) = images();
        let (inputs, labels) = (inputs.get(1).repeat([4, 1]), labels.narrow(0, 0, 4));
        let fitted = fit(&inputs, &labels, 3, ALONE).unwrap();
        let shares = fitted.mv(&inputs.get(0)).softmax(0, Kind::Float);
        let expected = Tensor::from_slice(&[0.5_f32, 0.25, 0.25]);
        assert!(shares.allclose(&expected, 0.0, 1e-3, false), "{shares}");
    }

    #[test]
    fn ranks_fit_what_one_alone_would() {
        let (inputs, labels) = images();
        let alone = fit(&inputs, &labels, 3, ALONE).unwrap();
        let (sum, barrier) = (Mutex::new(None::<Tensor>), Barrier::new(2));
        let rank = |first, count| {
            let (inputs, labels) = images();
            let [inputs, labels] = [inputs, labels].map(|all| all.narrow(0, first, count));
            let all_reduce_sum = |own: &mut Tensor| {
                let mut all = sum.lock().unwrap();
                let added = all.take().map_or_else(|| own.copy(), |other| other + &*own);
                *all = Some(added);
                drop(all);
                barrier.wait();
                own.copy_(sum.lock().unwrap().as_ref().unwrap());
                if barrier.wait().is_leader() {
                    *sum.lock().unwrap() = None;
                }
                barrier.wait();
                Ok(())
            };
            fit(&inputs, &labels, 3, all_reduce_sum).unwrap()
        };
        let (one, other) = std::thread::scope(|scope| {
            let one = scope.spawn(|| rank(0, 290));
            (rank(290, 10), one.join().unwrap())
        });
        assert_eq!(one, other);
        assert!((one - alone).abs().max().double_value(&[]) < 1e-4);
    }
}
