//! A lossless encoding of file names as UTF-8 text, for gRPC messages and the run directory. Archives from
//! other systems may have names that are not UTF-8. Each invalid byte becomes a character of the Private Use
//! Area, from U+EF80 to U+EFFF.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

const FIRST: u32 = 0xEF00;

/// Returns the byte that `character` escapes, or `None` for an ordinary character.
pub(crate) fn byte(character: char) -> Option<u8> {
    let byte = u8::try_from(u32::from(character).checked_sub(FIRST)?).ok()?;
    (!byte.is_ascii()).then_some(byte)
}

/// Encodes a file name or path as text. Different names always give different texts.
pub fn to_text(name: &OsStr) -> String {
    let mut text = String::new();
    let escape = |byte: &u8| char::from_u32(FIRST + u32::from(*byte));
    for chunk in name.as_bytes().utf8_chunks() {
        for character in chunk.valid().chars() {
            match byte(character) {
                // A real character of the escape range is escaped too, or it would decode as one byte.
                Some(_) => {
                    let mut bytes = [0; 4];
                    let bytes = character.encode_utf8(&mut bytes).as_bytes();
                    text.extend(bytes.iter().filter_map(escape));
                }
                None => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().filter_map(escape));
    }
    text
}

/// Decodes the result of [`to_text`] back into the file name or path.
pub fn to_path(text: &str) -> Cow<'_, Path> {
    if is_utf8(text) {
        return Path::new(text).into();
    }
    let mut name = Vec::with_capacity(text.len());
    for character in text.chars() {
        match byte(character) {
            Some(byte) => name.push(byte),
            None => name.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Cow::Owned(OsString::from_vec(name).into())
}

/// Whether `text` has no escaped bytes, so that it equals the original file name.
pub fn is_utf8(text: &str) -> bool {
    !text.chars().any(|character| byte(character).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_comes_back_from_its_text() {
        for name in [
            &b"plain \xc3\xa9.jpg"[..],
            b"caf\xe9/\xff\xfe.jpg",
            "\u{EF80}\u{EFFF}\u{F000}\u{EF7F}".as_bytes(),
            b"\xee\xbe",
        ] {
            let name = OsStr::from_bytes(name);
            let text = to_text(name);
            assert_eq!(to_path(&text).as_os_str(), name, "{text:?}");
        }
        assert_eq!(to_text(OsStr::new("é.jpg")), "é.jpg");
        assert!(is_utf8("é.jpg") && !is_utf8(&to_text(OsStr::from_bytes(b"\xe9"))));
    }
}
