//! Winograd's algorithm for 3×3 convolutions with stride 1 and padding 1, on the CPU. It needs a quarter of the
//! multiplications of a direct convolution. Its relative error is about 1e-6 in float32, and 0.01 in bfloat16.

use tch::Tensor;

use crate::compute::map::Shape;
use crate::convolution::Algorithm;
use crate::error::Error;
use crate::training;

/// Returns whether [`convolve`] is faster than [`training::convolve`] for an input that suits both. The answer depends on
/// the shape of an image, and never on a measurement, so that runs are repeatable.
pub fn is_faster(input: &Tensor, outputs: usize) -> bool {
    input.size4().is_ok_and(|sides| {
        let [batch, channels, height, width] = <[i64; 4]>::from(sides).map(|side| side as usize);
        Algorithm::prefers_winograd(
            Shape {
                batch,
                height,
                width,
                channels,
            },
            outputs,
        )
    })
}

/// Convolves `input` with `weight` `[K, C, 3, 3]`, as one of the [`training`] layers. The batch may be empty.
pub fn convolve(input: &Tensor, weight: &Tensor) -> Result<Tensor, Error> {
    training::convolve_with(Algorithm::Winograd, input, weight, None)
}
