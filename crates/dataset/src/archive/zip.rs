//! Lists a zip file from its central directory. The entries themselves are not touched.

use std::path::Path;

use rawzip::{
    CompressionMethod, ErrorKind, MAX_CENTRAL_DIRECTORY_RECORD_SIZE, ZipFileHeaderRecord,
    ZipLocator,
};

use super::{ArchiveError, Entry, Listing, check_size, entry_name, open};
use crate::extension::is_image;
use crate::image_file::{Extent, Method, Packing};

/// The number of final bytes that are searched for the end of the central directory. Only a comment of less
/// than 64 KiB may follow it.
const TAIL: u64 = 128 << 10;

/// The characters of the bytes from 128 to 255 in IBM code page 437, the format's default encoding.
const CP437: &str = "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜ¢£¥₧ƒáíóúñÑªº¿⌐¬½¼¡«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
                     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}";

/// Lists a zip file, up to its first `most` images.
pub(crate) fn list(path: &Path, most: usize) -> Result<Listing, ArchiveError> {
    let (file, archive) = open(path)?;
    let mut buffer = vec![0; MAX_CENTRAL_DIRECTORY_RECORD_SIZE];
    let locator = ZipLocator::new().max_search_space(TAIL);
    let zip = (locator.locate_in_file(file, &mut buffer)).map_err(|(_, error)| refused(error))?;
    let mut records = zip.entries(&mut buffer);
    let (mut entries, mut images, mut packed) = (Vec::new(), 0, 0_u64);
    while images < most
        && let Some(record) = records.next_entry().map_err(refused)?
    {
        // A zip bomb lists the same bytes many times.
        packed = packed.saturating_add(record.compressed_size_hint());
        if packed > archive.length {
            let what = "its entries add up to more than its size";
            return Err(ArchiveError::Damaged(what.to_owned()));
        }
        let stored = decoded(record.file_path().as_ref());
        let Some(name) = entry_name(stored.as_bytes(), stored.ends_with('/'))? else {
            continue;
        };
        if record.mode().is_symlink() {
            return Err(ArchiveError::Link(name));
        }
        if is_image(&name) {
            check_image(&name, &record)?;
            images += 1;
        }
        entries.push(Entry {
            name,
            size: record.uncompressed_size_hint(),
            extent: Extent {
                offset: record.local_header_offset(),
                length: record.compressed_size_hint() as u32,
                packing: Packing::Zip {
                    method: method(&record).unwrap_or(Method::Stored),
                    crc: record.crc32(),
                },
            },
        });
    }
    Ok(Listing { archive, entries })
}

fn method(record: &ZipFileHeaderRecord<'_>) -> Option<Method> {
    match record.compression_method() {
        CompressionMethod::STORE => Some(Method::Stored),
        CompressionMethod::DEFLATE => Some(Method::Deflate),
        CompressionMethod::DEFLATE64 => Some(Method::Deflate64),
        _ => None,
    }
}

fn check_image(name: &str, record: &ZipFileHeaderRecord<'_>) -> Result<(), ArchiveError> {
    if record.flags().is_encrypted() {
        return Err(ArchiveError::Encrypted(name.to_owned()));
    }
    if method(record).is_none() {
        let method = record.compression_method();
        let number = || format!("method {}", method.as_u16());
        return Err(ArchiveError::Method {
            name: name.to_owned(),
            method: method.name().map_or_else(number, str::to_owned),
        });
    }
    let (packed, size) = (
        record.compressed_size_hint(),
        record.uncompressed_size_hint(),
    );
    check_size(name, size.max(packed))
}

/// Decodes a stored path. macOS writes UTF-8 without setting the flag for it, so the flag is ignored. Some
/// Windows programs separate with backslashes.
fn decoded(path: &[u8]) -> String {
    let character = |byte: &u8| match byte.checked_sub(128) {
        Some(high) => CP437.chars().nth(high.into()).unwrap_or_default(),
        None => char::from(*byte),
    };
    match str::from_utf8(path) {
        Ok(path) => path.replace('\\', "/"),
        Err(_) => (path.iter().map(character).collect::<String>()).replace('\\', "/"),
    }
}

fn refused(error: rawzip::Error) -> ArchiveError {
    match error.into_kind() {
        ErrorKind::MissingEndOfCentralDirectory | ErrorKind::Eof => ArchiveError::Truncated,
        ErrorKind::IO(error) => error.into(),
        other => ArchiveError::Damaged(other.to_string()),
    }
}
