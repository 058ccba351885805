//! `worker survey`: checks a labelled data set with pretrained features, before any training. It finds wrong
//! labels, duplicates and outliers, and measures how well a linear probe separates the classes. `coordinator
//! check --images` starts it as a subprocess and formats the results.
//!
//! Each line of standard input is a JSON array of an [`ImageFile`], its class index and a number for its data
//! split. On standard output, lines like `{"done": 640}` report progress, and the last line is `{"found": …}`
//! with a `Survey`. Images are identified by their input line, counted from 0.

mod cli;
mod findings;

use std::io::{self, Write};

pub use cli::SurveyArgs;
use data_encoding::BASE64;
use findings::Findings;
use serde::Serialize;
use tch::{Device, Kind, Tensor};
use worker_data::decode::decode_file;
use worker_data::{ImageFile, Normaliser, Transform};

use crate::model::{Network, Statistics, no_grad, weights};
use crate::predict::{PredictError, decode_all};

/// The batch size for feature extraction.
const BATCH_SIZE: usize = 64;
/// The side length of the greyscale thumbnails that tell duplicates from merely similar images.
const SMALL: i64 = 16;

/// One line of standard input: an image, its class index and its data split.
type InputImage = (ImageFile, u32, u32);

/// The features and thumbnails of the readable images, with one row per image.
struct Embeddings {
    /// The pretrained features, float32 `[N, features]`.
    features: Tensor,
    /// The flattened greyscale thumbnails, float32 `[N, SMALL²]`.
    small: Tensor,
    /// The input line of each image.
    lines: Vec<usize>,
}

#[derive(Serialize)]
struct Unreadable {
    image: usize,
    error: String,
}

#[derive(Serialize)]
struct Survey {
    #[serde(flatten)]
    findings: Findings,
    unreadable: Vec<Unreadable>,
    /// Thumbnails of the images in the top findings, as row-major RGB bytes in Base64.
    pictures: Vec<(usize, String)>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Done(usize),
    Found(Survey),
}

fn say(line: &Line) -> Result<(), PredictError> {
    let mut output = io::stdout().lock();
    serde_json::to_writer(&mut output, line).map_err(io::Error::from)?;
    writeln!(output)?;
    Ok(output.flush()?)
}

fn refused(error: impl ToString) -> PredictError {
    PredictError::Compute(error.to_string())
}

pub fn run(arguments: &SurveyArgs) -> Result<(), PredictError> {
    let device = arguments.device.find(arguments.threads)?;
    let network = network(arguments, device)?;
    let images: Result<Vec<InputImage>, _> = io::stdin()
        .lines()
        .map(|line| serde_json::from_str(&line?).map_err(io::Error::from))
        .collect();
    let images = images?;
    let mut unreadable = Vec::new();
    let embeddings = embed(&network, &images, arguments, device, &mut unreadable)?;
    let labels: Vec<i64> = embeddings
        .lines
        .iter()
        .map(|line| images[*line].1.into())
        .collect();
    let sets: Vec<u32> = embeddings
        .lines
        .iter()
        .map(|line| images[*line].2)
        .collect();
    let findings = no_grad(|| findings::find(&embeddings, &labels, &sets)).map_err(refused)?;
    let mut shown: Vec<usize> = findings.named(arguments.pictures);
    shown.sort_unstable();
    shown.dedup();
    let transform = Transform {
        size: arguments.thumbnails,
        ..arguments.transform()
    };
    let picture = |image: usize| {
        let pixels = decode_file(&images[image].0, transform).ok()?;
        Some((image, BASE64.encode(&pixels)))
    };
    say(&Line::Found(Survey {
        findings,
        unreadable,
        pictures: shown.into_iter().filter_map(picture).collect(),
    }))
}

fn network(arguments: &SurveyArgs, device: Device) -> Result<Network, PredictError> {
    let refused = |path: String, reason: String| PredictError::Weights { path, reason };
    let entries = weights::pretrained(&arguments.weights)
        .map_err(|error| refused(error.path.display().to_string(), error.cause.to_string()))?;
    // The classifier is not used, so one class is enough.
    let mut network = Network::new(arguments.model, arguments.image_size, 1, device, 0);
    network
        .load_pretrained(entries)
        .map_err(|error| refused(arguments.weights.clone(), error.to_string()))?;
    Ok(network)
}

fn embed(
    network: &Network,
    images: &[InputImage],
    arguments: &SurveyArgs,
    device: Device,
    unreadable: &mut Vec<Unreadable>,
) -> Result<Embeddings, PredictError> {
    let transform = arguments.transform();
    let normaliser =
        Normaliser::new(transform.size.into(), device, Kind::Float).map_err(refused)?;
    let (mut features, mut small, mut lines) = (Vec::new(), Vec::new(), Vec::new());
    for (batch, first) in images.chunks(BATCH_SIZE).zip((0..).step_by(BATCH_SIZE)) {
        let mut pixels = Vec::new();
        let files: Vec<&ImageFile> = batch.iter().map(|(file, ..)| file).collect();
        let decoded = decode_all(&files, transform, arguments.threads);
        for (decoded, line) in decoded.into_iter().zip(first..) {
            match decoded {
                Ok(image) => {
                    lines.push(line);
                    pixels.extend(image);
                }
                Err(error) => unreadable.push(Unreadable {
                    image: line,
                    error: error.to_string(),
                }),
            }
        }
        if !pixels.is_empty() {
            let size = i64::from(transform.size);
            let batch = Tensor::from_slice(&pixels).view([-1, size, size, 3]);
            let batch = normaliser.apply(&batch).map_err(refused)?;
            let of =
                no_grad(|| network.features(0, &batch, Statistics::Running)).map_err(refused)?;
            features.push(of.to_kind(Kind::Float));
            let grey = batch
                .to_kind(Kind::Float)
                .mean_dim([1].as_slice(), true, Kind::Float);
            small.push(grey.adaptive_avg_pool2d([SMALL; 2]).flatten(1, -1));
        }
        say(&Line::Done(first + batch.len()))?;
    }
    if lines.is_empty() {
        return Err(PredictError::Compute("no image can be read".to_owned()));
    }
    Ok(Embeddings {
        features: Tensor::cat(&features, 0),
        small: Tensor::cat(&small, 0),
        lines,
    })
}
