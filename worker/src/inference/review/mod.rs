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
mod unknown;

use std::ops::Range;

pub use cli::ReviewArgs;
use common::review::{Entry, Queues, ReviewLine, Role};
use models::Readout;
use queues::{Evidence, PretrainedFeatures};
use tch::Tensor;

use super::extract::{Extracted, Image};
use super::model::{Trained, pretrained};
use super::pass::Pass;
use super::relations::Relations;
use super::{Result, read_lines, rows_of, write_line};
use crate::features::Backbone;
use crate::model::Network;

pub fn run(arguments: &ReviewArgs) -> Result<()> {
    let compute = &arguments.model.compute;
    let device = compute.select_device()?;
    let images: Vec<Image> = read_lines().collect::<Result<_, _>>()?;
    let queues = arguments
        .model
        .with_model(device, |network, reader, trained| {
            let readers = [reader];
            let pass = compute.pass(&readers, device);
            review(pass, network, trained, &images, arguments)
        })?;
    Ok(write_line(&ReviewLine::Done(Box::new(queues)))?)
}

fn extract(pass: Pass<'_>, network: &Network, images: &[&Image]) -> Result<Extracted> {
    let progress =
        |batch: Range<usize>| write_line(&ReviewLine::Progress(batch.start, images.len()));
    Extracted::with_cache(pass, network, images, progress)
}

fn review(
    pass: Pass<'_>,
    network: &Network,
    trained: Option<&Trained>,
    listed: &[Image],
    arguments: &ReviewArgs,
) -> Result<Queues> {
    let (images, references) =
        listed.split_at(listed.partition_point(|image| image.role != Role::Reference));
    let files = references.iter().map(|image| &image.file);
    let progress =
        |batch: Range<usize>| write_line(&ReviewLine::Progress(batch.start, references.len()));
    let references = Extracted::from_files(pass, None, files, progress)?.signatures;
    let all: Vec<_> = images.iter().collect();
    let extracted = extract(pass, network, &all)?;
    let with_roles = |roles: &[Role]| -> Vec<usize> {
        (0..images.len())
            .filter(|at| extracted.is_readable(*at) && roles.contains(&images[*at].role))
            .collect()
    };
    // With one label for all images, altered copies are found among the unlabelled ones too.
    let duplicates = duplicates::find(
        &[&extracted.signatures[..], &references].concat(),
        &vec![0; listed.len()],
    );
    let mut relations = Relations::new(listed, &duplicates);
    relations.offered.retain(|at| extracted.is_readable(*at));

    let pooled = with_roles(&[Role::Train, Role::Validation]);
    let mut queues = match trained.filter(|_| !pooled.is_empty()) {
        None => first_batch(&extracted.features, &relations.offered, arguments.count),
        Some(trained) => {
            let labelled = Vec::from_iter(pooled.iter().map(|at| &images[*at]));
            let evidence = Evidence {
                trained,
                images,
                relations: &relations,
                extracted: &extracted,
                pooled,
                test: with_roles(&[Role::Test]),
                pretrained: pretrained_features(pass, network, &labelled, arguments)?,
            };
            let mut queues = evidence.queues(arguments.count)?;
            for entries in [&mut queues.suspects, &mut queues.unlabelled] {
                pictures::add_heat_maps(entries, pass, trained, images)?;
            }
            queues
        }
    };
    pictures::add_pictures(&mut queues, pass, images);
    let unlabelled = with_roles(&[Role::Unlabelled]);
    Ok(Queues {
        withheld: unlabelled.len() - relations.offered.len(),
        cached: extracted.cached,
        warnings: extracted.warnings(unlabelled.iter().map(|at| (*at, &images[*at].file))),
        unreadable: extracted.unreadable,
        ..queues
    })
}

fn pretrained_features(
    pass: Pass<'_>,
    own: &Network,
    images: &[&Image],
    arguments: &ReviewArgs,
) -> Result<PretrainedFeatures> {
    if own.readout() == Readout::Multilayer {
        return Ok(PretrainedFeatures::Own);
    }
    // The file may have been removed or replaced since the run.
    let load = |path| pretrained(own.model(), own.input_shape(), path, pass.device).ok();
    let Some(network) = &arguments.initial_weights.as_deref().and_then(load) else {
        return Ok(PretrainedFeatures::Unavailable);
    };
    if Backbone::of(network)? == Backbone::of(own)? {
        return Ok(PretrainedFeatures::Own);
    }
    let extracted = extract(pass, network, images)?;
    Ok(PretrainedFeatures::Other(extracted.features))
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
