//! Whether a run can continue from a state: no weight of the model is infinite or not a number.
//!
//! A step can make the weights unusable although its own loss was finite, and a checkpoint may be
//! due just then.

use common::weights;
use safetensors::SafeTensors;

/// What a worker calls the parameters and statistics of the model, and the loss so far.
const CHECKED: [&str; 2] = ["model.", "counters"];

/// The first tensor of the model with an element that is not finite. None where the state is no
/// `.safetensors` file: a worker refuses that itself.
pub(super) fn not_finite(state: &[u8]) -> Option<String> {
    let tensors = SafeTensors::deserialize(state).ok()?;
    let checked = |name: &str| CHECKED.iter().any(|prefix| name.starts_with(prefix));
    weights::not_finite(&tensors, checked)
}

#[cfg(test)]
pub(super) mod tests {
    /// A state with one weight, one counter, and one value of the optimizer.
    pub(crate) fn state(weight: f32, counter: f64, optimizer: f32) -> Vec<u8> {
        let header = r#"{"__metadata__":{"a":"b"},
            "counters":{"dtype":"F64","shape":[1],"data_offsets":[8,16]},
            "model.bn1.num_batches_tracked":{"dtype":"I64","shape":[],"data_offsets":[20,28]},
            "model.fc.weight":{"dtype":"F32","shape":[2],"data_offsets":[0,8]},
            "optimizer.step":{"dtype":"F32","shape":[1],"data_offsets":[16,20]}}"#;
        let mut state = (header.len() as u64).to_le_bytes().to_vec();
        state.extend(header.bytes());
        state.extend(0.5f32.to_le_bytes());
        state.extend(weight.to_le_bytes());
        state.extend(counter.to_le_bytes());
        state.extend(optimizer.to_le_bytes());
        // As a float it would be none.
        state.extend(i64::MIN.wrapping_add(-1).to_le_bytes());
        state
    }
}
