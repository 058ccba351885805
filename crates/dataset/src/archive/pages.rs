//! Reads the pages of a column of a parquet file, and decompresses those in Zstandard, Polars' default.

use std::io::Read;
use std::sync::Arc;

use parquet::basic::Compression;
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::serialized_reader::SerializedPageReader;
use ruzstd::decoding::StreamingDecoder;

use crate::storage::File;

pub(super) fn of(
    file: &Arc<File>,
    chunk: &ColumnChunkMetaData,
    rows: usize,
) -> Result<Box<dyn PageReader>> {
    let pages = |chunk| SerializedPageReader::new(Arc::clone(file), chunk, rows, None);
    if !matches!(chunk.compression(), Compression::ZSTD(_)) {
        return Ok(Box::new(pages(chunk)?));
    }
    let stored = chunk.clone().into_builder();
    let stored = stored.set_compression(Compression::UNCOMPRESSED).build()?;
    // Parquet stores the uncompressed size of a page as an `i32`, so no valid page is larger.
    let limit = chunk.uncompressed_size().clamp(0, i32::MAX.into()) as u64;
    let pages = pages(&stored)?;
    Ok(Box::new(Zstandard { pages, limit }))
}

struct Zstandard {
    pages: SerializedPageReader<File>,
    /// The maximum size of a decompressed page.
    limit: u64,
}

impl PageReader for Zstandard {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        let mut page = self.pages.get_next_page()?;
        let (buffer, levels) = match &mut page {
            Some(Page::DataPage { buf, .. } | Page::DictionaryPage { buf, .. }) => (buf, 0),
            Some(Page::DataPageV2 {
                buf,
                is_compressed: true,
                def_levels_byte_len,
                rep_levels_byte_len,
                ..
            }) => (
                buf,
                *def_levels_byte_len as usize + *rep_levels_byte_len as usize,
            ),
            _ => return Ok(page),
        };
        let invalid = || ParquetError::General("a page cannot be decompressed".to_owned());
        let (levels, mut packed) = buffer.split_at_checked(levels).ok_or_else(invalid)?;
        let mut bytes = levels.to_vec();
        while !packed.is_empty() {
            let frame = StreamingDecoder::new(&mut packed).map_err(|_| invalid())?;
            let room = self.limit.saturating_sub(bytes.len() as u64);
            let read = frame.take(room + 1).read_to_end(&mut bytes);
            if !read.is_ok_and(|read| read as u64 <= room) {
                return Err(invalid());
            }
        }
        *buffer = bytes.into();
        Ok(page)
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.pages.skip_next_page()
    }
}

impl Iterator for Zstandard {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}
