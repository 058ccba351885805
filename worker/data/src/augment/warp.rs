//! Crops, flips and affine transforms are all affine maps, so they compose into one [`Warp`], as in fastai. On the device,
//! one call of `grid_sample` applies it to a whole batch, and the host only draws ten numbers for each image.

use models::ImageSize;
use tch::{Device, Kind, TchError, Tensor};

use super::geometry::Geometry;

/// The arguments `mode="bilinear"` and `padding_mode="border"` of `grid_sample`.
const BILINEAR: i64 = 0;
const BORDER: i64 = 1;

/// Where the pixels of an output image lie in its source. Each field is a pair `[x, y]` in the coordinates of
/// `grid_sample`, in which the source reaches from -1 to 1.
#[derive(Debug, Clone, Copy)]
pub(super) struct Warp {
    /// The step from one output column to the next.
    per_column: [f32; 2],
    per_row: [f32; 2],
    /// The position of the output's centre.
    centre: [f32; 2],
    /// The corners of the box to which positions are clamped. That repeats the border of the crop.
    low: [f32; 2],
    high: [f32; 2],
}

impl Warp {
    /// Composes the transforms of `geometry`, which turn an image of the size `from` into one of the size `to`.
    pub(super) fn new(geometry: &Geometry, from: ImageSize, to: ImageSize) -> Self {
        let Geometry {
            crop,
            flips,
            affine,
        } = *geometry;
        let rows = affine.unwrap_or(super::Affine::IDENTITY).0;
        let axes = [
            [crop.left, crop.width, from.width, to.width],
            [crop.top, crop.height, from.height, to.height],
        ];
        let [x, y] = [0, 1].map(|axis| {
            let [start, length, source, output] = axes[axis].map(f64::from);
            let middle = (2.0 * start + length) / source - 1.0;
            let (source_pixel, output_pixel) = (2.0 / source, 2.0 / source * length / output);
            let step = if flips[axis] {
                -output_pixel
            } else {
                output_pixel
            };
            let [per_column, per_row, shift] = rows[axis].map(|factor| f64::from(factor) * step);
            // No position lies beyond the centres of the outermost pixels, of the crop or of the output.
            let reach = (length * source_pixel - source_pixel.max(output_pixel)) / 2.0;
            [
                per_column,
                per_row,
                middle + shift,
                middle - reach,
                middle + reach,
            ]
            .map(|value| value as f32)
        });
        let pair = |field: usize| [x[field], y[field]];
        Self {
            per_column: pair(0),
            per_row: pair(1),
            centre: pair(2),
            low: pair(3),
            high: pair(4),
        }
    }

    /// Returns the fields for each axis, in the pixels of a source of the size `from`.
    pub(super) fn in_pixels(&self, from: ImageSize) -> [[f32; 5]; 2] {
        [(0, from.width as f32), (1, from.height as f32)].map(|(axis, side)| {
            let step = |field: [f32; 2]| field[axis] * side / 2.0;
            let place = |field| step(field) + (side - 1.0) / 2.0;
            let [low, high] = [self.low, self.high].map(|end| place(end).clamp(0.0, side - 1.0));
            let centre = place(self.centre);
            [step(self.per_column), step(self.per_row), centre, low, high]
        })
    }

    /// Returns the warps as float32 `[B, 5, 2]` in host memory, in the order of the fields.
    pub(super) fn stack(warps: impl Iterator<Item = Self>) -> Result<Tensor, TchError> {
        let fields = |warp: Self| {
            [
                warp.per_column,
                warp.per_row,
                warp.centre,
                warp.low,
                warp.high,
            ]
        };
        let fields = Vec::from_iter(warps.flat_map(fields));
        let count = fields.len() as i64 / 5;
        Tensor::f_from_slice(fields.as_flattened())?.f_view([count, 5, 2])
    }
}

/// Applies [`Warp`]s to batches on a device.
#[derive(Debug)]
pub(crate) struct Resampler {
    /// The offsets of the output's columns from its centre, `[W, 1]`, and those of its rows, `[H, 1, 1]`.
    columns: Tensor,
    rows: Tensor,
    kind: Kind,
}

impl Resampler {
    /// Creates a resampler whose results have this `size` and `kind`.
    pub(super) fn new(size: ImageSize, device: Device, kind: Kind) -> Result<Self, TchError> {
        let offsets = |side: u32| {
            let offsets = (0..side).map(|at| at as f32 - (side - 1) as f32 / 2.0);
            Tensor::f_from_slice(&Vec::from_iter(offsets))?.f_to_device(device)
        };
        Ok(Self {
            columns: offsets(size.width)?.f_view([-1, 1])?,
            rows: offsets(size.height)?.f_view([-1, 1, 1])?,
            kind,
        })
    }

    /// Resamples float32 `images` `[B, channels, H, W]` by their stacked `warps`. The result is in channels-last format.
    pub(crate) fn apply(&self, images: &Tensor, warps: &Tensor) -> Result<Tensor, TchError> {
        let sampled = images.f_grid_sampler(&self.grid(warps)?, BILINEAR, BORDER, false)?;
        let (count, channels, height, width) = sampled.size4()?;
        let by_pixel = Tensor::f_empty(
            [count, height, width, channels],
            (self.kind, sampled.device()),
        )?;
        let mut result = by_pixel.f_permute([0, 3, 1, 2])?;
        result.f_copy_(&sampled)?;
        Ok(result)
    }

    /// Returns the source position of each output pixel, `[B, H, W, 2]`. `affine_grid` would use a matrix product,
    /// whose rounding depends on the batch's size, and which TF32 would make coarser than a tenth of a pixel.
    fn grid(&self, warps: &Tensor) -> Result<Tensor, TchError> {
        let field = |index| warps.f_narrow(1, index, 1)?.f_unsqueeze(1);
        let across = field(0)?.f_mul(&self.columns)?;
        let down = field(1)?.f_mul(&self.rows)?.f_add_(&field(2)?)?;
        across
            .f_add(&down)?
            .f_clamp_tensor_(Some(field(3)?), Some(field(4)?))
    }
}
