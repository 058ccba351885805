//! `worker teach`: computes a teacher's outputs for the images on which its student may train.
//!
//! It shares two parts with a review: the rule for which unlabelled images may train, and the feature cache on disk, which
//! spares a second student or a repeated command the forward passes.

use std::ops::Range;
use std::path::PathBuf;

use clap::Parser;
use common::inference::{Row, Unreadable};
use common::review::{Role, TeacherLine};
use tch::kind::FLOAT_CPU;
use tch::{Device, Tensor};

use super::cli::ComputeArgs;
use super::extract::{Extracted, Image};
use super::model::Trained;
use super::pass::Pass;
use super::relations::Relations;
use super::{InferenceError, Result, read_lines, values, write_line};

/// Applies a teacher to the images of its student. `coordinator --teacher` starts this command.
#[derive(Debug, Parser)]
#[command(name = "worker teach", version)]
pub struct TeachArgs {
    /// The teacher's best.safetensors or ensemble.safetensors
    #[arg(long, value_name = "FILE")]
    weights: PathBuf,

    #[command(flatten)]
    compute: ComputeArgs,
}

pub fn run(arguments: &TeachArgs) -> Result<()> {
    let device = arguments.compute.select_device()?;
    let teacher = Trained::read(&arguments.weights, device)?;
    let images: Vec<Image> = read_lines().collect::<Result<_, _>>()?;
    let readers: Vec<_> = teacher.members().map(Trained::reader).collect();
    let pass = arguments.compute.pass(&readers, device);
    let taught = choose_images(pass, &images)?;
    let files: Vec<_> = taught.iter().map(|index| &images[*index]).collect();

    let width = teacher.classes.len();
    let mut outputs = Tensor::f_zeros([files.len() as i64, width as i64], FLOAT_CPU)?;
    let progress =
        |batch: Range<usize>| write_line(&TeacherLine::Progress(batch.start, files.len()));
    for (member, readers) in teacher.members().zip(readers.chunks(1)) {
        let pass = Pass { readers, ..pass };
        let extracted = Extracted::with_cache(pass, &member.model, &files, progress)?;
        if let Some(Unreadable { image, error }) = extracted.unreadable.first() {
            let path = files[*image].file.path();
            let reason = format!("{path} has changed while the teacher read it: {error}");
            return Err(InferenceError::Other(reason.into()));
        }
        let own = extracted.outputs(&member.model, |all| all.to_device(device));
        outputs += own.f_to_device(Device::Cpu)? * (member.weight / teacher.rule.temperature);
    }
    for (index, row) in taught.into_iter().zip(values(&outputs).chunks(width)) {
        write_line(&TeacherLine::Outputs(index, Row::new(row)))?;
    }
    Ok(())
}

/// Returns the indices of the images on which the student may train, and reports those that are unreadable or marked.
fn choose_images(pass: Pass<'_>, images: &[Image]) -> Result<Vec<usize>> {
    let files = images.iter().map(|image| &image.file);
    let decoded = Extracted::from_files(pass, None, files, |_| Ok(()))?;
    let mut unreadable = decoded.unreadable.into_iter().peekable();
    for (index, marks) in decoded.marks.into_iter().enumerate() {
        if let Some(image) = unreadable.next_if(|image| image.image == index) {
            if images[index].role != Role::Reference {
                write_line(&TeacherLine::Unreadable(image))?;
            }
        } else if images[index].role == Role::Unlabelled && !marks.is_empty() {
            write_line(&TeacherLine::Marked(index, marks))?;
        }
    }
    let mut taught: Vec<usize> = (0..images.len()).collect();
    taught.retain(|index| images[*index].role == Role::Train);
    if images.iter().any(|image| image.role == Role::Unlabelled) {
        let duplicates = duplicates::find(&decoded.signatures, &vec![0; images.len()]);
        taught.extend(Relations::new(images, &duplicates).offered);
    }
    taught.retain(|index| decoded.signatures[*index].is_some());
    Ok(taught)
}
