//! How the journal stores a warning. Every version writes its `kind` and its whole `text`, and newer ones its parts too.

use coordinator_core::warning::{Warning, WarningKind};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
struct Fields {
    kind: WarningKind,
    text: String,
    cause: Option<String>,
    count: Option<usize>,
    total: Option<usize>,
    #[serde(default)]
    remedy: String,
}

pub(super) fn serialize<S: Serializer>(warning: &Warning, to: S) -> Result<S::Ok, S::Error> {
    let fields = Fields {
        kind: warning.kind,
        text: warning.to_string(),
        cause: Some(warning.cause.clone()),
        count: warning.count,
        total: warning.total,
        remedy: warning.remedy.clone(),
    };
    fields.serialize(to)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Warning, D::Error> {
    let fields = Fields::deserialize(from)?;
    Ok(Warning {
        kind: fields.kind,
        cause: fields.cause.unwrap_or(fields.text),
        count: fields.count,
        total: fields.total,
        remedy: fields.remedy,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::record::{JournalEntry, JournalLine};

    #[test]
    fn a_warning_reads_back_and_keeps_the_keys_of_earlier_versions() {
        let warning = Warning::new(WarningKind::SkippedFiles, "lost", "repair").with_share(2, 9);
        let line = JournalLine::now(JournalEntry::Warning(warning));
        let stored = json!(line);
        assert_eq!(stored["kind"], "skipped_files");
        assert_eq!(stored["text"], "lost; repair");
        assert_eq!(from_value::<JournalLine>(stored).unwrap(), line);
    }

    #[test]
    fn the_text_of_an_earlier_version_is_the_cause() {
        for (name, kind) in [
            ("targets", WarningKind::Targets),
            ("new", WarningKind::Other),
        ] {
            let stored = json!({"event": "warning", "kind": name, "text": "a; b"});
            let expected = JournalEntry::Warning(Warning::new(kind, "a; b", ""));
            assert_eq!(from_value::<JournalEntry>(stored).unwrap(), expected);
        }
    }
}
