//! Scores the initial weights as the model that an earlier run has delivered: with its own head, image size and
//! preprocessing, as `predict` would run it.

use std::collections::HashMap;

use models::Readout;
use models::preprocessing::Preprocessing;
use protocol::{Activity, EarlierScore, Objective};
use safetensors::SafeTensors;
use scoring::Predictions;
use tch::{Device, Kind, Tensor};
use worker_control::{Done, TrainError};
use worker_data::{Normaliser, Transform};

use crate::model::{Network, Statistics, no_grad, weights};
use crate::trainer::context::Context;
use crate::trainer::failure::{catching, collective, internal, loading};
use crate::trainer::link::SharedInbox;
use crate::trainer::replica::Replica;

/// The number of images in a forward pass. It is small, because the training state still holds its memory.
const BATCH_SIZE: usize = 16;

/// Returns the score on `samples`. The comparison is optional, so a failure is only logged.
pub(crate) fn compare(
    context: &Context<'_>,
    inbox: &SharedInbox,
    samples: &[u32],
) -> Done<Replica> {
    context.activity.enter(Activity::Validation);
    let score = catching(|| match EarlierModel::load(context)? {
        Some(model) => model.score(context, inbox, samples),
        None => Ok(EarlierScore::default()),
    });
    if let Err(error) = &score {
        tracing::warn!(reason = %error, "cannot score the earlier model");
    }
    Done::Compared(score.ok())
}

struct EarlierModel {
    network: Network,
    transform: Transform,
    /// The row of the model's head for each class, label or target of the data set, if it has one.
    rows: Vec<Option<usize>>,
}

impl EarlierModel {
    /// Returns `None` if the model has another task, or none of the outputs of the data set.
    fn load(context: &Context<'_>) -> Result<Option<Self>, TrainError> {
        let (settings, model) = (context.settings, context.settings.training.model);
        let path = settings
            .pretrained
            .as_ref()
            .ok_or_else(|| internal("there are no initial weights"))?;
        let file = context.pretrained_file(path)?;
        let (_, header) = SafeTensors::read_metadata(&file).map_err(internal)?;
        let metadata: HashMap<String, String> = header.metadata().clone().unwrap_or_default();
        let names = weight_files::class_names_in(&file[..]).unwrap_or_default();
        let rows = weight_files::matching_rows(&names, &context.data.manifest.classes);
        let task = metadata.get(Objective::METADATA_KEY).map(String::as_str);
        if Objective::of_weights(task) != Some(settings.objective)
            || rows.iter().all(Option::is_none)
        {
            return Ok(None);
        }
        let unusable = |key: &str| internal(format!("{path} has no valid {key}"));
        let preprocessing = Preprocessing::from_metadata(|key| metadata.get(key));
        let preprocessing = preprocessing.map_err(|unknown| unusable(unknown.key))?;
        let mut network = Network::with_readout(
            model,
            Readout::from_metadata(|key| metadata.get(key)),
            preprocessing.input_shape(),
            names.len(),
            context.compute.device,
            0,
        );
        network
            .load(weights::parse(&file).map_err(internal)?)
            .map_err(internal)?;
        Ok(Some(Self {
            network,
            transform: Transform::plain(preprocessing),
            rows,
        }))
    }

    fn score(
        &self,
        context: &Context<'_>,
        inbox: &SharedInbox,
        samples: &[u32],
    ) -> Result<EarlierScore, TrainError> {
        let (files, supervision) = (&context.data.manifest.files, &context.data.supervision);
        let shared = (0..).zip(&self.rows).filter(|(_, row)| row.is_some());
        let outputs: Vec<u32> = shared.map(|(output, _)| output).collect();
        let value = if supervision.objective.has_classes() {
            let truth = |sample: u32| self.rows[files[sample as usize].label as usize];
            let known = Vec::from_iter(
                samples
                    .iter()
                    .copied()
                    .filter(|sample| truth(*sample).is_some()),
            );
            let (mut correct, mut scored) = (0, 0);
            self.predict(context, inbox, &known, |sample, logits| {
                let predicted = logits.argmax(0, false).int64_value(&[]) as usize;
                correct += u32::from(truth(sample) == Some(predicted));
                scored += 1;
            })?;
            (scored > 0).then(|| f64::from(correct) / f64::from(scored))
        } else {
            let (mut scored, mut values) = (Vec::new(), Vec::new());
            self.predict(context, inbox, samples, |sample, all| {
                // The outputs that the model lacks do not count in the end.
                let value = |row: &Option<usize>| {
                    row.map_or(0.0, |row| all.double_value(&[row as i64]) as f32)
                };
                values.extend(self.rows.iter().map(value));
                scored.push((sample, &files[sample as usize].targets));
            })?;
            let predictions = Predictions {
                objective: supervision.objective,
                samples: scored,
                outputs: &values,
            };
            predictions
                .evaluate(&supervision.stats)
                .headline_of(&outputs)
        };
        Ok(EarlierScore { outputs, value })
    }

    /// Passes each of `samples` that can be decoded to `take`, with its outputs in host memory.
    fn predict(
        &self,
        context: &Context<'_>,
        inbox: &SharedInbox,
        samples: &[u32],
        mut take: impl FnMut(u32, &Tensor),
    ) -> Result<(), TrainError> {
        let cache = context
            .data
            .uncached(context.setup, context.link, self.transform)?;
        let cache = cache.share(context.compute.threads);
        let normaliser = Normaliser::new(
            self.transform.preprocessing,
            cache.size(),
            context.compute.device,
            Kind::Float,
        );
        let normaliser = normaliser.map_err(internal)?;
        for batch in samples.chunks(BATCH_SIZE) {
            if inbox.is_cancelled() {
                return Err(collective("the comparison was cancelled"));
            }
            context.activity.enter(Activity::Validation);
            let images = normaliser
                .apply(&cache.batch(batch).map_err(loading)?)
                .map_err(internal)?;
            let outputs =
                no_grad(|| self.network.forward(&images, Statistics::Running)).map_err(internal)?;
            for (sample, row) in batch.iter().zip(outputs.to_device(Device::Cpu).unbind(0)) {
                if !cache.is_bad(*sample) {
                    take(*sample, &row);
                }
            }
        }
        Ok(())
    }
}
