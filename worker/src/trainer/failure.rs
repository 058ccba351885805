//! Classifies library errors and panics as [`TrainError`]. libtorch's errors arrive as text, which only this module
//! and [`NcclCause`] read. Whether the GPU has failed is not read from that text, but asked of the GPU.

use std::any::Any;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use protocol::{NcclCause, Precision};
use worker_control::TrainError;
use worker_data::DataError;

/// Returns the error for a data set that cannot be used.
pub(super) fn data_failure(error: impl Display) -> TrainError {
    TrainError::Data(error.to_string())
}

/// Returns the error for a batch of images that could not be loaded.
pub(super) fn loading(error: DataError) -> TrainError {
    match error {
        DataError::Unreadable { .. } | DataError::Download(_) | DataError::Manifest(_) => {
            data_failure(error)
        }
        // The next session requests the images again.
        DataError::Interrupted(_) => collective(error),
        _ => internal(error),
    }
}

/// Returns the error for pretrained weights that cannot be used.
pub(super) fn weights_failure(error: impl Display) -> TrainError {
    TrainError::Weights(error.to_string())
}

/// Returns the error for a failed transfer, wait or query on the GPU.
pub(super) fn device(error: impl Display) -> TrainError {
    classify(error, TrainError::Device)
}

/// Returns the error for a problem of the machine, such as a missing library or too little memory.
pub(super) fn environment(error: impl Display) -> TrainError {
    TrainError::Environment(error.to_string())
}

pub(super) fn collective(error: impl Display) -> TrainError {
    classify(error, TrainError::Collective)
}

pub(super) fn internal(error: impl Display) -> TrainError {
    classify(error, TrainError::Internal)
}

/// Returns the error for a forward pass that failed under autocast.
pub(super) fn in_mixed_precision(error: impl Display, precision: Precision) -> TrainError {
    match internal(error) {
        TrainError::Internal(cause) => TrainError::Internal(format!(
            "{cause}; if the model does not support {precision}, pass --precision fp32"
        )),
        other => other,
    }
}

/// Runs `work` and converts a panic to an error. `tch` raises libtorch's errors as panics.
pub(super) fn catching<T>(work: impl FnOnce() -> Result<T, TrainError>) -> Result<T, TrainError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(panicked(panic.as_ref())))
}

fn panicked(payload: &(dyn Any + Send)) -> TrainError {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
    internal(text.unwrap_or("the training thread panicked"))
}

/// Returns [`TrainError::OutOfMemory`] or [`TrainError::NcclTimeout`] if `error` says so, and an error of the kind
/// `otherwise` if not.
fn classify(error: impl Display, otherwise: fn(String) -> TrainError) -> TrainError {
    let text = first_line(error);
    let out_of_memory = [
        "out of memory",
        "not enough memory",
        "can't allocate memory",
    ];
    // libtorch hides a failed allocation behind these errors of cuDNN and cuBLAS, which also have other causes.
    let perhaps_out_of_memory = [
        "unable to find an engine to execute this computation",
        "Unable to find a valid cuDNN algorithm",
        "CUBLAS_STATUS_ALLOC_FAILED",
        "CUDNN_STATUS_INTERNAL_ERROR_DEVICE_ALLOCATION_FAILED",
    ];
    let timeouts = [
        "an NCCL collective timed out",
        "timed out while waiting for NCCL to set up",
    ];
    let says = |phrases: &[&str]| phrases.iter().any(|words| text.contains(words));
    if says(&out_of_memory) {
        TrainError::OutOfMemory(text)
    } else if says(&perhaps_out_of_memory) {
        TrainError::OutOfMemory(format!(
            "{text}; if memory is not short, the library does not support this operation on this GPU"
        ))
    } else if says(&timeouts) {
        TrainError::NcclTimeout(text)
    } else {
        otherwise(text)
    }
}

/// Returns [`TrainError::Device`] if `gpu` has failed. After a fault, CUDA answers every call of the process with an
/// error. This query does not wait for the GPU, which may be in a collective with a lost peer.
pub(super) fn check_gpu(gpu: Option<u32>) -> Result<(), TrainError> {
    match gpu.map(|gpu| cuda::free_memory(gpu).map_err(device)) {
        Some(Err(TrainError::Device(cause))) => {
            Err(TrainError::Device(format!("the GPU has failed: {cause}")))
        }
        _ => Ok(()),
    }
}

/// Returns the failure of `gpu` if it has failed, and `error` if not. A GPU runs asynchronously, so its fault appears as
/// an error of whichever call comes next, such as a collective.
pub(super) fn diagnose(error: TrainError, gpu: Option<u32>) -> TrainError {
    check_gpu(gpu).err().unwrap_or(error)
}

/// Returns the first line of a libtorch error, without the C++ stack trace. If a later line has NCCL's more specific
/// cause, that is appended.
pub(super) fn first_line(error: impl Display) -> String {
    let mut text = error.to_string();
    // tch's `unwrap` prints the error in `Debug` format: inside `Torch("…")`, with escaped newlines. A backward pass
    // returns that text as its error.
    if let Some((_, message)) = text.split_once("Torch(\"") {
        text = message.replace("\\n", "\n");
    }
    let mut lines = text.lines();
    let first = lines.next().unwrap_or_default().trim_end();
    match lines.find_map(|line| line.strip_prefix("NCCL Last Error: ")) {
        Some(cause) if !cause.trim().is_empty() => {
            match NcclCause::of(cause).and_then(NcclCause::remedy) {
                Some(remedy) => format!("{first}: {cause}; {remedy}"),
                None => format!("{first}: {cause}"),
            }
        }
        _ => first.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_memory_is_named_wherever_it_happens() {
        let said =
            "called `Result::unwrap()` on an `Err` value: Torch(\"CUDA out of memory. Tried to";
        let returned = [collective(said), internal(said), device(said)];
        for error in returned.into_iter().chain([panicked(&said.to_owned())]) {
            assert!(matches!(error, TrainError::OutOfMemory(_)), "{error:?}");
            let words = error.to_string();
            assert!(
                words.starts_with("out of memory: a smaller --micro-batch"),
                "{words}"
            );
        }
        let traced = "called `Result::unwrap()`: Torch(\"no kernel\\nException raised from\")";
        assert!(matches!(panicked(&traced), TrainError::Internal(words) if words == "no kernel"));
        assert_eq!(first_line(traced), "no kernel");
        assert!(matches!(panicked(&"a bug"), TrainError::Internal(words) if words == "a bug"));
    }

    #[test]
    fn a_library_that_hides_a_failed_allocation_counts_as_out_of_memory_and_is_quoted() {
        for said in [
            "FIND was unable to find an engine to execute this computation",
            "GET was unable to find an engine to execute this computation",
            "CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`",
        ] {
            let error = in_mixed_precision(said, Precision::Bf16);
            assert!(matches!(error, TrainError::OutOfMemory(_)), "{error:?}");
            let words = error.to_string();
            assert!(words.contains(said) && !words.contains("fp32"), "{words}");
        }
    }

    #[test]
    fn what_nccl_says_is_not_lost() {
        let first = "NCCL AllReduce failed: unhandled system error";
        let said =
            |cause: &str| first_line(format!("{first} \nNCCL Last Error: {cause}\nframe #0"));
        let cause = "Failed to CUDA calloc 6291456 bytes";
        assert_eq!(said(cause), format!("{first}: {cause}"));
        assert_eq!(said(""), first);
    }
}
