//! The nodes of a stage. Slot 0 holds the stage's input, and slot `i + 1` the results of node `i`.

use serde::Deserialize;

pub const BATCH_NORM: &str = "batch_norm.default";
pub const LINEAR: &str = "linear.default";
pub const ATTENTION: &str = "scaled_dot_product_attention.default";

/// One call of an ATen operator.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Node {
    /// The operator and its overload, such as `add.Tensor`.
    pub op: String,
    /// The path of the module that made the call, for messages.
    pub module: String,
    /// The arguments, in the order of the operator's schema.
    pub args: Vec<Argument>,
    /// For a random operator, the dimension of its result that runs over the samples.
    pub batch_dim: Option<u8>,
    /// Whether the call was made within `torch.autocast(enabled=False)`.
    #[serde(default)]
    pub without_autocast: bool,
    #[serde(skip)]
    pub fusion: Fusion,
    /// The slots that no later node reads.
    #[serde(skip)]
    pub frees: Vec<usize>,
}

/// The further operators that a node computes, for which the worker has one kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Fusion {
    #[default]
    None,
    /// A later node computes this one.
    Absorbed,
    /// ReLU follows this BatchNorm.
    Relu,
    /// One further argument is added to the result of this BatchNorm, and ReLU follows.
    AddRelu,
    /// ReLU and a 3×3 max pooling with stride 2 and padding 1 follow this BatchNorm.
    ReluMaxPool,
    /// SiLU follows this BatchNorm.
    Silu,
    /// GELU and a second linear layer follow this one. Two further arguments are its weight and its bias.
    Mlp,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged, expecting = "an argument has an unknown form")]
pub enum Argument {
    None,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<Argument>),
    Reference(Reference),
}

/// An argument that JSON has no literal for.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reference {
    /// A slot, and the index of one of its tensors.
    Result(usize, usize),
    /// An entry of the state dict.
    Tensor(String),
    /// The index of a constant.
    Constant(usize),
    /// A symbolic size, such as `x.shape[0]`: the current batch size times this factor.
    Batch(u32),
    Dtype(Dtype),
    /// The worker's device.
    Device,
    /// Infinity with this sign.
    Infinity(i8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dtype {
    Bool,
    Uint8,
    Int32,
    Int64,
    Float16,
    Bfloat16,
    Float32,
    Float64,
}

impl Node {
    /// Returns whether the operator draws random numbers.
    pub fn is_random(&self) -> bool {
        let (name, _) = self.op.split_once('.').unwrap_or_default();
        let is_zero = |p: &Argument| [Argument::Float(0.0), Argument::Int(0)].contains(p);
        matches!(
            name,
            "dropout"
                | "feature_dropout"
                | "bernoulli"
                | "uniform"
                | "rand"
                | "rand_like"
                | "randn"
                | "randn_like"
        ) || self.op == ATTENTION && !self.args.get(4).is_none_or(is_zero)
    }

    /// Names the operator and its module, for messages.
    pub fn describe(&self) -> String {
        match self.module.as_str() {
            "" => format!("the operator {}", self.op),
            module => format!("the operator {} in the module `{module}`", self.op),
        }
    }

    pub(super) fn references(&self) -> Vec<&Reference> {
        let (mut found, mut waiting) = (Vec::new(), Vec::from_iter(&self.args));
        while let Some(argument) = waiting.pop() {
            match argument {
                Argument::List(items) => waiting.extend(items),
                Argument::Reference(reference) => found.push(reference),
                _ => {}
            }
        }
        found
    }

    /// Returns the slots that the node reads.
    pub(super) fn inputs(&self) -> impl Iterator<Item = usize> {
        self.references()
            .into_iter()
            .filter_map(|reference| match reference {
                Reference::Result(slot, _) => Some(*slot),
                _ => None,
            })
    }
}
