//! `coordinator predict`: classifies images with the best weights of a run. Worker processes decode the
//! images and run the model; this module prints their answers and draws the `--grid` image.

use std::ffi::OsString;
use std::io::{BufRead, Write};
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use coordinator::app::find::{self, Needs};
use dataset::manifest::{ManifestError, SkippedFiles, images_below, images_in, is_list};
use input::file_name::to_text;
use input::text::{printable, quoted};
use report::plots::grid::{self, BEST_SIZE, Detail, MAX_TILES, Tile};
use rundir::{check_output, write_output};
use serde_json::Value;

use crate::answers::{Answer, PredictOptions, WorkerArgs, ask};
use crate::error::CommandError;
use crate::latest::note_skipped_run;

const STANDARD_INPUT: &str = "-";

const TOP: NonZeroUsize = NonZeroUsize::new(5).unwrap();

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct PredictArgs {
    /// Run directory, `latest` for the newest run in runs/ that has weights, or a run's best.safetensors
    #[arg(value_name = "RUN")]
    pub run: PathBuf,

    /// Image files, folders (searched recursively), lists as for training or with one path per line, or - to
    /// read one path per line from standard input
    #[arg(value_name = "PATH")]
    pub paths: Vec<PathBuf>,

    /// Number of classes to print per image, most probable first
    #[arg(long, value_name = "N", default_value_t = TOP)]
    pub top: NonZeroUsize,

    /// Print the plain softmax probabilities, without temperature scaling, and do not mark
    /// out-of-distribution images as unknown
    #[arg(long)]
    pub uncalibrated: bool,

    /// Print one line of JSON per image
    #[arg(long)]
    pub json: bool,

    /// Also draw the images (at most 25) into this PNG, each with its predicted class and a class activation
    /// map
    #[arg(long, value_name = "FILE.png")]
    pub grid: Option<PathBuf>,

    /// Overwrite the --grid file if it exists
    #[arg(long, requires = "grid")]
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

Examples:
  coordinator predict latest photo.jpg
  coordinator predict runs/A folder --top 1 --json
  coordinator predict latest *.jpg --grid predicted.png
  find . -name '*.jpg' | coordinator predict latest -";

struct Images {
    paths: Vec<PathBuf>,
    /// One message for each kind of skipped file.
    notes: Vec<String>,
    /// One message for each folder that contains no images.
    empty: Vec<String>,
}

impl PredictArgs {
    /// Prints one line per image. Returns whether every image was readable and every folder contained images.
    pub fn run(self) -> Result<bool, CommandError> {
        if self.paths.is_empty() {
            let line = "name a run, then images: `coordinator predict latest photo.jpg`";
            return Err(CommandError::Usage(line.to_owned()));
        }
        let weights = self.weights()?;
        let Images {
            paths,
            notes,
            empty,
        } = self.images()?;
        empty
            .iter()
            .chain(&notes)
            .for_each(|note| eprintln!("{note}"));
        if let Some(file) = &self.grid {
            check_grid(file, paths.len(), self.force)?;
        }
        let title = match weights.parent().and_then(Path::file_name) {
            Some(run) => format!("Predictions of {}", printable(&run.to_string_lossy())),
            None => "Predictions".to_owned(),
        };
        let asked = PredictOptions {
            workers: &self.workers,
            weights,
            top: self.top.get(),
            thumbnails: self.grid.as_ref().map(|_| BEST_SIZE),
            uncalibrated: self.uncalibrated,
        };
        let mut output = std::io::stdout().lock();
        let (mut all_read, mut tiles) = (empty.is_empty(), Vec::new());
        let question = |path: &PathBuf| to_text(path.as_os_str()).into();
        let questions: Vec<Value> = paths.iter().map(question).collect();
        ask(&asked, &questions, |answer: Answer| {
            all_read &= matches!(answer, Answer::Classes { .. });
            let line = if self.json {
                answer.to_json()
            } else {
                answer.to_string()
            };
            tiles.extend(tile(answer));
            writeln!(output, "{line}")
        })?;
        if let Some(file) = &self.grid {
            let image = grid::render(&title, &tiles)
                .map_err(|error| CommandError::Input(error.to_string()))?;
            write_output(file, &image, self.force)?;
        }
        Ok(all_read)
    }

    fn weights(&self) -> Result<PathBuf, CommandError> {
        let run = find::run(&self.run, Needs::Weights)?;
        note_skipped_run(&self.run, &run);
        if run.is_file() {
            Ok(run)
        } else {
            Ok(find::best_weights(&run)?)
        }
    }

    fn images(&self) -> Result<Images, CommandError> {
        let refused = |error: ManifestError| CommandError::Input(printable(&error.to_string()));
        let (mut images, mut found, mut empty) = (Vec::new(), SkippedFiles::default(), Vec::new());
        for path in &self.paths {
            if path.as_os_str() == STANDARD_INPUT {
                for line in std::io::stdin().lock().split(b'\n') {
                    let mut line = line.map_err(|error| {
                        CommandError::Input(format!("standard input cannot be read: {error}"))
                    })?;
                    line.pop_if(|last| *last == b'\r');
                    images.extend((!line.is_empty()).then(|| OsString::from_vec(line).into()));
                }
            } else if path.is_dir() {
                let below = images_below(path, &mut found).map_err(refused)?;
                if below.is_empty() {
                    let name = printable(&quoted(&path.to_string_lossy()));
                    empty.push(format!("{name} holds no images"));
                }
                images.extend(below);
            } else if is_list(path) && path.is_file() {
                images.extend(images_in(path).map_err(refused)?);
            } else {
                // A missing file gets its own error line in the output.
                images.push(path.clone());
            }
        }
        if !images.is_empty() {
            return Ok(Images {
                paths: images,
                notes: found.lines(),
                empty,
            });
        }
        let lines = [empty, found.lines()].concat();
        Err(CommandError::Input(if lines.is_empty() {
            "no image paths were found in standard input or the list".to_owned()
        } else {
            lines.join("; ")
        }))
    }
}

/// Checks that the `--grid` image can be written, before any time is spent on inference.
fn check_grid(file: &Path, images: usize, force: bool) -> Result<(), CommandError> {
    if images > MAX_TILES {
        return Err(CommandError::Usage(format!(
            "{images} images do not fit into one --grid: name at most {MAX_TILES}"
        )));
    }
    Ok(check_output(file, force)?)
}

fn tile(answer: Answer) -> Option<Tile> {
    let Answer::Classes {
        path,
        classes,
        probabilities,
        unknown,
        thumbnail,
    } = answer
    else {
        return None;
    };
    let name = Path::new(&path).file_name().unwrap_or_default();
    Some(Tile {
        pixels: thumbnail?.0,
        size: BEST_SIZE,
        predicted: printable(classes.first()?) + if unknown == Some(true) { "?" } else { "" },
        detail: Detail::File(printable(&name.to_string_lossy())),
        probability: *probabilities.first()? as f32,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    #[test]
    fn folders_and_lists_name_images_and_what_is_left_out_is_said_once() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for file in ["a/1.heic", "a/2.JFIF", "b/3.jpg", "b/4.heic", "c/5.heic"] {
            std::fs::create_dir_all(path(file).parent().unwrap()).unwrap();
            std::fs::write(path(file), "").unwrap();
        }
        let images = |folders: &[&str]| {
            let words = ["coordinator", "predict", "run"].map(PathBuf::from);
            let folders = folders.iter().map(|folder| path(folder));
            match Cli::parse_from(words.into_iter().chain(folders)).command {
                Some(Command::Predict(arguments)) => {
                    let found = arguments.images();
                    found.map(|found| (found.paths, found.notes, found.empty))
                }
                _ => panic!("no command predict"),
            }
        };
        let (found, notes, _) = images(&["a", "b", "a/1.heic"]).unwrap();
        assert_eq!(found, ["a/2.JFIF", "b/3.jpg", "a/1.heic"].map(path));
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].ends_with(": 2 .heic"), "{notes:?}");
        let list = "id,file\n7,b/3.jpg\n7,a/2.JFIF\n8,b/3.jpg\n";
        std::fs::write(path("list.csv"), list).unwrap();
        let (found, ..) = images(&["list.csv"]).unwrap();
        assert_eq!(found, ["b/3.jpg", "a/2.JFIF", "b/3.jpg"].map(path));
        std::fs::write(path("paths.txt"), "b/3.jpg\r\n\r\na/no, such.jpg\r\n").unwrap();
        let (found, ..) = images(&["paths.txt"]).unwrap();
        assert_eq!(found, ["b/3.jpg", "a/no, such.jpg"].map(path));
        let (found, _, empty) = images(&["c", "b/3.jpg"]).unwrap();
        assert_eq!(found, [path("b/3.jpg")]);
        assert!(empty[0].ends_with("c holds no images"), "{empty:?}");
        let none = images(&["c"]).unwrap_err().to_string();
        assert!(none.contains("holds no images; "), "{none}");
        assert!(none.ends_with("1 .heic"), "{none}");
    }
}
