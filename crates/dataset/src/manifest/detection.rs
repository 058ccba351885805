//! Recognises the annotations of an object detection data set, whose folders are usually not classes.

use input::text::printable;
use protocol::warning::{Warning, WarningKind};

use super::tree::Tree;
use super::walk::SkippedFiles;
use crate::extension::extension;

/// The number of bytes that are read of an annotation file.
const START: usize = 16 << 10;

/// Returns a note if one of the files that were `skipped` holds boxes or outlines.
pub(super) fn note(tree: &Tree, skipped: &SkippedFiles) -> Option<Warning> {
    skipped.samples.iter().find_map(|file| {
        let start = tree.file(file).start(START).ok()?;
        let format = format(&extension(file), &String::from_utf8_lossy(&start))?;
        let cause = format!(
            "this looks like a data set for object detection, with {format} annotations such as {}; they are \
             not read, and an image's class is its folder",
            file.display()
        );
        let remedy = "if the folders are not the classes, crop the objects into class folders, or list one label per \
            image in a FILE.csv";
        Some(Warning::new(WarningKind::SuspectLayout, cause, remedy).map_text(printable))
    })
}

/// Returns the name of the format of a file with this extension and this start.
fn format(extension: &str, start: &str) -> Option<&'static str> {
    let has = |key: &str| start.contains(&format!("\"{key}\""));
    match extension {
        "txt" if start.lines().next().is_some_and(is_yolo) => Some("YOLO"),
        "xml" if start.contains("<bndbox>") => Some("Pascal VOC"),
        // The boxes follow the list of all images, which may be long.
        "json" if has("images") && has("file_name") || has("bbox") && has("category_id") => {
            Some("COCO")
        }
        "json" if has("shapes") && has("points") => Some("LabelMe"),
        _ => None,
    }
}

/// Whether a line is a class number, followed by a box or an outline in fractions of the image's size.
fn is_yolo(line: &str) -> bool {
    let is_fraction = |word: &&str| {
        word.parse()
            .is_ok_and(|number: f64| (-0.5..=1.5).contains(&number))
    };
    let words: Vec<&str> = line.split_whitespace().collect();
    let is_whole = |number: f64| number.fract() == 0.0;
    words.len() >= 5 && words[0].parse().is_ok_and(is_whole) && words[1..].iter().all(is_fraction)
}
