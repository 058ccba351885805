//! `trade-off.json`: the validation result, the size and the latency of a run's model, its teacher and its int8 files.

use serde::{Deserialize, Serialize};

use crate::{RunStore, StoreError, StoredRun, TRADE_OFF};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TradeOff {
    /// The [id](StoredRun::weights_id) of the weights that were measured.
    weights: String,
    pub models: Vec<MeasuredModel>,
}

impl TradeOff {
    /// Adds `models`, each in the place of an earlier one with its name. A file belongs to the last model that names it.
    pub fn add(&mut self, models: impl IntoIterator<Item = MeasuredModel>) {
        for model in models.into_iter().filter(|model| model.metric.is_finite()) {
            for earlier in &mut self.models {
                earlier
                    .file
                    .take_if(|file| Some(&*file) == model.file.as_ref());
            }
            match self
                .models
                .iter_mut()
                .find(|earlier| earlier.name == model.name)
            {
                Some(earlier) => *earlier = model,
                None => self.models.push(model),
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MeasuredModel {
    pub name: String,
    /// The headline metric on the validation set, and its 95 % confidence interval.
    pub metric: f64,
    pub interval: Option<[f64; 2]>,
    /// That metric on the test set, where a run has measured it.
    pub test: Option<f64>,
    pub bytes: u64,
    pub latency: Latency,
    /// The name of the ONNX file to which this model was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
}

/// The time of a forward pass on one preprocessed image and one CPU thread.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub seconds: f64,
    pub processor: String,
    /// The inference runtime that was timed, such as ONNX Runtime.
    pub runtime: String,
}

impl StoredRun {
    /// Returns the measurements of the best weights. They can be repeated, so a damaged file counts as empty.
    pub fn trade_off(&self) -> TradeOff {
        let weights = self.weights_id();
        let stored: Option<TradeOff> = self.parsed(TRADE_OFF).unwrap_or_default();
        stored
            .filter(|stored| stored.weights == weights)
            .unwrap_or(TradeOff {
                weights,
                models: Vec::new(),
            })
    }
}

impl RunStore {
    /// Stores measurements of the best weights, in place of earlier ones with the same names.
    pub fn add_measurements(&self, models: &[MeasuredModel]) -> Result<(), StoreError> {
        let mut all = StoredRun::read(self.root())?.trade_off();
        all.add(models.iter().cloned());
        self.write_trade_off(&all)
    }

    pub fn write_trade_off(&self, all: &TradeOff) -> Result<(), StoreError> {
        self.write(TRADE_OFF, serde_json::json!(all).to_string().as_bytes())
    }
}
