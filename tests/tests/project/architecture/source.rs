//! The Rust sources of the workspace as token trees: which files there are, which module each one
//! is, which paths it names and how long its functions are. It judges nothing.
//!
//! It reads tokens rather than text, so that comments and strings do not count, and rather than a
//! syntax tree, so that what stands inside a macro does.

use std::path::{Path, PathBuf};
use std::process::Command;

use integration_tests::sorted;
use proc_macro2::{Delimiter, Group, Spacing, TokenStream, TokenTree};
use serde_json::Value;

/// A Rust source file. Its path is relative to the repository root.
pub(crate) struct File {
    pub(crate) path: String,
    pub(crate) lines: usize,
    pub(crate) tokens: TokenStream,
}

/// A source file as a module of its crate, without the items that are compiled only for tests.
pub(crate) struct Module {
    /// The name of the crate, then those of the modules.
    pub(crate) name: Vec<String>,
    pub(crate) file: String,
    pub(crate) children: Vec<String>,
    pub(crate) tokens: TokenStream,
}

/// A path of at least two segments, as `crate::store::Upload`.
type Name = Vec<String>;

pub(crate) fn root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("the package has a parent").to_owned()
}

/// Every Rust file of the workspace.
pub(crate) fn files() -> Vec<File> {
    files_with(&[""])
}

/// The Rust files whose text contains one of the `words`, even in a comment or in a longer word. Searching a text is
/// much faster than parsing it.
pub(crate) fn files_with(words: &[&str]) -> Vec<File> {
    let mut paths = files_ending_in("rs");
    paths.retain(|path| {
        let text = std::fs::read_to_string(path).expect("a readable file");
        words.iter().any(|word| text.contains(word))
    });
    paths.iter().map(|path| read(&root(), path)).collect()
}

/// The Rust files in these `folders`, which are relative to the repository root.
pub(crate) fn files_in(folders: &[&str]) -> Vec<File> {
    let (root, mut paths) = (root(), files_ending_in("rs"));
    paths.retain(|path| {
        folders
            .iter()
            .any(|folder| path.starts_with(root.join(folder)))
    });
    paths.iter().map(|path| read(&root, path)).collect()
}

/// Returns the files with this extension in the folders that hold sources. The other folders at the top level hold
/// builds, data sets and runs.
pub(crate) fn files_ending_in(extension: &str) -> Vec<PathBuf> {
    let code = ["coordinator", "crates", "proto", "tests", "worker"];
    let others = [".github", "benchmarks", "deploy", "docs"];
    let folders = code.iter().chain(&others);
    let mut pending = Vec::from_iter(folders.map(|folder| root().join(folder)));
    let mut found = Vec::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            pending.extend(sorted(&path));
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found
}

fn read(root: &Path, path: &Path) -> File {
    let text = std::fs::read_to_string(path).expect("a readable file");
    let path = path.strip_prefix(root).expect("a file below the root");
    let path = path.to_string_lossy().into_owned();
    let tokens = text.parse();
    File {
        lines: text.lines().count(),
        tokens: tokens.unwrap_or_else(|error| panic!("{path}: {error}")),
        path,
    }
}

/// Asks Cargo for the module path and the root file of each library and program of the product.
fn crate_roots() -> Vec<(Name, PathBuf)> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    let output = cargo.current_dir(root()).output().expect("Cargo starts");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let mut roots = Vec::new();
    for package in metadata["packages"].as_array().expect("a list") {
        let mut targets = package["targets"].as_array().expect("a list").iter();
        let is_product = package["name"] != "integration-tests" && package["name"] != "zip";
        if let Some(library) = targets.find(|target| is_product && target["kind"][0] == "lib") {
            let [name, path] = ["name", "src_path"].map(|key| library[key].as_str().expect("text"));
            let main = Path::new(path).with_file_name("main.rs");
            roots.push((vec![name.to_owned()], path.into()));
            roots.extend(
                main.exists()
                    .then(|| (vec![name.to_owned(), "main".to_owned()], main)),
            );
        }
    }
    roots
}

/// Returns the modules of the product, following the `mod` declarations from the root files.
pub(crate) fn modules() -> Vec<Module> {
    modules_below(crate_roots())
}

/// Like [`modules`], for the crate with this `name`.
pub(crate) fn modules_of(name: &str) -> Vec<Module> {
    let mut roots = crate_roots();
    roots.retain(|(path, _)| path[0] == name);
    modules_below(roots)
}

fn modules_below(roots: Vec<(Name, PathBuf)>) -> Vec<Module> {
    let (root, mut found) = (root(), Vec::new());
    let with_folder = |(name, path): (Name, PathBuf)| (name, path.clone(), path.with_file_name(""));
    let mut pending = Vec::from_iter(roots.into_iter().map(with_folder));
    while let Some((name, path, folder)) = pending.pop() {
        let file = read(&root, &path);
        let tokens = without_tests(file.tokens);
        for child in child_modules(&tokens) {
            let flat = folder.join(format!("{child}.rs"));
            let path = if flat.exists() {
                flat
            } else {
                folder.join(&child).join("mod.rs")
            };
            let mut name = name.clone();
            name.push(child.clone());
            pending.push((name, path, folder.join(child)));
        }
        found.push(Module {
            name,
            file: file.path,
            children: child_modules(&tokens),
            tokens,
        });
    }
    found
}

/// The names in `mod name;`.
fn child_modules(tokens: &TokenStream) -> Vec<String> {
    let trees: Vec<TokenTree> = tokens.clone().into_iter().collect();
    let declared = trees
        .windows(3)
        .filter(|three| is_word(&three[0], "mod") && is_punct(&three[2], ';'));
    declared.map(|three| three[1].to_string()).collect()
}

/// Returns the tokens without the items marked `#[cfg(test)]`, at any depth.
pub(crate) fn without_tests(tokens: TokenStream) -> TokenStream {
    let mut kept = Vec::new();
    let mut trees = tokens.into_iter().peekable();
    while let Some(tree) = trees.next() {
        let attribute = is_punct(&tree, '#')
            .then(|| trees.next_if(|next| is_group(next, Delimiter::Bracket)))
            .flatten();
        match attribute {
            Some(attribute) if attribute.to_string().replace(' ', "") == "[cfg(test)]" => {
                skip_item(&mut trees);
            }
            Some(attribute) => kept.extend([tree, attribute]),
            None => kept.push(match tree {
                TokenTree::Group(group) => {
                    let mut inner = Group::new(group.delimiter(), without_tests(group.stream()));
                    inner.set_span(group.span());
                    TokenTree::Group(inner)
                }
                other => other,
            }),
        }
    }
    kept.into_iter().collect()
}

/// Skips one item, which ends at a semicolon or at braces other than those of a `use` list.
fn skip_item(trees: &mut impl Iterator<Item = TokenTree>) {
    let mut import = false;
    for tree in trees {
        import |= is_word(&tree, "use");
        if is_punct(&tree, ';') || (!import && is_group(&tree, Delimiter::Brace)) {
            return;
        }
    }
}

/// Every path in `tokens`; each entry of a list in braces is a path of its own.
pub(crate) fn names(tokens: &TokenStream) -> Vec<Name> {
    let mut found = Vec::new();
    names_below(&[], tokens, &mut found);
    found
}

fn names_below(prefix: &[String], tokens: &TokenStream, found: &mut Vec<Name>) {
    let trees: Vec<TokenTree> = tokens.clone().into_iter().collect();
    let mut at = 0;
    while at < trees.len() {
        let TokenTree::Ident(first) = &trees[at] else {
            if let TokenTree::Group(group) = &trees[at] {
                names_below(&[], &group.stream(), found);
            }
            at += 1;
            continue;
        };
        if first == "as" {
            // What follows is a new name, not a path.
            at += 2;
            continue;
        }

        let mut segments = prefix.to_vec();
        segments.push(first.to_string());
        at += 1;
        while is_path_separator(&trees, at) {
            at += 2;
            match trees.get(at) {
                Some(TokenTree::Ident(next)) => segments.push(next.to_string()),
                Some(TokenTree::Group(list)) if list.delimiter() == Delimiter::Brace => {
                    names_below(&segments, &list.stream(), found);
                    segments.clear();
                }
                // A turbofish, or everything (`*`).
                _ => break,
            }
            at += 1;
        }
        if segments.len() > 1 {
            found.push(segments);
        }
    }
}

fn is_path_separator(trees: &[TokenTree], at: usize) -> bool {
    matches!(trees.get(at..at + 2), Some([TokenTree::Punct(first), second])
        if first.as_char() == ':' && first.spacing() == Spacing::Joint && is_punct(second, ':'))
}

/// The name and the length of every function with a body in `tokens`, also in other functions and in macros.
pub(crate) fn functions(tokens: &TokenStream) -> Vec<(String, usize)> {
    let trees: Vec<TokenTree> = tokens.clone().into_iter().collect();
    let mut found = Vec::new();
    for (at, tree) in trees.iter().enumerate() {
        if let TokenTree::Group(group) = tree {
            found.extend(functions(&group.stream()));
        }
        if let (true, Some(TokenTree::Ident(name))) = (is_word(tree, "fn"), trees.get(at + 1)) {
            let body = trees[at..]
                .iter()
                .take_while(|tree| !is_punct(tree, ';'))
                .find(|tree| is_group(tree, Delimiter::Brace));
            let lines = body.map(|body| 1 + body.span().end().line - tree.span().start().line);
            found.extend(lines.map(|lines| (name.to_string(), lines)));
        }
    }
    found
}

/// Whether the word stands anywhere in `tokens`.
pub(crate) fn has_word(tokens: &TokenStream, word: &str) -> bool {
    tokens.clone().into_iter().any(|tree| match &tree {
        TokenTree::Group(group) => has_word(&group.stream(), word),
        _ => is_word(&tree, word),
    })
}

fn is_word(tree: &TokenTree, word: &str) -> bool {
    matches!(tree, TokenTree::Ident(ident) if ident == word)
}

fn is_punct(tree: &TokenTree, punct: char) -> bool {
    matches!(tree, TokenTree::Punct(found) if found.as_char() == punct)
}

fn is_group(tree: &TokenTree, delimiter: Delimiter) -> bool {
    matches!(tree, TokenTree::Group(group) if group.delimiter() == delimiter)
}
