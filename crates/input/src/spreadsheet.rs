//! Formats the cells of CSV files that are safe to open in a spreadsheet.

/// Formats a path. One that looks like a formula starts with `./`, so that it still names its file.
pub fn path_cell(path: &str) -> String {
    cell(path, "./")
}

pub fn text_cell(text: &str) -> String {
    let is_negative_number = text.starts_with('-') && text.parse().is_ok_and(f64::is_finite);
    cell(text, if is_negative_number { "" } else { "'" })
}

/// Puts `guard` before text that a spreadsheet would evaluate, and quotes it as RFC 4180 does if it needs that.
fn cell(text: &str, guard: &str) -> String {
    let is_formula =
        text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    let text = [if is_formula { guard } else { "" }, text].concat();
    match text.contains([',', ';', '\t', '"', '\r', '\n']) || text.trim() != text {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text,
    }
}
