//! Names that read alike. Unicode forms of a name are that name: macOS writes é as two code points, and other systems
//! as one.

use std::collections::HashMap;

use protocol::warning::{Warning, WarningKind};
use unicode_normalization::UnicodeNormalization;

use super::ListingRequest;
use super::error::few;
use super::table::rows::Name;

/// The one spelling of each name that is not ASCII, by its composed form.
#[derive(Default)]
pub(super) struct Spellings(HashMap<String, Name>);

impl Spellings {
    /// A name that occurs in only one form keeps it, so that predictions equal the user's labels. Otherwise it is
    /// composed.
    pub(super) fn of<'a>(
        names: impl IntoIterator<Item = &'a String>,
        request: &ListingRequest,
    ) -> Self {
        let mut spellings = HashMap::new();
        let names = names.into_iter().filter(|name| !name.is_ascii());
        for name in names.filter(|_| request.is_current()) {
            let composed: String = name.nfc().collect();
            let spelling = spellings
                .entry(composed.clone())
                .or_insert_with(|| Name::new(name.clone()));
            if **spelling != *name {
                *spelling = Name::new(composed);
            }
        }
        Self(spellings)
    }

    pub(super) fn apply(&self, name: &mut String) {
        if let Some(spelling) = self.get(name) {
            name.clone_from(spelling);
        }
    }

    /// Returns the spelling of a name that is not ASCII.
    pub(super) fn get(&self, name: &str) -> Option<&Name> {
        self.0
            .get(&(!name.is_ascii()).then(|| String::from_iter(name.nfc()))?)
    }
}

/// Returns the composed and the decomposed form of `text`, as far as they differ from it.
pub(super) fn other_forms(text: &str) -> Vec<String> {
    if text.is_ascii() {
        return Vec::new();
    }
    let mut forms: Vec<String> = vec![text.nfc().collect(), text.nfd().collect()];
    forms.retain(|form| form != text);
    forms
}

/// Returns a note about class names that differ only in case, width or final punctuation.
pub(super) fn alike<'a>(classes: &'a [String]) -> Option<Warning> {
    let mut read = HashMap::new();
    let pair = |class: &'a String| {
        let is_visible = |character: &char| {
            !character.is_control() && !matches!(character, '\u{200B}' | '\u{FEFF}')
        };
        let reading: String = class.nfkc().filter(is_visible).collect();
        let reading = reading.trim_end_matches(['.', ',', ';', ' ']);
        let former = read.insert(reading.to_lowercase(), class)?;
        Some(format!("`{former}` and `{class}`"))
    };
    let pairs: Vec<String> = classes.iter().filter_map(pair).collect();
    (!pairs.is_empty()).then(|| {
        let cause = format!(
            "classes whose names differ only in case, width or final punctuation: {}",
            few(&pairs)
        );
        let remedy = "if they are one class, give them one name";
        Warning::new(WarningKind::SuspectLabels, cause, remedy).with_count(2 * pairs.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_read_alike_are_found() {
        let warning =
            |names: &[&str]| alike(&names.iter().map(|name| (*name).into()).collect::<Vec<_>>());
        assert_eq!(warning(&["café", "cafe", "cafè", "c+", "c"]), None);
        assert!(warning(&["cat", "cat."]).is_some() && warning(&["cat", "ｃａｔ"]).is_some());
        let line = warning(&["Cat", "cafe\u{301}", "caf\u{e9}", "cat"]).unwrap();
        assert!(
            line.cause
                .ends_with(": `cafe\u{301}` and `caf\u{e9}`, `Cat` and `cat`"),
            "{line}"
        );
    }
}
