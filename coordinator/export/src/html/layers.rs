//! Lowers [`Layer`]s to the operations that `network.js` interprets: a JSON description, and a buffer of the tensors
//! that it refers to by byte offset.

use models::layer::{Activation, Conv, ConvBn, LayerNorm, Linear, ResNetBlock};
use models::{Architecture, Layer, Pool, Readout};
use serde_json::{Value, json};

use crate::ExportError;
use crate::inference::{Parameters, token_embeddings};
use crate::weights::{Tensor, Weights, f32_bytes};

/// Weights with at most this many elements stay in float32. They add little to the size of the page, and they are
/// the most sensitive to quantization: with int8 in its depthwise and early pointwise convolutions too, the features
/// of EfficientNet-B0 have a relative error of 12 % instead of 3 %.
const LARGEST_FLOAT_WEIGHT: usize = 1 << 16;

/// Returns the JSON description of the network, and the buffer of its tensors.
pub(super) fn lower(
    architecture: &Architecture,
    weights: &Weights,
) -> Result<(Value, Vec<u8>), ExportError> {
    if architecture.readout() == Readout::Multilayer {
        return Err(ExportError::MultilayerInHtml);
    }
    let buffer = Buffer::default();
    let mut lowering = Lowering { weights, buffer };
    let stages = architecture.stages.iter();
    let classifier = Parameters::read(weights, architecture.classifier);
    let network = json!({
        "backbone": lowering.layers(stages.flat_map(|stage| &stage.layers))?,
        "pool": match architecture.pool {
            Pool::Mean => "mean",
            Pool::ClassToken => "classToken",
        },
        "preLogits": lowering.layers(&architecture.pre_logits)?,
        "classifier": lowering.buffer.linear(&classifier),
    });
    Ok((network, lowering.buffer.bytes))
}

struct Lowering<'a> {
    weights: &'a Weights,
    buffer: Buffer,
}

impl Lowering<'_> {
    fn layers<'l>(
        &mut self,
        layers: impl IntoIterator<Item = &'l Layer>,
    ) -> Result<Vec<Value>, ExportError> {
        let mut operations = Vec::new();
        for layer in layers {
            operations.extend(self.layer(layer)?);
        }
        Ok(operations)
    }

    fn layer(&mut self, layer: &Layer) -> Result<Vec<Value>, ExportError> {
        let operation = match layer {
            Layer::ConvBn(layer) => return self.conv_bn(layer),
            Layer::ResNetBlock(block) => return self.resnet_block(block),
            Layer::Exported(..) => {
                let layer = "exported models".to_owned();
                return Err(ExportError::UnsupportedInHtml { layer });
            }
            Layer::Conv(conv) => self.conv_with_bias(conv)?,
            Layer::Linear(linear) => self.linear(linear),
            Layer::Activation(function) => activation(*function),
            Layer::LayerNorm(norm) => {
                let Parameters { weight, bias } = Parameters::read(self.weights, &norm.name);
                json!({
                    "op": "layerNorm",
                    "weight": self.buffer.floats(&weight.values),
                    "bias": self.buffer.floats(&bias.values),
                    "epsilon": LayerNorm::EPSILON,
                })
            }
            Layer::LayerScale(scale) => {
                let gamma = self.weights.tensor(&format!("{}.gamma", scale.name));
                json!({"op": "layerScale", "gamma": self.buffer.floats(&gamma.values)})
            }
            Layer::SqueezeExcite(layer) => {
                let gate = [
                    self.conv_with_bias(&layer.reduce)?,
                    activation(layer.activation),
                    self.conv_with_bias(&layer.expand)?,
                    activation(layer.gate),
                ];
                json!({"op": "squeezeExcite", "gate": gate})
            }
            Layer::Tokens(_) => {
                let embeddings = token_embeddings(self.weights);
                json!({"op": "tokens", "embeddings": self.buffer.floats(&embeddings.values)})
            }
            Layer::Attention(layer) => {
                let attention = json!({"op": "attention", "heads": layer.heads});
                let qkv = self.linear(&layer.qkv);
                return Ok(vec![qkv, attention, self.linear(&layer.projection)]);
            }
            Layer::Residual(body, _) => residual(self.layers(body)?, Vec::new()),
        };
        Ok(vec![operation])
    }

    fn linear(&mut self, linear: &Linear) -> Value {
        let parameters = Parameters::read(self.weights, &linear.name);
        self.buffer.linear(&parameters)
    }

    fn conv_with_bias(&mut self, conv: &Conv) -> Result<Value, ExportError> {
        let parameters = Parameters::read(self.weights, &conv.name);
        self.buffer.conv(conv, &parameters)
    }

    fn conv_bn(&mut self, layer: &ConvBn) -> Result<Vec<Value>, ExportError> {
        let parameters = Parameters::folded(self.weights, layer);
        let mut operations = vec![self.buffer.conv(&layer.conv, &parameters)?];
        operations.extend(layer.activation.map(activation));
        operations.extend(layer.max_pool.then(|| json!({"op": "maxPool"})));
        Ok(operations)
    }

    fn resnet_block(&mut self, block: &ResNetBlock) -> Result<Vec<Value>, ExportError> {
        let mut body = Vec::new();
        for layer in block.body.iter().chain([&block.last]) {
            body.extend(self.conv_bn(layer)?);
        }
        let shortcut = match &block.shortcut {
            Some(projection) => self.conv_bn(projection)?,
            None => Vec::new(),
        };
        Ok(vec![residual(body, shortcut), activation(Activation::Relu)])
    }
}

/// Returns the operation that adds two branches. An empty branch is the identity.
fn residual(body: Vec<Value>, shortcut: Vec<Value>) -> Value {
    json!({"op": "residual", "body": body, "shortcut": shortcut})
}

fn activation(function: Activation) -> Value {
    let name = match function {
        Activation::Relu => "relu",
        Activation::Gelu => "gelu",
        Activation::Silu => "silu",
        Activation::Sigmoid => "sigmoid",
        Activation::Hardswish => "hardswish",
        Activation::Hardsigmoid => "hardsigmoid",
    };
    json!({"op": "activation", "name": name})
}

/// The tensors of the page. Each starts at a multiple of 4 bytes, as a `Float32Array` requires.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
}

impl Buffer {
    fn append(&mut self, dtype: &str, length: usize, bytes: Vec<u8>) -> Value {
        let offset = self.bytes.len().next_multiple_of(4);
        self.bytes.resize(offset, 0);
        self.bytes.extend(bytes);
        json!({"dtype": dtype, "offset": offset, "length": length})
    }

    fn floats(&mut self, values: &[f32]) -> Value {
        self.append("float32", values.len(), f32_bytes(values))
    }

    /// Appends a weight as a matrix with one row per output channel. A large weight is quantized to int8.
    fn matrix(&mut self, weight: &Tensor) -> Value {
        let (rows, values) = (weight.shape[0], &weight.values);
        let columns: usize = weight.shape[1..].iter().product();
        let (scales, values) = if values.len() <= LARGEST_FLOAT_WEIGHT {
            (Value::Null, self.floats(values))
        } else {
            let (scales, bytes) = quantize(values, columns);
            let scales = self.floats(&scales);
            (scales, self.append("int8", bytes.len(), bytes))
        };
        json!({"rows": rows, "columns": columns, "scales": scales, "values": values})
    }

    fn linear(&mut self, Parameters { weight, bias }: &Parameters) -> Value {
        json!({"op": "linear", "weight": self.matrix(weight), "bias": self.floats(&bias.values)})
    }

    fn conv(&mut self, conv: &Conv, parameters: &Parameters) -> Result<Value, ExportError> {
        let Parameters { weight, bias } = parameters;
        let (op, weight) = if conv.groups == 1 {
            ("conv", self.matrix(&channels_last(weight)))
        } else if conv.groups == conv.input && conv.groups == conv.output {
            ("depthwiseConv", self.floats(&weight.transposed().values))
        } else {
            let layer = format!("the grouped convolution {}", conv.name);
            return Err(ExportError::UnsupportedInHtml { layer });
        };
        Ok(json!({
            "op": op,
            "kernel": conv.kernel,
            "stride": conv.stride,
            "padding": conv.padding,
            "weight": weight,
            "bias": self.floats(&bias.values),
        }))
    }
}

/// Permutes a convolution's weight from `[output, input, height, width]` to `[output, height, width, input]`.
fn channels_last(weight: &Tensor) -> Tensor {
    let mut shape = weight.shape.clone();
    shape[1..].rotate_left(1);
    let taps = shape[1] * shape[2];
    let mut values = Vec::with_capacity(weight.values.len());
    for filter in weight.values.chunks_exact(taps * shape[3]) {
        for tap in 0..taps {
            values.extend(filter[tap..].iter().step_by(taps));
        }
    }
    Tensor { shape, values }
}

/// Symmetric per-channel quantization to int8. It returns the scale of each row, and the quantized values.
fn quantize(values: &[f32], columns: usize) -> (Vec<f32>, Vec<u8>) {
    let (mut scales, mut bytes) = (Vec::new(), Vec::with_capacity(values.len()));
    for row in values.chunks_exact(columns) {
        let magnitudes = row.iter().map(|value| value.abs());
        let scale = magnitudes.fold(f32::MIN_POSITIVE, f32::max) / 127.0;
        scales.push(scale);
        bytes.extend(row.iter().map(|value| (value / scale).round() as i8 as u8));
    }
    (scales, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(shape: &[usize], value: f32) -> Tensor {
        let values = vec![value; shape.iter().product()];
        let shape = shape.to_vec();
        Tensor { shape, values }
    }

    #[test]
    fn filters_are_permuted_to_channels_last_and_quantized_by_row() {
        let weight = channels_last(&Tensor {
            shape: vec![2, 2, 1, 2],
            values: vec![1.0, 2.04, -1.0, -12.7, 0.0, 254.0, 3.1, -8.0],
        });
        assert_eq!(weight.shape, [2, 1, 2, 2]);
        let (scales, bytes) = quantize(&weight.values, 4);
        assert_eq!(scales, [0.1, 2.0]);
        let quantized: Vec<i8> = bytes.iter().map(|byte| *byte as i8).collect();
        assert_eq!(quantized, [10, -10, 20, -127, 0, 2, 127, -4]);
    }

    #[test]
    fn only_large_weights_are_quantized_and_floats_stay_aligned() {
        let mut buffer = Buffer::default();
        let large = buffer.matrix(&filled(&[3, 21_847], 0.5));
        let int8 = json!({"dtype": "int8", "offset": 12, "length": 65_541});
        assert_eq!(large["values"], int8);
        let small = buffer.matrix(&filled(&[256, 256], 0.5));
        let float32 = json!({"dtype": "float32", "offset": 65_556, "length": 65_536});
        assert_eq!(small["values"], float32);
        assert_eq!(buffer.bytes[65_552..65_560], [127, 0, 0, 0, 0, 0, 0, 0x3f]);
    }

    #[test]
    fn an_unsupported_layer_is_named() {
        let conv = Conv {
            groups: 2,
            ..Conv::new("layer1.0.conv2".into(), 8, 8, 3, 1)
        };
        let (weight, bias) = (filled(&[8, 4, 3, 3], 0.5), filled(&[8], 0.0));
        let error = Buffer::default().conv(&conv, &Parameters { weight, bias });
        assert_eq!(
            error.unwrap_err().to_string(),
            "cannot be exported as HTML: the page does not implement the grouped convolution \
             layer1.0.conv2; use --format onnx"
        );
    }
}
