//! Reads the columns of a parquet file: its images as bytes, and all others as text.

use std::collections::HashSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use parquet::basic::{Compression, ConvertedType, Type};
use parquet::column::reader::ColumnReaderImpl;
use parquet::data_type::{
    BoolType, ByteArray, ByteArrayType, DataType, DoubleType, FixedLenByteArray,
    FixedLenByteArrayType, FloatType, Int32Type, Int64Type, Int96Type,
};
use parquet::errors::ParquetError;
use parquet::file::metadata::{FileMetaData, ParquetMetaData, ParquetMetaDataReader};
use parquet::schema::types::{ColumnDescPtr, ColumnDescriptor};
use serde_json::Value;

use super::{ArchiveError, Result, pages};
use crate::storage::File;

/// The names of image and label columns on the Hugging Face Hub, in order of preference.
const IMAGES: [&str; 2] = ["image", "img"];
const LABELS: [&str; 4] = ["label", "labels", "fine_label", "cls"];
/// The number of rows that are in memory at once, apart from the page that holds them.
const BATCH: usize = 16;

/// An opened parquet file.
pub(crate) struct Parquet {
    file: Arc<File>,
    metadata: ParquetMetaData,
    features: Value,
    pub(crate) columns: Vec<Column>,
}

pub(crate) struct Column {
    /// The name, which is `outer.inner` for a field of a struct. A list or an image has that of the whole.
    pub(crate) name: String,
    pub(crate) holds_images: bool,
    pub(crate) holds_lists: bool,
    /// The name of each class by its number, if the metadata has names.
    pub(crate) classes: Vec<String>,
    /// The average size of a cell in bytes.
    pub(crate) width: usize,
    /// The position in the schema.
    leaf: usize,
}

impl Parquet {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        Self::of(File::open(path)?)
    }

    /// Reads the footer of a parquet file.
    pub(crate) fn of(file: File) -> Result<Self> {
        let mut end = [0; 4];
        if let Some(last) = file.size().checked_sub(4) {
            file.read_exact_at(&mut end, last)?;
        }
        match &end {
            b"PAR1" => {}
            b"PARE" => return Err(ArchiveError::OtherType("encrypted: write it without a key")),
            _ => return Err(ArchiveError::Truncated),
        }
        let metadata = ParquetMetaDataReader::new().parse_and_finish(&file)?;
        let features = features(metadata.file_metadata());
        let mut parquet = Self {
            file: Arc::new(file),
            metadata,
            features,
            columns: Vec::new(),
        };
        let leaves = 0..parquet.leaves().len();
        parquet.columns = leaves.filter_map(|leaf| parquet.column(leaf)).collect();
        Ok(parquet)
    }

    /// Whether `path` is a sound parquet file without a column of images.
    pub(crate) fn lacks_images(path: &Path) -> bool {
        Self::open(path).is_ok_and(|file| !file.columns.iter().any(|column| column.holds_images))
    }

    fn leaves(&self) -> &[ColumnDescPtr] {
        self.metadata.file_metadata().schema_descr().columns()
    }

    /// Describes a leaf of the schema. Of an image's `bytes` and `path`, only the one that has the image counts.
    fn column(&self, leaf: usize) -> Option<Column> {
        let (leaves, groups) = (self.leaves(), self.metadata.row_groups());
        let chunks = |leaf| groups.iter().map(move |group| group.column(leaf));
        let find = |path: [&str; 2]| leaves.iter().position(|leaf| leaf.path().parts() == path);
        let is_binary = |leaf: &ColumnDescPtr| {
            leaf.physical_type() == Type::BYTE_ARRAY && leaf.max_rep_level() == 0
        };
        let has_bytes = |name: &str| {
            find([name, "bytes"]).is_some_and(|leaf| {
                let nulls = chunks(leaf).filter_map(|chunk| chunk.statistics()?.null_count_opt());
                let are_null = self.rows() > 0 && nulls.sum::<u64>() == self.rows() as u64;
                is_binary(&leaves[leaf]) && !(are_null && find([name, "path"]).is_some())
            })
        };
        let column = &leaves[leaf];
        let is_text =
            column.logical_type_ref().is_some() || column.converted_type() != ConvertedType::NONE;
        let (name, holds_images) = match column.path().parts() {
            [name] => (name.clone(), is_binary(column) && !is_text),
            [name, field] if field == "bytes" => (has_bytes(name).then(|| name.clone())?, true),
            [name, field] if field == "path" => ((!has_bytes(name)).then(|| name.clone())?, false),
            [name, _, _] if column.max_rep_level() > 0 => (name.clone(), false),
            parts => (parts.join("."), false),
        };
        let bytes = chunks(leaf).fold(0_i64, |sum, chunk| {
            sum.saturating_add(chunk.uncompressed_size())
        });
        Some(Column {
            classes: names(&self.features[&name]),
            // The headers of a small file must not make its columns look wide.
            width: bytes as usize / self.rows().max(1000),
            name,
            holds_images,
            holds_lists: column.max_rep_level() > 0,
            leaf,
        })
    }

    pub(crate) fn rows(&self) -> usize {
        usize::try_from(self.metadata.file_metadata().num_rows()).unwrap_or(0)
    }

    /// Returns the column of the images: the one that is `asked` for, one with a usual name, or the only one.
    pub(crate) fn images(&self, asked: Option<&str>) -> Result<usize> {
        let names = asked.as_ref().map_or(&IMAGES[..], std::slice::from_ref);
        let found = self.choose(|column| column.holds_images, names, |_| asked.is_none());
        found.ok_or_else(|| {
            let all: Vec<&str> = self.columns.iter().map(|column| column.name.as_str()).collect();
            ArchiveError::Content(format!(
                "has no column `{}` with one image per row; its columns are {}: name one with --path-column",
                names[0],
                input::text::excerpt(&all.join(", "))
            ))
        })
    }

    /// Returns the label column: one with a usual name such as `label`, or else the only Hugging Face `ClassLabel`.
    pub(crate) fn labels(&self) -> Option<usize> {
        let is_plain = |column: &Column| {
            let leaf = &self.leaves()[column.leaf];
            let is_exact = matches!(
                leaf.physical_type(),
                Type::INT32 | Type::INT64 | Type::BYTE_ARRAY
            );
            is_exact && leaf.path().parts().len() == 1 && leaf.max_rep_level() == 0
        };
        self.choose(is_plain, &LABELS, |column| {
            self.features[&column.name]["_type"] == "ClassLabel" && column.name != "split"
        })
    }

    /// Among the columns that `may_be` it, finds the first of the `preferred` names, or else the only one that `fits`.
    fn choose(
        &self,
        may_be: impl Fn(&Column) -> bool,
        preferred: &[&str],
        fits: impl Fn(&Column) -> bool,
    ) -> Option<usize> {
        let all = (0..self.columns.len()).filter(|at| may_be(&self.columns[*at]));
        let named = |name: &&str| all.clone().find(|at| self.columns[*at].name == *name);
        let mut fitting = all.clone().filter(|at| fits(&self.columns[*at]));
        let only = fitting.next().filter(|_| fitting.next().is_none());
        preferred.iter().find_map(named).or(only)
    }

    /// Calls `visit` with the image of each row. A missing image is empty.
    pub(super) fn each_image(
        &self,
        column: usize,
        mut visit: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        self.each::<ByteArrayType>(column, &mut |images, _| {
            visit(images.first().map_or(&[], ByteArray::data))
        })
    }

    /// Returns what `cell` makes of the values in each row of a column. A null has none, and a list any number.
    /// A null in a list is empty.
    pub(crate) fn cells(
        &self,
        column: usize,
        cell: &dyn Fn(Vec<String>) -> String,
    ) -> Result<Vec<String>> {
        let text = |value: &ByteArray| String::from_utf8_lossy(value.data()).trim().to_owned();
        let bytes = |value: &FixedLenByteArray| value.data().escape_ascii().to_string();
        match self.leaves()[self.columns[column].leaf].physical_type() {
            Type::BOOLEAN => self.texts::<BoolType>(column, ToString::to_string, cell),
            Type::INT32 => self.texts::<Int32Type>(column, ToString::to_string, cell),
            Type::INT64 => self.texts::<Int64Type>(column, ToString::to_string, cell),
            Type::INT96 => self.texts::<Int96Type>(column, ToString::to_string, cell),
            Type::FLOAT => self.texts::<FloatType>(column, float, cell),
            Type::DOUBLE => self.texts::<DoubleType>(column, float, cell),
            Type::BYTE_ARRAY => self.texts::<ByteArrayType>(column, text, cell),
            Type::FIXED_LEN_BYTE_ARRAY => self.texts::<FixedLenByteArrayType>(column, bytes, cell),
        }
    }

    fn texts<T: DataType>(
        &self,
        column: usize,
        text: fn(&T::T) -> String,
        cell: &dyn Fn(Vec<String>) -> String,
    ) -> Result<Vec<String>> {
        let mut cells = Vec::new();
        self.each::<T>(column, &mut |values, nulls| {
            let mut texts = Vec::from_iter(values.iter().map(text));
            for at in nulls {
                texts.insert(*at, String::new());
            }
            cells.push(cell(texts));
            Ok(())
        })?;
        Ok(cells)
    }

    /// Calls `visit` with the values in each row of a column.
    fn each<T: DataType>(&self, column: usize, visit: &mut Visit<'_, T::T>) -> Result<()> {
        let (leaf, mut all) = (self.columns[column].leaf, 0);
        let read = || {
            for group in self.metadata.row_groups() {
                let chunk = group.column(leaf);
                check_compression(chunk.compression())?;
                let pages = pages::of(&self.file, chunk, group.num_rows() as usize)?;
                let reader = ColumnReaderImpl::<T>::new(chunk.column_descr_ptr(), pages);
                all += each_row(reader, chunk.column_descr(), visit)?;
            }
            Ok(())
        };
        // The decoders of the `parquet` crate panic on some damaged pages.
        catch_unwind(AssertUnwindSafe(read))
            .unwrap_or_else(|_| Err(ArchiveError::Damaged("a page is invalid".to_owned())))?;
        if all != self.rows() {
            return Err(ArchiveError::Damaged(
                "its columns differ in length".to_owned(),
            ));
        }
        Ok(())
    }
}

/// Takes the values of a row, and the positions of the nulls in its list.
type Visit<'a, V> = dyn FnMut(&[V], &[usize]) -> Result<()> + 'a;

/// Visits the rows of a column chunk, and returns their number.
fn each_row<T: DataType>(
    mut reader: ColumnReaderImpl<T>,
    column: &ColumnDescriptor,
    visit: &mut Visit<'_, T::T>,
) -> Result<usize> {
    let (defined, mut all) = (column.max_def_level(), 0);
    // One level below that of a value, an optional item is null, whereas a list of required items is empty.
    let has_null_items = column.max_rep_level() > 0 && column.self_type().is_optional();
    loop {
        let (mut depths, mut repeats, mut values) = (Vec::new(), Vec::new(), Vec::new());
        let (rows, _, levels) =
            reader.read_records(BATCH, Some(&mut depths), Some(&mut repeats), &mut values)?;
        if rows == 0 {
            return Ok(all);
        }
        // A column without nulls or lists does not store these levels.
        depths.resize(levels, defined);
        repeats.resize(levels, 0);
        let (mut start, mut end, mut nulls) = (0, 0, Vec::new());
        for (at, depth) in depths.into_iter().enumerate() {
            end += usize::from(depth == defined);
            if has_null_items && depth == defined - 1 {
                nulls.push(end - start + nulls.len());
            }
            if repeats.get(at + 1).is_none_or(|next| *next == 0) {
                visit(&values[start..end], &nulls)?;
                nulls.clear();
                (start, all) = (end, all + 1);
            }
        }
    }
}

/// Writes a whole number without a fraction, and NaN as a missing value.
fn float(number: &impl ToString) -> String {
    number.to_string().replace("NaN", "")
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
    // A list of labels wraps the feature of its items.
    let places = [feature, &feature["feature"], &feature[0]];
    let names = places
        .into_iter()
        .find_map(|place| place["names"].as_array());
    let names = names.into_iter().flatten();
    let name = |(number, name): (usize, &Value)| match name.as_str() {
        None | Some("") => number.to_string(),
        Some(name) if seen.insert(name.to_owned()) => name.to_owned(),
        Some(name) => format!("{name} ({number})"),
    };
    names.enumerate().map(name).collect()
}

fn check_compression(compression: Compression) -> Result<()> {
    if let Compression::UNCOMPRESSED | Compression::SNAPPY | Compression::ZSTD(_) = compression {
        return Ok(());
    }
    let codec = compression.to_string().to_lowercase();
    let codec = codec.split('(').next().unwrap_or_default();
    Err(ArchiveError::Content(format!(
        "is compressed with {codec}, which is not read: write it again with compression=\"snappy\""
    )))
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
