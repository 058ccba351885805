//! Combines the best weights of several runs into an ensemble, and reads one.

use std::collections::BTreeMap;

use protocol::{Objective, OutputStats};
use weight_files::ensemble::{self, Member};

use crate::weights::{Weights, f32_bytes};
use crate::{ExportError, Trained};

/// The key in the metadata of a file that holds a head which has been fitted to the validation images too.
const REFIT: &str = "refit";

/// Models with the same outputs, each with its factor in their sum. There is at least one.
#[derive(Debug)]
pub struct Ensemble {
    pub(crate) members: Vec<(f64, Trained)>,
}

impl Ensemble {
    /// The key in the metadata that has the `--min-recall` of thresholds which were chosen after training.
    pub const DEMAND_KEY: &str = "min_recall";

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

    /// Replaces the thresholds of the ensemble's outputs by those for another `demand`.
    pub fn set_thresholds(
        &mut self,
        demand: String,
        outputs: &[OutputStats],
    ) -> Result<(), ExportError> {
        let first = &mut self.members[0].1;
        first.set_metadata(Self::DEMAND_KEY, demand);
        first.set_calibration(first.temperature()?, outputs);
        Ok(())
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
        let mut metadata = self.first().weights.metadata.clone();
        if self.members().any(Trained::is_refitted) {
            metadata.insert(REFIT.to_owned(), true.to_string());
        }
        ensemble::pack(&members.collect::<Vec<_>>(), metadata)
    }

    pub fn into_first(mut self) -> Trained {
        self.members.swap_remove(0).1
    }

    /// Returns a safetensors file with the head of each member, under names such as `0.fc.weight`.
    pub fn heads(&self) -> Vec<u8> {
        let tensors = self.members().enumerate().flat_map(|(index, member)| {
            let names = member.architecture.classifier_names();
            names.map(|name| {
                (
                    format!("{index}.{name}"),
                    member.weights.tensors[&name].clone(),
                )
            })
        });
        let heads = Weights {
            tensors: tensors.collect(),
            metadata: BTreeMap::new(),
        };
        heads.to_bytes()
    }

    /// Undoes `--refit`, given the [`heads`](Self::heads) of the members as they were validated.
    pub fn restore_validated_heads(&mut self, heads: &[u8]) -> Result<(), ExportError> {
        let mut heads = Weights::parse(heads)?.tensors;
        for (index, (_, member)) in self.members.iter_mut().enumerate() {
            for name in member.architecture.classifier_names() {
                let key = format!("{index}.{name}");
                let missing = || ExportError::Damaged(format!("it has no {key}"));
                member
                    .weights
                    .tensors
                    .insert(name, heads.remove(&key).ok_or_else(missing)?);
            }
            member.weights.metadata.remove(REFIT);
        }
        Ok(())
    }
}

impl From<Trained> for Ensemble {
    fn from(model: Trained) -> Self {
        Self {
            members: vec![(1.0, model)],
        }
    }
}

impl Trained {
    pub fn is_refitted(&self) -> bool {
        self.weights.metadata.contains_key(REFIT)
    }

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
        self.weights.metadata.remove(REFIT);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    #[test]
    fn a_refitted_member_marks_the_file_and_the_stored_heads_undo_its_refit() {
        let member = |bias: f32, is_refitted: bool| {
            let file =
                fixture::weights(2, |tensors| tensors.get_mut("fc.bias").unwrap().1[0] = bias);
            let mut model = Trained::read(&file).unwrap();
            if is_refitted {
                model
                    .weights
                    .metadata
                    .insert(REFIT.to_owned(), true.to_string());
            }
            model
        };
        let [validated, refitted] = [member(2.0, false), member(3.0, true)]
            .map(|second| Ensemble::average(member(1.0, false), vec![second], 1.5, &[]).unwrap());
        let file = refitted.to_bytes();
        assert!(weight_files::metadata_in(file.as_slice(), REFIT).is_some());
        let mut restored = Ensemble::read(&file).unwrap();
        restored
            .restore_validated_heads(&validated.heads())
            .unwrap();
        assert!(restored.to_bytes() == validated.to_bytes());
    }
}
