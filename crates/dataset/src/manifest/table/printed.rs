//! Reads cells in which a program has printed a value: JSON, or the text of Python, NumPy, PyTorch, R or PostgreSQL.

use serde_json::Value;

use super::json;
use super::numbers::{is_unknown, truth};

const QUOTES: [char; 2] = ['\'', '"'];
/// The types that print as a call, apart from those of NumPy.
#[rustfmt::skip]
const TYPES: [&str; 10] = [
    "set", "frozenset", "list", "tuple", "dict_keys", "dict_values", "array", "tensor", "Index", "c",
];
/// The empty vectors of R.
const EMPTY: [&str; 3] = ["character(0)", "integer(0)", "numeric(0)"];
/// The words that stand for a missing item unless they are quoted.
const MISSING: [&str; 7] = ["nan", "NaN", "None", "null", "NULL", "NA", "<NA>"];
const MAX_DEPTH: usize = 6;

/// A printed value. A missing item is empty, and nested lists are flattened.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Printed {
    Scalar(String),
    List(Vec<String>),
    Mapping(Vec<(String, String)>),
}

/// Returns `None` for a cell of ordinary text.
pub(crate) fn parse(cell: &str) -> Option<Printed> {
    let items = cell.starts_with('[').then(|| serde_json::from_str(cell));
    let items: Option<Vec<Value>> = items.and_then(Result::ok);
    match items.filter(|items| !items.iter().any(Value::is_array)) {
        Some(items) => Some(Printed::List(items.iter().map(json::cell).collect())),
        None => (json::choices(cell).map(Printed::List)).or_else(|| value(cell, 0)),
    }
}

/// Returns the value of a cell such as `np.float32(1.0)` or `tensor(3)`.
pub(crate) fn scalar(cell: &str) -> Option<String> {
    match value(cell, 0)? {
        Printed::Scalar(text) => Some(text),
        _ => None,
    }
}

/// Like [`scalar`], and also for a list of at most one item. `[blank]` is taken for a name.
pub(crate) fn single(cell: &str) -> Option<String> {
    match parse(cell)? {
        Printed::Scalar(text) => Some(text),
        Printed::List(mut items) if items.len() < 2 => {
            let item = items.pop().unwrap_or_default();
            (cell.contains(QUOTES) || is_unknown(&item) || is_literal(&item)).then_some(item)
        }
        _ => None,
    }
}

fn value(text: &str, depth: usize) -> Option<Printed> {
    if depth > MAX_DEPTH {
        return None;
    }
    match text {
        "np.True_" | "np.False_" => Some(Printed::Scalar(text[3..text.len() - 1].to_owned())),
        _ if EMPTY.contains(&text) => Some(Printed::List(Vec::new())),
        _ if text.starts_with(['[', '(', '{']) => collection(text, depth),
        _ if text.ends_with(')') => call(text, depth),
        _ if text.starts_with(['b', 'u']) => string(text).map(Printed::Scalar),
        _ => None,
    }
}

/// Reads `set()`, `np.str_('a')`, `array([1, 2], dtype=int8)` or `c("a", "b")`.
fn call(text: &str, depth: usize) -> Option<Printed> {
    let (name, arguments) = text.strip_suffix(')')?.split_once('(')?;
    if !TYPES.contains(&name) && !name.starts_with("np.") {
        return None;
    }
    let is_keyword = |argument: &&str| {
        let name = argument.split_once('=').map(|(name, _)| name);
        name.is_some_and(|name| name.chars().all(|c| c.is_alphabetic() || c == '_'))
    };
    let mut arguments = pieces(arguments, |c| c == ',')?;
    arguments.retain(|argument| !is_keyword(argument));
    match arguments[..] {
        [only] => literal(only, depth),
        _ => (arguments.iter().map(|argument| literal(argument, depth)))
            .collect::<Option<_>>()
            .map(flattened),
    }
}

fn collection(text: &str, depth: usize) -> Option<Printed> {
    let inner = text[1..].strip_suffix([']', ')', '}'])?.trim();
    let mut items = pieces(inner, |c| c == ',')?;
    if text.starts_with('{') && !items.is_empty() {
        let entries: Option<_> = items.iter().map(|item| entry(item, depth)).collect();
        if let Some(entries) = entries {
            return Some(Printed::Mapping(entries));
        }
    }
    let has_commas = items.first().is_some_and(|first| *first != inner);
    // `(left)` is a name.
    if text.starts_with('(') && !has_commas && !inner.is_empty() && !inner.starts_with(QUOTES) {
        return None;
    }
    if !has_commas {
        // NumPy separates the items by spaces, but `[red car]` has one.
        let words = pieces(inner, |c| c.is_whitespace() || c == ';')?;
        let is_item =
            |word: &&str| !word.contains(char::is_alphabetic) || literal(word, depth).is_some();
        if words.iter().all(is_item) {
            items = words;
        }
    }
    let item = |item: &str| literal(item, depth).unwrap_or_else(|| Printed::Scalar(item.into()));
    Some(flattened(items.into_iter().map(item).collect()))
}

/// Reads `'a': 1`.
fn entry(text: &str, depth: usize) -> Option<(String, String)> {
    let [key, value] = pieces(text, |c| c == ':')?[..] else {
        return None;
    };
    let scalar = |text| match literal(text, depth)? {
        Printed::Scalar(text) => Some(text),
        _ => None,
    };
    Some((scalar(key)?, scalar(value).unwrap_or_else(|| value.into())))
}

fn flattened(items: Vec<Printed>) -> Printed {
    let texts = items.into_iter().flat_map(|item| match item {
        Printed::Scalar(text) => vec![text],
        Printed::List(texts) => texts,
        Printed::Mapping(entries) => vec![format!("{entries:?}")],
    });
    Printed::List(texts.collect())
}

fn is_literal(text: &str) -> bool {
    text.parse::<f64>().is_ok() || truth(text).is_some()
}

/// Reads an item of a collection, unless it is text without quotes.
fn literal(text: &str, depth: usize) -> Option<Printed> {
    match text {
        _ if MISSING.contains(&text) => Some(Printed::Scalar(String::new())),
        _ if is_literal(text) => {
            // NumPy and PyTorch print the float 1 as `1.`.
            Some(Printed::Scalar(text.trim_end_matches('.').to_owned()))
        }
        _ => (string(text).map(Printed::Scalar)).or_else(|| value(text, depth + 1)),
    }
}

/// Reads a quoted string, with Python's prefixes and escapes.
fn string(text: &str) -> Option<String> {
    let quoted = text.strip_prefix(['b', 'u']).unwrap_or(text);
    let quote = quoted.chars().next().filter(|c| QUOTES.contains(c))?;
    let (mut rest, mut bytes) = (quoted[1..].strip_suffix(quote)?, Vec::new());
    while let Some((before, after)) = rest.split_once('\\') {
        bytes.extend(before.bytes());
        let code = |digits: usize| u32::from_str_radix(after.get(1..=digits)?, 16).ok();
        let (character, length) = match after.chars().next()? {
            'x' => (code(2).and_then(char::from_u32), 3),
            'u' => (code(4).and_then(char::from_u32), 5),
            'n' => (Some('\n'), 1),
            't' => (Some('\t'), 1),
            other => (['\\', '\'', '"'].contains(&other).then_some(other), 1),
        };
        match character {
            Some(byte) if text.starts_with('b') => bytes.push(byte as u8),
            Some(character) => bytes.extend(character.to_string().bytes()),
            None => bytes.push(b'\\'),
        }
        rest = &after[character.map_or(0, |_| length)..];
    }
    bytes.extend(rest.bytes());
    Some(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Splits `text` at the separators outside quotes and brackets, or returns `None` if those are not balanced.
fn pieces(text: &str, is_separator: fn(char) -> bool) -> Option<Vec<&str>> {
    let (mut pieces, mut start, mut depth, mut quote) = (Vec::new(), 0, 0_usize, None);
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        // The apostrophe of `men's` opens no string.
        let opens = || {
            let before = text[..at].strip_suffix(['b', 'u']).unwrap_or(&text[..at]);
            !before.ends_with(char::is_alphanumeric)
        };
        match (quote, character) {
            (Some(_), '\\') => _ = characters.next(),
            (Some(open), _) => quote = Some(open).filter(|open| *open != character),
            (None, '\'' | '"') if opens() => quote = Some(character),
            (None, '[' | '(' | '{') => depth += 1,
            (None, ']' | ')' | '}') => depth = depth.checked_sub(1)?,
            (None, _) if depth == 0 && is_separator(character) => {
                pieces.push(text[start..at].trim());
                start = at + character.len_utf8();
            }
            _ => {}
        }
    }
    pieces.push(text[start..].trim());
    pieces.retain(|piece| !piece.is_empty());
    (depth == 0 && quote.is_none()).then_some(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collections_are_read_as_their_programs_print_them() {
        #[rustfmt::skip]
        let cases: [(&[&str], &[&str]); 7] = [
            (&[], &["set()", "frozenset()", "()", "{}", "array([], dtype='<U1')", "tensor([])", "character(0)"]),
            (&["a b"], &["('a b',)", "{'a b'}", "[a b]", "[np.str_('a b')]", "{\"a b\"}", "[[\"a b\"]]"]),
            (&["a", "b, c"], &[
                "{'a', 'b, c'}", "frozenset({'a', 'b, c'})", "['a' 'b, c']", "[np.str_('a'), np.str_('b, c')]",
                "array(['a', 'b, c'],\n dtype=object)", "[b'a', u'b, c']", "c(\"a\", \"b, c\")", "{a,\"b, c\"}",
                "dict_keys(['a', 'b, c'])", "Index(['a', 'b, c'], dtype='object')", "[list(['a']) list(['b, c'])]",
            ]),
            (&["0", "", "1"], &[
                "[0, NaN, 1]", "[0, null, 1]", "(0, None, 1)", "[ 0. nan  1.]", "tensor([0., nan, 1.], device='cuda:0')",
                "[np.int64(0), np.float64(nan), np.int64(1)]", "c(0, NA, 1)", "[0, <NA>, 1]",
            ]),
            (&["True", "False"], &["[ True False]", "[np.True_, np.False_]"]),
            (&["men's", "café"], &["[men's, café]", r"['men\'s', b'caf\xc3\xa9']", r#"["men's", 'caf\u00e9']"#]),
            (&["None", "a (b)"], &["['None', 'a (b)']", "['None', a (b)]"]),
        ];
        for (items, cells) in cases {
            let expected = Printed::List(items.iter().map(ToString::to_string).collect());
            for cell in cells {
                assert_eq!(parse(cell).as_ref(), Some(&expected), "{cell}");
            }
        }
    }

    #[test]
    fn names_with_brackets_stay_names() {
        for name in [
            "(left)",
            "car (red)",
            "set(s)",
            "f(1)",
            "(a), (b)",
            "[a]|[b]",
            "b's",
            "[",
            "b'",
        ] {
            assert_eq!(parse(name), None, "{name}");
        }
        assert!(parse(&("[".repeat(9999) + &"]".repeat(9999))).is_some());
    }
}
