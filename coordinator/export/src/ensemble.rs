//! Combines the best weights of several runs into an ensemble, and reads one.

use protocol::{Objective, OutputStats};
use weight_files::ensemble::{self, Member};

use crate::weights::{Weights, f32_bytes};
use crate::{ExportError, Trained};

/// Models with the same outputs, each with its factor in their sum. There is at least one.
#[derive(Debug)]
pub struct Ensemble {
    pub(crate) members: Vec<(f64, Trained)>,
}

impl Ensemble {
    /// Parses the contents of a run's `ensemble.safetensors`, or those of its best weights as the only member.
    pub fn read(file: &[u8]) -> Result<Self, ExportError> {
        let members = ensemble::members(file)
            .map_err(ExportError::Damaged)?
            .into_iter();
        let members = members.map(|member| Ok((member.weight, Trained::read(member.file)?)));
        Ok(Self {
            members: members.collect::<Result<_, ExportError>>()?,
        })
    }

    /// Returns the ensemble that averages the calibrated outputs of `first` and the `others`. Of that mean, `temperature`
    /// calibrates the logits of classes, and `outputs` has the thresholds or margins of the other tasks.
    pub fn average(
        first: Trained,
        others: Vec<Trained>,
        temperature: f64,
        outputs: &[OutputStats],
    ) -> Result<Self, ExportError> {
        let count = 1.0 + others.len() as f64;
        let weighted = |member: Trained| Ok((1.0 / (count * member.temperature()?), member));
        let mut members = [first]
            .into_iter()
            .chain(others)
            .map(weighted)
            .collect::<Result<Vec<_>, ExportError>>()?;
        members[0].1.set_calibration(temperature, outputs);
        Ok(Self { members })
    }

    /// Returns the member whose metadata describes the outputs.
    pub fn first(&self) -> &Trained {
        &self.members[0].1
    }

    pub fn members(&self) -> impl ExactSizeIterator<Item = &Trained> {
        self.members.iter().map(|(_, member)| member)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let files = Vec::from_iter(self.members().map(Trained::to_bytes));
        let members = self
            .members
            .iter()
            .zip(&files)
            .map(|((weight, _), file)| Member {
                weight: *weight,
                file,
            });
        ensemble::pack(
            &Vec::from_iter(members),
            self.first().weights.metadata.clone(),
        )
    }
}

impl Trained {
    /// Returns the file from which these weights were read, with any changes.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.weights.to_bytes()
    }

    /// Undoes `--refit`: takes the head that was validated from the `checkpoint` after the probe's epoch.
    pub fn restore_validated_head(&mut self, checkpoint: &[u8]) -> Result<(), ExportError> {
        let state = Weights::parse(checkpoint)?;
        let [weight, bias] = self.architecture.classifier_names();
        for name in [&weight, &bias] {
            let (key, own) = (format!("model.{name}"), self.weights.tensors.get_mut(name));
            let (Some(own), Some(_)) = (own, state.tensors.get(&key)) else {
                return Err(ExportError::Damaged(format!("its checkpoint has no {key}")));
            };
            let mut values = state.tensor(&key).values;
            // Training sees standardized targets, but the saved head predicts in the user's units.
            if self.objective == Objective::Regression {
                let width = values.len() / self.outputs.len();
                for (row, stats) in values.chunks_mut(width).zip(&self.outputs) {
                    let offset = if *name == bias { stats.mean } else { 0.0 };
                    row.iter_mut()
                        .for_each(|value| *value = (f64::from(*value) * stats.std + offset) as f32);
                }
            }
            own.bytes = f32_bytes(&values);
        }
        self.weights.metadata.remove("refit");
        Ok(())
    }
}
