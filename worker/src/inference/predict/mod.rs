//! `worker predict` and `worker embed`: answer each image with a model's prediction, or with its features.
//!
//! [`common::inference`] defines the lines of standard input and output. A caller that waits for answers before it
//! sends further requests must end them with an empty line.

mod outputs;

use std::cell::LazyCell;
use std::io::{self, BufRead};
use std::path::PathBuf;

use clap::Parser;
use common::inference::{Bytes, InferenceRequest, Outcome, Prediction, Response, Row, Score};
use scoring::DecisionRule;
use serde::Deserialize;
use serde_json::{Value, json};
use tch::{Device, Tensor};
use worker_data::decode::decode_file;
use worker_data::pictures::framed;
use worker_data::{ImageFile, Transform};

use super::cli::{ComputeArgs, EmbedArgs};
use super::model::Trained;
use super::pass::{Pass, readable};
use super::{InferenceError, Result, values, write_line};
use crate::features::{self, Access, StoredFeatures};
use crate::model::{Explained, Statistics};
use crate::objective::activation_maps;
use crate::trainer::cam_overlay::tile;
use crate::trainer::evaluate_sample;

/// Applies the best weights of a run to images. `coordinator predict` starts this command.
#[derive(Debug, Parser)]
#[command(name = "worker predict", version)]
pub struct PredictArgs {
    /// The run's best.safetensors
    #[arg(long, value_name = "FILE")]
    pub weights: PathBuf,

    #[command(flatten)]
    options: Options,

    /// Include a thumbnail of this side length, with its class activation map
    #[arg(long, value_name = "PIXELS", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub thumbnails: Option<u32>,

    /// Report the model's outputs before their activation
    #[arg(long, conflicts_with = "thumbnails")]
    pub raw: bool,

    /// Report the normalised input tensors, channels first, instead of running the model
    #[arg(long, conflicts_with_all = ["raw", "thumbnails"])]
    pub inputs: bool,

    #[command(flatten)]
    pub compute: ComputeArgs,
}

/// The flags that need no other model, and can therefore differ between requests.
#[derive(Clone, Copy, Debug, Parser)]
#[command(name = "worker predict", about = None)]
struct Options {
    /// Number of most probable classes to report per image
    #[arg(long, value_name = "N", default_value_t = 5)]
    top: usize,

    /// Skip temperature scaling and out-of-distribution detection
    #[arg(long)]
    uncalibrated: bool,
}

/// A line of standard input.
#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    /// The [`Options`] of the requests up to the next empty line.
    Options {
        flags: Vec<String>,
    },
    Request(FileRequest),
}

/// The most requests that are read before the first is answered. They are whole batches.
const REQUESTS_AT_ONCE: usize = 8192;

/// The fewest images of a batch for which `embed` opens the feature cache, because that reads the key of every record.
const IMAGES_TO_OPEN_CACHE: usize = 16;

type FileRequest = InferenceRequest<ImageFile>;
/// The result for a readable image, and its thumbnails with and without the heat map.
type Answer = (Outcome<Value>, Option<(Bytes, Bytes)>);

/// Runs `worker predict`.
pub fn run(arguments: &PredictArgs) -> Result<()> {
    let device = arguments.compute.select_device()?;
    let trained = Trained::read(&arguments.weights, device)?;
    let readers: Vec<_> = trained.members().map(Trained::reader).collect();
    let pass = arguments.compute.pass(&readers, device);
    // A heat map needs more than the pooled features.
    let stored = (arguments.raw)
        .then(|| StoredFeatures::open(&features::folder(), &trained.model, Access::Read))
        .flatten();
    serve(pass, |requests, batches, options| {
        let options = options.unwrap_or(arguments.options);
        let images = &batches[0];
        if arguments.inputs {
            return rows(&images.f_flatten(1, -1)?);
        }
        let others = other_outputs(&trained, &batches[1..])?;
        let combined = |own: &Tensor| {
            let own = own.to_device(Device::Cpu) * trained.weight;
            others.iter().fold(own, |sum, other| sum + other)
        };
        if arguments.raw {
            let model = &trained.model;
            return rows(&combined(&match &stored {
                Some(stored) => model.classify(&stored.features(model, images)?),
                None => model.forward(images, Statistics::Running)?,
            }));
        }
        let mut explained = trained.model.explain_outputs(images, |logits| {
            shown_outputs(&trained, requests, &combined(logits))
        })?;
        explained.logits = combined(&explained.logits);
        explained.cam = activation_maps(trained.objective, explained.cam);
        let answer = |(request, at)| {
            answer_one(
                &trained,
                request,
                (&explained, at),
                options,
                arguments.thumbnails,
            )
        };
        requests.iter().copied().zip(0..).map(answer).collect()
    })
}

/// Returns the weighted outputs of the further members of an ensemble, on the CPU. Each has its own batch.
fn other_outputs(trained: &Trained, batches: &[Tensor]) -> Result<Vec<Tensor>> {
    let outputs = |(member, images): (&Trained, &Tensor)| {
        let outputs = member.model.forward(images, Statistics::Running)?;
        Ok(outputs.f_to_device(Device::Cpu)? * member.weight)
    };
    trained.others.iter().zip(batches).map(outputs).collect()
}

/// Runs `worker embed`.
pub fn embed(arguments: &EmbedArgs) -> Result<()> {
    let device = arguments.compute.select_device()?;
    arguments.with_model(device, |network, reader, _| {
        let readers = [reader];
        let pass = arguments.compute.pass(&readers, device);
        let open = || StoredFeatures::open(&features::folder(), network, Access::Read);
        let stored = LazyCell::new(open);
        serve(pass, |requests, batches, _| {
            let repays = requests.len() >= IMAGES_TO_OPEN_CACHE;
            rows(&match repays.then(|| stored.as_ref()).flatten() {
                Some(stored) => stored.features(network, &batches[0])?,
                None => {
                    network.last_layer(&network.features(0, &batches[0], Statistics::Running)?)
                }
            })
        })
    })
}

/// Answers each line of standard input with a line of standard output. `answer` gets the requests of a batch whose
/// images are readable, with the normalized images for each reader of the `pass`.
fn serve(
    pass: Pass<'_>,
    answer: impl Fn(&[&FileRequest], &[Tensor], Option<Options>) -> Result<Vec<Answer>>,
) -> Result<()> {
    let mut lines = io::stdin().lock().lines().peekable();
    while lines.peek().is_some() {
        let (requests, options) = next_requests(&mut lines)?;
        let files: Vec<_> = requests
            .iter()
            .map(FileRequest::image)
            .enumerate()
            .collect();
        pass.run(&files, |batch| {
            let asked: Vec<_> = readable(&batch)
                .map(|(index, _)| &requests[index])
                .collect();
            let answers = if asked.is_empty() {
                Vec::new()
            } else {
                answer(&asked, &pass.tensors(&batch)?, options)?
            };
            let mut answers = answers.into_iter();
            for (index, decoded) in batch {
                let (outcome, thumbnails) = match decoded.as_ref().map_err(ToString::to_string) {
                    Ok(_) => answers.next().ok_or_else(no_result)?,
                    Err(error) => (Outcome::Failed { error }, None),
                };
                let (thumbnail, plain_thumbnail) = thumbnails.unzip();
                write_line(&json!(Response {
                    path: requests[index].image().path().to_owned(),
                    outcome,
                    warnings: decoded.map(|input| input.marks).unwrap_or_default(),
                    thumbnail,
                    plain_thumbnail
                }))?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn no_result() -> InferenceError {
    InferenceError::Other("an image has no result".into())
}

/// Reads up to an empty line. Wrong flags end the process, as they do on its command line.
fn next_requests(
    lines: impl Iterator<Item = io::Result<String>>,
) -> io::Result<(Vec<FileRequest>, Option<Options>)> {
    let (mut requests, mut options) = (Vec::new(), None);
    let lines = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    for line in lines.take(REQUESTS_AT_ONCE) {
        match serde_json::from_str(&line?)? {
            Line::Options { flags } => {
                let command = ["worker predict".to_owned()].into_iter().chain(flags);
                options = Some(Options::parse_from(command));
            }
            Line::Request(request) => requests.push(request),
        }
    }
    Ok((requests, options))
}

/// Returns an answer with each row of a matrix.
fn rows(matrix: &Tensor) -> Result<Vec<Answer>> {
    let cells = Vec::<f32>::try_from(matrix.f_to_device(Device::Cpu)?.f_reshape([-1])?)?;
    let answer = |row| (Outcome::Done(json!(Row::new(row))), None);
    let width = matrix.size2()?.1 as usize;
    Ok(cells.chunks(width).map(answer).collect())
}

/// Returns the output index of each image's heat map.
fn shown_outputs(trained: &Trained, requests: &[&FileRequest], logits: &Tensor) -> Tensor {
    let shown = |(request, logits): (&&FileRequest, Tensor)| match request {
        FileRequest::WithTarget(_, output) if (*output as usize) < trained.outputs.len() => {
            i64::from(*output)
        }
        _ => {
            let row = values(&logits);
            let wide = Vec::from_iter(row.iter().copied().map(f64::from));
            let shown = outputs::shown(trained.objective, &trained.outputs, &wide);
            shown.map_or_else(|| trained.rule.class(&row).into(), |at| at as i64)
        }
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
    options: Options,
    thumbnail_size: Option<u32>,
) -> Result<Answer> {
    let logits = &explained.logits.f_get(at)?;
    let outcome = match request {
        _ if !trained.outputs.is_empty() => {
            let row = Vec::<f64>::try_from(logits)?;
            if row.iter().all(|output| output.is_finite()) {
                let names = &trained.classes;
                let found = outputs::prediction(trained.objective, names, &trained.outputs, &row);
                Outcome::Done(json!(found))
            } else {
                let error = "the model's output is not finite".to_owned();
                Outcome::Failed { error }
            }
        }
        FileRequest::WithTarget(_, truth) => {
            let sum = evaluate_sample(logits, *truth)?;
            Outcome::Done(json!(Score {
                loss: sum.losses.first().copied(),
                predicted: *sum.predicted.first().ok_or_else(no_result)?,
                among_five: sum.top5_correct > 0,
                logits: Row::new(&Vec::<f32>::try_from(logits)?),
            }))
        }
        FileRequest::Image(_) => {
            let row = values(logits);
            let top = trained.rule.top(&row, options.top.max(1));
            let probabilities = match options.uncalibrated {
                true => DecisionRule::default().probabilities(&row),
                false => trained.rule.probabilities(&row),
            };
            let unknown = match top.first().filter(|_| !options.uncalibrated) {
                Some(class) => {
                    trained.is_unknown(&explained.features.f_narrow(0, at, 1)?, (*class).into())?
                }
                None => None,
            };
            let top = top.iter().map(|class| *class as usize);
            Outcome::Done(json!(Prediction::Classes {
                classes: top.clone().map(|at| trained.classes[at].clone()).collect(),
                probabilities: top.map(|at| probabilities[at]).collect(),
                unknown
            }))
        }
    };
    let cam = explained.cam.f_get(at)?;
    let draw = |size| thumbnails(request.image(), trained.transform, size, &cam);
    Ok((outcome, thumbnail_size.and_then(draw)))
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
