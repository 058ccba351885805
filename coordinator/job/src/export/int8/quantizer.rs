//! Exchanges files with the Python module `finetune_rs.int8`, which documents them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use common::inference::{Bytes, Outcome, Row};
use coordinator_config::Device;
use dataset::image_file::ImageFile;
use tempfile::TempDir;

use super::verdict::Measured;
use super::{CALIBRATION_IMAGES, Int8Mode};
use crate::error;
use crate::exit::Failure;
use crate::export::exporter;
use crate::inference::samples::Samples;
use crate::inference::weights::Weights;
use crate::inference::workers::{WorkerArgs, ask_rows};
use crate::output::print;

pub(super) struct Quantizer {
    /// What the error about a missing package says needs it.
    purpose: String,
    folder: TempDir,
    /// Removes the folder, with its copies of the user's images, if this process is killed. It waits for its input to close.
    _cleaner: Option<Child>,
}

fn failed(error: io::Error) -> Failure {
    error::worker(format!(
        "cannot use a temporary file: {error}; TMPDIR selects its folder"
    ))
}

impl Quantizer {
    /// Fails if a Python package is missing.
    pub(super) fn new(purpose: &str) -> Result<Self, Failure> {
        let folder = tempfile::tempdir().map_err(failed)?;
        let cleaner = Command::new("sh")
            .args(["-c", "read line; rm -rf -- \"$0\""])
            .arg(folder.path())
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn();
        let quantizer = Self {
            purpose: purpose.to_owned(),
            folder,
            _cleaner: cleaner.ok(),
        };
        quantizer.call(&["check"])?;
        Ok(quantizer)
    }

    fn path(&self, name: &str, extension: &str) -> PathBuf {
        self.folder.path().join(name).with_extension(extension)
    }

    fn call(&self, command: &[&str]) -> Result<(), Failure> {
        let mut arguments = vec![self.folder.path().as_os_str()];
        arguments.extend(command.iter().map(std::ffi::OsStr::new));
        exporter::run("int8", &self.purpose, "onnx onnxruntime", &arguments)
    }

    /// Has a worker write the tensors that the model with these `weights` gets for the images.
    pub(super) fn store_inputs(
        &self,
        weights: &Weights,
        training: &Samples,
        validation: &Samples,
    ) -> Result<(), Failure> {
        let (calibration, further) = training
            .files
            .split_at(CALIBRATION_IMAGES.min(training.files.len()));
        self.store("calibration", weights, calibration, true)?;
        self.store("validation", weights, &validation.files, true)?;
        // The further images only add to the agreement, so an unreadable one is left out.
        self.store("further", weights, further, false)
    }

    fn store(
        &self,
        name: &str,
        weights: &Weights,
        files: &[(ImageFile, u32)],
        is_needed: bool,
    ) -> Result<(), Failure> {
        if files.is_empty() {
            return Ok(());
        }
        let workers = WorkerArgs {
            workers: NonZeroUsize::MIN,
            device: Device::Cpu,
            worker_binary: None,
        };
        let mut file = File::create(self.path(name, "f32")).map_err(failed)?;
        let images: Vec<_> = files.iter().map(|(image, _)| image).collect();
        let mut failure = None;
        let arguments = weights.arguments(&["--inputs"]);
        ask_rows(&workers, &arguments, &images, |response| {
            failure = failure.take().or_else(|| match response.outcome {
                Outcome::Done(row) => file.write_all(&row.bytes.0).map_err(failed).err(),
                Outcome::Failed { error } => {
                    is_needed.then(|| error::data(format!("{}: {error}", response.path)))
                }
            });
            Ok(())
        })?;
        failure.map_or(Ok(()), Err)
    }

    /// Returns the outputs for `files` of the last [inserted](Self::insert) model, which has no preprocessing.
    pub(super) fn apply_inserted(
        &self,
        weights: &Weights,
        files: &[(ImageFile, u32)],
    ) -> Result<Vec<f32>, Failure> {
        self.store("test", weights, files, true)?;
        self.call(&["test"])?;
        let bytes = Bytes(fs::read(self.path("export", "f32")).map_err(failed)?);
        Ok(Row { bytes }.values().collect())
    }

    /// Measures the `model` without preprocessing, from which the modes then start. It has `width` outputs.
    pub(super) fn measure_float(&self, model: &[u8], width: usize) -> Result<Measured, Failure> {
        fs::write(self.path("float", "onnx"), model).map_err(failed)?;
        self.measure_named("float", width)
    }

    pub(super) fn measure(&self, mode: Int8Mode, width: usize) -> Result<Measured, Failure> {
        self.measure_named(&settings::word(&mode), width)
    }

    fn measure_named(&self, name: &str, width: usize) -> Result<Measured, Failure> {
        print(&format!("measuring: {name}\n"))?;
        self.call(&["measure", name])?;
        let bytes = Bytes(fs::read(self.path(name, "f32")).map_err(failed)?);
        let seconds = fs::read_to_string(self.path(name, "txt")).map_err(failed)?;
        Ok(Measured {
            width,
            outputs: Row { bytes }.values().collect(),
            bytes: self.path(name, "onnx").metadata().map_err(failed)?.len(),
            seconds: seconds.parse().map_err(Failure::internal)?,
        })
    }

    /// Returns the ONNX `file` with the backbone that was measured in this `mode`.
    pub(super) fn insert(&self, mode: Int8Mode, file: &[u8]) -> Result<Vec<u8>, Failure> {
        fs::write(self.path("export", "onnx"), file).map_err(failed)?;
        self.call(&["insert", &settings::word(&mode)])?;
        fs::read(self.path("export", "onnx")).map_err(failed)
    }
}
