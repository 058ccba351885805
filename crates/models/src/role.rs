//! The kinds of tensors in a state dict.

/// What a tensor is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The weight of a convolution or a linear layer.
    Weight,
    /// A bias, or a per-channel factor of a normalization or layer scale.
    Affine,
    /// A class token or position embeddings.
    Embedding,
    /// The running mean or variance of BatchNorm.
    RunningStatistic,
    /// BatchNorm's `num_batches_tracked`, an integer.
    BatchCounter,
    /// A float32 tensor of an exported model that training does not change, such as a frozen parameter.
    Buffer,
    /// The same in int64, such as a table of indices.
    IntegerBuffer,
}

impl Role {
    /// Whether the optimizer updates the tensor. The others are buffers.
    pub fn is_parameter(self) -> bool {
        matches!(self, Self::Weight | Self::Affine | Self::Embedding)
    }
}
