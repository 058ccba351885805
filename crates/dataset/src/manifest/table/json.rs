//! Turns JSON Lines, or a JSON array of objects, into a table. The tasks of a Label Studio export are flattened
//! to the columns of its CSV export.

use std::collections::{BTreeMap, HashSet};

use csv::StringRecord;
use serde_json::{Map, Value, json};

use super::{LineError, Table};

const EXPECTED: &str =
    "expected one JSON object per image, such as {\"file_name\": \"1.jpg\", \"label\": \"cat\"}";

pub(crate) fn read(text: &[u8]) -> Result<Table, LineError> {
    let mut objects = Vec::new();
    for (line, value) in values(text)? {
        let Value::Object(object) = value else {
            return Err((line, EXPECTED.to_owned()));
        };
        objects.push((line, task(&object).unwrap_or(object)));
    }
    let (mut names, mut seen) = (Vec::<String>::new(), HashSet::new());
    let most = MAX_KEYS + objects.get(1).map_or(0, |(_, second)| second.len());
    for name in objects.iter().flat_map(|(_, object)| object.keys()) {
        if names.len() > most {
            return Err((1, EXPECTED.to_owned()));
        }
        if seen.insert(name) {
            names.push(name.clone());
        }
    }
    let fields = objects.iter().flat_map(|(_, object)| object);
    let arrays = fields.filter(|(_, value)| value.is_array());
    let lists = arrays.map(|(name, _)| name.clone()).collect();
    let record = |(line, object): (u64, Map<String, Value>)| {
        let cells = names
            .iter()
            .map(|name| object.get(name).map_or_else(String::new, cell));
        (line, cells.collect::<StringRecord>())
    };
    let records = objects.into_iter().map(record).collect();
    let table = Table::new(names, None, records);
    Ok(Table {
        line: 1,
        lists,
        ..table
    })
}

/// More keys than this, beyond those of a typical row, are not columns, but the entries of a dictionary.
const MAX_KEYS: usize = 1000;

/// Returns the items of an array with their positions, or the values of JSON Lines with their line numbers.
fn values(text: &[u8]) -> Result<Vec<(u64, Value)>, LineError> {
    let invalid = |error: serde_json::Error| format!("it is not valid JSON: {error}");
    if text.trim_ascii_start().starts_with(b"[") {
        let items: Vec<Value> =
            serde_json::from_slice(text).map_err(|error| (0, invalid(error)))?;
        return Ok((1..).zip(items).collect());
    }
    let (mut values, mut line, mut start) = (Vec::new(), 1, 0);
    let mut stream = serde_json::Deserializer::from_slice(text).into_iter();
    while let Some(value) = stream.next() {
        let value = value.map_err(|error| (0, invalid(error)))?;
        let read = &text[start..stream.byte_offset()];
        line += read.iter().filter(|byte| **byte == b'\n').count() as u64;
        start += read.len();
        values.push((line, value));
    }
    Ok(values)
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
