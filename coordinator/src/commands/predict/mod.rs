//! `coordinator predict`: applies the best weights of a run to images. Worker processes decode the images and run
//! the model; this module prints their answers or writes them as a table, and draws the `--grid` image.

mod lines;

use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use common::inference::{Outcome, Prediction, Response};
use common::marks::Tally;
use coordinator_core::words::count;
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::inference::images::ImageArgs;
use coordinator_job::inference::weights::{Weights, companions_of};
use coordinator_job::inference::workers::{WorkerArgs, print_warnings, run_workers};
use coordinator_job::output::{Output, print, printable_path};
use coordinator_job::stored::stages_left::note_stages_left;
use input::text::printable;
use report::plots::grid::{self, BEST_SIZE, Detail, MAX_TILES, Tile};
use report::scores::format_number;
use rundir::{check_output, write_output};

use crate::rows::file::{OutputFile, check_extension};
use crate::rows::row_files::RowFiles;
use crate::rows::table::Table;

const TOP: usize = 5;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP, group = clap::ArgGroup::new("files").multiple(true))]
pub struct PredictArgs {
    /// Run directory, `latest` for the newest with weights, or a run's best.safetensors
    #[arg(value_name = "RUN")]
    pub run: PathBuf,

    #[command(flatten)]
    pub images: ImageArgs,

    /// Number of classes to print per image, most probable first [default: 5]
    #[arg(long, value_name = "N")]
    pub top: Option<NonZeroUsize>,

    /// Print the plain softmax probabilities, without temperature scaling, and do not mark
    /// out-of-distribution images as unknown
    #[arg(long)]
    pub uncalibrated: bool,

    /// Print one line of JSON per image
    #[arg(long)]
    pub json: bool,

    /// Write one row per image to this file instead of printing
    #[arg(
        long,
        short,
        value_name = "FILE.csv",
        group = "files",
        conflicts_with = "json"
    )]
    pub output: Option<PathBuf>,

    /// Also draw up to 25 images with their predictions and class activation maps
    #[arg(long, value_name = "FILE.png", group = "files")]
    pub grid: Option<PathBuf>,

    /// Overwrite an existing --output or --grid file
    #[arg(long, requires = "files")]
    pub force: bool,

    #[command(flatten)]
    pub workers: WorkerArgs,
}

const AFTER_HELP: &str = "\
Images are preprocessed as in the run. The output has one line per image, in input order:
  PATH: CLASS 93.1 %, CLASS 4.0 %, …
With --json: {\"path\": …, \"classes\": [\"CLASS\", …], \"probabilities\": [0.931, …], \"unknown\": false}, or
{\"path\": …, \"error\": …}. An image that cannot be read gets an error line, and the exit code is 3.

An image is marked as unknown (out-of-distribution) if its features are less similar to the nearest \
class centroid than those of 95 % of the validation images.

An image whose type, units, bands or values are unlike those of the training images gets a warning in its \
row (JSON: warnings), and standard error has a count of each kind.

A multi-label run gives the labels that reach their thresholds (JSON: labels, probabilities). A regression \
run gives each number with its 90 % prediction interval (JSON: values, intervals).

Examples:
  coordinator predict latest photo.jpg
  coordinator predict runs/A folder --top 1 --json
  coordinator predict latest test.zip --output predictions.csv
  coordinator predict latest *.jpg --grid predicted.png
  find . -name '*.jpg' | coordinator predict latest -";

impl PredictArgs {
    /// Predicts all images. Returns whether every folder contained images, and every image was readable or need not be.
    pub fn run(self, output: &Output) -> Result<bool, Failure> {
        if self.images.paths.is_empty() {
            let line = "name a run, then images: `coordinator predict latest photo.jpg`";
            return Err(Failure::usage(line.to_owned()));
        }
        let weights = Weights::find(&self.run)?;
        self.check_flags(&weights)?;
        note_stages_left(&weights.run);
        let outputs = Vec::from_iter(self.output.iter().chain(&self.grid).cloned());
        let images = self.images.list(&outputs, companions_of(&weights.path))?;
        let all = images.files.len();
        if let Some(file) = &self.grid {
            check_grid(file, all, self.force)?;
        }
        let top = self.top.map_or(TOP, NonZeroUsize::get);
        let mut flags = vec![format!("--top={top}")];
        flags.extend(self.uncalibrated.then(|| "--uncalibrated".to_owned()));
        if self.grid.is_some() {
            flags.push(format!("--thumbnails={BEST_SIZE}"));
        }
        let (workers, arguments) = (&self.workers, weights.arguments(&flags));
        let (mut unreadable, mut tiles) = (0, Vec::new());
        let mut marks = Tally::default();
        let mut predict = |say: &mut dyn FnMut(Response<Prediction>) -> std::io::Result<()>| {
            run_workers(
                workers,
                &arguments,
                &images.files,
                |answer: Response<Prediction>| {
                    unreadable += usize::from(matches!(answer.outcome, Outcome::Failed { .. }));
                    marks.add(&answer.path, &answer.warnings);
                    tiles.extend(tile(&answer, &weights.names));
                    say(answer)
                },
            )
        };
        if let Some(path) = &self.output {
            let table = Table::new(weights.objective, &weights.names, top);
            let header = table.header().into_bytes();
            let file = OutputFile::create(path, self.force, Box::new(move |_, _| header.clone()))?;
            RowFiles::write([file], output, |files| {
                let mut counter = output.counter("images", all)?;
                predict(&mut |answer| {
                    counter.advance();
                    files.append([table.row(&answer).as_bytes()])
                })
            })?;
            let (path, rows) = (printable_path(path), count(all, "row"));
            print(&format!("written: {path} ({rows})\n"))?;
            if unreadable > 0 {
                let images = count(unreadable, "image");
                eprintln!("{images} cannot be read: see the column `error`");
            }
        } else {
            predict(&mut |answer| match self.json {
                true => writeln!(std::io::stdout(), "{}", lines::as_json(answer)),
                false => writeln!(std::io::stdout(), "{}", lines::as_text(&answer)),
            })?;
        }
        print_warnings(&marks.warnings());
        if let Some(file) = &self.grid {
            let title = match weights.path.parent().and_then(Path::file_name) {
                Some(run) => format!("Predictions of {}", printable_path(run)),
                None => "Predictions".to_owned(),
            };
            let image = grid::render(weights.objective, &title, &tiles).map_err(error::data)?;
            write_output(file, &image, self.force)?;
        }
        Ok((unreadable == 0 || self.images.allow_unreadable) && images.empty.is_empty())
    }

    fn check_flags(&self, Weights { objective, .. }: &Weights) -> Result<(), Failure> {
        for (flag, is_given) in [
            ("--top", self.top.is_some()),
            ("--uncalibrated", self.uncalibrated),
        ] {
            if is_given && !objective.supports(flag.trim_start_matches('-')) {
                return Err(Failure::usage(format!(
                    "{flag} applies only to single-label runs, and this is a {objective} run: leave it out"
                )));
            }
        }
        let output = self.output.as_ref();
        output.map_or(Ok(()), |path| check_extension(path, "csv"))
    }
}

/// Checks that the `--grid` image can be written, before any time is spent on inference.
fn check_grid(file: &Path, images: usize, force: bool) -> Result<(), Failure> {
    if images > MAX_TILES {
        return Err(Failure::usage(format!(
            "{images} images do not fit into one --grid: name at most {MAX_TILES}"
        )));
    }
    Ok(check_output(file, force)?)
}

/// Returns the tile of an answer with a thumbnail. The caption starts with the output that the heat map shows.
fn tile(answer: &Response<Prediction>, names: &[String]) -> Option<Tile> {
    let pixels = answer.thumbnail.clone()?.0;
    let Outcome::Done(prediction) = &answer.outcome else {
        return None;
    };
    let (caption, probability) = match prediction {
        Prediction::Classes {
            classes,
            probabilities,
            unknown,
        } => {
            let mark = if *unknown == Some(true) { "?" } else { "" };
            (classes.first()?.clone() + mark, *probabilities.first()?)
        }
        Prediction::Labels {
            labels,
            probabilities,
        } => match labels.first() {
            Some(first) => (labels.join(", "), *probabilities.get(first)?),
            None => {
                let (nearest, probability) = probabilities
                    .iter()
                    .max_by(|one, other| one.1.total_cmp(other.1))?;
                (format!("no label ({nearest}?)"), *probability)
            }
        },
        Prediction::Numbers { values, .. } => {
            let name = names.first()?;
            let value = format_number(*values.get(name)?);
            (format!("{name} {value}"), f64::NAN)
        }
    };
    let name = Path::new(&answer.path).file_name().unwrap_or_default();
    Some(Tile {
        pixels,
        size: BEST_SIZE,
        predicted: printable(&caption),
        detail: Detail::File(printable_path(name)),
        probability: probability as f32,
    })
}
