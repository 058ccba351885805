//! The stem's convolution on squares of 2×2 pixels (space to depth). Three channels do not suit the tensor cores. On
//! squares, the 7×7 convolution with stride 2 is a 4×4 convolution of 16 channels, with stride 1 and no padding.

use kernels::Error;
use tch::{Kind, Tensor};

use crate::launch::{Address, Kernels, MAX_GRID, THREADS, blocks, int, refused};

/// The most channels of a pixel.
pub(crate) const MAX_CHANNELS: i64 = 4;

#[repr(C)]
struct Squares {
    from: Address,
    to: Address,
    is_float: i32,
    images: i32,
    height: i32,
    width: i32,
    channels: i32,
    padding: i32,
    rows: i32,
    columns: i32,
}

impl Kernels {
    /// Returns the images and the weight of a 7×7 convolution with stride 2 and padding 3 as those of the 4×4 one. The
    /// weight gets a first row and column of zeros, so the images need a padding of 4.
    pub(crate) fn on_squares(self, images: &Tensor, weight: &Tensor) -> Result<[Tensor; 2], Error> {
        let [_, _, height, width] = self.size_of(images)?;
        let sides = [height, width].map(|side| blocks(side, 2) + 3);
        Ok([
            self.squares(images, 4, sides)?,
            self.squares(weight, 1, [4, 4])?,
        ])
    }

    fn squares(self, x: &Tensor, padding: i32, [rows, columns]: [i64; 2]) -> Result<Tensor, Error> {
        let [images, channels, height, width] = self.size_of(x)?;
        if channels > MAX_CHANNELS || ![Kind::Float, self.kind].contains(&x.kind()) {
            return Err(refused("it needs at most 4 channels", x));
        }
        let from = x.permute([0, 2, 3, 1]).contiguous();
        let to = self.empty([images, 4 * MAX_CHANNELS, rows, columns]);
        let argument = Squares {
            from: Address::of(&from),
            to: Address::of(&to),
            is_float: (x.kind() == Kind::Float).into(),
            images: int(images)?,
            height: int(height)?,
            width: int(width)?,
            channels: int(channels)?,
            padding,
            rows: int(rows)?,
            columns: int(columns)?,
        };
        let halves = i64::from(int(2 * rows * columns)?);
        let grid = [blocks(halves, THREADS), images.min(MAX_GRID), 1];
        // SAFETY: both tensors are dense, and have these sizes.
        unsafe { self.launch("to_squares", grid, &argument) }?;
        Ok(to)
    }
}

/// Turns the gradient of a weight on squares into that of the 7×7 weight with `channels` inputs, as a view.
pub(crate) fn gradient_of_pixels(of_squares: &Tensor, channels: i64) -> Tensor {
    of_squares
        .reshape([-1, 2, 2, MAX_CHANNELS, 4, 4])
        .permute([0, 3, 4, 1, 5, 2])
        .reshape([-1, MAX_CHANNELS, 8, 8])
        .narrow(1, 0, channels)
        .narrow(2, 1, 7)
        .narrow(3, 1, 7)
}
