//! `worker predict`: classifies images with the best weights of a run. `coordinator predict` starts it as a
//! subprocess and formats the results. It does not connect to a coordinator.
//!
//! Each line of standard input is an image path as a JSON string, or an array of a path and the index of the
//! true class. Standard output has one JSON object per input line, in the same order:
//!
//! ```text
//! "a.jpg"        {"path": "a.jpg", "classes": ["daisy", "rose"], "probabilities": [0.93, 0.04], "unknown": false}
//! ["a.jpg", 3]   {"path": "a.jpg", "loss": 0.0726, "predicted": 3, "among_five": true}
//! "b.jpg"        {"path": "b.jpg", "error": "is empty"}
//! ```
//!
//! Lines are answered in batches. An empty line ends a batch early, for a caller that waits for the answers.
//!
//! An image in an archive has an object in place of its path: see [`ImageFile`].
//!
//! With `--thumbnails`, the first form also has a `thumbnail`: row-major RGB bytes in Base64. The coordinator
//! draws these, as it cannot decode images itself.

mod cli;
mod model;

use std::io::{self, BufRead, Write};
use std::panic::resume_unwind;
use std::thread::ScopedJoinHandle;

pub use cli::{Choice, PredictArgs};
use data_encoding::BASE64;
use model::Trained;
pub(crate) use model::l2_normalize;
use serde::Deserialize;
use serde_json::{Value, json};
use tch::{Kind, Tensor};
use worker_data::decode::{DecodeError, decode_file};
use worker_data::{ImageFile, Normaliser, Transform};

use crate::model::{Explained, no_grad};
use crate::trainer::cam_overlay::cam_overlay;
use crate::trainer::evaluate::evaluate_sample;

/// The batch size for inference.
const BATCH_SIZE: usize = 32;

/// An error that ends `worker predict` or `worker survey`. An unreadable image is reported in the output
/// instead.
#[derive(Debug, thiserror::Error)]
pub enum PredictError {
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

/// One line of standard input: an image to classify or to evaluate.
#[derive(Deserialize)]
#[serde(untagged)]
enum Request {
    Predict(ImageFile),
    /// An image with the index of its true class.
    Evaluate(ImageFile, u32),
}

impl Request {
    fn file(&self) -> &ImageFile {
        match self {
            Self::Predict(file) | Self::Evaluate(file, _) => file,
        }
    }
}

/// Runs `worker predict`: answers each line of standard input with a line of standard output.
pub fn run(arguments: &PredictArgs) -> Result<(), PredictError> {
    let trained = Trained::read(
        &arguments.weights,
        arguments.device.find(arguments.threads)?,
    )?;
    let mut output = io::stdout().lock();
    let mut requests = io::stdin().lock().lines().peekable();
    while requests.peek().is_some() {
        let batch = next_batch(&mut requests)?;
        for line in answer(&trained, &batch, arguments)? {
            writeln!(output, "{line}")?;
        }
        output.flush()?;
    }
    Ok(())
}

fn next_batch(lines: impl Iterator<Item = io::Result<String>>) -> io::Result<Vec<Request>> {
    let request = |line: io::Result<String>| serde_json::from_str(&line?).map_err(io::Error::from);
    let lines = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    lines.take(BATCH_SIZE).map(request).collect()
}

/// Returns one output line for each request, in the same order.
fn answer(
    trained: &Trained,
    requests: &[Request],
    arguments: &PredictArgs,
) -> Result<Vec<Value>, PredictError> {
    let files: Vec<&ImageFile> = requests.iter().map(Request::file).collect();
    let decoded = decode_all(&files, trained.transform, arguments.threads);
    let pixels: Vec<&[u8]> = decoded.iter().flatten().map(Vec::as_slice).collect();
    let readable = requests.iter().zip(&decoded);
    let readable = readable.filter_map(|(request, decoded)| decoded.is_ok().then_some(request));
    let answers = match pixels.is_empty() {
        true => Vec::new(),
        false => explained(trained, &pixels)
            .and_then(|of| {
                let answer = |(request, at)| response(trained, request, (&of, at), arguments);
                readable.zip(0..).map(answer).collect()
            })
            .map_err(|error| PredictError::Compute(error.to_string()))?,
    };
    let mut answers = answers.into_iter();
    let line = |(request, decoded): (&Request, &Result<Vec<u8>, DecodeError>)| {
        let mut line = match decoded {
            Ok(_) => answers.next().unwrap_or_default(),
            Err(error) => json!({"error": error.to_string()}),
        };
        line["path"] = request.file().path().into();
        line
    };
    Ok(requests.iter().zip(&decoded).map(line).collect())
}

type Failed = Box<dyn std::error::Error>;
type Decoded = Vec<Result<Vec<u8>, DecodeError>>;

/// Decodes images on `threads` threads, and returns the results in the order of `files`.
pub(crate) fn decode_all(files: &[&ImageFile], transform: Transform, threads: u32) -> Decoded {
    let each = files.len().div_ceil(threads.max(1) as usize).max(1);
    let decode = |file: &&ImageFile| decode_file(file, transform);
    std::thread::scope(|scope| {
        let parts = files.chunks(each);
        let parts =
            parts.map(|part| scope.spawn(move || part.iter().map(decode).collect::<Vec<_>>()));
        // Collect, so that all threads start before the first is joined.
        let parts: Vec<_> = parts.collect();
        let joined = |part: ScopedJoinHandle<'_, Decoded>| part.join();
        let parts = parts.into_iter().map(joined);
        parts
            .flat_map(|part| part.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

fn explained(trained: &Trained, images: &[&[u8]]) -> Result<Explained, Failed> {
    let size = i64::from(trained.transform.size);
    let batch = Tensor::f_from_slice(&images.concat())?.f_view([-1, size, size, 3])?;
    let preprocessing = trained.transform.preprocessing;
    let images =
        Normaliser::new(preprocessing, size, trained.device, Kind::Float)?.apply(&batch)?;
    Ok(no_grad(|| trained.model.explain(&images))?)
}

/// Returns the response for the image at index `at` of a batch's outputs.
fn response(
    trained: &Trained,
    request: &Request,
    (of, at): (&Explained, i64),
    arguments: &PredictArgs,
) -> Result<Value, Failed> {
    let logits = &of.logits.f_get(at)?;
    match request {
        Request::Evaluate(_, truth) => {
            let sum = evaluate_sample(logits, *truth)?;
            Ok(json!({
                "loss": sum.losses.first(),
                "predicted": sum.predicted.first(),
                "among_five": sum.top5_correct > 0,
            }))
        }
        Request::Predict(file) => {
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
            let names: Vec<String> = places.iter().map(|at| trained.name(*at)).collect();
            let probabilities: Vec<f64> = values.try_into()?;
            let mut line = json!({"classes": names, "probabilities": probabilities});
            if let (Some((directions, below)), Some(predicted)) = (centroids, places.first())
                // A class without validation images has no centroid, so all its images would seem unknown.
                && directions.f_get(*predicted)?.f_any()?.f_int64_value(&[])? != 0
            {
                let own = l2_normalize(&of.features.f_narrow(0, at, 1)?);
                let nearest = directions.f_matmul(&own.f_tr()?)?.f_max()?;
                line["unknown"] = (nearest.f_double_value(&[])? < *below).into();
            }
            if let Some(size) = arguments.thumbnails {
                line["thumbnail"] =
                    thumbnail(file, trained.transform, size, &of.cam.f_get(at)?).into();
            }
            Ok(line)
        }
    }
}

/// Returns a Base64 thumbnail of `size` pixels with the class activation map drawn over it, resized as in
/// training. Returns `None` if the file can no longer be decoded.
fn thumbnail(file: &ImageFile, transform: Transform, size: u32, cam: &Tensor) -> Option<String> {
    let pixels = decode_file(file, Transform { size, ..transform }).ok()?;
    let image = Tensor::from_slice(&pixels).view([size.into(), size.into(), 3]);
    let pixels = Vec::<u8>::try_from(cam_overlay(&image, cam).ok()?.reshape([-1])).ok()?;
    Some(BASE64.encode(&pixels))
}
