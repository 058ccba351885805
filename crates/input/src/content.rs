//! Detects the real type of a file from its first bytes, to explain why an image or weights file is unusable.

/// The number of leading bytes that suffices to detect a file's type.
pub const SNIFF_BYTES: usize = 512;

/// Recognises what a failed download or git clone leaves in place of a file. Returns a description with the
/// remedy.
pub fn failed_download(start: &[u8]) -> Option<&'static str> {
    let text = beginning(start);
    let is_page = ["<!doctype", "<html", "<?xml"]
        .iter()
        .any(|opening| text.starts_with(opening));
    Some(match start {
        [] => "an empty file: download it again",
        [0x1F, 0x8B, ..] => "compressed with gzip: unpack it, or download it again",
        _ if text.starts_with("version https://git-lfs") => {
            "a pointer of git-lfs, not the file itself: run `git lfs pull`, or download it again"
        }
        _ if is_page && !is_drawing(&text) => {
            "a web page, not the file behind it: download it again"
        }
        _ => return None,
    })
}

/// Returns why `file` is not a supported image, worded to follow "is", or `None` if it may be one.
pub fn not_an_image(file: &[u8]) -> Option<&'static str> {
    let start = &file[..file.len().min(SNIFF_BYTES)];
    if is_image(start) {
        return None;
    }
    let known = failed_download(start).or_else(|| other_format(start));
    Some(known.unwrap_or(
        "no image: it is neither JPEG, PNG, WebP, TIFF, BMP, GIF, PPM, DICOM nor a NumPy array",
    ))
}

/// Whether a file starts as DICOM PS3.10 requires. Its first 128 bytes may hold anything, such as the header of a TIFF.
pub fn is_dicom(start: &[u8]) -> bool {
    start.get(128..132) == Some(b"DICM")
}

pub fn is_npy(start: &[u8]) -> bool {
    start.starts_with(b"\x93NUMPY")
}

/// Whether a file starts as a PNG, JPEG, PPM or WebP image with colours. For other formats, this is not known.
pub fn has_colours(start: &[u8]) -> bool {
    match start {
        // The colour type follows the size and the depth in the first chunk.
        [0x89, b'P', b'N', b'G', ..] => start.get(25).is_some_and(|kind| kind & 2 != 0),
        [0xFF, 0xD8, segments @ ..] => jpeg_components(segments) != Some(1),
        [b'P', b'3' | b'6', ..] | [b'R', b'I', b'F', b'F', ..] => true,
        _ => false,
    }
}

/// Returns the number of components in the frame header among a JPEG file's `segments`.
fn jpeg_components(mut segments: &[u8]) -> Option<u8> {
    while let [0xFF, marker, high, low, content @ ..] = segments {
        if matches!(marker, 0xC0..=0xC3) {
            return content.get(5).copied();
        }
        segments = segments.get(2 + usize::from(u16::from_be_bytes([*high, *low]))..)?;
    }
    None
}

fn is_image(start: &[u8]) -> bool {
    match start {
        _ if is_dicom(start) || is_npy(start) => true,
        [0xFF, 0xD8, ..]
        | [0x89, b'P', b'N', b'G', ..]
        | [b'G', b'I', b'F', b'8', ..]
        | [b'B', b'M', ..]
        | [b'P', b'1'..=b'7', ..]
        | [b'I', b'I', 42 | 43, 0, ..]
        | [b'M', b'M', 0, 42 | 43, ..] => true,
        [b'R', b'I', b'F', b'F', _, _, _, _, rest @ ..] => rest.starts_with(b"WEBP"),
        _ => false,
    }
}

fn other_format(start: &[u8]) -> Option<&'static str> {
    Some(match start {
        // ISO/IEC 14496-12: the brands of HEIF are in ISO/IEC 23008-12, annex B.
        [_, _, _, _, b'f', b't', b'y', b'p', brands @ ..] => match brands.get(..4) {
            Some(b"avif" | b"avis") => "an AVIF image, which is not read: convert it to JPEG",
            Some(b"heic" | b"heix" | b"heim" | b"heis" | b"hevc" | b"mif1" | b"msf1") => {
                "a HEIC image, as iPhones take them, which is not read: convert it to JPEG"
            }
            _ => "not an image but a video",
        },
        [b'R', b'I', b'F', b'F', _, _, _, _, b'A', b'V', b'I', ..]
        | [0x1A, 0x45, 0xDF, 0xA3, ..] => "not an image but a video",
        [0, 0, 0, 12, b'j', b'P', ..] | [0xFF, 0x4F, 0xFF, 0x51, ..] => {
            "a JPEG 2000 image, which is not read: convert it to JPEG"
        }
        [0, 0, 0, 12, b'J', b'X', b'L', ..] | [0xFF, 0x0A, ..] => {
            "a JPEG XL image, which is not read: convert it to JPEG"
        }
        [0, 0, 1 | 2, 0, 1..=255, 0, ..] => "a Windows icon, which is not read: convert it to PNG",
        [b'8', b'B', b'P', b'S', ..] => "a Photoshop document: export it as PNG",
        [b'%', b'P', b'D', b'F', ..] => "not an image but a PDF: export its pages as PNG",
        [b'%', b'!', b'P', b'S', ..] => {
            "a PostScript drawing, which is not read: convert it to PNG"
        }
        [b'P', b'K', 3, 4, ..] => "not an image but a zip archive: unpack it",
        _ if is_drawing(&beginning(start)) => {
            "an SVG drawing, which is not read: convert it to PNG"
        }
        _ if start.iter().all(|byte| *byte == 0) => {
            "not an image but only zeros, as an interrupted copy leaves them: copy or download it again"
        }
        _ if is_text(start) => {
            "not an image but text, such as the error message of a server: download it again"
        }
        _ => return None,
    })
}

fn is_drawing(text: &str) -> bool {
    let prologue = ["<?xml", "<!--", "<!doctype svg"];
    text.starts_with("<svg")
        || prologue.iter().any(|opening| text.starts_with(opening)) && text.contains("<svg")
}

/// Whether `start` is UTF-8 text with no control characters except whitespace. The last character may be
/// truncated.
fn is_text(start: &[u8]) -> bool {
    let mut chunks = start.utf8_chunks();
    let valid = chunks.next().map_or("", |chunk| chunk.valid());
    let control = |character: char| character.is_control() && !character.is_whitespace();
    start.len() - valid.len() < 4 && !valid.is_empty() && !valid.contains(control)
}

/// Returns the start of a file as lower-case text, without a byte order mark or leading whitespace.
fn beginning(start: &[u8]) -> String {
    let text = String::from_utf8_lossy(&start[..start.len().min(SNIFF_BYTES)]).to_lowercase();
    let blank = ['\u{feff}', ' ', '\n', '\r', '\t'];
    text.trim_start_matches(blank).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_told_by_their_first_bytes() {
        for start in [
            &b"\xff\xd8\xff\xe0"[..],
            b"\x89PNG\r\n",
            b"GIF89a",
            b"BM..",
            b"P6\n",
            b"II*\0",
            b"MM\0+",
            b"RIFF....WEBPVP8 ",
        ] {
            assert_eq!(not_an_image(start), None, "{start:?}");
        }
        for start in [
            &b"RIFF\0...WAVE"[..],
            b"II\x01",
            b"\xff\xfe\xfd\xfc",
            b"\x01",
        ] {
            let said = not_an_image(start).unwrap();
            assert!(
                said.starts_with("no image: it is neither"),
                "{start:?}: {said}"
            );
        }
    }

    #[test]
    fn what_is_no_image_is_named_with_the_way_out() {
        for (start, words) in [
            (&b"\0\0\0\x18ftypheic\0\0\0\0mif1heic"[..], "a HEIC image"),
            (b"\0\0\0\x18ftypmif1\0\0\0\0mif1heic", "a HEIC image"),
            (b"\0\0\0\x1cftypavif\0\0\0\0avifmif1", "an AVIF image"),
            (b"\0\0\0\x20ftypisom", "a video"),
            (b"\0\0\0\x14ftypqt  ", "a video"),
            (b"RIFF....AVI LIST", "a video"),
            (b"\0\0\x01\0\x01\0", "a Windows icon"),
            (b"%!PS-Adobe-3.0", "a PostScript drawing"),
            (b"%PDF-1.7", "a PDF: export"),
            (b"PK\x03\x04", "a zip archive: unpack it"),
            (b"<svg xmlns=''>", "an SVG drawing"),
            (b"<?xml version='1.0'?>\n<svg xmlns=''>", "an SVG drawing"),
            (b" <!DOCTYPE html><html><svg>", "a web page, not the file"),
            (b"version https://git-lfs.github.com", "git lfs pull"),
            (b"\0\0\0\0\0\0\0\0", "zeros"),
            (b"404: Not Found\n", "text, such as the error"),
            ("é".repeat(300).as_bytes(), "text, such as the error"),
        ] {
            let said = not_an_image(start).unwrap();
            assert!(said.contains(words), "{start:?}: {said}");
        }
    }
}
