//! The CPU kernels, on slices. Each is written once, for any [instruction set](crate::simd::Isa) and
//! [element type](crate::simd::Element).
//!
//! Each output value is computed in an order that depends only on the shape of one image, so an image has the same
//! result in any batch. A parameter's gradient is a sum over the batch, whose order depends on the shape of the batch.
//! Nothing depends on the number of threads.
//!
//! Start with [`product`], the matrix product that [`direct`] convolutions, [`winograd`] and [`attention`] share.

pub(crate) mod activation;
pub(crate) mod attention;
pub(crate) mod batch_norm;
pub(crate) mod channelwise;
pub(crate) mod depthwise;
pub(crate) mod direct;
pub(crate) mod map;
pub(crate) mod output;
pub(crate) mod pool;
pub(crate) mod weight_gradient;
pub(crate) mod weights;
pub(crate) mod winograd;

mod pack;
mod product;
mod taps;
mod tasks;
