//! `worker teach`: computes a teacher's outputs for the images on which its student may train.
//!
//! It shares two parts with a review: the rule for which unlabelled images may train, and the feature cache on disk, which
//! spares a second student or a repeated command the forward passes.

use std::path::PathBuf;

use clap::Parser;
use common::inference::{Row, Unreadable};
use common::review::{Role, TeacherLine};
use protocol::signature::Signature;
use tch::{Device, Kind, Tensor};

use super::extract::extract;
use super::relations::Relations;
use super::review::{BATCH_SIZE, Image, Model, fatal, read_images, say, values};
use crate::inference::predict::{ComputeArgs, Failed, PredictError, Trained, decode_all};
use crate::model::no_grad;

/// Applies a teacher to the images of its student. `coordinator --teacher` starts this command.
#[derive(Debug, Parser)]
#[command(name = "worker teach", version)]
pub struct TeachArgs {
    /// The teacher's best.safetensors or ensemble.safetensors
    #[arg(long, value_name = "FILE")]
    weights: PathBuf,

    /// Directory in which features are cached
    #[arg(long, value_name = "DIR")]
    cache_dir: PathBuf,

    #[command(flatten)]
    compute: ComputeArgs,
}

pub fn run(arguments: &TeachArgs) -> Result<(), PredictError> {
    let device = arguments.compute.select_device()?;
    let teacher = Trained::read(&arguments.weights, device)?;
    let images = read_images()?;
    no_grad(|| teach(&teacher, &images, device, arguments)).map_err(fatal)
}

fn teach(
    teacher: &Trained,
    images: &[Image],
    device: Device,
    arguments: &TeachArgs,
) -> Result<(), Failed> {
    let members = Vec::from_iter([teacher].into_iter().chain(&teacher.others));
    let threads = arguments.compute.threads;
    let signatures = signatures(&members, images, threads)?;
    let relations = Relations::new(
        images,
        &duplicates::find(&signatures, &vec![0; images.len()]),
    );
    let training = (0..images.len()).filter(|at| images[*at].role == Role::Train);
    let taught = Vec::from_iter(
        training
            .chain(relations.offered)
            .filter(|at| signatures[*at].is_some()),
    );
    let files = Vec::from_iter(taught.iter().map(|at| &images[*at]));

    let mut outputs = Tensor::f_zeros(
        [taught.len() as i64, teacher.classes.len() as i64],
        (Kind::Float, Device::Cpu),
    )?;
    for member in members {
        let model = Model {
            network: &member.model,
            reader: member.reader(),
            device,
            threads,
            cache_dir: &arguments.cache_dir,
        };
        let extracted = extract(model, &files)?;
        if let Some(Unreadable { image, error }) = extracted.unreadable.first() {
            return Err(format!(
                "{} has changed while the teacher read it: {error}",
                files[*image].file.path()
            )
            .into());
        }
        let own = member
            .model
            .classify(&extracted.features.f_to_device(device)?);
        outputs += own.f_to_device(Device::Cpu)? * (member.weight / teacher.temperature);
    }
    for (image, row) in taught
        .into_iter()
        .zip(values(&outputs).chunks(teacher.classes.len()))
    {
        say(&TeacherLine::Outputs(image, Row::new(row)))?;
    }
    Ok(())
}

/// Decodes all images, and reports those that are unreadable or marked. An unreadable image has no signature.
fn signatures(
    members: &[&Trained],
    images: &[Image],
    threads: u32,
) -> Result<Vec<Option<Signature>>, Failed> {
    let readers = Vec::from_iter(members.iter().map(|member| member.reader()));
    let mut signatures = Vec::new();
    for batch in images.chunks(BATCH_SIZE) {
        let files = Vec::from_iter(batch.iter().map(|image| &image.file));
        for decoded in decode_all(&files, &readers, threads)? {
            let image = signatures.len();
            signatures.push(
                decoded
                    .as_ref()
                    .ok()
                    .map(|input| readers[0].transform.signature(&input.pixels[0])),
            );
            match decoded {
                Ok(input) if input.marks.is_empty() || images[image].role != Role::Unlabelled => {}
                Ok(input) => say(&TeacherLine::Marked(image, input.marks))?,
                Err(error) => say(&TeacherLine::Unreadable(Unreadable {
                    image,
                    error: error.to_string(),
                }))?,
            }
        }
    }
    Ok(signatures)
}
