//! Who may see what. Pictures and names of the data need the secret, which is the first segment of the page's address.
//! Everyone else gets the numbers, as `/metrics` has them too.

use serde_json::{Value, json};
use subtle::ConstantTimeEq;

use crate::observe::status::Snapshot;

/// The fields of the status whose texts never name a file or a class. Any other text may quote an error or a warning.
const PUBLIC_TEXTS: [&str; 21] = [
    "coordinator_url",
    "curves",
    "device",
    "event",
    "field",
    "group",
    "heading",
    "host",
    "name",
    "predictions",
    "run",
    "state",
    "stop_reason",
    "stopped",
    "task",
    "time",
    "title",
    "tone",
    "unit",
    "units",
    "waiting_for",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    Owner,
    /// This includes a page that has stayed open since an earlier coordinator, and has that one's secret.
    Public,
}

impl Audience {
    /// Returns who asks for `path`: the owner if it begins with the `secret`, and otherwise the public.
    pub(super) fn of(path: &str, secret: &str) -> Self {
        let first = path.split('/').nth(1).unwrap_or_default();
        match first.as_bytes().ct_eq(secret.as_bytes()).into() {
            true => Self::Owner,
            false => Self::Public,
        }
    }

    /// Returns what this audience may see of the `snapshot`.
    pub(super) fn status(self, snapshot: &Snapshot<'_>) -> Value {
        let mut status = json!(snapshot);
        if self == Self::Public {
            for table in ["/candidates", "/display/outputs", "/predictions_timestamp"] {
                status.pointer_mut(table).map(Value::take);
            }
            clear_texts(&mut status, "");
        }
        status["needs_secret"] = json!(self == Self::Public);
        status
    }
}

/// Empties the texts in the `value` of the field `key`, except the [`PUBLIC_TEXTS`].
fn clear_texts(value: &mut Value, key: &str) {
    match value {
        Value::String(text) if !PUBLIC_TEXTS.contains(&key) => text.clear(),
        Value::Array(items) => items.iter_mut().for_each(|item| clear_texts(item, key)),
        Value::Object(fields) => fields
            .iter_mut()
            .for_each(|(key, field)| clear_texts(field, key)),
        _ => {}
    }
}
