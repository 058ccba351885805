//! Which arguments are paths, and which of those may be URLs.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use clap::Arg;

use crate::key;

/// The ids of the arguments, of any command, that take the URL of a bucket.
const TAKE_URLS: [&str; 15] = [
    "baseline",
    "config",
    key::CORRECTIONS,
    key::DATA,
    "folder",
    "paths",
    "positional_data",
    key::PRETRAINED,
    "resume",
    "run",
    "run_dir",
    "runs",
    key::TEACHER,
    key::UNLABELLED,
    key::VALIDATION,
];

/// Refuses a `value` of `argument` that is meant as a URL, but would be used as a local path.
pub fn check_path(argument: &Arg, value: &Path) -> Result<(), bucket::Error> {
    let is_local = match argument.get_id().as_str() {
        id if TAKE_URLS.contains(&id) => return bucket::check_path_or_url(value),
        // `hf:/FOLDER` is a local model of Transformers.
        key::MODEL => !value.starts_with("hf:"),
        _ => argument.get_value_parser().type_id() == TypeId::of::<PathBuf>(),
    };
    match is_local {
        true => bucket::check_local_path(value),
        false => Ok(()),
    }
}
