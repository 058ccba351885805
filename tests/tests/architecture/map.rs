//! Reads the components and their imports from the source code, and from the map in docs/architecture.md.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{self, Module, Name};

/// Each crate's name in `use` paths, and its root files.
const CRATES: &[(&str, &[&str])] = &[
    ("proto", &["proto/src/lib.rs"]),
    ("protocol", &["proto/protocol/src/lib.rs"]),
    ("common", &["crates/common/src/lib.rs"]),
    ("dataset", &["crates/dataset/src/lib.rs"]),
    ("input", &["crates/input/src/lib.rs"]),
    ("models", &["crates/models/src/lib.rs"]),
    ("processes", &["crates/processes/src/lib.rs"]),
    ("scoring", &["crates/scoring/src/lib.rs"]),
    ("settings", &["crates/settings/src/lib.rs"]),
    ("weight_files", &["crates/weight-files/src/lib.rs"]),
    ("coordinator_config", &["coordinator/config/src/lib.rs"]),
    ("coordinator_core", &["coordinator/core/src/lib.rs"]),
    ("coordinator", &["coordinator/server/src/lib.rs"]),
    ("export", &["coordinator/export/src/lib.rs"]),
    ("fetch", &["coordinator/fetch/src/lib.rs"]),
    ("report", &["coordinator/report/src/lib.rs"]),
    ("rundir", &["coordinator/rundir/src/lib.rs"]),
    (
        "coordinator_cli",
        &["coordinator/src/lib.rs", "coordinator/src/main.rs"],
    ),
    ("worker", &["worker/src/lib.rs", "worker/src/main.rs"]),
    ("worker_control", &["worker/control/src/lib.rs"]),
    ("worker_data", &["worker/data/src/lib.rs"]),
    ("c10d", &["worker/c10d/src/lib.rs"]),
    ("kernels", &["worker/kernels/src/lib.rs"]),
    ("shim", &["worker/shim/src/lib.rs"]),
];

/// Maps a module, with its submodules, to a component. The first match wins.
const COMPONENTS: &[(&str, &str)] = &[
    ("proto", "proto"),
    ("protocol", "protocol"),
    ("common", "common"),
    ("dataset", "dataset"),
    ("input", "input"),
    ("models", "models"),
    ("processes", "processes"),
    ("scoring", "scoring"),
    ("settings", "settings"),
    ("weight_files", "weight-files"),
    ("coordinator_cli", "cli"),
    ("coordinator_config", "config"),
    ("coordinator_core", "core"),
    ("export", "export"),
    ("fetch", "fetch"),
    ("report", "report"),
    ("rundir", "rundir"),
    ("coordinator::admin", "admin"),
    ("coordinator::app", "app"),
    ("coordinator::launcher", "launcher"),
    ("coordinator::net", "net"),
    ("coordinator::observe", "observe"),
    ("coordinator::rpc", "rpc"),
    ("coordinator::runtime", "runtime"),
    ("worker::predict", "worker/predict"),
    ("worker::survey", "worker/survey"),
    ("worker::trainer", "worker/trainer"),
    ("worker::model", "worker/model"),
    ("worker::probe", "worker/probe"),
    ("worker::objective", "worker/objective"),
    // This includes the flags, logs and exit codes of the program.
    ("worker", "worker/agent"),
    ("worker_control", "worker/control"),
    ("worker_data", "worker/data"),
    ("c10d", "worker/c10d"),
    ("kernels", "worker/kernels"),
    ("shim", "worker/shim"),
];

/// The imports between components, each with one source location as an example.
pub(crate) type Arrows = BTreeMap<(String, String), String>;

#[derive(Default)]
pub(crate) struct Sources {
    pub(crate) components: BTreeSet<String>,
    pub(crate) arrows: Arrows,
    /// Modules that belong to no component.
    pub(crate) unassigned: BTreeSet<String>,
}

/// Finds the components in the source code, and their imports.
pub(crate) fn in_sources() -> Sources {
    let mut found = Sources::default();
    for module in CRATES.iter().flat_map(modules_of) {
        let imports: Vec<(Name, Vec<String>)> = source::names(&module.tokens)
            .into_iter()
            .filter_map(|name| resolve(&module, &name).map(|target| (name, target)))
            .collect();
        let Some(from) = component(&module.name) else {
            // The root of a crate of several components only declares them.
            if !imports.is_empty() {
                found.unassigned.insert(module.name.join("::"));
            }
            continue;
        };
        found.components.insert(from.to_owned());
        for (name, target) in imports {
            match component(&target) {
                Some(to) if to != from => {
                    let path = name.segments.join("::");
                    let place = format!("{}:{}: {path}", module.file, name.line);
                    let arrow = (from.to_owned(), to.to_owned());
                    found.arrows.entry(arrow).or_insert(place);
                }
                Some(_) => {}
                None => {
                    let module: Vec<String> = target.into_iter().take(2).collect();
                    found.unassigned.insert(module.join("::"));
                }
            }
        }
    }
    found
}

/// Returns the imports between files, except those between a module and its submodules, which share items by
/// design.
pub(crate) fn between_files() -> BTreeSet<(String, String)> {
    let modules: Vec<Module> = CRATES.iter().flat_map(modules_of).collect();
    let is_below = |one: &[String], other: &[String]| one.starts_with(other);
    let mut arrows = BTreeSet::new();
    for module in &modules {
        let names = source::names(&module.tokens);
        for target in names.iter().filter_map(|name| resolve(module, name)) {
            let holds = modules.iter().filter(|file| is_below(&target, &file.name));
            let Some(file) = holds.max_by_key(|file| file.name.len()) else {
                continue;
            };
            if !is_below(&module.name, &file.name) && !is_below(&file.name, &module.name) {
                arrows.insert((module.file.clone(), file.file.clone()));
            }
        }
    }
    arrows
}

fn modules_of((name, roots): &(&str, &[&str])) -> Vec<Module> {
    let roots = roots
        .iter()
        .filter(|root| source::root().join(root).exists());
    let found = roots.flat_map(|root| {
        let mut modules = source::modules(name, root);
        for module in &mut modules {
            if module.file.ends_with("main.rs") {
                module.name.push("main".to_owned());
            }
        }
        modules
    });
    found.collect()
}

fn component(module: &[String]) -> Option<&'static str> {
    let found = COMPONENTS.iter().find(|(prefix, _)| {
        let prefix: Vec<&str> = prefix.split("::").collect();
        module.len() >= prefix.len() && prefix.iter().zip(module).all(|(a, b)| a == b)
    });
    found.map(|(_, component)| *component)
}

/// Resolves a path to an absolute one that starts with a crate name. Returns `None` for paths outside the
/// workspace.
fn resolve(module: &Module, name: &Name) -> Option<Vec<String>> {
    let crate_name = |name: &str| CRATES.iter().any(|(known, _)| *known == name);
    let mut base = module.name.clone();
    let mut rest = name.segments.as_slice();
    match rest[0].as_str() {
        "crate" => base.truncate(1),
        "self" => {}
        "super" => {
            while let Some((first, others)) = rest.split_first()
                && first == "super"
            {
                base.pop();
                rest = others;
            }
            base.extend_from_slice(rest);
            return Some(base);
        }
        // A submodule hides a crate of the same name.
        first
            if source::child_modules(&module.tokens)
                .iter()
                .any(|child| child == first) =>
        {
            return None;
        }
        first if crate_name(first) => return Some(name.segments.clone()),
        _ => return None,
    }
    base.extend_from_slice(&rest[1..]);
    Some(base)
}

/// The first line of the map in docs/architecture.md.
const TITLE: &str = "# component -> the components that it imports";

/// Parses the map in docs/architecture.md. A line is `component -> component, component`, or only the name of
/// a component without imports. Lines that begin with `#` are comments.
pub(crate) fn in_docs() -> (BTreeSet<(String, String)>, BTreeSet<String>) {
    let page =
        std::fs::read_to_string(source::root().join("docs/architecture.md")).expect("the page");
    let (_, block) = page
        .split_once(TITLE)
        .expect("docs/architecture.md has a map");
    let (block, _) = block.split_once("```").expect("the block ends");
    let (mut arrows, mut components) = (BTreeSet::new(), BTreeSet::new());
    for line in block.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (from, to) = line.split_once("->").unwrap_or((line, ""));
        components.insert(from.trim().to_owned());
        for to in to.split(',').map(str::trim).filter(|to| !to.is_empty()) {
            arrows.insert((from.trim().to_owned(), to.to_owned()));
        }
    }
    (arrows, components)
}

/// Formats the map that docs/architecture.md must contain for these sources.
pub(crate) fn drawn(sources: &Sources) -> String {
    let mut lines: Vec<String> = Vec::new();
    for from in &sources.components {
        let to = sources.arrows.keys().filter(|(found, _)| found == from);
        let to: Vec<&str> = to.map(|(_, to)| to.as_str()).collect();
        lines.push(if to.is_empty() {
            from.clone()
        } else {
            format!("{from} -> {}", to.join(", "))
        });
    }
    lines.join("\n")
}

/// Returns an import cycle, if there is one.
pub(crate) fn cycle(arrows: &BTreeSet<(String, String)>) -> Option<Vec<String>> {
    let mut left: BTreeSet<&(String, String)> = arrows.iter().collect();
    // A component that imports none of the remaining ones is in no cycle.
    loop {
        let importers: BTreeSet<&String> = left.iter().map(|(from, _)| from).collect();
        let before = left.len();
        let next: BTreeSet<_> = left
            .iter()
            .copied()
            .filter(|(_, to)| importers.contains(to))
            .collect();
        left = next;
        if left.len() == before {
            break;
        }
    }
    let mut way = vec![left.first()?.0.clone()];
    loop {
        let last = way.last()?;
        let (_, next) = left.iter().find(|(from, _)| from == last)?;
        if let Some(start) = way.iter().position(|seen| seen == next) {
            let mut cycle = way.split_off(start);
            cycle.push(next.clone());
            return Some(cycle);
        }
        way.push(next.clone());
    }
}
