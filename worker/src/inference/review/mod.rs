//! `worker review`: finds the labels that are probably wrong, and the unlabelled images that are worth labelling.
//! `coordinator review` starts it as a subprocess, and [`common::review`] defines its input and its output.
//!
//! ```text
//! images ─▶ extract ─▶ relations ─▶ queues ─▶ pictures
//!           features   duplicates   audit, selection
//! ```
//!
//! Only the backbone runs on the device. The analysis of its features runs on the CPU.

pub mod audit;
mod cli;
mod pictures;
mod queues;
pub mod selection;

use std::io::{self, Write};
use std::path::Path;

use super::extract::extract;
use super::relations::Relations;
pub use cli::ReviewArgs;
use common::review::{Entry, Queues, ReviewImage, ReviewLine, Role};
use queues::{Evidence, PretrainedFeatures};
use tch::{Device, Kind, Tensor};
use worker_data::{ImageFile, Transform};

use crate::features::Backbone;
use crate::inference::predict::{Failed, PredictError, Reader, Trained, pretrained};
use crate::model::{Network, no_grad};

pub(super) const BATCH_SIZE: usize = 16;

pub(super) type Image = ReviewImage<ImageFile>;

/// A network, with all that applying it to image files takes.
#[derive(Clone, Copy)]
pub(super) struct Model<'a> {
    pub(super) network: &'a Network,
    pub(super) reader: Reader<'a>,
    pub(super) device: Device,
    pub(super) threads: u32,
    pub(super) cache_dir: &'a Path,
}

pub fn run(arguments: &ReviewArgs) -> Result<(), PredictError> {
    let flags = &arguments.model;
    let device = flags.compute.select_device()?;
    let images = read_images()?;
    let with = |network: &Network, reader: Reader<'_>, trained: Option<&Trained>| {
        let model = Model {
            network,
            reader,
            device,
            threads: flags.compute.threads,
            cache_dir: &arguments.cache_dir,
        };
        no_grad(|| review(model, trained, &images, arguments))
    };
    let queues = match flags.model {
        Some(model) => {
            let network = pretrained(
                model,
                flags.preprocessing.input_shape(),
                &flags.weights.to_string_lossy(),
                device,
            )?;
            with(
                &network,
                Reader {
                    transform: Transform::plain(flags.preprocessing),
                    profile: None,
                },
                None,
            )
        }
        None => {
            let trained = Trained::read(&flags.weights, device)?;
            with(&trained.model, trained.reader(), Some(&trained))
        }
    };
    Ok(say(&ReviewLine::Done(Box::new(queues.map_err(fatal)?)))?)
}

pub(super) fn read_images() -> io::Result<Vec<Image>> {
    io::stdin()
        .lines()
        .map(|line| Ok(serde_json::from_str(&line?)?))
        .collect()
}

pub(super) fn fatal(error: Failed) -> PredictError {
    match error.downcast() {
        Ok(error) => *error,
        Err(error) => PredictError::Compute(error.to_string()),
    }
}

fn review(
    model: Model<'_>,
    trained: Option<&Trained>,
    images: &[Image],
    arguments: &ReviewArgs,
) -> Result<Queues, Failed> {
    let extracted = extract(model, &Vec::from_iter(images))?;
    let is_readable = |at: &usize| extracted.signatures[*at].is_some();
    let with_roles = |roles: &[Role]| {
        Vec::from_iter(
            (0..images.len())
                .filter(is_readable)
                .filter(|at| roles.contains(&images[*at].role)),
        )
    };
    // With one label for all images, altered copies are found among the unlabelled ones too.
    let duplicates = duplicates::find(&extracted.signatures, &vec![0; images.len()]);
    let mut relations = Relations::new(images, &duplicates);
    relations.offered.retain(is_readable);

    let pooled = with_roles(&[Role::Train, Role::Validation]);
    let mut queues = match trained.filter(|_| !pooled.is_empty()) {
        None => first_batch(&extracted.features, &relations.offered, arguments.count),
        Some(trained) => {
            let labelled = Vec::from_iter(pooled.iter().map(|at| &images[*at]));
            let evidence = Evidence {
                trained,
                images,
                relations: &relations,
                features: &extracted.features,
                pooled,
                test: with_roles(&[Role::Test]),
                pretrained: pretrained_features(
                    model,
                    arguments.initial_weights.as_deref(),
                    &labelled,
                )?,
            };
            let mut queues = evidence.queues(arguments.count)?;
            for entries in [&mut queues.suspects, &mut queues.unlabelled] {
                pictures::add_heat_maps(entries, model, trained.objective, images)?;
            }
            queues
        }
    };
    pictures::add_pictures(&mut queues, model, images);
    Ok(Queues {
        withheld: with_roles(&[Role::Unlabelled]).len() - relations.offered.len(),
        cached: extracted.cached,
        warnings: extracted.marks.warnings(),
        unreadable: extracted.unreadable,
        ..queues
    })
}

fn pretrained_features(
    model: Model<'_>,
    weights: Option<&str>,
    images: &[&Image],
) -> Result<PretrainedFeatures, Failed> {
    // The file may have been removed or replaced since the run.
    let load = |path| {
        pretrained(
            model.network.model(),
            model.network.input_shape(),
            path,
            model.device,
        )
        .ok()
    };
    let Some(network) = &weights.and_then(load) else {
        return Ok(PretrainedFeatures::Unavailable);
    };
    Ok(
        match Backbone::of(network)? == Backbone::of(model.network)? {
            true => PretrainedFeatures::Own,
            false => {
                PretrainedFeatures::Other(extract(Model { network, ..model }, images)?.features)
            }
        },
    )
}

/// Chooses diverse images from `pool`, and orders them by their clusters.
fn first_batch(features: &Tensor, pool: &[usize], count: usize) -> Queues {
    let chosen = selection::choose(features, pool, None, &[], count);
    if chosen.is_empty() {
        return Queues::default();
    }
    let clustered = selection::clusters(&rows_of(features, &chosen))
        .into_iter()
        .zip(chosen);
    let mut unlabelled = Vec::from_iter(clustered.map(|(cluster, image)| Entry {
        cluster,
        ..queues::plain(image)
    }));
    unlabelled.sort_by_key(|entry| entry.cluster);
    Queues {
        unlabelled,
        ..Queues::default()
    }
}

pub(super) fn say(line: &impl serde::Serialize) -> io::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "{}", serde_json::to_string(line)?)?;
    output.flush()
}

pub fn rows_of(matrix: &Tensor, rows: &[usize]) -> Tensor {
    matrix.index_select(
        0,
        &Tensor::from_slice(&Vec::from_iter(rows.iter().map(|row| *row as i64))),
    )
}

/// Returns the elements of a tensor on the CPU, in row-major order.
pub fn values(tensor: &Tensor) -> Vec<f32> {
    Vec::try_from(tensor.to_kind(Kind::Float).flatten(0, -1)).unwrap_or_default()
}
