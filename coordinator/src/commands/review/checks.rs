//! Refuses the runs that a review cannot take.

use coordinator_core::words::count;
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::output::printable_path;
use coordinator_job::stored::run_data::RunData;

pub(super) fn check_reviewable(data: &RunData) -> Result<(), Failure> {
    let RunData { source, gone, .. } = data;
    if let Some(distillation) = source
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.distillation.as_ref())
    {
        return Err(Failure::usage(format!(
            "a student has its teacher's labels: review {}, and distil the corrected run",
            printable_path(&distillation.teacher.location)
        )));
    }
    // A held-out image that is missing could be offered for training.
    if *gone > 0 {
        return Err(error::data(format!(
            "{} of the run cannot be found in {}: restore the files, or train on the data as it is now, and review that run",
            count(*gone, "image"),
            Vec::from_iter(
                source
                    .paths()
                    .chain(source.collections())
                    .map(printable_path)
            )
            .join(" or ")
        )));
    }
    Ok(())
}
