//! Converts uint8 pixels to the model's input: scaled to 0–1, then normalised with the model's mean and
//! standard deviation.

use models::ImageSize;
use models::preprocessing::Preprocessing;
use tch::{Device, Kind, TchError, Tensor};

use super::DataError;

/// Normalises batches of pixels, like torchvision's `ToTensor` and `Normalize`.
#[derive(Debug)]
pub struct Normaliser {
    kind: Kind,
    size: ImageSize,
    channels: i64,
    /// The factors in `x * scale + shift = (x / 255 - mean) / std`, float32 `[channels * width]`. They are repeated
    /// for a whole row of pixels, because vectors of length three would not fill the SIMD registers.
    scale: Tensor,
    shift: Tensor,
}

impl Normaliser {
    /// Creates a normaliser for images of `size`, which returns tensors of `kind` on `device`.
    pub fn new(
        preprocessing: Preprocessing,
        size: ImageSize,
        device: Device,
        kind: Kind,
    ) -> Result<Self, DataError> {
        let [scale, shift] = preprocessing.scale_and_shift();
        let row = |channels: Vec<f32>| -> Result<Tensor, DataError> {
            Ok(Tensor::f_from_slice(&channels)?
                .f_repeat([i64::from(size.width)])?
                .f_to_device(device)?)
        };
        Ok(Self {
            kind,
            size,
            channels: preprocessing.channels() as i64,
            scale: row(scale)?,
            shift: row(shift)?,
        })
    }

    /// Returns the scale and the shift of each channel.
    pub(crate) fn per_channel(&self) -> [Tensor; 2] {
        [&self.scale, &self.shift].map(|row| row.narrow(0, 0, self.channels))
    }

    /// Converts uint8 `[B, layers * H, W, 3]` to normalised `[B, channels, H, W]` in channels-last format. With one
    /// layer, the input already has that layout.
    pub fn apply(&self, batch: &Tensor) -> Result<Tensor, DataError> {
        let [height, width] = self.size.sides().map(i64::from);
        let (images, rows, ..) = batch.size4()?;
        // Transfer uint8 to the device, and convert to float there.
        let mut batch = batch.f_to_device(self.scale.device())?;
        if self.channels != 3 {
            let by_pixel = batch
                .f_view([images, rows / height, height, width, 3])?
                .f_permute([0, 2, 3, 1, 4])?;
            batch = by_pixel
                .f_flatten(3, 4)?
                .f_narrow(3, 0, self.channels)?
                .f_contiguous()?;
        }
        let shape = batch.size();
        let rows = batch.f_view([-1, width * self.channels])?;
        let rows = match self.scale.device() {
            Device::Cpu => self.unfused(&rows),
            _ => self.fused(&rows),
        };
        Ok(rows?.f_view(shape.as_slice())?.f_permute([0, 3, 1, 2])?)
    }

    fn unfused(&self, rows: &Tensor) -> Result<Tensor, TchError> {
        let mut rows = rows.f_to_kind(Kind::Float)?;
        let _ = rows.f_mul_(&self.scale)?.f_add_(&self.shift)?;
        // Cast last, so that bfloat16 is rounded only once.
        rows.f_to_kind(self.kind)
    }

    /// Normalises with a single GPU kernel, which also casts its input and output. On a CPU each cast is a
    /// separate operation, and `unfused` needs fewer.
    fn fused(&self, rows: &Tensor) -> Result<Tensor, TchError> {
        let device = self.scale.device();
        let out = Tensor::f_empty(rows.size(), (self.kind, device))?;
        let _ = self.shift.f_addcmul_out(&out, rows, &self.scale)?;
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normaliser(width: i64, kind: Kind) -> Normaliser {
        Normaliser::new(
            Preprocessing::TORCHVISION,
            ImageSize::square(width as u32),
            Device::Cpu,
            kind,
        )
        .unwrap()
    }

    #[test]
    fn letterboxing_fills_with_what_becomes_zero() {
        let fill = Tensor::from_slice(&models::preprocessing::FILL).view([1, 1, 1, 3]);
        let off = normaliser(1, Kind::Float).apply(&fill).unwrap().abs().max();
        // Half a grey level in the channel with the smallest standard deviation.
        assert!(off.double_value(&[]) <= 0.5 / 255.0 / 0.224);
    }

    #[test]
    fn equals_torchvisions_formula_and_is_channels_last() {
        let bytes: Vec<u8> = (0..2 * 4 * 4 * 3).map(|i| (i * 37 % 256) as u8).collect();
        let batch = Tensor::from_slice(&bytes).view([2, 4, 4, 3]);
        let unit = batch.permute([0, 3, 1, 2]).to_kind(Kind::Double) / 255.0;
        let column = |values: [f32; 3]| Tensor::from_slice(&values.map(f64::from)).view([3, 1, 1]);
        let expected = (unit - column([0.485, 0.456, 0.406])) / column([0.229, 0.224, 0.225]);

        for (kind, tolerance) in [(Kind::Float, 1e-6), (Kind::BFloat16, 0.008)] {
            let normaliser = normaliser(4, kind);
            let images = normaliser.apply(&batch).unwrap();
            assert_eq!((images.kind(), images.size()), (kind, vec![2, 3, 4, 4]));
            assert_eq!(images.stride(), [48, 1, 12, 3]);
            let again = normaliser.fused(&batch.view([-1, 12])).unwrap();
            let apart = again.view([2, 4, 4, 3]).permute([0, 3, 1, 2]) - &images;
            assert!(apart.abs().max().double_value(&[]) <= tolerance);
            let error = images.to_kind(Kind::Double) - &expected;
            let off = error.abs().max().double_value(&[]);
            assert!(off <= tolerance, "{kind:?} is off by {off}");
        }
        let none = batch.narrow(0, 0, 0);
        let none = normaliser(4, Kind::Float).apply(&none).unwrap();
        assert_eq!(none.size(), [0, 3, 4, 4]);
    }
}
