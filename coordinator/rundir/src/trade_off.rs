//! `trade-off.json`: the validation result, the size and the latency of a run's model, its teacher and its int8 files.

use serde::{Deserialize, Serialize};

use crate::{RunStore, StoreError, StoredRun, TRADE_OFF};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TradeOff {
    /// The [id](StoredRun::weights_id) of the weights that were measured.
    weights: String,
    pub models: Vec<MeasuredModel>,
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
        all.models
            .retain(|earlier| models.iter().all(|model| model.name != earlier.name));
        all.models.extend(
            models
                .iter()
                .filter(|model| model.metric.is_finite())
                .cloned(),
        );
        self.write(TRADE_OFF, serde_json::json!(all).to_string().as_bytes())
    }
}
