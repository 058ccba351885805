//! Reads the rows of a parquet file as Hugging Face's `datasets` writes it: a column of images, which are
//! structs of `bytes` and `path`, and a column of labels, whose class names are in the file's metadata.

use std::collections::HashSet;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use parquet::basic::{Compression, Type};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::{ByteArray, ByteArrayType, DataType};
use parquet::errors::ParquetError;
use parquet::file::metadata::FileMetaData;
use parquet::file::reader::{FileReader, RowGroupReader, SerializedFileReader};
use parquet::schema::types::ColumnDescPtr;
use serde_json::Value;

use super::webdataset::Class;
use super::{ArchiveError, open};

/// The names of image and label columns, in order of preference.
const IMAGES: [&str; 2] = ["image", "img"];
const LABELS: [&str; 4] = ["label", "labels", "fine_label", "cls"];
/// The number of rows that are in memory at once, apart from the page that holds them.
const BATCH: usize = 16;

/// An opened parquet file.
pub(crate) struct Table {
    reader: SerializedFileReader<std::fs::File>,
    /// The positions of the image and label columns.
    columns: [usize; 2],
    /// The name of each class by its number. Empty if the metadata has no names.
    names: Vec<String>,
}

impl Table {
    /// Reads the footer of a parquet file, and checks that its rows can be read.
    pub(crate) fn open(path: &Path) -> Result<Self, ArchiveError> {
        let (file, archive) = open(path)?;
        let mut end = [0; 4];
        if let Some(last) = archive.length.checked_sub(4) {
            file.read_exact_at(&mut end, last)?;
        }
        match &end {
            b"PAR1" => {}
            b"PARE" => return Err(ArchiveError::OtherType("encrypted: write it without a key")),
            _ => return Err(ArchiveError::Truncated),
        }
        let reader = SerializedFileReader::new(file)?;
        let metadata = reader.metadata().file_metadata();
        let features = features(metadata);
        let all = metadata.schema_descr().columns();
        let columns = [images(all)?, labels(all, &features)?];
        for group in reader.metadata().row_groups() {
            for column in columns {
                check_compression(group.column(column).compression())?;
            }
        }
        let names = names(&features[all[columns[1]].name()]);
        Ok(Self {
            reader,
            columns,
            names,
        })
    }

    pub(crate) fn rows(&self) -> usize {
        usize::try_from(self.reader.metadata().file_metadata().num_rows()).unwrap_or(0)
    }

    /// Replaces the number that names `class` with its name from the metadata, if that has names.
    pub(super) fn name(&self, class: &mut Class) -> Result<(), ArchiveError> {
        if let (Some(number), count @ 1..) = (class.number, self.names.len()) {
            let unnamed = || format!("has the label {number}, but names only {count} classes");
            let name = self.names.get(number as usize);
            class.name = name
                .ok_or_else(|| ArchiveError::Content(unnamed()))?
                .clone();
        }
        Ok(())
    }

    /// Calls `visit` with the number, the label and the image of each labelled row. A missing image is empty.
    pub(super) fn each_row(
        &self,
        mut visit: impl FnMut(usize, &str, &[u8]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut row = 0;
        for group in 0..self.reader.num_row_groups() {
            let group = self.reader.get_row_group(group)?;
            let (mut images, mut labels) = self.readers(group.as_ref())?;
            let defined = (self.columns).map(|at| {
                let column = group.metadata().column(at);
                column.column_descr().max_def_level()
            });
            loop {
                let labels = next_labels(&mut labels, defined[1])?;
                let images = next(&mut images, defined[0], |image| image)?;
                if labels.len() != images.len() {
                    let what = "its columns differ in length";
                    return Err(ArchiveError::Damaged(what.to_owned()));
                }
                if labels.is_empty() {
                    break;
                }
                for (label, image) in labels.into_iter().zip(images) {
                    if let Some(class) = label.and_then(Class::of) {
                        visit(
                            row,
                            &class.name,
                            image.as_ref().map_or(&[], ByteArray::data),
                        )?;
                    }
                    row += 1;
                }
            }
        }
        Ok(())
    }

    fn readers(
        &self,
        group: &dyn RowGroupReader,
    ) -> Result<(ColumnReaderImpl<ByteArrayType>, ColumnReader), ArchiveError> {
        let [images, labels] = self.columns.map(|at| group.get_column_reader(at));
        match images? {
            ColumnReader::ByteArrayColumnReader(images) => Ok((images, labels?)),
            _ => Err(unexpected_type()),
        }
    }
}

/// Returns the `features` of the data set from the metadata, or `Null`.
fn features(metadata: &FileMetaData) -> Value {
    let mut pairs = metadata.key_value_metadata().into_iter().flatten();
    let pair = pairs.find(|pair| pair.key == "huggingface");
    let text = pair.and_then(|pair| pair.value.as_deref());
    let all: Value = serde_json::from_str(text.unwrap_or_default()).unwrap_or_default();
    all["info"]["features"].clone()
}

/// Returns the names of a `ClassLabel` feature. A repeated name gets its number, so that it stays a class of
/// its own.
fn names(feature: &Value) -> Vec<String> {
    let mut seen = HashSet::new();
    let names = feature["names"].as_array().into_iter().flatten();
    let name = |(number, name): (usize, &Value)| match name.as_str() {
        None | Some("") => number.to_string(),
        Some(name) if seen.insert(name.to_owned()) => name.to_owned(),
        Some(name) => format!("{name} ({number})"),
    };
    names.enumerate().map(name).collect()
}

fn images(columns: &[ColumnDescPtr]) -> Result<usize, ArchiveError> {
    let name = |column: &ColumnDescPtr| match column.path().parts() {
        _ if column.physical_type() != Type::BYTE_ARRAY => None,
        [name, field] if field == "bytes" => Some(name.clone()),
        [name] if column.logical_type_ref().is_none() => Some(name.clone()),
        _ => None,
    };
    choose(columns, name, &IMAGES, |_| true)
}

fn labels(columns: &[ColumnDescPtr], features: &Value) -> Result<usize, ArchiveError> {
    let name = |column: &ColumnDescPtr| match (column.path().parts(), column.physical_type()) {
        ([name], Type::INT32 | Type::INT64 | Type::BYTE_ARRAY) => Some(name.clone()),
        _ => None,
    };
    choose(columns, name, &LABELS, |name| {
        features[name]["_type"] == "ClassLabel"
    })
}

/// Returns the position of the column with the first of the `preferred` names, or else of the only column
/// that `fits`. `name` returns `None` for a column of the wrong type.
fn choose(
    columns: &[ColumnDescPtr],
    name: impl Fn(&ColumnDescPtr) -> Option<String>,
    preferred: &[&str],
    fits: impl Fn(&str) -> bool,
) -> Result<usize, ArchiveError> {
    let single = (columns.iter().enumerate()).filter(|(_, column)| column.max_rep_level() == 0);
    let mut candidates: Vec<(usize, String)> = single
        .filter_map(|(at, column)| Some((at, name(column)?)))
        .collect();
    let named = |wanted: &&str| candidates.iter().find(|(_, name)| name == wanted);
    if let Some((at, _)) = preferred.iter().find_map(named) {
        return Ok(*at);
    }
    candidates.retain(|(_, name)| fits(name));
    if let [(at, _)] = candidates[..] {
        return Ok(at);
    }
    let paths: Vec<String> = columns.iter().map(|it| it.path().string()).collect();
    Err(ArchiveError::Content(format!(
        "has no column `{0}` with one {0} per row; its columns are {1}",
        preferred[0],
        input::text::excerpt(&paths.join(", "))
    )))
}

fn check_compression(compression: Compression) -> Result<(), ArchiveError> {
    if matches!(compression, Compression::UNCOMPRESSED | Compression::SNAPPY) {
        return Ok(());
    }
    let codec = compression.to_string().to_lowercase();
    let codec = codec.split('(').next().unwrap_or_default();
    Err(ArchiveError::Content(format!(
        "is compressed with {codec}, which is not read: write it again with compression=\"snappy\""
    )))
}

fn next_labels(
    column: &mut ColumnReader,
    defined: i16,
) -> Result<Vec<Option<String>>, ArchiveError> {
    match column {
        ColumnReader::Int32ColumnReader(column) => next(column, defined, |it| it.to_string()),
        ColumnReader::Int64ColumnReader(column) => next(column, defined, |it| it.to_string()),
        ColumnReader::ByteArrayColumnReader(column) => next(column, defined, |name| {
            String::from_utf8_lossy(name.data()).trim().to_owned()
        }),
        _ => Err(unexpected_type()),
    }
}

/// Returns the next rows of a column, with `None` for a null. `defined` is the definition level of a value.
fn next<T: DataType, V>(
    column: &mut ColumnReaderImpl<T>,
    defined: i16,
    convert: impl Fn(T::T) -> V,
) -> Result<Vec<Option<V>>, ArchiveError> {
    let (mut levels, mut values) = (Vec::new(), Vec::new());
    let (rows, ..) = column.read_records(BATCH, Some(&mut levels), None, &mut values)?;
    // A column without nulls has no levels.
    levels.resize(rows, defined);
    let mut values = values.into_iter().map(convert);
    let value = |level: i16| (level == defined).then(|| values.next()).flatten();
    Ok(levels.into_iter().map(value).collect())
}

fn unexpected_type() -> ArchiveError {
    ArchiveError::Damaged("a column does not have the type of the schema".to_owned())
}

impl From<ParquetError> for ArchiveError {
    fn from(error: ParquetError) -> Self {
        match error {
            ParquetError::External(cause) => match cause.downcast::<io::Error>() {
                Ok(cause) => Self::Io(*cause),
                Err(cause) => Self::Damaged(cause.to_string()),
            },
            other => Self::Damaged(other.to_string()),
        }
    }
}
