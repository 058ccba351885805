//! The statistics of a validation chunk that the coordinator needs for temperature scaling and
//! out-of-distribution detection.

use protocol::calibration::{BINS, SUMS, TEMPERATURES};
use tch::{Kind, TchError, Tensor};

/// The data set size above which calibration uses a subsample. This many images suffice and keep the report
/// small.
const MAX_IMAGES: usize = 64_000;
/// The number of logits (images × classes) above which calibration uses a subsample, because each temperature
/// needs a softmax over all of them.
const MAX_LOGITS: usize = 100_000_000;

/// Returns `n` such that every `n`-th validation chunk is used for calibration. Chunks are sorted by class,
/// so the subsample is stratified.
fn stride(images: usize, classes: usize) -> u32 {
    let enough = images.div_ceil(MAX_IMAGES);
    let quick = images.saturating_mul(classes).div_ceil(MAX_LOGITS);
    enough.max(quick).max(1) as u32
}

/// How to split the network's outputs into logits and features, and how to subsample both for the report.
#[derive(Clone, Copy)]
pub(crate) struct OutputLayout {
    pub(crate) classes: i64,
    /// Every `n`-th chunk contributes to the calibration sums.
    pub(crate) calibration_stride: u32,
    /// The features of every `n`-th image of a chunk are reported.
    pub(crate) feature_stride: i64,
}

impl OutputLayout {
    pub(crate) fn new(images: usize, classes: i64) -> Self {
        Self {
            classes,
            calibration_stride: stride(images, classes as usize),
            feature_stride: protocol::calibration::every(images) as i64,
        }
    }
}

/// Returns the calibration sums of float32 logits `[N, classes]`: the image count, then for each temperature
/// the cross-entropy and, per confidence bin, confidence minus accuracy.
pub(crate) fn sums(logits: &Tensor, labels: &Tensor) -> Result<Vec<f64>, TchError> {
    let hits = logits.f_argmax(1, false)?.f_eq_tensor(labels)?;
    let hits = Vec::<f64>::try_from(hits.f_to_kind(Kind::Double)?)?;
    let truth = labels.f_unsqueeze(1)?;
    let mut sums = Vec::with_capacity(SUMS);
    sums.push(hits.len() as f64);
    for temperature in TEMPERATURES {
        let log = logits
            .f_div_scalar(temperature)?
            .f_log_softmax(-1, Kind::Double)?;
        let losses = Vec::<f64>::try_from(log.f_gather(1, &truth, false)?.f_view([-1])?)?;
        let highest = Vec::<f64>::try_from(log.f_amax([1].as_slice(), false)?.f_exp()?)?;
        let mut gaps = [0.0; BINS];
        for (probability, hit) in highest.iter().zip(&hits) {
            let bin = (probability * BINS as f64) as usize;
            gaps[bin.min(BINS - 1)] += probability - hit;
        }
        sums.push(-losses.iter().sum::<f64>());
        sums.extend(gaps);
    }
    Ok(sums)
}

/// Quantizes features `[N, F]` to int8, scaling each row by its largest absolute value.
pub(crate) fn quantize(features: &Tensor) -> Result<Vec<u8>, TchError> {
    if features.numel() == 0 {
        return Ok(Vec::new());
    }
    let most = features
        .f_abs()?
        .f_amax([1].as_slice(), true)?
        .f_clamp_min(1e-30)?;
    let whole = (features * 127.0 / most).f_round()?.f_to_kind(Kind::Int8)?;
    let bytes = Vec::<i8>::try_from(whole.f_contiguous()?.f_view([-1])?)?;
    Ok(bytes.into_iter().map(|byte| byte as u8).collect())
}

#[cfg(test)]
mod tests {
    use protocol::calibration::OF_TEMPERATURE;

    use super::*;

    #[test]
    fn a_temperature_lowers_the_probability_of_what_is_wrong() {
        // Two classes. Both predictions are equally confident, but only the first is correct.
        let logits = Tensor::from_slice(&[3.0_f32, 0.0, 3.0, 0.0]).view([2, 2]);
        let sums = sums(&logits, &Tensor::from_slice(&[0_i64, 1])).unwrap();
        assert_eq!((sums.len(), sums[0]), (SUMS, 2.0));
        for (temperature, at_temperature) in TEMPERATURES
            .iter()
            .zip(sums[1..].as_chunks::<OF_TEMPERATURE>().0)
        {
            let probability = 1.0 / (1.0 + (-3.0 / temperature).exp());
            let loss = -(probability.ln() + (1.0 - probability).ln());
            assert!(
                (at_temperature[0] - loss).abs() < 1e-5,
                "{temperature}: {at_temperature:?}"
            );
            let gap: f64 = at_temperature[1..].iter().sum();
            assert!(
                (gap - (2.0 * probability - 1.0)).abs() < 1e-5,
                "{temperature}: {at_temperature:?}"
            );
        }
    }

    #[test]
    fn features_keep_their_direction() {
        let features = Tensor::from_slice(&[0.5_f32, 1.0, 0.0, -4.0]).view([2, 2]);
        assert_eq!(quantize(&features).unwrap(), [64, 127, 0, 129]);
        assert_eq!(quantize(&features.narrow(1, 0, 0)).unwrap(), [0; 0]);
    }

    #[test]
    fn of_many_images_a_part_is_enough() {
        assert_eq!(stride(9_144, 102), 1);
        assert_eq!(stride(1_280_000, 1_000), 20);
        assert_eq!(stride(100_000, 10_000), 10);
    }
}
