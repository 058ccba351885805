//! HTML fragments with automatic escaping. Markup must be a string constant, and data enters only as a
//! [`Part`], which escapes text. A class, file or host name therefore cannot inject markup.

mod prose;

use std::fmt::Display;

use data_encoding::BASE64;
use input::text::printable;

#[derive(Debug, Default)]
pub(super) struct Html(String);

/// A value that can replace `{}` in a template. An `Html` fragment is inserted unchanged. Text is
/// escaped, which also makes it safe inside a quoted attribute.
pub(super) trait Part {
    fn add_to(&self, markup: &mut String);
}

impl Part for Html {
    fn add_to(&self, markup: &mut String) {
        markup.push_str(&self.0);
    }
}

/// Bytes that are inserted in Base64, which needs no escaping.
pub(super) struct Base64<'a>(pub(super) &'a [u8]);

impl Part for Base64<'_> {
    fn add_to(&self, markup: &mut String) {
        BASE64.encode_append(self.0, markup);
    }
}

impl<T: Display> Part for T {
    fn add_to(&self, markup: &mut String) {
        for character in printable(&self.to_string()).chars() {
            match character {
                '&' => markup.push_str("&amp;"),
                '<' => markup.push_str("&lt;"),
                '>' => markup.push_str("&gt;"),
                '"' => markup.push_str("&quot;"),
                '\'' => markup.push_str("&#39;"),
                other => markup.push(other),
            }
        }
    }
}

impl Html {
    pub(super) fn of(markup: &'static str, parts: &[&dyn Part]) -> Self {
        let mut html = Self::default();
        html.add(markup, parts);
        html
    }

    /// Creates an HTML fragment whose first paragraph is the explanatory `text`.
    pub(super) fn with_note(text: impl Display) -> Self {
        Self::of(
            "<p class=\"note\">{}</p>\n",
            &[&Self::prose(&text.to_string())],
        )
    }

    /// Appends the template `markup`, replacing each `{}` with the next of `parts`.
    pub(super) fn add(&mut self, markup: &'static str, parts: &[&dyn Part]) -> &mut Self {
        let mut constant = markup.split("{}");
        self.0.push_str(constant.next().unwrap_or_default());
        debug_assert_eq!(constant.clone().count(), parts.len(), "{markup}");
        for (part, constant) in parts.iter().zip(constant) {
            part.add_to(&mut self.0);
            self.0.push_str(constant);
        }
        self
    }

    /// Appends constant markup, CSS or JavaScript without escaping.
    pub(super) fn raw(&mut self, markup: &'static str) -> &mut Self {
        self.0.push_str(markup);
        self
    }

    pub(super) fn push(&mut self, piece: Self) -> &mut Self {
        self.0.push_str(&piece.0);
        self
    }

    pub(super) fn note(&mut self, text: impl Display) -> &mut Self {
        self.push(Self::with_note(text))
    }

    /// Appends the Base64-encoded image `jpeg`, with the alternative text `alt`.
    pub(super) fn thumbnail(&mut self, alt: &str, jpeg: &str) {
        let markup = r#"<img width="160" height="160" alt="{}" src="data:image/jpeg;base64,{}">"#;
        self.add(markup, &[&alt, &jpeg]);
    }

    /// Appends a scrollable table whose first column holds the row headings. `caption` is only for screen
    /// readers.
    pub(super) fn table(
        &mut self,
        caption: &str,
        columns: &[impl Display],
        rows: impl IntoIterator<Item = Vec<Cell>>,
        sortable: bool,
    ) {
        let rows = Vec::from_iter(rows);
        let class = Self::of(if sortable { " class=\"sortable\"" } else { "" }, &[]);
        self.add(
            r#"<div class="scroll" tabindex="0" role="region" aria-label="{}">
<table{}><caption class="unseen">{}</caption>
<thead><tr>"#,
            &[&caption, &class, &caption],
        );
        for (at, column) in columns.iter().enumerate() {
            let first = rows.first().and_then(|row| row.get(at));
            self.raw("<th scope=\"col\"")
                .raw(first.map_or("", Cell::class));
            self.add(">{}</th>", &[column]);
        }
        self.raw("</tr></thead>\n<tbody>\n");
        for row in rows {
            self.raw("<tr>");
            for (at, cell) in row.iter().enumerate() {
                let (open, close) = match at {
                    0 => ("<th scope=\"row\"", "</th>"),
                    _ => ("<td", "</td>"),
                };
                self.raw(open).raw(cell.class());
                if let Some(key) = cell.key.filter(|_| sortable) {
                    self.add(" data-key=\"{}\"", &[&key]);
                }
                self.add(">{}", &[&cell.text]).raw(close);
            }
            self.raw("</tr>\n");
        }
        self.raw("</tbody></table></div>\n");
    }

    pub(super) fn into_string(self) -> String {
        self.0
    }
}

/// A table cell: its text and, for a numeric cell, its sort key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Cell {
    text: String,
    key: Option<f64>,
}

impl Cell {
    pub(super) fn word(text: impl Display) -> Self {
        let text = text.to_string();
        Self { text, key: None }
    }

    pub(super) fn number(text: impl Display, key: f64) -> Self {
        let (text, key) = (text.to_string(), Some(key));
        Self { text, key }
    }

    /// Returns the `class` attribute of a numeric cell. A column's heading takes the class of its first cell.
    fn class(&self) -> &'static str {
        self.key.map_or("", |_| " class=\"number\"")
    }
}
