//! Interprets the stages of an exported model. libtorch's dispatcher computes a node, unless `fast` has a kernel for
//! it, or it is BatchNorm (`norm`) or random (`random`), which must not depend on how a batch is divided.

mod fast;
mod norm;
mod random;
mod strided;

use kernels::Error;
use kernels::operators::{self, Value};
use models::graph::{
    ATTENTION, Argument, BATCH_NORM, Dtype, Fusion, Graph, LINEAR, MAX_ELEMENTS, Node, Reference,
};
pub(super) use random::Draws;
pub use random::sample_keys;
use settings::training::Convolution;
use tch::{Device, Kind, Tensor};

use super::pass::Forward;

type Failed = Box<dyn std::error::Error>;

/// Copies the constants of a graph to `device`.
pub(super) fn constants(graph: &Graph, device: Device) -> Vec<Tensor> {
    let tensors = graph.constants.iter().map(|constant| {
        let shape = Vec::from_iter(constant.shape.iter().map(|size| *size as i64));
        let kind = if constant.integer {
            Kind::Int64
        } else {
            Kind::Float
        };
        Tensor::from_data_size(&constant.data, &shape, kind).to_device(device)
    });
    tensors.collect()
}

/// Applies stage `index` to `input`: in train mode if the pass has sample keys, and otherwise in eval mode.
pub(super) fn stage(
    pass: Forward<'_>,
    graph: &Graph,
    index: usize,
    input: &Tensor,
) -> Result<Tensor, Error> {
    let failed = |message| Error::Failed {
        operation: "the model",
        message,
    };
    let stage = &graph.stages[index];
    let nodes = pass.keys.map_or(&stage.eval, |_| &stage.train);
    let mut frame = Frame {
        pass,
        stage: index,
        batch: input.size()[0],
        device: input.device(),
        slots: vec![vec![input.shallow_clone()]],
    };
    for node in nodes {
        let results = match node.without_autocast {
            true => kernels::without_autocast(frame.device, || frame.run(node))?,
            false => frame.run(node),
        };
        let results = results.map_err(|error| failed(format!("{}: {error}", node.describe())))?;
        frame.slots.push(results);
        node.frees
            .iter()
            .for_each(|slot| frame.slots[*slot].clear());
    }
    let is_last = index + 1 == graph.stages.len();
    let fits = |output: &Tensor| match output.size()[..] {
        [batch, features, _, _] if is_last => {
            [batch, features] == [frame.batch, graph.features as i64]
        }
        [batch, ..] => batch == frame.batch && !is_last,
        [] => false,
    };
    let (name, output) = (&stage.name, frame.slots[nodes.len()].first());
    let output = output.map(Tensor::shallow_clone).filter(fits);
    output.ok_or_else(|| failed(format!("the output of `{name}` has an unexpected shape")))
}

/// The state of one stage's forward pass.
struct Frame<'a> {
    pass: Forward<'a>,
    stage: usize,
    batch: i64,
    device: Device,
    /// The input, followed by the results of each node so far.
    slots: Vec<Vec<Tensor>>,
}

impl Frame<'_> {
    fn run(&self, node: &Node) -> Result<Vec<Tensor>, Failed> {
        if node.fusion == Fusion::Absorbed {
            return Ok(Vec::new());
        }
        let args = self.values(&node.args)?;
        let kernels = self.pass.kernels;
        let own = match (self.pass.keys, node.batch_dim) {
            (Some(keys), Some(batch_dim)) if node.is_random() => {
                let draws = Draws::new(keys, [self.stage, self.slots.len()], batch_dim);
                Some(draws.apply(&node.op, &args)?)
            }
            _ if node.op == BATCH_NORM => {
                Some(norm::apply(self.pass, node.fusion, self.batch, &args)?)
            }
            _ if node.fusion == Fusion::Mlp => Some(fast::mlp(self.pass, self.batch, &args)?),
            _ if node.op == ATTENTION && kernels.align_attention() => {
                Some(strided::attention(&args)?)
            }
            _ if kernels.convolution == Convolution::Direct => None,
            _ => fast::apply(self.pass, &node.op, &args)?,
        };
        let pointwise = || {
            (kernels.guard_pointwise())
                .then(|| strided::pointwise(&node.op, &args))
                .flatten()
        };
        let results = match own.map(Ok).or_else(pointwise) {
            Some(result) => vec![result?],
            None => operators::call(&node.op, &args)?,
        };
        for result in &results {
            if result.numel() > MAX_ELEMENTS * self.batch as usize {
                return Err(format!(
                    "its result {:?} exceeds {MAX_ELEMENTS} elements per image",
                    result.size()
                )
                .into());
            }
            // A stage can take minutes on a CPU, so its layers count as progress.
            if kernels.are_synchronous() && matches!(node.op.as_str(), "conv2d.default" | LINEAR) {
                kernels::count_layer(result)?;
            }
        }
        Ok(results)
    }

    fn values<'v>(&'v self, arguments: &'v [Argument]) -> Result<Vec<Value<'v>>, Failed> {
        let value = |argument: &'v Argument| {
            Ok(match argument {
                Argument::None => Value::None,
                Argument::Bool(value) => Value::Bool(*value),
                Argument::Int(value) => Value::Int(*value),
                Argument::Float(value) => Value::Float(*value),
                Argument::Text(text) => Value::Text(text),
                Argument::List(items) => Value::List(self.values(items)?),
                Argument::Reference(reference) => self.resolve(reference)?,
            })
        };
        arguments.iter().map(value).collect()
    }

    fn resolve(&self, reference: &Reference) -> Result<Value<'_>, Failed> {
        Ok(match reference {
            Reference::Result(slot, item) => Value::Tensor(
                self.slots[*slot]
                    .get(*item)
                    .ok_or("it reads a result that does not exist")?,
            ),
            Reference::Tensor(name) => Value::Tensor(&self.pass.tensors[name]),
            Reference::Constant(index) => Value::Tensor(&self.pass.constants[*index]),
            Reference::Batch(factor) => Value::Int(self.batch * i64::from(*factor)),
            Reference::Device => Value::Device(self.device),
            Reference::Infinity(sign) => Value::Float(f64::INFINITY.copysign((*sign).into())),
            Reference::Dtype(dtype) => Value::Dtype(match dtype {
                Dtype::Bool => operators::Dtype::Bool,
                Dtype::Uint8 => operators::Dtype::Uint8,
                Dtype::Int32 => operators::Dtype::Int32,
                Dtype::Int64 => operators::Dtype::Int64,
                Dtype::Float16 => operators::Dtype::Float16,
                Dtype::Bfloat16 => operators::Dtype::Bfloat16,
                Dtype::Float32 => operators::Dtype::Float32,
                Dtype::Float64 => operators::Dtype::Float64,
            }),
        })
    }
}
