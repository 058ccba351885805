//! Converts the model of a run into an ONNX file, in float32 or in int8.

pub(crate) mod exporter;
pub mod int8;

use std::path::{Path, PathBuf};

use export::{Dtype, ExportError, Interface, Trained};
use rundir::StoreError;

use crate::error;
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::stored::find;

/// Returns the path and the contents of a run's best weights.
pub fn best_model(run: &Path) -> Result<(PathBuf, Trained), Failure> {
    let path = find::best_weights(run)?;
    let trained = Trained::read(&read(path.clone())?).map_err(unusable(&path))?;
    Ok((path, trained))
}

pub fn unusable(path: &Path) -> impl Fn(ExportError) -> Failure {
    move |error| Failure::new(ExitCode::Weights, format!("{} {error}", path.display()))
}

/// Returns the ONNX file. For an exported model, the Python package translates the backbone in the file `weights`.
pub fn to_onnx(
    trained: &Trained,
    weights: &Path,
    interface: Interface,
    dtype: Dtype,
) -> Result<Vec<u8>, Failure> {
    let onnx = trained
        .to_onnx(interface, dtype)
        .map_err(unusable(weights))?;
    if !trained.is_exported() {
        return Ok(onnx);
    }
    let temporary = |error| error::worker(format!("cannot use a temporary file: {error}"));
    let file = tempfile::NamedTempFile::with_suffix(".onnx").map_err(temporary)?;
    std::fs::write(&file, onnx).map_err(temporary)?;
    let arguments = ["onnx".as_ref(), weights, file.path()].map(Path::as_os_str);
    let purpose = "the ONNX export of this model";
    exporter::run("exporter", purpose, "onnx onnxscript", &arguments)?;
    std::fs::read(&file).map_err(temporary)
}

pub fn read(path: PathBuf) -> Result<Vec<u8>, StoreError> {
    std::fs::read(&path).map_err(|source| StoreError::Read { path, source })
}
