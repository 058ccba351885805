//! Helpers for input that users supply: file type detection, file names that are not UTF-8, the spellings of
//! class names, and text that is safe to print.

pub mod class_name;
pub mod content;
pub mod file_name;
pub mod format;
pub mod spreadsheet;
pub mod text;
