//! `worker survey`: checks a labelled data set with pretrained features, before any training. It finds wrong
//! labels, duplicates and outliers, and measures how well a linear probe separates the classes. `coordinator
//! check --images` starts it as a subprocess and formats the results.
//!
//! Each line of standard input is a JSON array of an [`ImageFile`], its class index or stratum, the number of its
//! group or null, and its targets other than 0, as pairs of an index and a value or null.
//! On standard output, lines like `{"done": 640}` report progress, and the last line is `{"found": …}`
//! with the [`Findings`]. Images are identified by their input line, counted from 0.

mod cli;
mod findings;
mod probe;
mod targets;

use std::io::{self, Write};

pub use cli::SurveyArgs;
use common::inference::{Bytes, Findings, SurveyLine, Unreadable};
use common::marks::Tally;
use findings::{Labelled, add_features, of_duplicates, shown_images};
use protocol::signature::Signature;
use settings::training::Training;
use tch::{Device, Kind, Tensor};
use worker_data::decode::decode_file;
use worker_data::pictures::{self, SHOWN_INPUTS, framed};
use worker_data::{Augmentation, ImageFile, Transform};

use crate::inference::predict::{PredictError, Reader, decode_all, normalized, pretrained};
use crate::model::{Network, Statistics, no_grad};

/// The batch size for feature extraction.
const BATCH_SIZE: usize = 64;

/// One line of standard input: an image, its class index, its group and its targets.
type InputImage = (ImageFile, u32, Option<u32>, Vec<(u32, Option<f32>)>);

/// The results of one pass over the images.
#[derive(Default)]
struct Pass {
    /// The signature of the image on each input line, or `None` if it is unreadable.
    signatures: Vec<Option<Signature>>,
    unreadable: Vec<Unreadable>,
    marks: Tally,
    /// The features of each batch. Empty without a network.
    features: Vec<Tensor>,
}

fn say(line: &SurveyLine) -> Result<(), PredictError> {
    let mut output = io::stdout().lock();
    serde_json::to_writer(&mut output, line).map_err(io::Error::from)?;
    writeln!(output)?;
    Ok(output.flush()?)
}

fn refused(error: impl ToString) -> PredictError {
    PredictError::Compute(error.to_string())
}

pub fn run(arguments: &SurveyArgs) -> Result<(), PredictError> {
    let device = arguments.compute.select_device()?;
    let load = |weights| {
        pretrained(
            arguments.model,
            arguments.preprocessing.input_shape(),
            weights,
            device,
        )
    };
    let network = arguments.weights.as_deref().map(load).transpose()?;
    let mut images: Vec<InputImage> = Vec::new();
    for line in io::stdin().lines() {
        images.push(serde_json::from_str(&line?).map_err(io::Error::from)?);
    }
    let mut pass = read(network.as_ref(), &images, arguments, device)?;
    let lines = Vec::from_iter((0..images.len()).filter(|line| pass.signatures[*line].is_some()));
    if lines.is_empty() {
        return Err(PredictError::Compute("no image can be read".to_owned()));
    }
    let target = |(at, value): &(u32, Option<f32>)| (*at, value.unwrap_or(f32::NAN));
    let labelled = Labelled {
        labels: images.iter().map(|(_, label, ..)| *label).collect(),
        groups: images.iter().map(|(.., group, _)| *group).collect(),
        targets: images
            .iter()
            .map(|(.., row)| row.iter().map(target).collect())
            .collect(),
        objective: arguments.task,
        outputs: arguments.outputs as usize,
    };
    let duplicates = duplicates::find(&std::mem::take(&mut pass.signatures), &labelled.labels);
    let mut findings = of_duplicates(&labelled, &duplicates, lines);
    if network.is_some() {
        let features = Tensor::cat(&std::mem::take(&mut pass.features), 0);
        let probe = probe::Settings {
            folds: arguments.folds as usize,
            seed: arguments.seed,
            balanced: arguments.balanced,
            skip_label_errors: arguments.skip_label_errors,
        };
        no_grad(|| add_features(&mut findings, &features, &labelled, probe)).map_err(refused)?;
    }
    let shown = shown_images(&findings, arguments.pictures);
    let frame = arguments.thumbnails.into();
    let fitted = arguments.preprocessing.image_size.within(frame);
    let transform = Transform::plain(arguments.preprocessing.at(fitted));
    let picture = |image: usize| {
        let pixels = decode_file(&images[image].0, transform).ok()?;
        Some((image, Bytes(framed(&pixels, fitted, frame))))
    };
    say(&SurveyLine::Found(Box::new(Findings {
        duplicates: [
            duplicates.identical,
            duplicates.copies,
            duplicates.altered,
            duplicates.look_alikes,
        ],
        unreadable: pass.unreadable,
        warnings: pass.marks.warnings(),
        inputs: (arguments.pictures > 0)
            .then(|| inputs(&images, arguments))
            .transpose()?,
        pictures: shown.into_iter().filter_map(picture).collect(),
        ..findings
    })))
}

/// Returns the picture of some images as the model sees them.
fn inputs(images: &[InputImage], arguments: &SurveyArgs) -> Result<Bytes, PredictError> {
    let training: Training = settings::read(arguments.training.clone()).map_err(refused)?;
    let shown = images.iter().step_by(images.len().div_ceil(SHOWN_INPUTS));
    let files = Vec::from_iter(shown.filter_map(|(file, ..)| file.read().ok()));
    let transform = Transform {
        larger: training.augment.larger(arguments.preprocessing.image_size),
        ..arguments.transform()
    };
    Ok(Bytes(pictures::inputs(
        &files,
        transform,
        Augmentation::new(&training, arguments.seed, 1),
    )))
}

/// Decodes the images, and computes their signatures and, with a `network`, their features.
fn read(
    network: Option<&Network>,
    images: &[InputImage],
    arguments: &SurveyArgs,
    device: Device,
) -> Result<Pass, PredictError> {
    let transform = arguments.transform();
    let reader = Reader {
        transform,
        profile: None,
    };
    let mut pass = Pass::default();
    for (batch, first) in images.chunks(BATCH_SIZE).zip((0..).step_by(BATCH_SIZE)) {
        let mut pixels = Vec::new();
        let files: Vec<&ImageFile> = batch.iter().map(|(file, ..)| file).collect();
        let decoded = decode_all(&files, &[reader], arguments.compute.threads)?;
        for (decoded, line) in decoded.into_iter().zip(first..) {
            let image = decoded.as_ref().ok();
            pass.signatures
                .push(image.map(|image| transform.signature(&image.pixels[0])));
            match decoded {
                Ok(image) => {
                    pass.marks.add(images[line].0.path(), &image.marks);
                    pixels.extend(&image.pixels[0]);
                }
                Err(error) => pass.unreadable.push(Unreadable {
                    image: line,
                    error: error.to_string(),
                }),
            }
        }
        if let Some(network) = network.filter(|_| !pixels.is_empty()) {
            let batch = normalized(&pixels, transform, device).map_err(refused)?;
            let features =
                no_grad(|| network.features(0, &batch, Statistics::Running)).map_err(refused)?;
            pass.features.push(features.to_kind(Kind::Float));
        }
        say(&SurveyLine::Done(first + batch.len()))?;
    }
    Ok(pass)
}
