//! Writes one row for each image into the output files of `predict`, `embed` and `review`.

pub(crate) mod file;
pub(crate) mod row_files;
pub(crate) mod table;
