//! `worker copies`: finds the duplicates among images, as a trained model sees them.
//!
//! Each line of standard input is a JSON array of an [`ImageFile`] and its class index, and each line of standard
//! output is a [`CopiesLine`].

use std::ops::Range;
use std::path::PathBuf;

use clap::Parser;
use common::inference::CopiesLine;
use worker_data::ImageFile;

use super::cli::ComputeArgs;
use super::extract::Extracted;
use super::model::Trained;
use super::{Result, read_lines, write_line};

/// Finds exact and near duplicates. `coordinator evaluate --data` starts this command.
#[derive(Debug, Parser)]
#[command(name = "worker copies", version)]
pub struct CopiesArgs {
    /// A run's weights, whose preprocessing reads the images
    #[arg(long, value_name = "FILE")]
    weights: PathBuf,

    #[command(flatten)]
    compute: ComputeArgs,
}

pub fn run(arguments: &CopiesArgs) -> Result<()> {
    let device = arguments.compute.select_device()?;
    let trained = Trained::read(&arguments.weights, device)?;
    let (files, labels): (Vec<ImageFile>, Vec<u32>) =
        read_lines::<(ImageFile, u32)>().collect::<Result<_, _>>()?;
    let readers = [trained.reader()];
    let pass = arguments.compute.pass(&readers, device);
    let progress = |batch: Range<usize>| write_line(&CopiesLine::Done(batch.end));
    let decoded = Extracted::from_files(pass, None, files.iter(), progress)?;
    let found = duplicates::find(&decoded.signatures, &labels).without_chains(&labels);
    Ok(write_line(&CopiesLine::Pairs(found.pairs()))?)
}
