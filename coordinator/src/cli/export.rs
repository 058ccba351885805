//! `coordinator export`: writes the best weights of a run as ONNX, safetensors or a standalone HTML page.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use clap::ValueEnum;

use crate::admin::page::STYLE;
use crate::cli::error::CommandError;
use crate::cli::find::{self, Needs};
use crate::cli::output::print;
use crate::cli::report::facts::name;
use export::{Dtype, Interface, Trained};
use rundir::{BEST_WEIGHTS, StoreError, check_output, write_output};

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct ExportArgs {
    /// Run directory, or `latest` for the newest one below runs/
    #[arg(value_name = "RUN")]
    pub run: PathBuf,

    /// Format of the file [default: by the name of --output, else onnx]
    #[arg(long, value_enum)]
    pub format: Option<Format>,

    /// File to write [default: model.onnx, model.safetensors or model.html in the run directory; with
    /// --raw and --half, model-raw-half.onnx]
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,

    /// Round the weights to 16 bits, which halves the file; an ONNX model computes with 16 bits then,
    /// and still takes and gives 32
    #[arg(long)]
    pub half: bool,

    /// Leave the preprocessing out of the ONNX model: normalised tensors in, logits out
    #[arg(long)]
    pub raw: bool,

    /// Overwrite the file if it exists
    #[arg(long)]
    pub force: bool,
}

const AFTER_HELP: &str = "\
An ONNX model (operator set 18) has the preprocessing of the run inside:
  images         uint8 [N, H, W, 3]: RGB images of any one size
  probabilities  float32 [N, classes]
  class          string [N]: the name of the most probable class
Images are taken as they are: for a run with --exif-orientation apply, turn them first, for \
example with PIL.ImageOps.exif_transpose.
With --raw, for programs that read no texts, such as OpenCV and TensorRT:
  input          float32 [N, 3, S, S]: resized, divided by 255, minus mean, divided by std
  logits         float32 [N, classes]
The metadata of either format has classes, image_size, mean, std, resize, interpolation, epoch \
and validation_loss. Probabilities are calibrated: logits divided by the temperature there; those of \
--raw are not. The model-card.md of the run has code for PyTorch, Python, browsers and \
Rust.

A page (--format html) is one file to open from disk, to send, or to put on any web server: drop a \
photo on it, or take one with a phone, and see the classes, how probable they are, what in the photo \
decided, and whether it is unlike all that the run has seen. Photos are turned as their EXIF data says, and \
stay on the device. What is transparent counts as black.

There is no TorchScript: PyTorch has deprecated it since 2.5. PyTorch takes the safetensors file, \
and C++ the ONNX model.

Example:
  coordinator export latest --output model.onnx
  python3 -c 'import numpy, onnxruntime, PIL.Image as P
  model = onnxruntime.InferenceSession(\"model.onnx\")
  image = numpy.asarray(P.open(\"image.jpg\").convert(\"RGB\"))
  print(model.run([\"class\"], {\"images\": image[None]}))'";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For ONNX Runtime and browsers; with --raw also for OpenCV and TensorRT
    Onnx,
    /// The weights under timm's names, with the metadata
    Safetensors,
    /// A page that classifies photos in any browser, without a server or a network
    Html,
}

impl ExportArgs {
    pub fn run(self) -> Result<(), CommandError> {
        let format = self.format();
        let refused = match (self.raw, self.half, format) {
            (true, _, Format::Safetensors) => {
                Some("--raw is for --format onnx: safetensors has no preprocessing inside")
            }
            (true, _, Format::Html) => Some("--raw is for --format onnx"),
            (_, true, Format::Html) => {
                Some("--half is for the other formats: the weights of a page have 8 bits")
            }
            _ => None,
        };
        if let Some(message) = refused {
            return Err(CommandError::Usage(message.to_owned()));
        }
        let run = find::existing(&self.run, Needs::Weights)?;
        let output = self.output(&run);
        check_output(&output, self.force)?;
        let trained = best_weights(&run)?;
        let dtype = if self.half { Dtype::F16 } else { Dtype::F32 };
        let interface = if self.raw {
            Interface::Tensors
        } else {
            Interface::Images
        };
        let file = match format {
            Format::Onnx => trained.to_onnx(interface, dtype),
            Format::Safetensors => trained.to_safetensors(dtype),
            Format::Html => trained.to_html(&name(&run), STYLE).map(String::into_bytes),
        };
        let file = file.map_err(|source| CommandError::Weights {
            path: run.join(BEST_WEIGHTS),
            source,
        })?;
        write_output(&output, &file, self.force)?;
        let summary = trained.summary(file.len());
        print(&format!("{}: {summary}\n", output.display()))
    }

    fn format(&self) -> Format {
        let ending = self.output.as_ref().and_then(|output| output.extension());
        self.format.unwrap_or(match ending.and_then(OsStr::to_str) {
            Some("html") => Format::Html,
            Some("safetensors") => Format::Safetensors,
            _ => Format::Onnx,
        })
    }

    fn output(&self, run: &Path) -> PathBuf {
        let given = self.output.clone();
        given.unwrap_or_else(|| {
            let raw = if self.raw { "-raw" } else { "" };
            let half = if self.half { "-half" } else { "" };
            let ending = match self.format() {
                Format::Onnx => "onnx",
                Format::Safetensors => "safetensors",
                Format::Html => "html",
            };
            run.join(format!("model{raw}{half}.{ending}"))
        })
    }
}

fn best_weights(run: &Path) -> Result<Trained, CommandError> {
    let path = find::best_weights(run)?;
    let file = std::fs::read(&path).map_err(|source| StoreError::Read {
        path: path.clone(),
        source,
    })?;
    Trained::read(&file).map_err(|source| CommandError::Weights { path, source })
}
