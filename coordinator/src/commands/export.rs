//! `coordinator export`: writes the best weights of a run as ONNX, safetensors or a standalone HTML page, or its
//! labels as a list.

mod hub;
mod labels;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::export::int8::{self, Int8Mode};
use coordinator_job::export::{best_model, read, to_onnx, unusable};
use coordinator_job::output::{Output, output_folder, print, printable_path};
use coordinator_job::request::lineage;
use coordinator_job::stored::find;
use coordinator_job::stored::latest::run_to_apply;
use coordinator_job::stored::run_change::record_measurements;
use coordinator_server::observe::About;
use export::{Dtype, Ensemble, Interface, Trained};
use report::facts::name;
use report::html::STYLE;
use rundir::exports::HUB_FOLDER;
use rundir::{ENSEMBLE, Lineage, check_output, write_output};

#[derive(Debug, Clone, clap::Args)]
// A fixed width keeps a narrow terminal from wrapping the lines of the Python example.
#[command(after_help = after_help(), term_width = 100)]
pub struct ExportArgs {
    /// Run directory, or `latest` for the newest with weights
    #[arg(value_name = "RUN")]
    pub run: PathBuf,

    /// Output format [default: from the extension of --output, otherwise onnx]
    #[arg(long, value_enum)]
    pub format: Option<Format>,

    /// Output file [default: model.onnx, model.safetensors, model.html, hf/ or labels.csv in the run directory; --raw,
    /// --half and --int8 add suffixes, as in model-raw-half.onnx]
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,

    /// Store the weights in fp16, which halves the file size. An ONNX model then computes in fp16, but its
    /// inputs and outputs keep their types. OpenCV 5 needs fp32 for models with LayerNorm, such as ConvNeXt and
    /// ViT. Not for html
    #[arg(long)]
    pub half: bool,

    /// Quantise the ONNX model to 25 to 40 % of its size, and measure it on the validation set. Fails if it loses more
    /// than 1 point of accuracy or mAP, or adds 2 % to a regression error, unless that is within noise.
    /// Needs the run's images, and Python with onnx and onnxruntime
    #[arg(long, conflicts_with = "half")]
    pub int8: bool,

    /// What to quantise. The file is then written even if the command fails for its loss
    /// [default: the first mode that is accurate and close to the float model, or else the closest accurate one]
    #[arg(long, value_enum, value_name = "MODE", requires = "int8")]
    pub int8_mode: Option<Int8Mode>,

    /// Export the ONNX model without preprocessing: it takes normalised tensors and returns logits
    #[arg(long)]
    pub raw: bool,

    /// Overwrite an existing output file
    #[arg(long)]
    pub force: bool,
}

const AFTER_HELP: &str = "\
The ONNX model (opset 18) includes the run's resizing and normalisation:
  images         uint8 [N, H, W, 3]: a batch of RGB images of any size
  probabilities  float32 [N, classes]
  class          string [N]: the name of the most probable class
A multi-label model returns probabilities and labels (bool [N, labels], by the run's thresholds). \
A regression model returns values (float32 [N, targets]) and intervals (float32 [N, targets, 2]).
The caller decodes the images according to exif_orientation, transparency and bit_depth in the \
metadata, as the example below does. A model with bands in its metadata takes those bands in their order, \
which is that of any band_names, and one with an intensity_range takes float32 values in the units of that range, as load_values in the run's \
model-card.md returns them.
With --raw, for runtimes without string tensors, such as OpenCV and TensorRT, and for OpenVINO, \
which resizes without antialiasing and so predicts other classes:
  input          float32 [N, C, H, W]: resized, divided by 255, minus mean, divided by std
  logits         float32 [N, classes]; a regression model returns values instead
The metadata of ONNX and safetensors files includes classes, image_size, mean, std, resize, \
interpolation, epoch and validation_loss. Class probabilities are calibrated by temperature scaling; \
the logits of --raw are not, so divide them by the temperature in the metadata. The run's \
model-card.md has example code for PyTorch, Python, browsers and Rust.

The HTML export (--format html) is a single file that you can open from disk, send, or host on any \
web server. Drop a photo on the page, or take one with a phone, to see the class probabilities, a \
class activation map, and whether the photo is out-of-distribution. Photos stay on the device. The \
page follows the run's preprocessing, and says so where the browser cannot.

The list (--format csv) has the columns path, label and split, and group if the images have groups. For several labels \
or numbers, each has a column in place of label, which is empty where the value is not known.

When a run finds better weights, the models with default names in its directory move to \
previous-exports/.

There is no TorchScript export, because PyTorch deprecated it in 2.5. Use the safetensors file in \
PyTorch, and the ONNX model in C++.";

fn after_help() -> String {
    // The program is not indented, so that it can be pasted into a shell.
    format!(
        "{AFTER_HELP}\n\nExample:\n  coordinator export latest --output model.onnx\n  python3 -c '{}print(names[0])'",
        About::ONNX_EXAMPLE
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// An ONNX model for ONNX Runtime and browsers; with --raw, also for OpenCV, OpenVINO and TensorRT
    Onnx,
    /// A state dict with timm's parameter names, the model's metadata, and checksums of its images
    Safetensors,
    /// A folder for the Hugging Face Hub, which timm and transformers load: the weights, config.json, the model card and inference.py
    Hf,
    /// A standalone HTML page that classifies photos in the browser, offline
    Html,
    /// A list of the run's images, corrected labels and sets, for --data and other tools
    Csv,
}

/// The formats that hold a model.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ModelFormat {
    Onnx,
    Safetensors,
    Html,
}

impl ExportArgs {
    pub fn run(self, console: &Output) -> Result<(), Failure> {
        let format = self.format();
        let refused = match (self.raw, self.half, format) {
            (true, _, Format::Safetensors) => {
                Some("--raw is for --format onnx: a safetensors file contains no preprocessing")
            }
            (true, _, Format::Html | Format::Hf) => Some("--raw is for --format onnx"),
            (_, true, Format::Html) => {
                Some("--half is for onnx and safetensors: the HTML export has 8-bit weights")
            }
            (true, _, Format::Csv) | (_, true, Format::Csv) => {
                Some("--raw and --half are for a model, and csv is a list of labels")
            }
            _ if self.int8 && format != Format::Onnx => Some("--int8 is for --format onnx"),
            _ => None,
        };
        if let Some(message) = refused {
            return Err(Failure::usage(message.to_owned()));
        }
        let run = run_to_apply(&self.run)?;
        let output = self.output(output_folder(&self.run, &run));
        if format != Format::Hf {
            check_output(&output, self.force)?;
        }
        match format {
            Format::Hf => hub::export(&run, &output, self.dtype(), self.force),
            Format::Onnx => self.export_model(&run, ModelFormat::Onnx, &output, console),
            Format::Safetensors => {
                self.export_model(&run, ModelFormat::Safetensors, &output, console)
            }
            Format::Html => self.export_model(&run, ModelFormat::Html, &output, console),
            Format::Csv => labels::export(&run, &output, self.force),
        }
    }

    fn export_model(
        &self,
        run: &Path,
        format: ModelFormat,
        output: &Path,
        console: &Output,
    ) -> Result<(), Failure> {
        let dtype = self.dtype();
        let model = find::model(run)?;
        if model.ends_with(ENSEMBLE) {
            if format == ModelFormat::Onnx && !self.raw && !self.int8 {
                return self.export_ensemble(&model, dtype, output);
            }
            eprintln!(
                "this file has only the winner: for the run's ensemble, export as ONNX without --raw and --int8"
            );
        }
        let (path, mut trained) = best_model(run)?;
        if trained.is_exported() && format == ModelFormat::Onnx && self.half {
            let message = "an exported model has no ONNX file in fp16: leave out --half";
            return Err(Failure::usage(message.to_owned()));
        }
        if self.raw || format == ModelFormat::Safetensors {
            note_threshold(&trained);
        }
        let interface = if self.raw {
            Interface::Tensors
        } else {
            Interface::Images
        };
        let file = match format {
            ModelFormat::Onnx if self.int8 => {
                return self.export_int8(run, trained, interface, output, console);
            }
            ModelFormat::Onnx => to_onnx(&trained, &path, interface, dtype)?,
            ModelFormat::Safetensors => {
                let images = lineage::of_weights(&path);
                if images.untraced_classes.is_empty() {
                    trained.set_metadata(Lineage::METADATA_KEY, images.fingerprints());
                }
                trained.to_safetensors(dtype).map_err(unusable(&path))?
            }
            ModelFormat::Html => trained
                .to_html(&name(run), STYLE)
                .map_err(unusable(&path))?
                .into_bytes(),
        };
        write_output(output, &file, self.force)?;
        let extension = output.extension().unwrap_or_default();
        if extension == "pt" || extension == "pth" {
            eprintln!(
                "warning: torch.load cannot read this file; for PyTorch, export a .safetensors file"
            );
        }
        let summary = trained.summary(file.len());
        print(&format!("{}: {summary}\n", printable_path(output)))
    }

    fn export_int8(
        &self,
        run: &Path,
        trained: Trained,
        interface: Interface,
        output: &Path,
        console: &Output,
    ) -> Result<(), Failure> {
        let mut counter = console.counter("steps", 0)?;
        let (file, verdict) = int8::quantize(
            run,
            trained,
            interface,
            self.int8_mode,
            u64::MAX,
            &mut counter,
        )?;
        drop(counter);
        print(&verdict.describe())?;
        let is_written = verdict.loss().is_none() || self.int8_mode.is_some();
        let mut models = verdict.measurements();
        if is_written {
            write_output(output, &file, self.force)?;
            let mut written = verdict.measurement();
            written.file = output.file_name().map(printable_path);
            models.push(written);
        }
        // An export only reads a run in a bucket.
        if !bucket::is_url(bucket::cache::origin(run)) {
            record_measurements(run, &models);
        }
        let output = printable_path(output);
        let Some(loss) = verdict.loss() else {
            return print(&format!(
                "{output}: {:.1} MB, the model `{}` of this table\n",
                file.len() as f64 / 1e6,
                verdict.name()
            ));
        };
        let line = match is_written {
            true => format!("{loss}; {output} is written only because of --int8-mode"),
            false => {
                format!("{loss}, so no file is written: --int8-mode writes one despite this error")
            }
        };
        Err(Failure::new(ExitCode::Weights, line))
    }

    fn export_ensemble(&self, path: &Path, dtype: Dtype, output: &Path) -> Result<(), Failure> {
        let ensemble = Ensemble::read(&read(path.to_owned())?).map_err(unusable(path))?;
        let refuse = |what: &str| {
            Err(Failure::usage(format!(
                "{what}; export one of the run's candidates instead"
            )))
        };
        if ensemble.members().any(Trained::is_exported) {
            return refuse("an ensemble with your own models has no ONNX file");
        }
        let file = ensemble.to_onnx(dtype).map_err(unusable(path))?;
        if file.len() > i32::MAX as usize {
            return refuse("the ensemble exceeds the 2 GB of an ONNX file");
        }
        write_output(output, &file, self.force)?;
        let (megabytes, models) = (file.len() as f64 / 1e6, ensemble.members().len());
        print(&format!(
            "{}: {megabytes:.1} MB, an ensemble of {models} models\n",
            printable_path(output)
        ))
    }

    fn dtype(&self) -> Dtype {
        if self.half { Dtype::F16 } else { Dtype::F32 }
    }

    fn format(&self) -> Format {
        let ending = self.output.as_ref().and_then(|output| output.extension());
        self.format.unwrap_or(match ending.and_then(OsStr::to_str) {
            Some("csv") => Format::Csv,
            Some("html") => Format::Html,
            Some("safetensors") => Format::Safetensors,
            _ => Format::Onnx,
        })
    }

    fn output(&self, run: &Path) -> PathBuf {
        let raw = if self.raw { "-raw" } else { "" };
        let half = if self.half { "-half" } else { "" };
        let int8 = if self.int8 { "-int8" } else { "" };
        let stem = if self.format() == Format::Csv {
            "labels"
        } else {
            "model"
        };
        let name = match self.format() {
            Format::Hf => HUB_FOLDER.to_owned(),
            format => format!("{stem}{raw}{half}{int8}.{}", settings::word(&format)),
        };
        self.output.clone().unwrap_or_else(|| run.join(name))
    }
}

/// Says that a file which ends with the logits leaves the thresholds of `--min-recall` to its user.
fn note_threshold(trained: &Trained) {
    let thresholds = trained.class_thresholds();
    for (class, threshold) in &thresholds {
        eprintln!(
            "this export does not apply --min-recall: predict the class with index {class} if its calibrated probability is at least {threshold}"
        );
    }
    if thresholds.len() > 1 {
        eprintln!(
            "of several such classes, take the one that exceeds its threshold by the largest factor"
        );
    }
}
