//! Tests that no warning about a result bypasses `protocol::warning`, and that the manual lists every kind.

use std::collections::BTreeMap;

use integration_tests::read;

use super::architecture::source::{self, without_tests};

const OWNER: &str = "proto/protocol/src/warning.rs";

/// The files that word a warning themselves, with the number of such texts. None of these bears on a result: they are
/// about speed, storage, or a command that trains nothing.
const CONSOLE_ONLY: [(&str, usize); 14] = [
    ("coordinator/job/src/mlflow/mod.rs", 1),
    ("coordinator/mirror/src/uploads.rs", 3),
    ("coordinator/job/src/request/changed_data.rs", 1),
    ("coordinator/job/src/run/ending.rs", 2),
    ("coordinator/job/src/stored/find.rs", 1),
    ("coordinator/job/src/request/foreign_rank.rs", 1),
    ("coordinator/job/src/run/open.rs", 1),
    ("coordinator/job/src/stages/comparison/mod.rs", 1),
    ("coordinator/server/src/observe/messages.rs", 4),
    // This one repeats a run's stored warnings after its name.
    ("coordinator/src/commands/compare.rs", 1),
    ("coordinator/src/commands/fetch.rs", 1),
    ("coordinator/src/commands/export.rs", 1),
    // Both are about latency.
    ("coordinator/job/src/stages/export/mod.rs", 2),
    ("crates/bucket/src/patience.rs", 1),
];

/// The libraries that judge data, settings and results. They return what they find, and print nothing.
const JUDGING: [&str; 8] = [
    "coordinator/config/",
    "coordinator/core/",
    "coordinator/report/",
    "crates/dataset/",
    "crates/duplicates/",
    "crates/raster/",
    "crates/scoring/",
    "worker/data/src/decode/",
];

/// Returns the code of each source file of the programs that mentions `word`, without its tests and comments.
fn product_code(word: &str) -> impl Iterator<Item = (String, String)> + use<> {
    let is_product = |path: &str| {
        let mut parts = path.split('/');
        !parts.any(|part| matches!(part, "tests" | "tests.rs" | "examples" | "build.rs"))
    };
    let files = source::files_with(&[word]).into_iter();
    let files = files.filter(move |file| is_product(&file.path));
    files.map(|file| (file.path, without_tests(file.tokens).to_string()))
}

#[test]
fn only_the_warning_type_words_a_warning_about_results() {
    let count = |(path, code): (String, String)| (path, code.matches("\"warning: ").count());
    let mut found = BTreeMap::from_iter(product_code("warning: ").map(count));
    found.retain(|path, count| *count > 0 && path != OWNER);
    let allowed = BTreeMap::from(CONSOLE_ONLY.map(|(path, count)| (path.to_owned(), count)));
    assert_eq!(
        found, allowed,
        "if a new warning casts doubt on a result, return it as a `Warning`; see {OWNER}"
    );
}

#[test]
fn the_libraries_that_judge_data_log_no_warnings() {
    let logs = |(path, code): &(String, String)| {
        JUDGING.iter().any(|folder| path.starts_with(folder)) && code.contains("warn !")
    };
    let found = Vec::from_iter(product_code("warn").filter(logs).map(|(path, _)| path));
    assert_eq!(found, [""; 0], "return a `Warning` instead; see {OWNER}");
}

#[test]
fn the_manual_lists_every_kind_in_its_order_with_a_remedy() {
    let source = read(source::root().join(OWNER));
    let (_, variants) = source.split_once("pub enum WarningKind {").unwrap();
    let (variants, _) = variants.split_once("\n}").unwrap();
    let variants = variants.lines().filter(|line| !line.contains("//"));
    let variants = variants.filter_map(|line| line.trim().strip_suffix(','));
    let mut declared = Vec::from_iter(variants.map(str::to_lowercase));

    let manual = read(source::root().join("docs/reference/warnings.md"));
    let (_, table) = manual.split_once("## Kinds").unwrap();
    let (table, stored) = table.split_once("A stored run may also have").unwrap();
    let stored = Vec::from_iter(
        stored
            .split('`')
            .skip(1)
            .step_by(2)
            .map(|name| name.replace('_', "")),
    );
    assert!(
        stored.iter().all(|name| declared.contains(name)),
        "{stored:?}"
    );
    declared.retain(|name| !stored.contains(name));
    let rows = table.lines().filter_map(|line| line.strip_prefix("| `"));
    let listed = rows.map(|row| {
        let [name, _, remedy] = Vec::from_iter(row.split(" | "))[..] else {
            panic!("a kind needs a cause and a remedy: {row}");
        };
        assert!(remedy.ends_with(". |"), "{row}");
        name.replace(['_', '`'], "")
    });
    assert_eq!(Vec::from_iter(listed), declared);
}
