//! Scores a multilayer head and the linear probe on the last layer. They share the forward pass and the folds.

use protocol::{Ablation, TrialScore};
use tch::{Device, Tensor};
use worker_control::TrainError;

use super::{Trial, rounded};
use crate::probe::logistic::LinearProbe;
use crate::probe::multilayer::{HeldOut, MultilayerFit, Problem, Proceed};
use crate::trainer::data::multilayer_targets;
use crate::trainer::failure::internal;
use crate::trainer::machine::threads::attended;

impl Trial<'_> {
    /// Scores a multilayer head on the `features` of the training images by its out-of-fold predictions.
    pub(super) fn cross_validate_multilayer(
        &self,
        features: Tensor,
    ) -> Result<TrialScore, TrainError> {
        let (model, classes) = (&self.replica.model, self.replica.classes());
        let (sound, mut samples) = self.labelled(&self.setup.train, features)?;
        let mut fit = MultilayerFit::new(model.feature_groups());
        let targets = multilayer_targets(&self.subset.labels, &sound, classes)?;
        let features = samples.features.to_device(Device::Cpu);
        let folds = Vec::<i64>::try_from(samples.folds.to_device(Device::Cpu)).map_err(internal)?;
        let folds = folds.into_iter().zip(self.context.data.unseen(&sound));
        let folds = Vec::from_iter(folds.map(|(fold, is_scored)| HeldOut { fold, is_scored }));
        let (objective, weights) = (self.settings.objective, self.subset.weights.clone());
        let work = move |proceed: Proceed<'_>| {
            let problem = Problem {
                objective,
                class_weights: &weights,
            };
            fit.add(&fit.encode(&features), &targets, proceed)?;
            fit.fit(problem, &folds, proceed)
        };
        let attend = |is_done| self.context.proceed().map(|()| is_done);
        let fitted = attended(self.context.compute.threads, work, attend)?;
        let outputs = fitted.out_of_fold.to_device(self.replica.device());

        samples.features = model.last_layer(&samples.features);
        let alone = |_: &mut Tensor| self.context.proceed();
        let probe = LinearProbe::new(samples, classes, &alone)?;
        Ok(TrialScore {
            ablation: Some(Ablation {
                last_stage: rounded(probe.cross_validate()?.loss),
                hflip: f64::NAN,
                vflip: f64::NAN,
                affine: f64::NAN,
            }),
            ..self.score(&probe, &sound, probe.score(&outputs)?, || outputs)?
        })
    }
}
