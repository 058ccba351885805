//! Pools the outputs of the blocks that a multilayer head taps, in the layout that [`models::Readout`] describes.

use models::Tap;
use tch::{Kind, Tensor};

/// Returns the float32 features `[B, n]` of a tap's `output`, which is a feature map `[B, C, h, w]` or tokens
/// `[B, C, 1, 1 + h × w]`.
pub(super) fn pool(tap: &Tap, output: &Tensor) -> Tensor {
    let mut positions = output.to_kind(Kind::Float).flatten(2, 3).transpose(1, 2);
    let mut rows = Vec::new();
    if tap.has_class_token {
        rows.push(positions.narrow(1, 0, 1));
        positions = positions.slice(1, 1, None, 1);
    }
    let mean = positions.mean_dim(1, true, Kind::Float);
    let variance = (&positions - &mean).square().mean_dim(1, true, Kind::Float);
    let map = positions.unflatten(1, tap.size.sides().map(i64::from));
    let grid = map
        .permute([0, 3, 1, 2])
        .adaptive_avg_pool2d([Tap::GRID as i64; 2]);
    rows.extend([
        mean,
        positions.amax(1, true),
        variance.sqrt(),
        grid.flatten(2, 3).transpose(1, 2),
    ]);
    Tensor::cat(&rows, 1).flatten(1, 2)
}
