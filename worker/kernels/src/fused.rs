//! The convolutions of an inference pass in float32 on the CPU. Their weights are packed once, and they add their bias and a
//! residual, and apply their activation, while the result is still in the cache.
//!
//! Inputs are `[N, C, H, W]`, and results are channels_last and not differentiable. An image has bitwise the same result in
//! any batch and with any number of threads. Each function returns [`Error::Refused`] if a tensor has another shape, dtype
//! or device, or the processor lacks AVX2.

use tch::{Kind, Tensor};

pub use crate::compute::activation::Activation;
use crate::compute::depthwise;
use crate::compute::map::{Shape, Window};
use crate::compute::weights::Weights;
use crate::convolution::{Algorithm, Finish, WINOGRAD, output, output_shape};
use crate::error::{Error, require};
use crate::ffi::{self, pointer};
use crate::simd::dispatch;
use crate::tensors::{self, Dense, Fresh, floats};
use crate::{node, training};

/// The geometry of a square convolution, apart from the size of its kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Geometry {
    /// The step from one window to the next.
    pub stride: usize,
    /// The zeros on each side of the input.
    pub padding: usize,
    /// Whether each channel has its own filter. The kernel is then 3, 5 or 7, and the stride 1 or 2.
    pub depthwise: bool,
}

/// A convolution whose weights are packed in the order in which the kernels read them.
#[derive(Debug)]
pub struct Convolution {
    packed: Tensor,
    bias: Vec<f32>,
    inputs: usize,
    window: Window,
    depthwise: bool,
    activation: Activation,
}

/// Returns whether these layers support `input`, and neither autocast nor autograd is enabled in this thread.
pub fn suits(input: &Tensor) -> bool {
    training::suits(input) && !node::is_grad_enabled()
}

/// Returns the number of in-place operations that libtorch has applied to the tensor and its aliases. Packed weights
/// are out of date once it has changed.
pub fn version(tensor: &Tensor) -> i64 {
    // SAFETY: the tensor is alive for the call.
    unsafe { ffi::kernels_version(pointer(tensor)) }
}

impl Convolution {
    /// Packs a copy of `weight`, which has the shape that `torch.nn.Conv2d` gives it.
    pub fn new(
        weight: &Tensor,
        bias: &Tensor,
        geometry: Geometry,
        activation: Activation,
    ) -> Result<Self, Error> {
        require!(tensors::has_kernels(), "it needs a processor with AVX2");
        let (
            weight,
            Geometry {
                stride,
                padding,
                depthwise,
            },
        ) = (Dense::weight(weight)?, geometry);
        let Shape {
            batch: outputs,
            channels,
            height: kernel,
            width,
        } = weight.shape;
        let window = Window {
            kernel,
            stride,
            padding,
        };
        require!(
            kernel == width && (!depthwise || channels == 1 && depthwise::supports(window)),
            "there is no kernel for {geometry:?} with a weight of {:?}",
            weight.tensor().size()
        );
        let packed = if depthwise {
            Tensor::from_slice(&training::transposed(weight.values(), window.taps()))
        } else {
            let weights =
                Weights::new(weight.values(), outputs, window.taps(), channels).for_window(window);
            dispatch!(float, |isa| weights.pack::<_, f32>(isa)).into_tensor()
        };
        let bias = floats("bias", &bias.contiguous(), &[outputs])?.to_vec();
        Ok(Self {
            packed,
            bias,
            inputs: if depthwise { outputs } else { channels },
            window,
            depthwise,
            activation,
        })
    }

    /// Returns `activation(convolution(input) + bias + residual)`.
    pub fn forward(&self, input: &Tensor, residual: Option<&Tensor>) -> Result<Tensor, Error> {
        let (x, window, outputs) = (Dense::of(input)?, self.window, self.bias.len());
        require!(
            x.kind == Kind::Float && x.shape.channels == self.inputs,
            "it needs float32 with {} channels, got {}",
            self.inputs,
            tensors::describe(input)
        );
        let shape = output_shape(window, x.shape, outputs)?;
        let residual = residual
            .map(|residual| Dense::like("residual", residual, shape, x.kind))
            .transpose()?;
        let finish = Finish::Activate(self.activation, residual.as_ref());
        let packed = floats("weight", &self.packed, &[self.packed.numel()])?;
        if self.depthwise {
            let mut y = Fresh::new(shape, x.kind);
            let to = output::<f32>(&mut y, shape, &self.bias, finish);
            dispatch!(float, |isa| depthwise::convolve(
                isa,
                x.map(),
                window,
                packed,
                &to
            ));
            return Ok(y.into_tensor());
        }
        let algorithm = match window == WINOGRAD && Algorithm::prefers_winograd(x.shape, outputs) {
            true => Algorithm::Winograd,
            false => Algorithm::Direct(window),
        };
        let weights = Weights::new(&[], outputs, window.taps(), self.inputs)
            .for_window(window)
            .packed(packed);
        Ok(algorithm
            .run(&x, weights, shape, &self.bias, finish)?
            .into_tensor())
    }
}
