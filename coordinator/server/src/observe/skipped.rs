//! The console messages about images that failed to decode: the first few with their errors, and a count of
//! the rest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use coordinator_core::event::BadFile;
use coordinator_core::words::count;
use input::text::printable;
use rundir::BAD_FILES;

/// The maximum number of skipped files that are listed by name.
const MAX_LISTED_FILES: usize = 10;

/// The number of most frequent errors by which the remaining skipped files are counted.
const MAX_LISTED_ERRORS: usize = 3;

pub(super) fn lines(bad: &[BadFile]) -> Vec<String> {
    let (named, more) = bad.split_at(bad.len().min(MAX_LISTED_FILES));
    let line = |bad: &BadFile| {
        let (path, error) = (printable(&bad.path), printable(&bad.error));
        format!("skipped {path}: {error}")
    };
    let mut lines: Vec<String> = named.iter().map(line).collect();
    if !more.is_empty() {
        let mut files: BTreeMap<&str, usize> = BTreeMap::new();
        for bad in more {
            *files.entry(&bad.error).or_default() += 1;
        }
        let mut reasons: Vec<(&str, usize)> = files.into_iter().collect();
        reasons.sort_by_key(|(_, files)| Reverse(*files));
        let others = reasons.split_off(reasons.len().min(MAX_LISTED_ERRORS));
        let mut reasons: Vec<String> = (reasons.iter())
            .map(|(reason, files)| format!("{files}: {}", printable(reason)))
            .collect();
        if !others.is_empty() {
            let files: usize = others.iter().map(|(_, files)| files).sum();
            reasons.push(format!("{files}: other reasons"));
        }
        lines.push(format!(
            "skipped {} ({}); {BAD_FILES} lists them",
            count(more.len(), "more file"),
            reasons.join("; ")
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bad(number: usize, error: &str) -> BadFile {
        BadFile {
            path: format!("a/{number}.jpg"),
            error: error.to_owned(),
        }
    }

    #[test]
    fn ten_files_are_named_and_the_others_counted_by_reason() {
        let mut files: Vec<BadFile> = (0..10).map(|number| bad(number, "is empty")).collect();
        assert_eq!(lines(&files).len(), 10);
        let reasons = [
            "corrupt: 1",
            "corrupt: 2",
            "is empty",
            "is truncated",
            "is empty",
        ];
        files.extend(reasons.map(|error| bad(10, error)));
        let lines = lines(&files);
        assert_eq!(lines.len(), 11);
        assert_eq!(
            lines[10],
            "skipped 5 more files (2: is empty; 1: corrupt: 1; 1: corrupt: 2; 1: other reasons); \
             bad-files.jsonl lists them"
        );
    }

    #[test]
    fn a_name_cannot_forge_a_line_or_command_a_terminal() {
        let file = bad(1, "is\u{1b}[2J\nfinished after 8 epochs");
        let said = r"skipped a/1.jpg: is\u{1b}[2J\nfinished after 8 epochs";
        assert_eq!(lines(&[file]), [said]);
    }
}
