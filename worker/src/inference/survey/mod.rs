//! `worker survey`: checks a labelled data set with pretrained features, before any training. It finds wrong
//! labels, duplicates and outliers, and measures how well a linear probe separates the classes. `coordinator
//! check --images` starts it as a subprocess and formats the results.
//!
//! Each line of standard input is a JSON array of an [`ImageFile`], its class index or stratum, the number of its
//! group or null, and its targets other than 0, as pairs of an index and a value or null.
//! On standard output, lines like `{"done": 640}` report progress, and the last line is `{"found": …}`
//! with the [`Findings`]. Images are identified by their input line, counted from 0.

mod findings;
mod probe;
mod targets;

use std::ops::Range;

use clap::Parser;
use common::inference::{Bytes, Findings, SurveyLine};
use findings::{Labelled, add_features, of_duplicates, shown_images};
use models::Model;
use protocol::Objective;
use settings::preprocessing::Preprocessing;
use settings::training::Training;
use worker_data::decode::decode_file;
use worker_data::pictures::{self, SHOWN_INPUTS, framed};
use worker_data::{Augmentation, ImageFile, Transform};

use super::cli::{ComputeArgs, parse_model};
use super::extract::Extracted;
use super::model::pretrained;
use super::pass::Reader;
use super::{InferenceError, Result, read_lines, rows_of, write_line};

/// One line of standard input: an image, its class index, its published fold, its group and its targets.
type InputImage = (
    ImageFile,
    u32,
    Option<u8>,
    Option<u32>,
    Vec<(u32, Option<f32>)>,
);

/// Finds wrong labels, duplicates and outliers in a data set. `coordinator check --images` starts this
/// command.
#[derive(Debug, Parser)]
#[command(name = "worker survey", version)]
pub struct SurveyArgs {
    /// Pretrained weights, in the form that --pretrained takes. Without them, only duplicates are found
    #[arg(long, value_name = "PATH")]
    pub weights: Option<String>,

    /// Architecture that the weights belong to: a name, or the JSON file of an exported model
    #[arg(long, value_name = "NAME|FILE", default_value = "resnet18", value_parser = parse_model)]
    pub model: Model,

    /// What the probe predicts
    #[arg(long, default_value_t, value_parser = |name: &str| Objective::named(name).ok_or("unknown task"))]
    pub task: Objective,

    /// Number of labels or numeric targets
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), default_value_t = 1)]
    pub outputs: u32,

    /// Number of cross-validation folds
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u32).range(2..=100), default_value_t = 5)]
    pub folds: u32,

    /// Seed of the assignment of images to folds
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,

    /// Predict as if all classes were equally frequent
    #[arg(long)]
    pub balanced: bool,

    /// Do not fit the classifier that finds images in the wrong class
    #[arg(long)]
    pub skip_label_errors: bool,

    /// Number of findings of each kind to include thumbnails for
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub pictures: usize,

    /// Side length of the thumbnails, in pixels
    #[arg(long, value_name = "PIXELS", value_parser = clap::value_parser!(u32).range(1..=1024), default_value_t = 160)]
    pub thumbnails: u32,

    /// A hyperparameter of training. The picture of the model's inputs follows those of augmentation
    #[arg(long, value_name = "NAME=VALUE", value_parser = |pair: &str| pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("it has no value"))]
    pub training: Vec<(String, String)>,

    #[command(flatten)]
    pub compute: ComputeArgs,

    #[command(flatten)]
    pub preprocessing: Preprocessing,
}

pub fn run(arguments: &SurveyArgs) -> Result<()> {
    let device = arguments.compute.select_device()?;
    let shape = arguments.preprocessing.input_shape();
    let load = |weights| pretrained(arguments.model, shape, weights, device);
    let network = arguments.weights.as_deref().map(load).transpose()?;
    let images: Vec<InputImage> = read_lines().collect::<Result<_, _>>()?;
    let readers = [Reader::plain(arguments.preprocessing)];
    let pass = arguments.compute.pass(&readers, device);
    let files = images.iter().map(|(file, ..)| file);
    let progress = |batch: Range<usize>| write_line(&SurveyLine::Done(batch.end));
    let extracted = Extracted::from_files(pass, network.as_ref(), files.clone(), progress)?;
    let lines: Vec<_> = (0..images.len())
        .filter(|line| extracted.is_readable(*line))
        .collect();
    if lines.is_empty() {
        return Err(InferenceError::Other("no image can be read".into()));
    }
    let warnings = extracted.warnings(files.enumerate());
    let features = rows_of(&extracted.features, &lines).f_to_device(device)?;
    // The analysis of a large data set needs the memory.
    drop((extracted.features, extracted.marks));
    let target = |(at, value): &(u32, Option<f32>)| (*at, value.unwrap_or(f32::NAN));
    let labelled = Labelled {
        labels: images.iter().map(|(_, label, ..)| *label).collect(),
        folds: images.iter().map(|(_, _, fold, ..)| *fold).collect(),
        groups: images.iter().map(|(.., group, _)| *group).collect(),
        targets: images
            .iter()
            .map(|(.., row)| row.iter().map(target).collect())
            .collect(),
        objective: arguments.task,
        outputs: arguments.outputs as usize,
    };
    let duplicates = duplicates::find(&extracted.signatures, &labelled.labels);
    drop(extracted.signatures);
    let mut findings = of_duplicates(&labelled, &duplicates, lines);
    if network.is_some() {
        let probe = probe::Settings {
            folds: arguments.folds as usize,
            seed: arguments.seed,
            balanced: arguments.balanced,
            skip_label_errors: arguments.skip_label_errors,
        };
        add_features(&mut findings, &features, &labelled, probe)?;
    }
    let shown = shown_images(&findings, arguments.pictures);
    let frame = arguments.thumbnails.into();
    let fitted = arguments.preprocessing.image_size.within(frame);
    let transform = Transform::plain(arguments.preprocessing.at(fitted));
    let picture = |image: usize| {
        let pixels = decode_file(&images[image].0, transform).ok()?;
        Some((image, Bytes(framed(&pixels, fitted, frame))))
    };
    write_line(&SurveyLine::Found(Box::new(Findings {
        duplicates: [
            duplicates.identical,
            duplicates.copies,
            duplicates.altered,
            duplicates.look_alikes,
        ],
        unreadable: extracted.unreadable,
        warnings,
        inputs: (arguments.pictures > 0)
            .then(|| inputs(&images, arguments))
            .transpose()?,
        pictures: shown.into_iter().filter_map(picture).collect(),
        ..findings
    })))?;
    Ok(())
}

/// Returns the picture of some images as the model sees them.
fn inputs(images: &[InputImage], arguments: &SurveyArgs) -> Result<Bytes> {
    let training: Training = settings::read(arguments.training.clone())
        .map_err(|error| InferenceError::Other(error.into()))?;
    let shown = images.iter().step_by(images.len().div_ceil(SHOWN_INPUTS));
    let files = Vec::from_iter(shown.filter_map(|(file, ..)| file.read().ok()));
    let transform = Transform {
        larger: training.augment.larger(arguments.preprocessing.image_size),
        ..Transform::plain(arguments.preprocessing)
    };
    Ok(Bytes(pictures::inputs(
        &files,
        transform,
        Augmentation::new(&training, arguments.seed, 1),
    )))
}
