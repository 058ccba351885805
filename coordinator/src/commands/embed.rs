//! `coordinator embed`: writes the pooled features of images as a NumPy array, and their paths as a CSV file.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use common::inference::{Outcome, Response, Row};
use common::marks::{Tally, causes};
use coordinator_config::Device;
use coordinator_core::words::count;
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::inference::images::ImageArgs;
use coordinator_job::inference::weights::{Weights, companions_of};
use coordinator_job::inference::workers::{WorkerArgs, ask_rows, print_warnings};
use coordinator_job::output::{Output, print, print_to_stderr, printable_path};
use coordinator_job::stored::stages_left::note_stages_left;
use coordinator_job::weights::backbone;
use dataset::image_file::ImageFile;
use dataset::manifest::Companions;
use input::spreadsheet::{path_cell, text_cell};

use crate::rows::file::{OutputFile, check_extension};
use crate::rows::row_files::RowFiles;

/// The header of the list of paths, and that of a list in which some rows have a warning.
const LIST_HEADERS: [&str; 2] = ["path\n", "path,warning\n"];
/// The length of the `.npy` header in bytes, which must be a multiple of 64.
const NPY_HEADER: usize = 128;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
#[command(
    override_usage = "coordinator embed [OPTIONS] <RUN | --model NAME> <PATH>... --output <FILE.npy>"
)]
pub struct EmbedArgs {
    #[command(flatten)]
    pub images: ImageArgs,

    /// File for the float32 array, with one row per image. The paths go to FILE.csv
    #[arg(long, short, value_name = "FILE.npy")]
    pub output: PathBuf,

    /// Overwrite an existing array and list of paths
    #[arg(long)]
    pub force: bool,

    /// Use this pretrained model instead of a run, named as in training
    #[arg(long, value_name = "NAME")]
    pub model: Option<String>,

    /// Weights of --model [default: as in training]
    #[arg(long, value_name = "PATH", requires = "model")]
    pub pretrained: Option<String>,

    /// Input size of --model [default: as in training]
    #[arg(long, value_name = "PIXELS|HxW", requires = "model")]
    pub image_size: Option<String>,

    /// Bands that --model gets, as in training [default: auto]
    #[arg(long, value_name = "auto|rgb|all|BANDS", requires = "model")]
    pub bands: Option<String>,

    /// Values that become black and white for --model, as in training [default: with --bands, estimated from the images]
    #[arg(
        long,
        value_name = "auto|none|per-image|LOW:HIGH",
        requires = "model",
        allow_hyphen_values = true
    )]
    pub intensity_range: Option<String>,

    /// Number of workers that share the images [default: one per GPU, or 1]
    #[arg(long, short, value_name = "N")]
    pub workers: Option<NonZeroUsize>,

    /// Device on which the workers run the model
    #[arg(long, value_enum, default_value_t = Device::Auto)]
    pub device: Device,

    /// Path of the worker program [default: `worker` next to this program]
    #[arg(long, value_name = "FILE")]
    pub worker_binary: Option<PathBuf>,
}

const AFTER_HELP: &str = "\
RUN is a run directory, `latest`, or a run's best.safetensors. The features are the input of the model's \
last linear layer. An image that cannot be read is left out of both files, and the exit code is 3. If images are \
unlike those of the run's training, the list of paths has a second column with their warnings.

Examples:
  coordinator embed latest photos --output features.npy
  coordinator embed --model convnext_tiny photos.zip --output features.npy";

impl EmbedArgs {
    /// Writes both files. Returns whether every folder contained images, and every image was readable or need not be.
    pub fn run(mut self, output: &Output) -> Result<bool, Failure> {
        if self.images.paths.len() <= usize::from(self.model.is_none()) {
            let line = "name a run or a --model, then images: `coordinator embed latest photos --output features.npy`";
            return Err(Failure::usage(line.to_owned()));
        }
        check_extension(&self.output, "npy")?;
        let run = self.model.is_none().then(|| self.images.paths.remove(0));
        let run = run.as_deref().map(Weights::find).transpose()?;
        if let Some(weights) = &run {
            note_stages_left(&weights.run);
        }
        let list = self.list();
        let companions = match &run {
            Some(weights) => companions_of(&weights.path),
            None if self.sets_reading() => Companions::Kept,
            None => Companions::OfPictures,
        };
        let images = self
            .images
            .list(&[self.output.clone(), list.clone()], companions)?;
        let has_list = list.exists();
        if has_list && is_list_of(&list, &self.output) != Some(true) {
            let line = format!(
                "the list of paths would overwrite {}, which does not belong to an earlier array: choose another --output",
                list.display()
            );
            return Err(Failure::new(ExitCode::Output, line));
        }
        let header = |rows, bytes| npy_header(rows, bytes / rows / size_of::<f32>());
        let has_warnings = Arc::new(AtomicBool::new(false));
        let list_header = {
            let has_warnings = Arc::clone(&has_warnings);
            move |_, _| LIST_HEADERS[usize::from(has_warnings.load(Ordering::Relaxed))].into()
        };
        let files = [
            OutputFile::create(&self.output, self.force, Box::new(header))?,
            OutputFile::create(&list, has_list, Box::new(list_header))?,
        ];
        let mut arguments = vec!["embed".into()];
        let (weights, _architecture) = match run {
            Some(weights) => (weights.path, None),
            None => {
                let flags = backbone::Flags {
                    model: self.model.as_deref(),
                    pretrained: self.pretrained.as_deref(),
                    image_size: self.image_size.as_deref(),
                    bands: self.bands.as_deref(),
                    intensity_range: self.intensity_range.as_deref(),
                };
                let (config, weights) = flags.resolve("embed", &images.files, output)?;
                (weights, backbone::add_arguments(&config, &mut arguments)?)
            }
        };
        arguments.extend(["--weights".into(), weights.into()]);
        let rows = self.write(&arguments, &images.files, files, &has_warnings, output)?;
        Ok((rows == images.files.len() || self.images.allow_unreadable) && images.empty.is_empty())
    }

    fn list(&self) -> PathBuf {
        self.output.with_extension("csv")
    }

    fn sets_reading(&self) -> bool {
        self.bands.is_some() || self.intensity_range.is_some()
    }

    /// Runs the workers and writes their answers. Returns the number of rows.
    fn write(
        &self,
        arguments: &[OsString],
        images: &[ImageFile],
        files: [OutputFile; 2],
        has_warnings: &AtomicBool,
        output: &Output,
    ) -> Result<usize, Failure> {
        let gpus = || match self.device {
            Device::Cpu => None,
            Device::Auto | Device::Cuda => NonZeroUsize::new(processes::gpus::detect().len()),
        };
        let workers = WorkerArgs {
            workers: self.workers.or_else(gpus).unwrap_or(NonZeroUsize::MIN),
            device: self.device,
            worker_binary: self.worker_binary.clone(),
        };
        let mut rows = 0;
        let mut features = 0;
        let mut marks = Tally::default();
        RowFiles::write(files, output, |files| {
            let mut counter = output.counter("images", images.len())?;
            ask_rows(&workers, arguments, images, |answer: Response<Row>| {
                counter.advance();
                let row = match answer.outcome {
                    Outcome::Done(row) => row,
                    Outcome::Failed { error } => {
                        print_to_stderr(&format!("skipped {}: {error}", answer.path));
                        return Ok(());
                    }
                };
                rows += 1;
                features = row.values().count();
                marks.add(&answer.path, &answer.warnings);
                let mut line = path_cell(&answer.path);
                if !answer.warnings.is_empty() {
                    has_warnings.store(true, Ordering::Relaxed);
                    line += &format!(",{}", text_cell(&causes(&answer.warnings)));
                }
                files.append([&row.bytes.0, (line + "\n").as_bytes()])
            })?;
            match rows {
                0 => Err(error::data("no image can be read")),
                _ => Ok(()),
            }
        })?;
        print_warnings(&marks.warnings());
        let [array, list] = [&self.output, &self.list()].map(printable_path);
        let shape = format!("{}, {features} features", count(rows, "image"));
        print(&format!("written: {array} ({shape}) and {list}\n"))?;
        Ok(rows)
    }
}

/// Returns the header of a float32 matrix in version 1.0 of NumPy's format.
fn npy_header(rows: usize, columns: usize) -> Vec<u8> {
    let mut header = b"\x93NUMPY\x01\x00".to_vec();
    let remaining = NPY_HEADER - header.len() - size_of::<u16>();
    header.extend((remaining as u16).to_le_bytes());
    let fields =
        format!("{{'descr': '<f4', 'fortran_order': False, 'shape': ({rows}, {columns}), }}");
    header.extend(fields.bytes());
    header.resize(NPY_HEADER - 1, b' ');
    header.push(b'\n');
    header
}

/// Returns whether `list` holds nothing but a line for each row of `array`, or `None` if either has another format.
fn is_list_of(list: &Path, array: &Path) -> Option<bool> {
    (list.is_file() && array.is_file()).then_some(())?;
    let mut header = [0; NPY_HEADER];
    File::open(array).ok()?.read_exact(&mut header).ok()?;
    let text = std::fs::read_to_string(list).ok()?;
    let body = LIST_HEADERS
        .iter()
        .find_map(|header| text.strip_prefix(header))?;
    let unquoted = body.split('"').step_by(2);
    let rows = unquoted.flat_map(|part| part.matches('\n')).count();
    Some(String::from_utf8_lossy(&header).contains(&format!("'shape': ({rows}, ")))
}
