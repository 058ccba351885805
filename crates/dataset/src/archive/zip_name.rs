//! Decodes the names in a zip file. The format does not say which code page a name without Unicode is in, and
//! short names are valid in many, so the code page is not guessed. Such names are read as code page 437, which
//! keeps different names apart.

use flate2::Crc;

/// The characters of the bytes from 128 to 255 in IBM code page 437, the format's default encoding.
const CP437: &str = "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜ¢£¥₧ƒáíóúñÑªº¿⌐¬½¼¡«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
                     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}";

/// The remedy for names in another code page.
pub(crate) const UNPACK: &str = "unpack the archive with `python3 -m zipfile --metadata-encoding CODE -e FILE.zip \
    FOLDER`, where CODE is its code page, such as cp932 (Japanese), gbk or cp950 (Chinese), cp949 (Korean) or \
    cp866 (Cyrillic)";

/// Returns the name in Info-ZIP's Unicode path field. Its checksum shows whether the entry was renamed since.
pub(super) fn in_unicode_field<'a>(stored: &[u8], field: &'a [u8]) -> Option<&'a str> {
    let ([1, checksum @ ..], name) = field.split_first_chunk::<5>()? else {
        return None;
    };
    let mut crc = Crc::new();
    crc.update(stored);
    let name = str::from_utf8(name).ok()?;
    (crc.sum() == u32::from_le_bytes(*checksum) && !name.is_empty()).then_some(name)
}

pub(super) fn cp437(name: &[u8]) -> String {
    let character = |byte: &u8| match byte.checked_sub(128) {
        Some(high) => CP437.chars().nth(high.into()).unwrap_or_default(),
        None => char::from(*byte),
    };
    name.iter().map(character).collect()
}

/// Decodes a path that is not UTF-8. Returns `None` if it is unclear where its folders end.
///
/// Some Windows programs separate with backslashes, but in Shift-JIS, GBK and Big5 the same byte may be the
/// second half of a character. It is one if the archive `has_slashes`.
pub(super) fn legacy(path: &[u8], has_slashes: bool) -> Option<String> {
    let last = path.iter().rposition(|byte| *byte == b'\\');
    let separates = |at: usize| match path[..at] {
        [.., before] if before.is_ascii() => Some(true),
        [] => Some(true),
        _ if has_slashes => Some(false),
        // A mistake here adds a folder below the class, and cannot unite two classes.
        _ if Some(at) == last => Some(path.get(at + 1) != Some(&b'.')),
        // This is an accented letter at the end of a word.
        [.., one, other, _] if one.is_ascii_alphabetic() && other.is_ascii_lowercase() => {
            path[at + 1].is_ascii().then_some(true)
        }
        _ => None,
    };
    let mut path = path.to_vec();
    for (at, byte) in path.iter_mut().enumerate() {
        if *byte == b'\\' && separates(at)? {
            *byte = b'/';
        }
    }
    // A folder whose name happens to be valid UTF-8 is read so in its other paths, and must remain one folder.
    let decoded = |name| str::from_utf8(name).map_or_else(|_| cp437(name), str::to_owned);
    let names: Vec<String> = path.split(|byte| *byte == b'/').map(decoded).collect();
    Some(names.join("/"))
}
