//! Writes one row for each image into the output files of `predict`, `embed`, `export` and `check`.

pub(crate) mod file;
pub(crate) mod list;
pub(crate) mod row_files;
pub(crate) mod table;
