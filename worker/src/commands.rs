//! Dispatches the subcommands, such as `worker predict`, which run without a coordinator.

use std::ffi::OsString;

use clap::Parser;
use common::command_line;
use common::logging::report_fatal;

use crate::inference::{InferenceError, copies, latency, predict, review, survey, teach};
use crate::model::no_grad;

/// Runs the subcommand and returns its exit code. Returns `None` if `arguments` name none.
pub fn run(arguments: &[OsString]) -> Option<i32> {
    match arguments.get(1)?.to_str()? {
        "predict" => Some(done(arguments, predict::run)),
        "embed" => Some(done(arguments, predict::embed)),
        "review" => Some(done(arguments, review::run)),
        "teach" => Some(done(arguments, teach::run)),
        "copies" => Some(done(arguments, copies::run)),
        "latency" => Some(done(arguments, latency::run)),
        "survey" => Some(done(arguments, survey::run)),
        _ => None,
    }
}

fn done<A: Parser>(arguments: &[OsString], run: fn(&A) -> Result<(), InferenceError>) -> i32 {
    let mut arguments = arguments.to_vec();
    arguments.remove(1);
    let arguments: A = match command_line::parse(&arguments) {
        Ok(arguments) => arguments,
        Err(refusal) => return refusal.report(false).into(),
    };
    let prepared = cuda::environment::prepare(None, None);
    kernels::keep_freed_memory();
    let done = prepared.map_err(|error| InferenceError::Device(error.into()));
    let done = done.and_then(|()| Ok(bucket::data::inherit()?));
    match done.and_then(|()| no_grad(|| run(&arguments))) {
        Ok(()) => 0,
        Err(error) => {
            report_fatal(false, &input::text::printable(&error.to_string()));
            // These match the exit codes in `coordinator --help`.
            match error {
                InferenceError::Bucket(error) if error.kind == bucket::Kind::Unavailable => 11,
                InferenceError::Bucket(_) => 3,
                InferenceError::Weights { .. } => 4,
                InferenceError::Device(_) => 8,
                _ => 9,
            }
        }
    }
}
