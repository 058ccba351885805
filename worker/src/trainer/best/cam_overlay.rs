//! Draws a class activation map over an image.

use models::ImageSize;
use tch::{Kind, TchError, Tensor};
use worker_data::pictures::framed;

/// The smallest longer side of a class activation map that is drawn. A smaller map is too coarse to be
/// useful.
const COARSEST: i64 = 3;
/// The brightness of the image where the activation is zero.
const SHADE: f64 = 0.35;

/// Returns the RGB bytes of a square with this `side`, which shows a decoded image of `size` under its map.
pub(crate) fn tile(
    image: &[u8],
    size: ImageSize,
    cam: &Tensor,
    side: u32,
) -> Result<Vec<u8>, TchError> {
    let first_layer = Tensor::f_from_slice(&image[..3 * size.area()])?.f_view([
        size.height.into(),
        size.width.into(),
        3,
    ])?;
    let drawn = Vec::<u8>::try_from(cam_overlay(&first_layer, cam)?.f_reshape([-1])?)?;
    Ok(framed(&drawn, size, ImageSize::square(side)))
}

/// Scales a class activation map to the range from 0 to 1. Returns `None` if it is not worth drawing.
pub(crate) fn brightness(cam: &Tensor) -> Result<Option<Tensor>, TchError> {
    let highest = cam.f_max()?.f_double_value(&[])?;
    if cam.size().iter().all(|side| *side < COARSEST) || highest.is_nan() || highest <= 0.0 {
        return Ok(None);
    }
    // The square root keeps weak activations visible.
    Ok(Some(cam.f_div_scalar(highest)?.f_clamp_min(0.0)?.f_sqrt()?))
}

/// Darkens `image`, uint8 `[H, W, 3]`, where the class activation map `cam`, `[h, w]`, is low.
fn cam_overlay(image: &Tensor, cam: &Tensor) -> Result<Tensor, TchError> {
    let Some(light) = brightness(cam)? else {
        return Ok(image.shallow_clone());
    };
    let (height, width, _) = image.size3()?;
    let light = light.f_unsqueeze(0)?.f_unsqueeze(0)?;
    let light = light.f_upsample_bicubic2d([height, width], false, None, None)?;
    let light = light.f_clamp(0.0, 1.0)?.f_view([height, width, 1])?;
    let drawn: Tensor = image * (light * (1.0 - SHADE) + SHADE);
    drawn.f_round()?.f_to_kind(Kind::Uint8)
}

#[cfg(test)]
mod tests {
    use tch::Device;

    use super::*;

    #[test]
    fn what_speaks_for_the_class_is_lit() {
        let image = Tensor::full([32, 32, 3], 100, (Kind::Uint8, Device::Cpu));
        let cam = Tensor::zeros([4, 4], (Kind::Float, Device::Cpu));
        assert_eq!(cam_overlay(&image, &cam).unwrap(), image);
        let _ = cam.get(1).get(1).fill_(3.0);
        let found = cam_overlay(&image, &cam).unwrap();
        let at = |y: i64, x: i64| found.get(y).get(x).get(0).int64_value(&[]);
        let (centre, beside) = (at(12, 12), at(12, 18));
        assert!(centre > 95 && beside < 70, "{centre} {beside}");
        assert_eq!(at(30, 30), 35);
        // A 2×2 map is too coarse to draw.
        let coarse = cam.narrow(0, 0, 2).narrow(1, 0, 2);
        assert_eq!(cam_overlay(&image, &coarse).unwrap(), image);
    }
}
