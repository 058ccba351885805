//! Runs one trial of `--recipe auto`: a linear probe, or a few epochs of fine-tuning, on a sample of the images.
//!
//! One worker runs the whole trial, with a replica of its own and without collectives. The score therefore does not
//! depend on the number of workers, and the other workers are free to run other trials.

use std::ops::Range;
use std::time::Instant;

use protocol::calibration::TEMPERATURES;
use protocol::{Activity, Precision, TrialPlan, TrialScore};
use settings::training::{ClassWeights, Head};
use tch::{Device, Kind, Tensor};
use worker_control::{State as _, TrainError};
use worker_data::{Augmentation, Augmented, Batch, Images, Loader};

use super::context::Context;
use super::failure::{collective, internal, loading};
use super::head;
use super::link::SharedInbox;
use super::reduction::Reduction;
use super::replica::Replica;
use super::setup::Settings;
use super::step::{self, Stepper};
use super::step_graph::StepKind;
use crate::model::no_grad;
use crate::objective::{Elementwise, Loss, Subset};
use crate::probe::fixed_penalty;
use crate::probe::logistic::{LinearProbe, Samples};

/// The batch size of a forward pass without gradients.
const BATCH: usize = 32;
/// The dimensions of `[B, 3, H, W]` that a horizontal and a vertical flip reverse.
const FLIPS: [i64; 2] = [3, 2];

pub(super) struct Trial<'a> {
    context: &'a Context<'a>,
    inbox: &'a SharedInbox,
    plan: &'a TrialPlan,
    settings: Settings,
    replica: Replica,
    /// The labels of the plan's samples, and the weights in the loss and in the score.
    subset: Subset,
}

/// The result of a forward pass.
struct Features {
    /// The classifier's inputs and targets, for the images that could be decoded.
    samples: Samples,
    indices: Vec<u32>,
    images_per_second: f64,
}

/// Measures a throughput. It leaves out the first batch, in which a device loads its kernels.
struct Throughput {
    since: Instant,
    /// The sizes of the batches so far.
    batches: Vec<usize>,
    first_seconds: f64,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        context: &'a Context<'a>,
        inbox: &'a SharedInbox,
        precision: Precision,
        plan: &'a TrialPlan,
    ) -> Result<Self, TrainError> {
        context.activity.enter(Activity::Forward);
        let mut settings = context.settings.clone();
        settings.training = settings::read(plan.training.clone()).map_err(internal)?;
        settings.transform.size = plan.image_size;
        // A trial is too short for an exponential moving average (EMA) of the weights to catch up.
        settings.training.ema = 0.0;
        let samples = [&plan.train[..], &plan.validation].concat();
        let supervision = &context.data.supervision;
        let subset = supervision.subset(&samples, settings.training.class_weights);
        let mut replica = Replica::new(&settings, subset.weights.len(), context.compute.device);
        supervision.initialize_head(replica.model.head(), &settings.training);
        // Only the worker's own `--pretrained` sets this path while the run has not chosen.
        let weights = settings.pretrained.as_ref().unwrap_or(&plan.weights);
        let weights = context.pretrained(settings.training.model, weights)?;
        replica.load_pretrained(weights, &settings, &[])?;
        replica.compute_in(precision);
        Ok(Self {
            context,
            inbox,
            plan,
            settings,
            replica,
            subset,
        })
    }

    pub(super) fn run(mut self) -> Result<TrialScore, TrainError> {
        let plan = self.plan;
        let mut images_per_second = 0.0;
        if plan.epochs.is_empty() || self.settings.training.head != Head::Random {
            let train = self.features(&plan.train, None)?;
            images_per_second = train.images_per_second;
            no_grad(|| self.fit_head(train.samples))?;
        }
        if !plan.epochs.is_empty() {
            images_per_second = self.fine_tune()?;
        }
        let (loss, metric) = self.score(None)?;
        let flipped = |flip| self.score(Some(flip)).map(|(loss, _)| loss);
        let flipped_losses = match plan.tests_flips {
            true => Some([flipped(FLIPS[0])?, flipped(FLIPS[1])?]),
            false => None,
        };
        Ok(TrialScore {
            loss,
            metric,
            flipped_losses,
            images_per_second,
        })
    }

    /// Records progress. Fails like an aborted collective if the coordinator has ended the generation.
    fn proceed(&self) -> Result<(), TrainError> {
        self.context.activity.enter(Activity::Forward);
        match self.inbox.is_cancelled() {
            true => Err(collective("the trial was cancelled")),
            false => Ok(()),
        }
    }

    /// Returns a loader of `samples`, which scales the cached images down to the trial's size.
    fn load(
        &self,
        samples: &[u32],
        batch: usize,
        mut augmentation: Augmentation,
    ) -> Result<Loader, TrainError> {
        let (context, size) = (self.context, self.plan.image_size);
        augmentation.smaller = (size < context.settings.transform.size).then_some(size);
        let cache = context.data.cache.share(context.compute.threads);
        let images = Augmented::new(cache, augmentation, 0, self.subset.weights.len() as u32);
        // With mixup or CutMix, a batch starts with the partner of its first image.
        let with_partner = |batch: &[u32]| {
            let partner = batch.last().filter(|_| augmentation.mixes());
            partner.into_iter().chain(batch).copied().collect()
        };
        let batches = samples.chunks(batch).map(with_partner).collect();
        let (labels, kind) = (self.subset.labels.clone(), self.replica.image_kind());
        let device = self.replica.device();
        Loader::new(Images::Augmented(images), labels, batches, device, kind).map_err(loading)
    }

    /// Computes the features of `samples`, after flipping the images along the dimension `flip`.
    fn features(&self, samples: &[u32], flip: Option<i64>) -> Result<Features, TrainError> {
        let (mut features, mut throughput) = (Vec::new(), Throughput::start());
        for batch in self.load(samples, BATCH, Augmentation::NONE)? {
            self.proceed()?;
            let images = batch.map_err(loading)?.images;
            let images = flip.map_or(images.shallow_clone(), |flip| images.flip([flip]));
            let inputs = self.replica.forward_frozen(&images)?;
            let computed = no_grad(|| self.replica.features(&inputs))?;
            // The copy waits for a GPU, so the throughput is that of the device.
            features.push(computed.to_device(Device::Cpu));
            throughput.add(images.size()[0] as usize);
        }
        let images_per_second = throughput.images_per_second();
        let features = Tensor::f_cat(&features, 0).map_err(internal)?;
        let data = &self.context.data;
        let (samples, features) = data.without_skipped(samples, features);
        let features = features.to_device(self.replica.device());
        Ok(Features {
            samples: data.subset_samples(&self.subset, &samples, features)?,
            indices: samples,
            images_per_second,
        })
    }

    /// Fits the classifier with the solver that a run would use: that of `--head probe`, or of `--head fitted`
    /// before fine-tuning.
    fn fit_head(&self, samples: Samples) -> Result<(), TrainError> {
        let (classes, alone) = (self.replica.classes(), |_: &mut Tensor| self.proceed());
        let scale = head::scale(self.settings.training.head);
        let fitted = if self.plan.epochs.is_empty() {
            let regression = LinearProbe::new(samples, classes, &alone)?;
            regression.fit(&regression.cross_validate()?)?
        } else if samples.elementwise.is_some() {
            LinearProbe::new(samples, classes, &alone)?.fit_scaled(scale)?
        } else {
            let (features, labels) = (&samples.features, &samples.labels);
            let width = features.size()[1];
            let inputs = Tensor::cat(&[features, &features.narrow(1, 0, 1).ones_like()], 1);
            let fitted = fixed_penalty::fit(&inputs, labels, classes, alone)? * scale;
            [fitted.narrow(1, 0, width), fitted.select(1, width)]
        };
        for (mut own, fitted) in self.replica.model.head().into_iter().zip(fitted) {
            own.copy_(&fitted);
        }
        Ok(())
    }

    /// Trains all epochs of the plan, and returns the throughput.
    fn fine_tune(&mut self) -> Result<f64, TrainError> {
        let mut stepper = Stepper::new(&self.settings);
        if self.context.compute.gpu().is_none() {
            // Every worker of the machine may be running a trial.
            let (micro_batches, sharing) = (&mut stepper.micro_batches, self.settings.neighbours);
            micro_batches.limit_to_free_memory(&self.settings, 0, Precision::Fp32, sharing);
        }
        let (plan, mut throughput) = (self.plan, Throughput::start());
        for (planned, epoch) in plan.epochs.iter().zip(1..) {
            let (samples, lrs) = (&planned.samples, &planned.lrs);
            let augmentation =
                Augmentation::new(&self.settings.training, self.settings.seed, epoch);
            let size = plan.batch_size.max(1) as usize;
            let batches = self
                .load(samples, size, augmentation)?
                .zip(samples.chunks(size));
            for ((batch, samples), factor) in batches.zip(&planned.lr_factors) {
                self.proceed()?;
                self.set_class_weights(&mut stepper.loss, samples)?;
                let lrs = Vec::from_iter(lrs.iter().map(|lr| lr * factor));
                let mut batch = batch.map_err(loading)?;
                batch.keys = self
                    .settings
                    .sample_keys(epoch, samples, self.replica.device());
                self.step(&batch, &lrs, &mut stepper)?;
                throughput.add(samples.len());
            }
            self.replica.next_epoch();
        }
        Ok(throughput.images_per_second())
    }

    fn set_class_weights(&self, criterion: &mut Loss, samples: &[u32]) -> Result<(), TrainError> {
        if self.settings.training.class_weights == ClassWeights::None {
            return Ok(());
        }
        let (weights, strata) = (&self.subset.weights, &self.subset.strata);
        let weight = |sample: &u32| weights.get(strata[*sample as usize] as usize);
        // Only cross-entropy divides by this sum.
        let sum = samples.iter().filter_map(weight).sum();
        let device = self.replica.device();
        let set = criterion.set_class_weights(weights, samples.len() as u32, sum, device);
        set.map_err(internal)
    }

    fn step(
        &mut self,
        batch: &Batch,
        lrs: &[f64],
        stepper: &mut Stepper,
    ) -> Result<(), TrainError> {
        let (replica, samples) = (&mut self.replica, batch.images.size()[0] as u32);
        let size = self.plan.image_size.into();
        let batch_norm = self.settings.training.batch_norm;
        let kind = StepKind::new(samples, samples, size, replica.frozen_stages(), batch_norm);
        replica.optimizer.set_rates(lrs, 1.0).map_err(internal)?;
        replica.begin_step(kind.saves_statistics(true));
        let loss = |criterion: &Loss, replica: &Replica, range: &Range<i64>| {
            let statistics = kind.statistics(range.start, None);
            step::loss(criterion, replica, batch.part(range), kind, statistics)
        };
        stepper.gradients(&mut Reduction::Alone, replica, kind, loss)?;
        if kind.is_ghost {
            replica.update_ghost_statistics(None, 1.0)?;
        }
        replica.optimizer.step(lrs).map_err(internal)?;
        replica.end_step(kind.updates_statistics);
        Ok(())
    }

    /// Returns the validation loss at the best temperature, and the headline metric. The class weights apply to the
    /// loss and to an accuracy.
    fn score(&self, flip: Option<i64>) -> Result<(f64, f64), TrainError> {
        let validation = self.features(&self.plan.validation, flip)?;
        let (samples, indices) = (validation.samples, validation.indices);
        let logits = no_grad(|| self.replica.model.classify(&samples.features));
        // A short decimal is read back from the journal's JSON exactly, so a resumed search compares the same numbers.
        let rounded = |value: f64| (value * 1e4).round() / 1e4;
        if let Some(loss) = samples.elementwise {
            let temperatures = match loss {
                Elementwise::SquaredError => &[1.0][..],
                _ => &TEMPERATURES,
            };
            let mean = |temperature: &f64| {
                let losses = loss.losses(&(&logits / *temperature), &samples.labels);
                losses.mean(Kind::Float).double_value(&[])
            };
            let lowest = temperatures.iter().map(mean).fold(f64::NAN, f64::min);
            let metric = self.context.data.supervision.headline(&indices, &logits);
            return Ok((rounded(lowest), metric));
        }
        let [logits, labels, weights] =
            [logits, samples.labels, samples.weights].map(|of| of.to_device(Device::Cpu));
        let mean = |of: Tensor| {
            ((of * &weights).sum(Kind::Float) / weights.sum(Kind::Float)).double_value(&[])
        };
        let loss = |temperature: f64| {
            let log_probabilities = (&logits / temperature).log_softmax(1, Kind::Float);
            let of_label = log_probabilities.gather(1, &labels.unsqueeze(1), false);
            mean(-of_label.view([-1]))
        };
        let lowest = TEMPERATURES.map(loss).into_iter().fold(f64::NAN, f64::min);
        let accuracy = mean(logits.argmax(1, false).eq_tensor(&labels));
        Ok((rounded(lowest), rounded(accuracy)))
    }
}

impl Throughput {
    fn start() -> Self {
        Self {
            since: Instant::now(),
            batches: Vec::new(),
            first_seconds: 0.0,
        }
    }

    fn add(&mut self, images: usize) {
        if self.batches.is_empty() {
            self.first_seconds = self.since.elapsed().as_secs_f64();
            self.since = Instant::now();
        }
        self.batches.push(images);
    }

    fn images_per_second(&self) -> f64 {
        let (images, seconds) = match &self.batches[..] {
            [_, later @ ..] if !later.is_empty() => (later, self.since.elapsed().as_secs_f64()),
            only => (only, self.first_seconds),
        };
        images.iter().sum::<usize>() as f64 / seconds.max(1e-9)
    }
}
