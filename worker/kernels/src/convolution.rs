//! A convolution with one group on tensors: it selects the kernels for the forward pass and for each gradient.

use tch::{Kind, Tensor};

use crate::compute::activation::Activation;
use crate::compute::map::{Shape, Window};
use crate::compute::output::{Output, Shared, Then};
use crate::compute::weights::Weights;
use crate::compute::{direct, weight_gradient, winograd};
use crate::error::{Error, require};
use crate::simd::{Element, Isa, dispatch};
use crate::tensors::{Dense, Fresh, floats, values_or_empty};

/// The window that Winograd's algorithm computes.
pub(crate) const WINOGRAD: Window = Window::centered(3, 1);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Algorithm {
    Direct(Window),
    Winograd,
}

/// What follows the bias. See [`Then`].
pub(crate) enum Finish<'a> {
    Activate(Activation, Option<&'a Dense>),
    Gelu(&'a mut Fresh),
    Multiply(&'a Dense),
}

impl Finish<'_> {
    pub(crate) const NOTHING: Self = Self::Activate(Activation::Identity, None);
}

impl Algorithm {
    /// Returns whether Winograd's algorithm is the better one for its window. With fewer channels, the transforms cost more
    /// than they save. On a single row or the area of a single tile, many weights have a gradient of exactly zero, whose
    /// rounding error Adam would turn into steps. The batch size has no say, so that an image has the same result in any
    /// batch.
    pub(crate) fn prefers_winograd(input: Shape, outputs: usize) -> bool {
        input.channels.min(outputs) >= 32 && input.height.min(input.width) > 1 && input.area() > 16
    }

    pub(crate) fn window(self) -> Window {
        match self {
            Self::Direct(window) => window,
            Self::Winograd => WINOGRAD,
        }
    }

    /// Returns the output of the shape `target`. With transposed weights, that is the gradient of the input.
    pub(crate) fn run(
        self,
        x: &Dense,
        weights: Weights<'_>,
        target: Shape,
        bias: &[f32],
        finish: Finish<'_>,
    ) -> Result<Dense, Error> {
        let has_half_word = x.kind == Kind::BFloat16 && x.shape.channels % 2 == 1;
        let padded = match self {
            Self::Direct(window) if has_half_word && !weights.unfolds(window) => Some(Dense::of(
                &x.tensor().detach().constant_pad_nd([0, 0, 0, 0, 0, 1]),
            )?),
            _ => None,
        };
        let (x, mut y) = (padded.as_ref().unwrap_or(x), Fresh::new(target, x.kind));
        dispatch!(x.kind, |isa, E| self.run_as::<_, E>(
            isa,
            x,
            weights,
            target,
            output(&mut y, target, bias, finish)
        ));
        Ok(y.into_dense())
    }

    fn run_as<S: Isa, E: Element>(
        self,
        isa: S,
        x: &Dense,
        weights: Weights<'_>,
        target: Shape,
        y: Output<'_, E>,
    ) {
        match self {
            Self::Direct(window) => direct::convolve(isa, x.map(), window, weights, target, &y),
            Self::Winograd => winograd::convolve(isa, x.map(), weights, &y),
        }
    }
}

pub(crate) fn output<'a, 'f: 'a, E: Element>(
    y: &'a mut Fresh,
    shape: Shape,
    bias: &'a [f32],
    finish: Finish<'f>,
) -> Output<'a, E> {
    let then = match finish {
        Finish::Activate(activation, residual) => {
            Then::Activate(activation, values_or_empty(residual))
        }
        Finish::Gelu(slopes) => Then::Gelu(Shared::new(slopes.values_mut())),
        Finish::Multiply(factors) => Then::Multiply(factors.values()),
    };
    Output::new(y.values_mut(), shape.channels, bias, then)
}

/// Returns the shape of the output, if the window fits the input.
pub(crate) fn output_shape(window: Window, input: Shape, channels: usize) -> Result<Shape, Error> {
    require!(window.fits(input), "{window:?} does not fit {input:?}");
    Ok(window.output(input, channels))
}

/// A convolution whose weight is being trained.
pub(crate) struct Layer {
    pub(crate) weight: Dense,
    algorithm: Algorithm,
    input: Shape,
    pub(crate) output: Shape,
}

impl Layer {
    pub(crate) fn new(weight: &Tensor, algorithm: Algorithm, input: Shape) -> Result<Self, Error> {
        let (weight, window) = (Dense::weight(weight)?, algorithm.window());
        let Shape {
            batch: outputs,
            channels,
            height,
            width,
        } = weight.shape;
        require!(
            [channels, height, width] == [input.channels, window.kernel, window.kernel],
            "the weight must be [K, {}, {side}, {side}], got {:?}",
            input.channels,
            weight.tensor().size(),
            side = window.kernel
        );
        Ok(Self {
            weight,
            algorithm,
            input,
            output: output_shape(window, input, outputs)?,
        })
    }

    fn weights(&self) -> Weights<'_> {
        Weights::new(
            self.weight.values(),
            self.output.channels,
            self.weight.shape.area(),
            self.input.channels,
        )
    }

    pub(crate) fn forward(
        &self,
        x: &Dense,
        bias: Option<&Tensor>,
        finish: Finish<'_>,
    ) -> Result<Dense, Error> {
        let bias = bias
            .map(|bias| floats("bias", bias, &[self.output.channels]))
            .transpose()?;
        let weights = match self.algorithm {
            Algorithm::Direct(window) => self.weights().for_window(window),
            Algorithm::Winograd => self.weights(),
        };
        (self.algorithm).run(x, weights, self.output, bias.unwrap_or_default(), finish)
    }

    pub(crate) fn input_gradient(&self, grad: &Dense, finish: Finish<'_>) -> Result<Dense, Error> {
        (self.algorithm).run(grad, self.weights().transposed(), self.input, &[], finish)
    }

    /// Returns the gradient of the weight, and that of the bias if it is wanted. Winograd's algorithm has no bias.
    pub(crate) fn parameter_gradients(
        &self,
        x: &Dense,
        grad: &Dense,
        wants_bias: bool,
    ) -> Result<[Option<Tensor>; 2], Error> {
        let mut weight = Fresh::gradient_of(&self.weight)?;
        let (to, mut bias) = (
            weight.values_mut(),
            vec![0.0; if wants_bias { self.output.channels } else { 0 }],
        );
        dispatch!(x.kind, |isa, E| match self.algorithm {
            Algorithm::Direct(window) =>
                weight_gradient::compute(isa, x.map::<E>(), grad.map(), window, to, &mut bias),
            Algorithm::Winograd =>
                winograd::weight_gradient::compute(isa, x.map::<E>(), grad.map(), to),
        });
        Ok([
            Some(weight.into_tensor()),
            wants_bias.then(|| Tensor::from_slice(&bias)),
        ])
    }
}
