//! Turns bytes into a model's input in one pass: gathers the images, warps them and normalises them.

use kernels::Error;
use tch::{Kind, Tensor};

use crate::launch::{Address, Kernels, MAX_GRID, THREADS, blocks, int, refused};

/// A batch of images before its normalisation. All tensors are contiguous and on the GPU.
#[derive(Clone, Copy, Debug)]
pub struct Images<'a> {
    /// uint8 `[N, layers * H, W, 3]`. Each layer holds three of the channels.
    pub pixels: &'a Tensor,
    /// The images of the batch, int64 `[B]`, each below N. Without them, the batch has all N.
    pub indices: Option<&'a Tensor>,
    /// Each image's affine map from the output to `pixels`, float32 `[B, 5, 2]`, and the output's height and width. A map
    /// has five points `[x, y]` in the coordinates of `grid_sample`: the step per column, the step per row, the output's
    /// centre, and the lower and upper corner of a box to which positions are clamped.
    pub warps: Option<(&'a Tensor, [i64; 2])>,
    /// The factor of each channel's bytes, float32 `[C]`.
    pub scale: &'a Tensor,
    /// What is added after that, float32 `[C]`.
    pub shift: &'a Tensor,
}

#[repr(C)]
struct Gather {
    pixels: Address,
    indices: Address,
    warps: Address,
    scale: Address,
    shift: Address,
    to: Address,
    images: i32,
    layers: i32,
    from_height: i32,
    from_width: i32,
    height: i32,
    width: i32,
    channels: i32,
}

impl Kernels {
    /// Returns the normalised images, `[B, C, H, W]` in channels_last memory.
    ///
    /// # Errors
    /// [`Error::Refused`] if a tensor is not as [`Images`] describes it.
    pub fn gather(self, batch: Images<'_>) -> Result<Tensor, Error> {
        let channels = batch.scale.numel() as i64;
        let layers = blocks(channels, 3).max(1);
        let [all, rows, from_width, 3] = self.size_of(batch.pixels)? else {
            return Err(refused("it needs three bytes per pixel", batch.pixels));
        };
        let from_height = rows / layers;
        let bytes = i64::from(int(layers * from_height * from_width * 3)?);
        let images = batch.indices.map_or(all, |indices| indices.numel() as i64);
        let [height, width] = (batch.warps).map_or([from_height, from_width], |(_, size)| size);
        let optional = |tensor: Option<&Tensor>, kind, count| {
            tensor.map_or(Ok(Address::default()), |tensor| {
                self.values(tensor, kind, count)
            })
        };
        let to = self.empty([images, channels, height, width]);
        let argument = Gather {
            pixels: self.values(batch.pixels, Kind::Uint8, all * bytes)?,
            indices: optional(batch.indices, Kind::Int64, images)?,
            warps: optional(
                batch.warps.map(|(warps, _)| warps),
                Kind::Float,
                images * 10,
            )?,
            scale: self.values(batch.scale, Kind::Float, channels)?,
            shift: self.values(batch.shift, Kind::Float, channels)?,
            to: Address::of(&to),
            images: int(images)?,
            layers: int(layers)?,
            from_height: int(from_height)?,
            from_width: int(from_width)?,
            height: int(height)?,
            width: int(width)?,
            channels: int(channels)?,
        };
        let pixels = i64::from(int(height * width)?);
        let grid = [blocks(pixels, THREADS), images.min(MAX_GRID), 1];
        // SAFETY: every tensor was checked or allocated for these sizes, and the kernel clamps the warps' positions. An
        // index out of range would read GPU memory only, as in libtorch's own kernels.
        unsafe { self.launch("gather_images", grid, &argument) }?;
        Ok(to)
    }
}
