//! The targets of a run. A regression head trains on standardized targets, but is saved and evaluated in the user's
//! units, so that no program which loads the weights has to know the scale.

use std::sync::Arc;

use dataset::manifest::annotations::Distillation;
use scoring::{Metric, Objective, OutputStats, Predictions};
use settings::training::{ClassWeights, Training};
use tch::{Device, Kind, Tensor};
use worker_data::{Labels, Manifest};

pub(crate) struct Supervision {
    pub(crate) objective: Objective,
    /// What the loss compares the outputs with.
    pub(crate) labels: Labels,
    /// What a student trains on instead. A held-out image has its own label, for `--refit`.
    pub(crate) soft_targets: Option<Labels>,
    /// The class or the stratum of each image.
    pub(crate) strata: Arc<[u32]>,
    /// The mean and the standard deviation of each target.
    pub(crate) stats: Arc<[OutputStats]>,
    manifest: Arc<Manifest>,
}

impl Supervision {
    pub(crate) fn new(
        objective: Objective,
        manifest: &Arc<Manifest>,
        distillation: Option<&Distillation>,
        weights: ClassWeights,
    ) -> Self {
        let strata: Arc<[u32]> = manifest.files.iter().map(|file| file.label).collect();
        let stats: Arc<[_]> =
            scoring::standardization(&manifest.files, manifest.classes.len()).into();
        let labels = match objective {
            Objective::SingleLabel => Labels::Classes(Arc::clone(&strata)),
            Objective::MultiLabel => Labels::Targets(Arc::clone(manifest), None),
            Objective::Regression => {
                Labels::Targets(Arc::clone(manifest), Some(Arc::clone(&stats)))
            }
        };
        let is_weighted = weights == ClassWeights::Balanced;
        let soft_targets = distillation.map(|distillation| {
            let rows = distillation.targets_of(&manifest.files, objective, is_weighted);
            Labels::Soft(objective, rows.into(), Arc::clone(&stats))
        });
        Self {
            soft_targets,
            objective,
            labels,
            strata,
            stats,
            manifest: Arc::clone(manifest),
        }
    }

    /// Makes a new multi-label head predict the label frequencies, so that its first steps need not learn that most
    /// labels are rare (Lin et al.: "Focal loss for dense object detection", 2017).
    pub(crate) fn initialize_head(&self, [_, mut bias]: [Tensor; 2], training: &Training) {
        if (self.objective, training.class_weights) == (Objective::MultiLabel, ClassWeights::None) {
            bias.copy_(&self.column(|stats| stats.mean).logit(1e-4));
        }
    }

    /// Changes the weight and bias of a head in place, so that it predicts in the user's units.
    pub(crate) fn unstandardize_head(&self, head: [Tensor; 2]) {
        self.scale_head(head, |stats| (stats.std, stats.mean));
    }

    /// Undoes [`unstandardize_head`](Self::unstandardize_head).
    pub(crate) fn standardize_head(&self, head: [Tensor; 2]) {
        self.scale_head(head, |stats| (1.0 / stats.std, -stats.mean / stats.std));
    }

    /// Applies the factor and the offset that `affine` returns for each target.
    fn scale_head(&self, head: [Tensor; 2], affine: fn(&OutputStats) -> (f64, f64)) {
        if self.objective == Objective::Regression {
            let [mut weight, mut bias] = head;
            let factor = self.column(|stats| affine(stats).0);
            let offset = self.column(|stats| affine(stats).1);
            weight.copy_(&(weight.to_device(Device::Cpu) * factor.unsqueeze(1)));
            bias.copy_(&(bias.to_device(Device::Cpu) * factor + offset));
        }
    }

    fn column(&self, value: impl Fn(&OutputStats) -> f64) -> Tensor {
        Tensor::from_slice(&Vec::from_iter(self.stats.iter().map(value)))
    }

    /// Returns the rows of a training head's `outputs` as logits, or as numbers in the user's units.
    pub(crate) fn unstandardize(&self, outputs: &Tensor) -> Vec<f32> {
        let mut outputs = outputs.to_device(Device::Cpu);
        if self.objective == Objective::Regression {
            outputs = outputs * self.column(|stats| stats.std) + self.column(|stats| stats.mean);
        }
        let mut values = vec![0.0; outputs.numel()];
        outputs
            .to_kind(Kind::Float)
            .copy_data(&mut values, outputs.numel());
        values
    }

    /// Returns the output to show for each sample, with its probability or number: the class that the `temperature`
    /// and the thresholds in `stats` give it, or else its worst output.
    pub(crate) fn shown(
        &self,
        stats: &[OutputStats],
        temperature: f64,
        samples: &[u32],
        logits: &Tensor,
    ) -> Vec<(u32, f32)> {
        if self.objective.has_classes() {
            let rule = scoring::DecisionRule::of(stats, temperature);
            let decide = |row: &Vec<f32>| {
                let class = rule.class(row);
                (class, rule.probabilities(row)[class as usize] as f32)
            };
            let rows =
                Vec::<Vec<f32>>::try_from(logits.to_device(tch::Device::Cpu).to_kind(Kind::Float));
            return rows.unwrap_or_default().iter().map(decide).collect();
        }
        let outputs = self.unstandardize(logits);
        let predictions = self.predictions(samples, &outputs);
        let worst = (0..samples.len()).map(|row| predictions.worst_output(row, stats));
        worst
            .map(|worst| worst.map_or((0, 0.0), |worst| (worst.output, worst.predicted as f32)))
            .collect()
    }

    /// Pairs the result of [`unstandardize`](Self::unstandardize) with the targets of `samples`.
    fn predictions<'a>(&'a self, samples: &[u32], outputs: &'a [f32]) -> Predictions<'a> {
        let samples = samples
            .iter()
            .map(|sample| (*sample, &self.manifest.files[*sample as usize].targets));
        Predictions {
            objective: self.objective,
            samples: samples.collect(),
            outputs,
        }
    }

    /// Returns the headline metric of a training head's `outputs` for `samples`, or NaN if it is undefined.
    pub(crate) fn headline(&self, samples: &[u32], outputs: &Tensor) -> f64 {
        let outputs = self.unstandardize(outputs);
        let evaluation = self.predictions(samples, &outputs).evaluate(&self.stats);
        let headline = evaluation.scores().get(Metric::headline(self.objective));
        headline.unwrap_or(f64::NAN)
    }

    /// Returns the supervision of `samples` alone. They may lack classes, so theirs are numbered from 0.
    pub(crate) fn subset(&self, samples: &[u32], weights: ClassWeights) -> Subset {
        let is_balanced = weights == ClassWeights::Balanced;
        if !self.objective.has_classes() {
            let rows = samples
                .iter()
                .filter(|_| is_balanced)
                .map(|sample| &self.manifest.files[*sample as usize].targets);
            let weights = scoring::positive_weights(rows, self.stats.len());
            return Subset {
                labels: self.labels.clone(),
                strata: Arc::clone(&self.strata),
                weights,
            };
        }
        let mut classes =
            Vec::from_iter(samples.iter().map(|sample| self.strata[*sample as usize]));
        classes.sort_unstable();
        let counts = Vec::from_iter(classes.chunk_by(u32::eq).map(<[u32]>::len));
        classes.dedup();
        let index = |class: &u32| classes.binary_search(class).unwrap_or_default() as u32;
        let strata: Arc<[u32]> = self.strata.iter().map(index).collect();
        // These are the weights of scikit-learn's `class_weight="balanced"`.
        let weight = |count: &usize| {
            if is_balanced {
                f64::from(samples.len() as f32 / (classes.len() * count) as f32)
            } else {
                1.0
            }
        };
        Subset {
            labels: Labels::Classes(Arc::clone(&strata)),
            strata,
            weights: counts.iter().map(weight).collect(),
        }
    }
}

/// Subtracts the minimum from each activation map `[B, H, W]` of a regression model, whose sign has no meaning.
pub(crate) fn activation_maps(objective: Objective, maps: Tensor) -> Tensor {
    match objective {
        Objective::Regression => &maps - maps.amin([1, 2].as_slice(), true),
        Objective::SingleLabel | Objective::MultiLabel => maps,
    }
}

/// The supervision of a trial, still indexed by sample.
pub(crate) struct Subset {
    pub(crate) labels: Labels,
    pub(crate) strata: Arc<[u32]>,
    /// The loss weight of each output.
    pub(crate) weights: Vec<f64>,
}
