//! `worker predict` and `worker embed`: apply a model to images. The coordinator's commands start them as
//! subprocesses and format the results. They do not connect to a coordinator.
//!
//! [`common::inference`] defines the lines of standard input and output. They are answered in batches, and an empty
//! line ends a batch early, for a caller that waits for the answers.

mod outputs;

use std::io::{self, BufRead, Write};

pub(crate) use super::cli::parse_model;
pub use super::cli::{ComputeArgs, EmbedArgs, PredictArgs};
pub(crate) use super::model::{Trained, l2_normalize, pretrained};
pub(crate) use super::pass::{Reader, decode_all};
use common::inference::{self, Bytes, Outcome, Prediction, Response, Row, Score};
use serde_json::{Value, json};
use tch::{Device, Kind, Tensor};
use worker_data::cache::batch_shape;
use worker_data::decode::decode_file;
use worker_data::pictures::framed;
use worker_data::{ImageFile, Normaliser, Transform};

use crate::features::StoredFeatures;
use crate::model::{Explained, Network, Statistics, no_grad};
use crate::objective::activation_maps;
use crate::trainer::cam_overlay::tile;
use crate::trainer::evaluate_sample;

/// The batch size for inference.
const BATCH_SIZE: usize = 32;

/// An error that ends a subcommand. An unreadable image is reported in the output
/// instead.
#[derive(Debug, thiserror::Error)]
pub enum PredictError {
    #[error(transparent)]
    Bucket(#[from] bucket::Error),
    #[error("{path}: {reason}")]
    Weights { path: String, reason: String },
    #[error("{0}")]
    Device(String),
    /// A computation failed, for example because libtorch ran out of memory.
    #[error("{0}")]
    Compute(String),
    /// An input line is not valid, or a pipe broke.
    #[error("cannot read standard input or write standard output: {0}")]
    Io(#[from] io::Error),
}

type FileRequest = inference::InferenceRequest<ImageFile>;
/// The result for a readable image, and its thumbnails with and without the heat map.
type Answer = (Outcome<Value>, Option<(Bytes, Bytes)>);

/// Runs `worker predict`.
pub fn run(arguments: &PredictArgs) -> Result<(), PredictError> {
    let device = arguments.compute.select_device()?;
    let threads = arguments.compute.threads;
    let trained = Trained::read(&arguments.weights, device)?;
    let members = [&trained].into_iter().chain(&trained.others);
    let readers = Vec::from_iter(members.map(Trained::reader));
    let stored = arguments
        .cache_dir
        .as_ref()
        .and_then(|folder| StoredFeatures::open(folder, &trained.model));
    serve(&readers, device, threads, |requests, batches| {
        let images = &batches[0];
        if arguments.inputs {
            return rows(&images.f_flatten(1, -1)?);
        }
        let others = other_outputs(&trained, &batches[1..])?;
        let combined = |own: &Tensor| {
            others
                .iter()
                .fold(own.to_device(Device::Cpu) * trained.weight, |sum, other| {
                    sum + other
                })
        };
        if arguments.raw {
            let model = &trained.model;
            return rows(&combined(&match &stored {
                Some(stored) => model.classify(&stored.forward(model, images)?.flatten(1, -1)),
                None => model.forward(images, Statistics::Running)?,
            }));
        }
        let mut explained = trained.model.explain_outputs(images, |logits| {
            shown_outputs(&trained, requests, &combined(logits))
        })?;
        explained.logits = combined(&explained.logits);
        explained.cam = activation_maps(trained.objective, explained.cam);
        let answer = |(request, at)| answer_one(&trained, request, (&explained, at), arguments);
        requests.iter().copied().zip(0..).map(answer).collect()
    })
}

/// Returns the weighted outputs of the further members of an ensemble, on the CPU. Each has its own batch.
fn other_outputs(trained: &Trained, batches: &[Tensor]) -> Result<Vec<Tensor>, Failed> {
    let outputs = |(member, images): (&Trained, &Tensor)| {
        let outputs = member.model.forward(images, Statistics::Running)?;
        Ok(outputs.f_to_device(Device::Cpu)? * member.weight)
    };
    trained.others.iter().zip(batches).map(outputs).collect()
}

/// Runs `worker embed`.
pub fn embed(arguments: &EmbedArgs) -> Result<(), PredictError> {
    let device = arguments.compute.select_device()?;
    let features = |network: &Network, reader: Reader<'_>| {
        serve(
            &[reader],
            device,
            arguments.compute.threads,
            |_, batches| rows(&network.features(0, &batches[0], Statistics::Running)?),
        )
    };
    let Some(model) = arguments.model else {
        let trained = Trained::read(&arguments.weights, device)?;
        return features(&trained.model, trained.reader());
    };
    let shape = arguments.preprocessing.input_shape();
    let network = pretrained(model, shape, &arguments.weights.to_string_lossy(), device)?;
    let reader = Reader {
        transform: Transform::plain(arguments.preprocessing),
        profile: None,
    };
    features(&network, reader)
}

/// Answers each line of standard input with a line of standard output. `answer` gets the requests of a batch whose
/// images are readable, with the normalized images for each of the `readers`.
fn serve(
    readers: &[Reader<'_>],
    device: Device,
    threads: u32,
    answer: impl Fn(&[&FileRequest], &[Tensor]) -> Result<Vec<Answer>, Failed>,
) -> Result<(), PredictError> {
    let mut output = io::stdout().lock();
    let mut lines = io::stdin().lock().lines().peekable();
    while lines.peek().is_some() {
        let requests = next_batch(&mut lines)?;
        let files = Vec::from_iter(requests.iter().map(FileRequest::image));
        let decoded = decode_all(&files, readers, threads)?;
        let (readable, inputs): (Vec<_>, Vec<_>) = (requests.iter().zip(&decoded))
            .filter_map(|(request, decoded)| Some((request, decoded.as_ref().ok()?)))
            .unzip();
        let batch = |(at, reader): (usize, &Reader<'_>)| {
            let pixels = Vec::from_iter(inputs.iter().map(|input| &input.pixels[at][..]));
            normalized(&pixels.concat(), reader.transform, device)
        };
        let answers = match inputs.is_empty() {
            true => Vec::new(),
            false => (readers.iter().enumerate().map(batch))
                .collect::<Result<Vec<_>, _>>()
                .and_then(|batches| no_grad(|| answer(&readable, &batches)))
                .map_err(|error| PredictError::Compute(error.to_string()))?,
        };
        let mut answers = answers.into_iter();
        for (file, decoded) in files.iter().zip(decoded) {
            let (outcome, thumbnails) = match &decoded {
                Ok(_) => answers
                    .next()
                    .ok_or_else(|| PredictError::Compute("an image has no result".into()))?,
                Err(error) => (
                    Outcome::Failed {
                        error: error.to_string(),
                    },
                    None,
                ),
            };
            let (thumbnail, plain_thumbnail) = thumbnails.unzip();
            let line = json!(Response {
                path: file.path().to_owned(),
                outcome,
                warnings: decoded.map(|input| input.marks).unwrap_or_default(),
                thumbnail,
                plain_thumbnail
            });
            output.write_all(format!("{line}\n").as_bytes())?;
        }
        output.flush()?;
    }
    Ok(())
}

fn next_batch(lines: impl Iterator<Item = io::Result<String>>) -> io::Result<Vec<FileRequest>> {
    let request = |line: io::Result<String>| serde_json::from_str(&line?).map_err(io::Error::from);
    let lines = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    lines.take(BATCH_SIZE).map(request).collect()
}

pub(crate) type Failed = Box<dyn std::error::Error>;

pub(crate) fn normalized(
    pixels: &[u8],
    transform: Transform,
    device: Device,
) -> Result<Tensor, Failed> {
    let (preprocessing, size) = (&transform.preprocessing, transform.size());
    let shape = batch_shape(
        pixels.len() / preprocessing.bytes_at(size),
        preprocessing,
        size,
    );
    let batch = Tensor::f_from_slice(pixels)?.f_view(shape)?;
    Ok(Normaliser::new(transform.preprocessing, size, device, Kind::Float)?.apply(&batch)?)
}

/// Returns an answer with each row of a matrix.
fn rows(matrix: &Tensor) -> Result<Vec<Answer>, Failed> {
    let values = Vec::<f32>::try_from(matrix.f_to_device(Device::Cpu)?.f_reshape([-1])?)?;
    let answer = |row| (Outcome::Done(json!(Row::new(row))), None);
    let width = matrix.size2()?.1 as usize;
    Ok(values.chunks(width).map(answer).collect())
}

/// Returns the output index of each image's heat map.
fn shown_outputs(trained: &Trained, requests: &[&FileRequest], logits: &Tensor) -> Tensor {
    let shown = |(request, logits): (&&FileRequest, Tensor)| match request {
        FileRequest::WithTarget(_, output) if (*output as usize) < trained.outputs.len() => {
            i64::from(*output)
        }
        _ => (Vec::<f64>::try_from(&logits).ok())
            .and_then(|row| outputs::shown(trained.objective, &trained.outputs, &row))
            .map_or_else(|| logits.argmax(0, false).int64_value(&[]), |at| at as i64),
    };
    Tensor::from_slice(&Vec::from_iter(
        requests.iter().zip(logits.unbind(0)).map(shown),
    ))
}

/// Returns the answer for the image at index `at` of a batch's outputs.
fn answer_one(
    trained: &Trained,
    request: &FileRequest,
    (explained, at): (&Explained, i64),
    arguments: &PredictArgs,
) -> Result<Answer, Failed> {
    let logits = &explained.logits.f_get(at)?;
    let outcome = match request {
        _ if !trained.outputs.is_empty() => {
            let row = Vec::<f64>::try_from(logits)?;
            let (names, stats) = (&trained.classes, &trained.outputs);
            match row.iter().all(|output| output.is_finite()) {
                true => Outcome::Done(json!(outputs::prediction(
                    trained.objective,
                    names,
                    stats,
                    &row
                ))),
                false => Outcome::Failed {
                    error: "the model's output is not finite".to_owned(),
                },
            }
        }
        FileRequest::WithTarget(_, truth) => {
            let sum = evaluate_sample(logits, *truth)?;
            Outcome::Done(json!(Score {
                loss: sum.losses.first().copied(),
                predicted: sum.predicted.first().copied().ok_or("no predicted class")?,
                among_five: sum.top5_correct > 0,
            }))
        }
        FileRequest::Image(_) => {
            let kept = arguments.top.clamp(1, trained.classes.len()) as i64;
            let (temperature, centroids) = match arguments.uncalibrated {
                true => (1.0, None),
                false => (trained.temperature, trained.centroids.as_ref()),
            };
            let (values, places) = logits
                .f_div_scalar(temperature)?
                .f_softmax(-1, Kind::Double)?
                .f_topk(kept, -1, true, true)?;
            let places: Vec<i64> = places.try_into()?;
            let name = |at: &i64| trained.classes[*at as usize].clone();
            let mut unknown = None;
            if let (Some((directions, below)), Some(predicted)) = (centroids, places.first())
                // A class without validation images has no centroid, so all its images would seem unknown.
                && directions.f_get(*predicted)?.f_any()?.f_int64_value(&[])? != 0
            {
                let own = l2_normalize(&explained.features.f_narrow(0, at, 1)?);
                let nearest = directions.f_matmul(&own.f_tr()?)?.f_max()?;
                unknown = Some(nearest.f_double_value(&[])? < *below);
            }
            Outcome::Done(json!(Prediction::Classes {
                classes: places.iter().map(name).collect(),
                probabilities: values.try_into()?,
                unknown
            }))
        }
    };
    let thumbnail = match arguments.thumbnails {
        Some(size) => thumbnails(
            request.image(),
            trained.transform,
            size,
            &explained.cam.f_get(at)?,
        ),
        None => None,
    };
    Ok((outcome, thumbnail))
}

/// Returns thumbnails of `size` pixels with and without the class activation map, resized as in
/// training. Returns `None` if the file can no longer be decoded.
fn thumbnails(
    file: &ImageFile,
    transform: Transform,
    size: u32,
    cam: &Tensor,
) -> Option<(Bytes, Bytes)> {
    let fitted = transform.size().within(size.into());
    let pixels = decode_file(file, Transform::plain(transform.preprocessing.at(fitted))).ok()?;
    let plain = framed(&pixels, fitted, size.into());
    Some((Bytes(tile(&pixels, fitted, cam, size).ok()?), Bytes(plain)))
}
