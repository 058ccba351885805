//! Turns JSON Lines, or a JSON array of objects, into a table. The tasks of a Label Studio export are flattened
//! to the columns of its CSV export.

use std::collections::{BTreeMap, HashSet};
use std::{fmt, iter};

use serde::Deserializer;
use serde::de::{SeqAccess, Visitor};
use serde_json::{Map, Value, json};

use super::records::{Record, Records};
use super::text::too_many_rows;
use super::{LineError, Table};

const EXPECTED: &str =
    "expected one JSON object per image, such as {\"file_name\": \"1.jpg\", \"label\": \"cat\"}";

/// Reads at most `most_rows` objects, of which only one at a time is in memory.
pub(crate) fn read(text: &[u8], most_rows: usize) -> Result<Table, LineError> {
    let mut table = Table::new(Vec::new(), None, Records::default());
    let (mut seen, mut most_keys, mut refusal) = (HashSet::new(), usize::MAX, None);
    let mut add = |line, value| {
        let Value::Object(object) = value else {
            return Err((line, EXPECTED.to_owned()));
        };
        let object = task(&object).unwrap_or(object);
        for (name, value) in &object {
            if !seen.contains(name) {
                seen.insert(name.clone());
                table.names.push(name.clone());
            }
            table.lists.extend(value.is_array().then(|| name.clone()));
        }
        if table.records.len() == 1 {
            most_keys = MAX_KEYS + object.len();
        }
        if table.names.len() > most_keys {
            return Err((1, EXPECTED.to_owned()));
        }
        if table.records.len() == most_rows {
            return Err(too_many_rows());
        }
        let cell = |name| object.get(name).map_or_else(String::new, cell);
        table.records.push(line, table.names.iter().map(cell));
        Ok(())
    };
    // Text that is not JSON at all may start with a value, so its error comes first.
    let each = |line, value| refusal = refusal.take().or_else(|| add(line, value).err());
    for_each_value(text, each).map_err(|error| (0, format!("it is not valid JSON: {error}")))?;
    refusal.map_or(Ok(()), Err)?;
    let width = table.names.len();
    if table.records.len() == 1 && width > MAX_KEYS {
        return Err((1, EXPECTED.to_owned()));
    }
    if table.records.iter().any(|record| record.len() < width) {
        let padded = |record| Record::cells(record).chain(iter::repeat("")).take(width);
        let records = table.records.iter();
        table.records = records
            .map(|record| (record.line, padded(record)))
            .collect();
    }
    Ok(Table { line: 1, ..table })
}

/// More keys than this, beyond those of a typical row, are not columns, but the entries of a dictionary.
const MAX_KEYS: usize = 1000;

/// Passes on the items of an array with their positions, or the values of JSON Lines with their line numbers.
fn for_each_value(text: &[u8], mut each: impl FnMut(u32, Value)) -> serde_json::Result<()> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    if text.trim_ascii_start().starts_with(b"[") {
        parser.deserialize_seq(Items(each))?;
        return parser.end();
    }
    let (mut stream, mut line, mut start) = (parser.into_iter(), 1, 0);
    while let Some(value) = stream.next().transpose()? {
        let read = &text[start..stream.byte_offset()];
        line += read.iter().filter(|byte| **byte == b'\n').count() as u32;
        start += read.len();
        each(line, value);
    }
    Ok(())
}

/// Calls a function with the position and the value of each item of an array.
struct Items<F>(F);

impl<'de, F: FnMut(u32, Value)> Visitor<'de> for Items<F> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        let mut position = 0;
        while let Some(item) = items.next_element()? {
            position += 1;
            self.0(position, item);
        }
        Ok(())
    }
}

/// Returns the data of a Label Studio task, and the choices of its annotations by the name of their control.
fn task(object: &Map<String, Value>) -> Option<Map<String, Value>> {
    let mut columns = object.get("data")?.as_object()?.clone();
    let annotations = object.get("annotations").or(object.get("completions"))?;
    let mut choices: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    let annotations = annotations.as_array()?.iter();
    let kept = annotations.filter(|annotation| annotation["was_cancelled"] != true);
    for result in kept
        .filter_map(|annotation| annotation["result"].as_array())
        .flatten()
    {
        for choice in result["value"]["choices"].as_array().into_iter().flatten() {
            let chosen = choices.entry(result["from_name"].as_str().unwrap_or("choice"));
            let chosen = chosen.or_default();
            chosen.extend((!chosen.contains(&choice)).then_some(choice));
        }
    }
    for (name, all) in choices {
        columns.insert(name.to_owned(), json!(all));
    }
    Some(columns)
}

/// Returns a value as the text of a cell. Several values are written as Label Studio writes them in a CSV file.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.trim().to_owned(),
        Value::Array(items) if items.len() < 2 => items.first().map_or_else(String::new, cell),
        Value::Array(_) => json!({ "choices": value }).to_string(),
        _ => value.to_string(),
    }
}

/// Returns the labels in a cell such as `{"choices": ["cat", "dog"]}`, or `None` for any other cell.
pub(crate) fn choices(text: &str) -> Option<Vec<String>> {
    let object: Value = serde_json::from_str(text.starts_with('{').then_some(text)?).ok()?;
    Some(object["choices"].as_array()?.iter().map(cell).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_may_lack_keys_but_not_exceed_the_limit() {
        for text in [r#"{"b":1} {"a":2}"#, r#"[{"b":1}, {"a":2}]"#] {
            let table = read(text.as_bytes(), 2).unwrap();
            assert_eq!(table.names, ["b", "a"]);
            let cells = table.records.iter().flat_map(Record::cells);
            assert_eq!(Vec::from_iter(cells), ["1", "", "", "2"]);
            assert_eq!(read(text.as_bytes(), 1).err(), Some(too_many_rows()));
        }
    }
}
