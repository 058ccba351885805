//! The linear probe: logistic or ridge regression on centred and scaled features, with an L2 penalty that is chosen by
//! cross-validation, as in scikit-learn's `LogisticRegressionCV` and `RidgeCV`. Each rank holds a part of the samples,
//! and only sums are exchanged.

use protocol::{MIN_UNSEEN_IMAGES, Objective};
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::folds::FOLDS;
use super::lbfgs::minimize;
use crate::objective::Elementwise;

/// The values of scikit-learn's `C` that are tried, from the strongest penalty on, until the loss rises.
const INVERSE_PENALTIES: [f64; 8] = [0.001, 0.004, 0.016, 0.06, 0.25, 1.0, 4.0, 16.0];
/// The factor that scales `C` for ridge regression, which needs a stronger L2 penalty than logistic regression.
const RIDGE: f64 = 1.0 / 64.0;
/// The value of the constant feature whose weight is the bias. A large one leaves the bias almost without a penalty.
const INTERCEPT: f64 = 10.0;
/// The maximum number of loss evaluations for each penalty in the search, and for the final fit.
const EVALUATIONS: [usize; 2] = [30, 60];
/// The maximum number of logits computed at once. All logits of 50,000 images and 10,000 classes would take 2
/// GB per fold.
pub(super) const LOGITS: i64 = 1 << 20;

/// A function that sums a tensor over all ranks, in place.
pub(crate) type AllReduce<'a> = &'a dyn Fn(&mut Tensor) -> Result<(), TrainError>;
/// The all-reduce of a process without other ranks.
pub(crate) const ALONE: AllReduce<'static> = &|_| Ok(());

/// One rank's samples, on its device.
pub(crate) struct Samples {
    /// The features, float32 `[n, features]`.
    pub(crate) features: Tensor,
    /// The class indices, int64 `[n]`, or the targets, float32 `[n, outputs]`.
    pub(crate) labels: Tensor,
    /// The class probabilities that replace the class indices in the loss, float32 `[n, classes]`.
    probabilities: Option<Tensor>,
    /// The [fold](super::folds) in which each sample is held out, int64 `[n]`.
    pub(crate) folds: Tensor,
    /// The weight of each sample in the loss, float32 `[n]`.
    pub(crate) weights: Tensor,
    /// Whether each sample is new to the backbone, as float32 `[n]` of 0 and 1. The features of the others fit their
    /// targets too well for a held-out loss to mean anything.
    unseen: Tensor,
    /// The loss of the targets. `None` stands for cross-entropy.
    pub(crate) elementwise: Option<Elementwise>,
}

impl Samples {
    /// Puts the `labels` and `folds` on the device of the `features`. `class_weights` is empty for an unweighted loss.
    pub(crate) fn new(
        objective: Objective,
        features: Tensor,
        labels: &Tensor,
        folds: &[i64],
        class_weights: &[f64],
    ) -> Self {
        let (device, folds) = (features.device(), Tensor::from_slice(folds));
        let elementwise = Elementwise::new(objective, class_weights, device);
        // An elementwise loss applies the weights itself, to the positive targets.
        let weights = match elementwise.is_none() && !class_weights.is_empty() {
            true => Tensor::from_slice(class_weights).index_select(0, labels),
            false => folds.ones_like(),
        };
        Self {
            features,
            labels: labels.to_device(device),
            probabilities: None,
            folds: folds.to_device(device),
            weights: weights.to_kind(Kind::Float).to_device(device),
            unseen: Tensor::ones(folds.size(), (Kind::Float, device)),
            elementwise,
        }
    }

    /// Trains on a teacher's soft `targets`, float32 `[n, outputs]`.
    pub(crate) fn with_soft_targets(mut self, targets: &Tensor) -> Self {
        let targets = targets.to_device(self.features.device());
        match self.elementwise {
            Some(_) => self.labels = targets,
            None => self.probabilities = Some(targets),
        }
        self
    }

    /// Weights each class probability of the soft targets by its own class, as PyTorch's cross-entropy does, instead of
    /// each sample by its hard label.
    pub(crate) fn with_weighted_probabilities(mut self, class_weights: &[f64]) -> Self {
        let per_class = crate::objective::class_weights(class_weights, self.features.device());
        if let (Some(probabilities), Some(per_class)) = (&self.probabilities, per_class) {
            let weighted = probabilities * per_class;
            self.weights = weighted.sum_dim_intlist([1].as_slice(), false, Kind::Float);
            self.probabilities = Some(weighted / self.weights.clamp_min(1e-12).unsqueeze(1));
        }
        self
    }

    /// Marks the samples that are new to the backbone. Cross-validation scores only these, if there are enough.
    pub(crate) fn with_unseen(mut self, unseen: &[bool]) -> Self {
        let unseen = Vec::from_iter(unseen.iter().copied().map(f32::from));
        self.unseen = Tensor::from_slice(&unseen).to_device(self.features.device());
        self
    }
}

/// The result of cross-validation: the best L2 penalty, with its mean loss and accuracy on the held-out
/// folds.
pub(crate) struct Search {
    /// The inverse of the L2 penalty, scikit-learn's `C`.
    pub(crate) inverse_penalty: f64,
    pub(crate) loss: f64,
    /// It is 0 for an objective without classes.
    pub(crate) accuracy: f64,
    /// The classifier weights of each fold, `[folds, classes, features + 1]`.
    weights: Tensor,
}

/// The regression problem over one rank's centred and scaled samples.
pub(crate) struct LinearProbe<'a> {
    /// The standardized features, `[n, features + 1]`, with [`INTERCEPT`] in the last column.
    inputs: Tensor,
    samples: Samples,
    classes: i64,
    mean: Tensor,
    deviation: Tensor,
    /// A part of the bias that has no penalty, `[classes]`. A rare label needs a large one.
    offset: Tensor,
    /// The sum of the sample weights of all ranks.
    total: f64,
    /// The weight of each sample in the held-out loss, `[n]`, and the sum of those of all ranks.
    scored: (Tensor, f64),
    all_reduce: AllReduce<'a>,
}

impl<'a> LinearProbe<'a> {
    pub(crate) fn new(
        samples: Samples,
        classes: i64,
        all_reduce: AllReduce<'a>,
    ) -> Result<Self, TrainError> {
        let sum = |tensor: &Tensor| {
            let mut sum = tensor.sum_dim_intlist([0].as_slice(), true, Kind::Float);
            all_reduce(&mut sum).map(|()| sum)
        };
        let count = sum(&samples.weights.ones_like())?;
        let mean = sum(&samples.features)? / &count;
        let centred = &samples.features - &mean;
        let variance = sum(&centred.square())? / count;
        // One scale for all features is as accurate as one for each, and gives a nearly constant feature no huge weight.
        let deviation = (variance.mean(Kind::Float) + 1e-8).sqrt();
        let intercept = samples.weights.full_like(INTERCEPT).unsqueeze(1);
        let targets = &samples.labels;
        let offset = match &samples.elementwise {
            Some(loss) => {
                let total = sum(&targets.nan_to_num(0.0, None, None))?;
                let known = sum(&targets.isnan().logical_not())?;
                loss.constant(&total, &known).get(0)
            }
            None => Tensor::zeros([classes], (Kind::Float, targets.device())),
        };
        let mut scored = samples.weights.shallow_clone();
        if sum(&samples.unseen)?.double_value(&[0]) >= MIN_UNSEEN_IMAGES as f64 {
            scored = &samples.weights * &samples.unseen;
        }
        let scored_total = sum(&scored)?.double_value(&[0]);
        Ok(Self {
            offset,
            scored: (scored, scored_total),
            inputs: Tensor::cat(&[centred / &deviation, intercept], 1),
            total: sum(&samples.weights)?.double_value(&[0]),
            samples,
            classes,
            mean,
            deviation,
            all_reduce,
        })
    }

    /// Finds the L2 penalty with the lowest loss on held-out samples. All folds are fitted at once,
    /// and each penalty is warm-started from the previous one's weights.
    pub(crate) fn cross_validate(&self) -> Result<Search, TrainError> {
        let search = |inverse_penalty, start: &Tensor| {
            self.fit_folds(start.copy(), inverse_penalty, EVALUATIONS[0])
        };
        let is_ridge = matches!(self.samples.elementwise, Some(Elementwise::SquaredError));
        let [strongest, others @ ..] =
            INVERSE_PENALTIES.map(|c| if is_ridge { c * RIDGE } else { c });
        let mut best = search(strongest, &self.zeros())?;
        for inverse_penalty in others {
            match search(inverse_penalty, &best.weights)? {
                next if next.loss < best.loss => best = next,
                _ => break,
            }
        }
        Ok(best)
    }

    /// Cross-validates with the penalty that a search on similar samples has found.
    pub(crate) fn cross_validate_with(&self, inverse_penalty: f64) -> Result<Search, TrainError> {
        self.fit_folds(self.zeros(), inverse_penalty, EVALUATIONS[1])
    }

    fn fit_folds(
        &self,
        start: Tensor,
        inverse_penalty: f64,
        evaluations: usize,
    ) -> Result<Search, TrainError> {
        let folds = Tensor::arange(FOLDS, (Kind::Int64, self.inputs.device()));
        let trains = self.samples.folds.unsqueeze(1).ne_tensor(&folds);
        let shares = trains * self.samples.weights.unsqueeze(1) / self.total;
        let weights = self.solve(start, &shares, inverse_penalty, evaluations)?;
        let (loss, accuracy) = self.held_out(&weights)?;
        Ok(Search {
            inverse_penalty,
            loss,
            accuracy,
            weights,
        })
    }

    /// Returns the initial weights of the folds' classifiers.
    fn zeros(&self) -> Tensor {
        let shape = [FOLDS, self.classes, self.inputs.size()[1]];
        Tensor::zeros(shape, (Kind::Float, self.inputs.device()))
    }

    /// Returns the out-of-fold loss of `search` if the samples have these other `features`, such as those of their
    /// augmented images.
    pub(crate) fn held_out_loss(
        &mut self,
        search: &Search,
        features: &Tensor,
    ) -> Result<f64, TrainError> {
        let intercept = self.inputs.narrow(1, features.size()[1], 1);
        let other = Tensor::cat(&[(features - &self.mean) / &self.deviation, intercept], 1);
        let own = std::mem::replace(&mut self.inputs, other);
        let held_out = self.held_out(&search.weights);
        self.inputs = own;
        Ok(held_out?.0)
    }

    /// Returns the mean loss of the best constant prediction: the class or label frequencies, or the mean.
    pub(crate) fn baseline_loss(&self) -> Result<f64, TrainError> {
        let (labels, (weights, total)) = (&self.samples.labels, &self.scored);
        let Some(loss) = &self.samples.elementwise else {
            let mut shares = self.offset.zeros_like().index_add(0, labels, weights) / *total;
            (self.all_reduce)(&mut shares)?;
            return Ok(-shares.xlogy(&shares).sum(Kind::Float).double_value(&[]));
        };
        let losses = loss.losses(&self.offset.expand_as(labels), labels) * weights.unsqueeze(1);
        let mut sum = losses.sum(Kind::Float).view([1]);
        (self.all_reduce)(&mut sum)?;
        Ok(sum.double_value(&[0]) / (total * self.classes as f64))
    }

    /// Returns the indices of the samples that count in the held-out loss, int64 `[k]`.
    pub(crate) fn scored_rows(&self) -> Tensor {
        self.scored.0.nonzero().view([-1])
    }

    /// Fits all samples with the best penalty. Returns the weight `[classes, features]` and the bias of a linear layer
    /// for the original features.
    pub(crate) fn fit(&self, search: &Search) -> Result<[Tensor; 2], TrainError> {
        let start = search.weights.mean_dim([0].as_slice(), true, Kind::Float);
        let shares = self.samples.weights.unsqueeze(1) / self.total;
        let fitted = self
            .solve(start, &shares, search.inverse_penalty, EVALUATIONS[1])?
            .get(0);
        let features = self.mean.size()[1];
        let weight = fitted.narrow(1, 0, features) / &self.deviation;
        let offset = (&weight * &self.mean).sum_dim_intlist([1].as_slice(), false, Kind::Float);
        let bias = fitted.select(1, features) * INTERCEPT - offset + &self.offset;
        Ok([weight, bias])
    }

    /// Cross-validates and fits the probe, and shrinks its outputs towards their mean by `scale`.
    pub(crate) fn fit_scaled(&self, scale: f64) -> Result<[Tensor; 2], TrainError> {
        let [weight, bias] = self.fit(&self.cross_validate()?)?;
        let centre = (&weight * &self.mean).sum_dim_intlist([1].as_slice(), false, Kind::Float);
        Ok([weight * scale, bias + centre * (1.0 - scale)])
    }

    /// Fits `k` classifiers at once and returns their weights, `[k, classes, features + 1]`. `shares`, `[n,
    /// k]`, weights each sample's loss for each classifier.
    fn solve(
        &self,
        start: Tensor,
        shares: &Tensor,
        inverse_penalty: f64,
        evaluations: usize,
    ) -> Result<Tensor, TrainError> {
        let penalty = 1.0 / (inverse_penalty * self.total);
        // Each rank adds its part of the penalty before the all-reduce, so that all get exactly the same loss.
        let own = penalty * self.samples.weights.sum(Kind::Float).double_value(&[]) / self.total;
        minimize(start, evaluations, 1e-3 * penalty, |weights| {
            let mut loss = weights.square().sum(Kind::Float) * (own / 2.0);
            let mut gradient = weights * own;
            for (first, rows) in self.row_ranges() {
                let inputs = self.inputs.narrow(0, first, rows);
                let shares = shares.narrow(0, first, rows).unsqueeze(2);
                let (losses, errors) = self.losses(&self.outputs(weights, first, rows), first);
                loss += (losses * &shares).sum(Kind::Float);
                let errors = errors * shares;
                gradient += errors.flatten(1, 2).tr().matmul(&inputs).view_as(weights);
            }
            let mut both = Tensor::cat(&[loss.view([1]), gradient.view([-1])], 0);
            (self.all_reduce)(&mut both)?;
            let gradient = both.slice(0, 1, None, 1).view_as(weights);
            Ok((both.double_value(&[0]), gradient))
        })
    }

    /// Returns the out-of-fold loss and accuracy, averaged over the scored samples of all ranks.
    fn held_out(&self, weights: &Tensor) -> Result<(f64, f64), TrainError> {
        self.mean_scores(|first, rows| self.of_own_fold(weights, first, rows))
    }

    /// Like [`held_out`](Self::held_out), for the logits or numbers `[n, classes]` of another model.
    pub(crate) fn score(&self, outputs: &Tensor) -> Result<(f64, f64), TrainError> {
        self.mean_scores(|first, rows| {
            let outputs = outputs.narrow(0, first, rows).unsqueeze(1);
            match self.samples.elementwise {
                Some(_) => outputs,
                None => outputs.log_softmax(2, Kind::Float),
            }
        })
    }

    /// Returns the mean loss and accuracy of the `outputs` of each batch, given its first row and its length.
    fn mean_scores(&self, outputs: impl Fn(i64, i64) -> Tensor) -> Result<(f64, f64), TrainError> {
        let mut sums = Tensor::zeros([2], (Kind::Float, self.inputs.device()));
        for (first, rows) in self.row_ranges() {
            let own = |tensor: &Tensor| tensor.narrow(0, first, rows).view([rows, 1, 1]);
            let outputs = outputs(first, rows);
            let (losses, _) = self.losses(&outputs, first);
            let both = match self.samples.elementwise {
                Some(_) => [&losses / self.classes as f64, losses.zeros_like()],
                None => {
                    let truth = own(&self.samples.labels);
                    let hits = outputs.argmax(2, true).eq_tensor(&truth);
                    [losses, hits.to_kind(Kind::Float)]
                }
            };
            let weighted = both.map(|tensor| (tensor * own(&self.scored.0)).sum(Kind::Float));
            sums += Tensor::stack(&weighted, 0);
        }
        (self.all_reduce)(&mut sums)?;
        let mean = |index| sums.double_value(&[index]) / self.scored.1;
        Ok((mean(0), mean(1)))
    }

    /// Returns the first row and the length of each batch of samples.
    fn row_ranges(&self) -> impl Iterator<Item = (i64, i64)> {
        let samples = self.inputs.size()[0];
        let rows = (LOGITS / (FOLDS * self.classes)).max(1);
        (0..samples)
            .step_by(rows as usize)
            .map(move |first| (first, rows.min(samples - first)))
    }

    /// Returns the out-of-fold outputs `[n, classes]`, like scikit-learn's `cross_val_predict`.
    pub(crate) fn out_of_fold(&self, search: &Search) -> Tensor {
        let batches = self
            .row_ranges()
            .map(|(first, rows)| self.of_own_fold(&search.weights, first, rows));
        Tensor::cat(&Vec::from_iter(batches), 0).squeeze_dim(1)
    }

    fn of_own_fold(&self, weights: &Tensor, first: i64, rows: i64) -> Tensor {
        let folds = self.samples.folds.narrow(0, first, rows).view([rows, 1, 1]);
        let folds = folds.expand([rows, 1, self.classes], false);
        self.outputs(weights, first, rows).gather(1, &folds, false)
    }

    /// Returns a batch's outputs, `[rows, k, classes]`. For cross-entropy, they are log-probabilities.
    fn outputs(&self, weights: &Tensor, first: i64, rows: i64) -> Tensor {
        let inputs = self.inputs.narrow(0, first, rows);
        let logits = inputs.matmul(&weights.flatten(0, 1).tr());
        let logits = logits.view([rows, weights.size()[0], self.classes]);
        match self.samples.elementwise {
            Some(_) => logits + &self.offset,
            None => logits.log_softmax(2, Kind::Float),
        }
    }

    /// Returns the losses of the `outputs` of the samples from `first` on, and their gradients with respect to the logits.
    fn losses(&self, outputs: &Tensor, first: i64) -> (Tensor, Tensor) {
        let (rows, classifiers) = (outputs.size()[0], outputs.size()[1]);
        let labels = self.samples.labels.narrow(0, first, rows);
        let labels = labels.view([rows, 1, -1]);
        if let Some(loss) = &self.samples.elementwise {
            let losses = loss.losses(outputs, &labels);
            return (losses, loss.gradients(outputs, &labels));
        }
        if let Some(probabilities) = &self.samples.probabilities {
            let targets = probabilities.narrow(0, first, rows).unsqueeze(1);
            let sum = |tensor: &Tensor| tensor.sum_dim_intlist([2].as_slice(), true, Kind::Float);
            // The gradient of cross-entropy is softmax × Σ targets − targets. Rounded targets do not sum to exactly 1.
            return (
                -sum(&(outputs * &targets)),
                outputs.exp() * sum(&targets) - targets,
            );
        }
        let labels = labels.expand([rows, classifiers, 1], false);
        let of_label = outputs.gather(2, &labels, false);
        let gradients = outputs.exp().scatter(2, &labels, &of_label.expm1());
        (-of_label, gradients)
    }
}

#[cfg(test)]
pub(super) mod tests;
