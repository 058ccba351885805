//! Applies an ONNX export as its users do: Pillow decodes the images by the manual's example, and ONNX Runtime does the rest.

use std::io::Write;
use std::iter::zip;
use std::path::Path;

use common::inference::{Outcome, Response, Row};
use coordinator_server::observe::About;
use dataset::image_file::ImageFile;

use crate::exit::Failure;
use crate::export::exporter;
use crate::output::Counter;

/// Returns the logits or the numbers that the ONNX `file` gives each of the `images`.
pub(super) fn rows(
    file: &Path,
    images: &[&ImageFile],
    counter: &mut Counter,
) -> Result<Vec<Response<Row>>, Failure> {
    let mut errors = Vec::new();
    let feed = |input: &mut dyn Write| {
        images.iter().try_for_each(|image| {
            let read = image.read();
            errors.push(read.as_ref().err().map(ToString::to_string));
            let bytes = read.unwrap_or_default();
            counter.advance();
            input.write_all(&(bytes.len() as u64).to_le_bytes())?;
            input.write_all(&bytes)
        })
    };
    let arguments = [file.as_os_str(), About::image_loader().as_ref()];
    let purpose = format!("scoring {}", file.display());
    let lines = exporter::pipe(
        "onnx_outputs",
        &purpose,
        "onnxruntime pillow",
        &arguments,
        feed,
    )?;
    let outcomes = serde_json::Deserializer::from_slice(&lines).into_iter::<Outcome<Row>>();
    let outcomes = Vec::from_iter(outcomes);
    if outcomes.len() != images.len() {
        let (answers, images) = (outcomes.len(), images.len());
        return Err(Failure::internal(format!(
            "{purpose} gave {answers} answers for {images} images"
        )));
    }
    let response =
        |((image, error), outcome): ((&&ImageFile, Option<String>), serde_json::Result<_>)| {
            Ok(Response {
                path: image.path().to_owned(),
                outcome: error
                    .map_or(outcome, |error| Ok(Outcome::Failed { error }))
                    .map_err(Failure::internal)?,
                warnings: Vec::new(),
                thumbnail: None,
                plain_thumbnail: None,
            })
        };
    zip(images, errors).zip(outcomes).map(response).collect()
}
