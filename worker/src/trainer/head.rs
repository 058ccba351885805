//! Initializes the classifier by logistic regression on the pretrained features of the training images. One forward
//! pass replaces the epochs in which a random classifier would disturb the backbone.
//!
//! `--head fitted` and `soft` use the solver here, with a fixed L2 penalty. `--head probe` has its own in `logistic`,
//! which the objectives without classes use for every kind of head.

use protocol::{Activity, EpochPlan};
use settings::training::Head;
use tch::{Device, Kind, Tensor};
use worker_control::TrainError;

use super::epoch::batches;
use super::failure::{collective, internal, loading, settled};
use super::feature_cache::FeatureCache;
use super::group::RankHandle;
use super::link::Outgoing;
use super::logistic::{LinearProbe, Samples, stratified_folds};
use super::replica::Replica;
use super::{Worker, frozen};
use crate::model::no_grad;

/// The L2 penalty on the head's weights, for features with a variance of 1.
const L2_PENALTY: f64 = 2e-3;
/// The minimum curvature of the Hessian bound, relative to the mean square of the features. With less, as for
/// nearly identical images, rounding makes the bound singular.
const MIN_CURVATURE: f64 = 1e-4;
/// The number of solver iterations. On Caltech101, the validation loss is then within 0.01 of its converged
/// value.
const ITERATIONS: usize = 100;
/// The maximum number of logits computed at once. All logits of 50,000 images and 10,000 classes would take 2
/// GB.
const LOGITS: i64 = 1 << 20;
/// The factor by which [`Head::Soft`] scales the logits.
const SOFT: f64 = 0.3;

impl Worker<'_> {
    /// Fits the classifier before the first step of a run, for the classes whose weights are zero. All ranks take
    /// part, each with its shard of the first epoch.
    pub(super) fn fit_head(&mut self, plan: &EpochPlan, step: usize) -> Result<(), TrainError> {
        let begins = (plan.epoch, plan.completed, step) == (1, 0, 0);
        let kind = self.settings.training.head;
        if !begins || !matches!(kind, Head::Fitted | Head::Soft) {
            return Ok(());
        }
        let [weight, bias] = self.state()?.model.head();
        let per_class = weight.count_nonzero(1);
        let kept = match per_class.count_nonzero(None).int64_value(&[]) {
            0 => None,
            all if all == bias.size()[0] => return Ok(()),
            _ => Some(Tensor::cat(&[&weight, &bias.unsqueeze(1)], 1)),
        };
        // New rows are fitted to the scale of the kept ones.
        let scale = if kept.is_some() { 1.0 } else { scale(kind) };
        let steps = no_grad(|| {
            self.features_of_steps(plan, |cache, replica, samples, images| {
                replica.features(&frozen::outputs(cache, replica, samples, images)?)
            })
        })?;
        let with_ones = |(features, count): (&Tensor, &u32)| {
            let ones = features.narrow(1, 0, 1).ones_like();
            Tensor::cat(&[features, &ones], 1).narrow(0, 0, (*count).into())
        };
        let inputs = Tensor::cat(
            &Vec::from_iter(steps.iter().zip(&plan.local_counts).map(with_ones)),
            0,
        );
        let samples = &plan.samples[..inputs.size()[0] as usize];
        let features = weight.size()[1];
        if !self.settings.objective.has_classes() {
            let (samples, all_reduce) = (
                self.probe_samples(plan, samples, inputs.narrow(1, 0, features))?,
                self.all_reduce(),
            );
            let [new_weight, new_bias] = no_grad(|| {
                LinearProbe::new(samples, bias.size()[0], &all_reduce)?.fit_scaled(scale)
            })?;
            let is_kept = per_class.ne(0);
            return self.set_head(
                plan,
                [
                    weight.where_self(&is_kept.unsqueeze(1), &new_weight),
                    bias.where_self(&is_kept, &new_bias),
                ],
            );
        }
        let (samples, inputs) = self.without_skipped(samples, inputs);
        let labels = self
            .supervision
            .labels
            .batch(&samples, |_| false)
            .map_err(internal)?;
        let on = inputs.device();
        let labels = labels.to_device(on);
        let weighted = |weights: &[f64]| {
            Tensor::from_slice(weights)
                .to_kind(Kind::Float)
                .to_device(on)
        };
        let class_weights = Some(&plan.class_weights[..]).filter(|weights| !weights.is_empty());
        let problem = Problem {
            inputs: &inputs,
            labels: &labels,
            classes: bias.size()[0],
            sample_weights: class_weights.map(|weights| weighted(weights).index_select(0, &labels)),
            kept,
        };
        let fitted = no_grad(|| problem.solve(self.all_reduce()))? * scale;
        self.set_head(
            plan,
            [fitted.narrow(1, 0, features), fitted.select(1, features)],
        )
    }

    /// Returns the linear probe's inputs for those of `samples` that could be decoded.
    pub(super) fn probe_samples(
        &self,
        plan: &EpochPlan,
        samples: &[u32],
        features: Tensor,
    ) -> Result<Samples, TrainError> {
        let (samples, features) = self.without_skipped(samples, features);
        let folds = stratified_folds(&self.supervision.strata);
        let folds = Vec::from_iter(samples.iter().map(|sample| folds[*sample as usize]));
        let labels = self
            .supervision
            .labels
            .batch(&samples, |_| false)
            .map_err(internal)?;
        Ok(Samples::new(
            self.settings.objective,
            features,
            &labels,
            &folds,
            &plan.class_weights,
        ))
    }

    /// Broadcasts rank 0's fitted weight and bias. Each rank's own result can differ in the last bits between
    /// processor types.
    pub(super) fn of_rank_0(&self, fitted: [Tensor; 2]) -> Result<[Tensor; 2], TrainError> {
        let fitted = fitted.map(|part| part.contiguous());
        if let Some(group) = self.rank.as_ref().and_then(RankHandle::group) {
            group.broadcast(&fitted, 0).map_err(collective)?;
            settled(group, fitted[0].device())?;
        }
        Ok(fitted)
    }

    /// Copies rank 0's fitted weight and bias into every rank's classifier.
    pub(super) fn set_head(
        &mut self,
        plan: &EpochPlan,
        fitted: [Tensor; 2],
    ) -> Result<(), TrainError> {
        let fitted = self.of_rank_0(fitted)?;
        for (mut own, fitted) in self.state()?.model.head().into_iter().zip(&fitted) {
            own.copy_(fitted);
        }
        self.report_fitting(steps_of_head(plan));
        self.state()?.restart_ema()
    }

    /// Returns a function that sums a tensor over all ranks in place. Each call counts as progress.
    pub(super) fn all_reduce(&self) -> impl Fn(&mut Tensor) -> Result<(), TrainError> + use<> {
        let group = self.rank.as_ref().and_then(RankHandle::group).cloned();
        let activity = self.activity.clone();
        move |sum| {
            activity.renew();
            let Some(group) = &group else { return Ok(()) };
            group.all_reduce_sum(sum).map_err(collective)?;
            settled(group, sum.device())
        }
    }

    fn report_fitting(&self, batches: usize) {
        if self.rank.as_ref().is_some_and(|rank| rank.rank == 0) {
            self.link.send(Outgoing::Preparing(batches as u32));
        }
    }

    /// Computes the `features` of this rank's samples for each step that the classifier is fitted to. A step
    /// without samples yields the features of one placeholder image.
    pub(super) fn features_of_steps(
        &mut self,
        plan: &EpochPlan,
        features: impl Fn(&mut FeatureCache, &Replica, &[u32], &Tensor) -> Result<Tensor, TrainError>,
    ) -> Result<Vec<Tensor>, TrainError> {
        // cuDNN keeps its first plan for a shape, so the training steps would otherwise never be benchmarked.
        self.compute.set_cudnn_benchmark(true);
        let mut samples = batches(plan, false);
        samples.truncate(steps_of_head(plan));
        let (mut steps, all_reduce) = (Vec::new(), self.all_reduce());
        let batches = self.batches(samples.clone())?.zip(&samples);
        let replica = self.control.state();
        let replica = replica.ok_or_else(|| internal("a head without a state"))?;
        for (batch, samples) in batches {
            self.report_fitting(steps.len());
            self.activity.enter(Activity::Forward);
            let batch = batch.map_err(loading)?;
            steps.push(features(
                &mut self.feature_cache,
                replica,
                samples,
                &batch.images,
            )?);
            // This acts as a barrier. A rank that ran far ahead would otherwise exceed the collective
            // timeout.
            all_reduce(&mut batch.labels.zeros_like().narrow(0, 0, 1))?;
        }
        Ok(steps)
    }
}

/// Returns the factor by which a head of this kind scales the logits of its fit.
pub(super) fn scale(kind: Head) -> f64 {
    if kind == Head::Soft { SOFT } else { 1.0 }
}

fn steps_of_head(plan: &EpochPlan) -> usize {
    let batch = plan.global_counts.first().copied().unwrap_or_default();
    protocol::steps_of_head(plan.global_counts.len(), batch as usize)
}

/// Fits an unweighted L2-penalized logistic regression. The arguments and the result are those of [`Problem`].
pub(crate) fn fit(
    inputs: &Tensor,
    labels: &Tensor,
    classes: i64,
    all_reduce_sum: impl Fn(&mut Tensor) -> Result<(), TrainError>,
) -> Result<Tensor, TrainError> {
    Problem::unweighted(inputs, labels, classes).solve(all_reduce_sum)
}

/// An L2-penalized logistic regression on one rank's samples.
struct Problem<'a> {
    /// `[images, inputs]`, with ones in the last column.
    inputs: &'a Tensor,
    labels: &'a Tensor,
    classes: i64,
    /// The weight of each image in the loss, `[images]`.
    sample_weights: Option<Tensor>,
    /// Weights `[classes, inputs]` whose non-zero rows stay as they are, so that only the others are fitted.
    kept: Option<Tensor>,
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
    fn solve(
        &self,
        all_reduce_sum: impl Fn(&mut Tensor) -> Result<(), TrainError>,
    ) -> Result<Tensor, TrainError> {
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
        let inverse = bound.f_linalg_cholesky(false).map_err(internal)?;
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
            let before = if rise.double_value(&[]) > 0.0 {
                0.0
            } else {
                momentum
            };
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
        let batches = self
            .inputs
            .split(rows, 0)
            .into_iter()
            .zip(self.labels.split(rows, 0));
        for ((inputs, labels), batch) in batches.zip(0..) {
            let mut error = inputs.matmul(&weights.tr()).softmax(-1, Kind::Float);
            let truth = labels.unsqueeze(1);
            let _ = error.scatter_(1, &truth, &(error.gather(1, &truth, false) - 1.0));
            sum += self.weighted(error, batch * rows).tr().matmul(&inputs);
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
    use crate::trainer::logistic::tests::{assert_probabilities, unbalanced};

    /// Returns the features and labels of three overlapping clusters.
    fn images() -> (Tensor, Tensor) {
        let options = (Kind::Float, Device::Cpu);
        let labels = Tensor::arange(300, (Kind::Int64, Device::Cpu)).remainder(3);
        let noise = (Tensor::arange(2100, options).square() * 0.37).sin();
        let centres = (Tensor::arange(21, options) * 1.7).sin() * 0.3;
        let features = centres.view([3, 7]).index_select(0, &labels) + noise.view([300, 7]);
        (
            Tensor::cat(&[features, Tensor::ones([300, 1], options)], 1),
            labels,
        )
    }

    #[test]
    fn no_other_classifier_has_a_smaller_loss() {
        let (inputs, labels) = images();
        let fitted = fit(&inputs, &labels, 3, |_| Ok(())).unwrap();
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
        let inputs = Tensor::cat(
            &[samples.features, samples.weights.ones_like().unsqueeze(1)],
            1,
        );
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
            let fitted = problem.solve(|_| Ok(())).unwrap();
            assert_probabilities(&inputs.matmul(&fitted.tr()), expected);
        }
    }

    #[test]
    fn kept_rows_stay_and_the_others_are_fitted_to_them() {
        let (inputs, labels) = images();
        let all = fit(&inputs, &labels, 3, |_| Ok(())).unwrap();
        let without = |weights: &Tensor| weights.index_fill(0, &Tensor::from_slice(&[1_i64]), 0.0);
        let problem = Problem {
            kept: Some(without(&all)),
            ..Problem::unweighted(&inputs, &labels, 3)
        };
        let fitted = problem.solve(|_| Ok(())).unwrap();
        assert_eq!(without(&fitted), without(&all));
        assert!(fitted.allclose(&all, 0.0, 1e-3, false), "{fitted}");
    }

    #[test]
    fn images_that_are_all_alike_give_each_class_its_share() {
        let (inputs, labels) = images();
        let (inputs, labels) = (inputs.get(1).repeat([4, 1]), labels.narrow(0, 0, 4));
        let fitted = fit(&inputs, &labels, 3, |_| Ok(())).unwrap();
        let shares = fitted.mv(&inputs.get(0)).softmax(0, Kind::Float);
        let expected = Tensor::from_slice(&[0.5_f32, 0.25, 0.25]);
        assert!(shares.allclose(&expected, 0.0, 1e-3, false), "{shares}");
    }

    #[test]
    fn ranks_fit_what_one_alone_would() {
        let (inputs, labels) = images();
        let alone = fit(&inputs, &labels, 3, |_| Ok(())).unwrap();
        let (sum, barrier) = (Mutex::new(None::<Tensor>), Barrier::new(2));
        let rank = |first, count| {
            let (inputs, labels) = images();
            let (inputs, labels) = (
                inputs.narrow(0, first, count),
                labels.narrow(0, first, count),
            );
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
