//! Checks what `--min-recall` and `--required-score` demand of single classes against the data.

use scoring::MinRecall;

use crate::event::DataError;

/// Returns the index in `classes` of the `name` that this `flag` gives.
pub fn output(flag: &'static str, name: &str, classes: &[String]) -> Result<u32, DataError> {
    let output = classes.iter().position(|class| class == name);
    output
        .map(|output| output as u32)
        .ok_or_else(|| DataError::UnknownOutput {
            flag,
            name: name.to_owned(),
            known: classes.to_vec(),
        })
}

/// Resolves the `named` recalls of `--min-recall`.
pub fn recalls(named: &[(String, f64)], classes: &[String]) -> Result<Vec<MinRecall>, DataError> {
    let resolve = |(name, recall): &(String, f64)| {
        Ok(MinRecall {
            output: output("--min-recall", name, classes)?,
            recall: *recall,
        })
    };
    named.iter().map(resolve).collect()
}

/// Fails unless the class of the `demand` has enough images. `counts_train` says whether its training images have
/// out-of-fold predictions, and so choose the threshold too.
pub fn check_images(
    demand: MinRecall,
    classes: &[String],
    [train, validation]: [usize; 2],
    counts_train: bool,
) -> Result<(), DataError> {
    let needed = demand.images_needed().ok_or(DataError::PerfectRecall)?;
    let (found, kind, remedy) = match counts_train {
        true => (train + validation, "training and validation", ""),
        false if train + validation < needed => (validation, "validation", ""),
        false => (
            validation,
            "validation",
            "hold out more of them with --validation-fraction, ",
        ),
    };
    match found >= needed {
        true => Ok(()),
        false => Err(DataError::TooFewForRecall {
            name: classes[demand.output as usize].clone(),
            recall: demand.recall.to_string(),
            needed,
            found,
            kind,
            remedy,
        }),
    }
}
