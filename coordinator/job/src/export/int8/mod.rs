//! `coordinator export --int8`: quantises the backbone, and measures what that costs on the validation set.
//!
//! A worker preprocesses the images, the Python package quantises and runs the model with ONNX Runtime, and
//! `verdict` judges the outputs. The head stays in float32, so a probe that has been refitted to the validation images
//! is measured with its earlier head, and is written with its final one.

mod agreement;
mod drift;
mod quantizer;
mod verdict;

use std::path::Path;

use clap::ValueEnum;
use dataset::content_id::ContentId;
use export::{Dtype, Interface, Trained};
use quantizer::Quantizer;
use scoring::{DecisionRule, ImageGroups, Truth};
use verdict::Measured;

use crate::exit::Failure;
use crate::inference::latency::processor;
use crate::stored::find;
pub use verdict::Verdict;

use super::to_onnx;
use crate::error;
use crate::inference::candidate::validated_model;
use crate::inference::samples::{Samples, SplitChoice};
use crate::inference::weights::Weights;
use crate::output::{Counter, print};

const NOT_MEASURABLE: &str = "--int8 cannot be measured: the head has seen the validation images, and the checkpoint \
                              from before is gone; train again with --refit=false";

const CALIBRATION_IMAGES: usize = 64;
/// The most validation images. Training images fill a smaller set up to this number, for the agreement of the models.
const VALIDATION_IMAGES: usize = 1000;
/// The room that the preprocessing and the metadata may add to a measured model.
const INTERFACE_BYTES: u64 = 100_000;
/// The fewest steps of an export: the images, the float model, one mode and the file.
const STEPS: usize = 4;

/// The modes, in the order in which they are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Int8Mode {
    /// Weights and activations of all layers
    Full,
    /// Weights and activations, except those of the first fifth of the layers and of depthwise convolutions
    Partial,
    /// Only the stored weights of the layers of `partial`. The model computes in float32
    Weights,
}

/// Fails if a Python package is missing. `purpose` says what needs it.
pub fn check_packages(purpose: &str) -> Result<(), Failure> {
    Quantizer::new(purpose).map(drop)
}

/// Tries the `named` mode, or each one until it is good enough and within `max_bytes`. Returns the ONNX file of the best
/// one, with the verdict. Its steps are added to the `counter`.
pub fn quantize(
    run: &Path,
    mut trained: Trained,
    interface: Interface,
    named: Option<Int8Mode>,
    max_bytes: u64,
    counter: &mut Counter,
) -> Result<(Vec<u8>, Verdict), Failure> {
    let split = find::trained(run)?.split()?;
    let has_test_set = split.is_some_and(|split| !split.test.is_empty());
    counter.add(STEPS + usize::from(has_test_set));
    counter.name_step("preparing the images");
    let quantizer = Quantizer::new("--int8")?;
    let weights = Weights::find(&find::best_weights(run)?)?;
    // A model that has no such file is refused before the work.
    trained
        .to_onnx(interface, Dtype::F32)
        .map_err(super::unusable(&weights.path))?;
    let validated = validated_model(&bucket::cache::origin(run))?;
    let validated = validated.ok_or_else(|| error::data(NOT_MEASURABLE))?;
    let mut validation = sample(run, SplitChoice::Validation, VALIDATION_IMAGES)?;
    let further = VALIDATION_IMAGES - validation.files.len();
    let training = sample(run, SplitChoice::Train, further.max(CALIBRATION_IMAGES))?;
    let float = to_onnx(&validated, &weights.path, Interface::Tensors, Dtype::F32)?;
    quantizer.store_inputs(&weights, &training, &mut validation)?;
    let truth = Truth {
        objective: weights.objective,
        labels: &Vec::from_iter(validation.files.iter().map(|(_, label)| *label)),
        targets: &validation.targets,
        stats: &weights.outputs,
    };
    counter.advance();
    counter.name_step("measuring the float model");
    let float = quantizer.measure_float(&float, weights.names.len())?;
    counter.advance();
    let groups = ImageGroups::new(&validation.units);
    let verdict =
        Verdict::new(truth, &weights.rule, groups, &float, processor()).map_err(error::data)?;
    let mut verdict = try_modes(
        &quantizer, verdict, truth, &float, named, max_bytes, counter,
    )?;
    if weight_files::metadata(&weights.path, "refit").is_some() {
        print(
            "The validation figures are of the probe before its refit. The file has the refitted head.\n",
        )?;
    }
    let temperature = trained.temperature();
    let temperature = temperature.map_err(super::unusable(&weights.path))?;
    // Only the complete file shows whether a mode that has left little room is small enough after all.
    let mut file = Vec::new();
    let mut mode = Int8Mode::Full;
    counter.name_step("writing the file");
    for ranked in verdict.ranking() {
        mode = ranked;
        verdict.choose(mode);
        let drift = verdict.drift();
        trained.set_calibration(
            drift.temperature(temperature),
            // The threshold of a class is a calibrated probability, which the new temperature preserves.
            &[drift.stats(&weights.outputs), weights.of_classes.clone()].concat(),
        );
        let float = to_onnx(&trained, &weights.path, interface, Dtype::F32)?;
        file = quantizer.insert(mode, &float)?;
        if file.len() as u64 <= max_bytes {
            break;
        }
    }
    counter.advance();
    if has_test_set {
        counter.name_step("testing the file");
        // The test set decides nothing, so the file is complete without its figure.
        let rule = &verdict.drift().rule(&weights.rule);
        match test(run, &quantizer, &trained, &weights, rule, mode) {
            Ok(value) => verdict.set_test(value),
            Err(failure) => print(&format!("no test figure: {}\n", failure.message))?,
        }
        counter.advance();
    }
    Ok((file, verdict))
}

/// Measures the `named` mode, or each one until it is close enough to the `float` model and within `max_bytes`.
fn try_modes(
    quantizer: &Quantizer,
    mut verdict: Verdict,
    truth: Truth<'_>,
    float: &Measured,
    named: Option<Int8Mode>,
    max_bytes: u64,
    counter: &mut Counter,
) -> Result<Verdict, Failure> {
    let mut mode = named.unwrap_or(Int8Mode::Full);
    loop {
        counter.name_step(&format!("measuring the mode {}", settings::word(&mode)));
        let measured = quantizer.measure(mode, float.width)?;
        counter.advance();
        verdict.add(mode, truth, float, &measured);
        let fits = measured.bytes + INTERFACE_BYTES <= max_bytes;
        if !fits {
            print("this mode leaves too little room within --max-model-size\n")?;
        }
        let is_good = verdict.is_faithful() && fits;
        match Int8Mode::value_variants().get(mode as usize + 1) {
            Some(next) if named.is_none() && !is_good => mode = *next,
            _ => return Ok(verdict),
        }
        counter.add(1);
    }
}

/// Returns the headline metric on the test set of the model that is written: `trained`, with the backbone of this `mode`.
fn test(
    run: &Path,
    quantizer: &Quantizer,
    trained: &Trained,
    weights: &Weights,
    rule: &DecisionRule,
    mode: Int8Mode,
) -> Result<f64, Failure> {
    let mut samples = Samples::needed_by("--int8", run, SplitChoice::Test)?;
    quantizer.insert(
        mode,
        &to_onnx(trained, &weights.path, Interface::Tensors, Dtype::F32)?,
    )?;
    let (mut outputs, mut readable) = (Vec::new(), Vec::new());
    for files in samples.files.chunks(VALIDATION_IMAGES) {
        outputs.extend(quantizer.apply_inserted(weights, files, &mut readable)?);
    }
    samples.keep_readable(&readable)?;
    let truth = Truth {
        objective: weights.objective,
        labels: &samples
            .files
            .iter()
            .map(|(_, label)| *label)
            .collect::<Vec<_>>(),
        targets: &samples.targets,
        stats: &weights.outputs,
    };
    let is_finite = outputs.iter().all(|output| output.is_finite());
    Ok(if is_finite {
        truth.headline(&outputs, rule)
    } else {
        f64::NAN
    })
}

/// Returns a reproducible random sample of at `most` so many images of a set.
fn sample(run: &Path, set: SplitChoice, most: usize) -> Result<Samples, Failure> {
    fn drawn<T: Clone>(all: &[T], most: usize) -> Vec<T> {
        let mut order = Vec::from_iter(0..all.len());
        order.sort_by_cached_key(|at| ContentId::of(&at.to_le_bytes()));
        order.iter().take(most).map(|at| all[*at].clone()).collect()
    }
    let samples = Samples::needed_by("--int8", run, set)?;
    Ok(Samples {
        files: drawn(&samples.files, most),
        paths: drawn(&samples.paths, most),
        targets: drawn(&samples.targets, most),
        units: drawn(&samples.units, most),
        ..samples
    })
}
