//! What the listing of a data set tells the user: remarks on how it was read, and warnings that bear on the results.

use input::text::printable;
use protocol::warning::Warning;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Note {
    Remark(String),
    Warning(Warning),
}

impl Note {
    pub(crate) fn into_text(self) -> String {
        match self {
            Self::Remark(text) => text,
            Self::Warning(warning) => warning.to_string(),
        }
    }
}

impl From<String> for Note {
    fn from(text: String) -> Self {
        Self::Remark(text)
    }
}

impl From<Warning> for Note {
    fn from(warning: Warning) -> Self {
        Self::Warning(warning.map_text(printable))
    }
}

/// Notes in the order in which they were found, without repetitions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Notes(Vec<Note>);

impl Notes {
    pub(crate) fn push(&mut self, note: impl Into<Note>) {
        let note = note.into();
        if !self.0.contains(&note) {
            self.0.push(note);
        }
    }

    pub(crate) fn extend(&mut self, notes: impl IntoIterator<Item: Into<Note>>) {
        notes.into_iter().for_each(|note| self.push(note));
    }

    pub(crate) fn remarks_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.0.iter_mut().filter_map(|note| match note {
            Note::Remark(text) => Some(text),
            Note::Warning(_) => None,
        })
    }
}

impl FromIterator<String> for Notes {
    fn from_iter<I: IntoIterator<Item = String>>(remarks: I) -> Self {
        Self(remarks.into_iter().map(Note::Remark).collect())
    }
}

impl IntoIterator for Notes {
    type Item = Note;
    type IntoIter = std::vec::IntoIter<Note>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
