//! Reads the components and their imports from the source code, and from the maps in docs/development/architecture.md.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{self, Module};

/// The modules of the worker that are components of their own. The rest of its program is `worker/agent`.
const OF_THE_WORKER: [&str; 7] = [
    "features",
    "inference",
    "model",
    "objective",
    "policy",
    "probe",
    "trainer",
];

/// The name of the crate in `coordinator/core`.
const CORE: &str = "coordinator_core";

/// An import graph, which maps each component, module or source file to those that it imports.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns the name of the component that a module belongs to, which follows from its folder.
fn component(module: &Module) -> String {
    let (folder, _) = module.file.split_once("/src/").expect("a source file");
    match (folder, module.name.get(1)) {
        ("coordinator", _) => "cli".to_owned(),
        ("coordinator/server", Some(name)) => name.clone(),
        ("worker", Some(name)) if OF_THE_WORKER.contains(&name.as_str()) => {
            format!("worker/{name}")
        }
        ("worker", _) => "worker/agent".to_owned(),
        _ if folder.starts_with("worker/") => folder.to_owned(),
        _ => folder.rsplit('/').next().unwrap_or(folder).to_owned(),
    }
}

/// Returns the imports between components, and those between files. The latter leave out the imports between a
/// module and its submodules, which share items by design.
pub(crate) fn in_sources() -> (Graph, Graph) {
    let modules = source::modules();
    let by_name = BTreeMap::from_iter(modules.iter().map(|module| (&module.name[..], module)));
    let (mut components, mut files) = (Graph::new(), Graph::new());
    for module in &modules {
        let from = component(module);
        let of_component = components.entry(from.clone()).or_default();
        let of_file = files.entry(module.file.clone()).or_default();
        let names = source::names(&module.tokens);
        // An imported module hides a crate of the same name, as `fetch::cuda` does. The import itself is counted.
        let imported = names
            .iter()
            .filter(|name| name[1..].iter().skip(1).all(|item| item == "self"));
        let imported = Vec::from_iter(imported.filter_map(|name| by_name.get(name.get(..2)?)));
        let is_imported = |first: &str| imported.iter().any(|module| module.name[1] == first);
        for name in names.iter().filter(|name| !is_imported(&name[0])) {
            let path = resolve(module, name);
            let Some(target) = (1..=path.len())
                .rev()
                .find_map(|end| by_name.get(&path[..end]))
            else {
                continue;
            };
            let to = component(target);
            if to != from && of_component.insert(to.clone()) {
                println!("{from} -> {to}: {} names {}", module.file, name.join("::"));
            }
            if !module.name.starts_with(&target.name) && !target.name.starts_with(&module.name) {
                of_file.insert(target.file.clone());
            }
        }
    }
    // The root of the server only declares its components.
    components.retain(|name, imports| name != "server" || !imports.is_empty());
    (components, files)
}

/// Returns the imports by which one module in `coordinator/src/commands` reaches into another.
pub(crate) fn between_commands() -> BTreeSet<String> {
    let command_of = |path: &[String]| match path {
        [library, folder, command, ..] if library == "coordinator" && folder == "commands" => {
            Some(command.clone())
        }
        _ => None,
    };
    let modules = source::modules_of("coordinator");
    assert!(
        modules
            .iter()
            .any(|module| command_of(&module.name).is_some())
    );
    let mut found = BTreeSet::new();
    for module in &modules {
        let Some(from) = command_of(&module.name) else {
            continue;
        };
        let imported = source::names(&module.tokens)
            .into_iter()
            .filter_map(|name| command_of(&resolve(module, &name)));
        found.extend(
            imported
                .filter(|to| *to != from)
                .map(|to| format!("{} imports {to}", module.file)),
        );
    }
    found
}

/// Returns the imports between the top-level modules of `coordinator/core`. A name that the root of the crate re-exports
/// counts as an import of the module that it comes from.
pub(crate) fn of_the_core() -> Graph {
    let modules = source::modules_of(CORE);
    let root = modules.iter().find(|module| module.name.len() == 1);
    let root = root.expect("the core has a root");
    let mut owners = BTreeMap::from_iter(root.children.iter().map(|name| (name, name)));
    let exports = source::names(&root.tokens);
    for path in &exports {
        if root.children.contains(&path[0]) {
            owners.insert(&path[path.len() - 1], &path[0]);
        }
    }
    let mut graph = Graph::new();
    for module in &modules {
        let Some(from) = module.name.get(1) else {
            continue;
        };
        let imports = graph.entry(from.clone()).or_default();
        for name in source::names(&module.tokens) {
            if let [library, item, ..] = &resolve(module, &name)[..]
                && library == CORE
                && let Some(&to) = owners.get(item)
                && to != from
            {
                imports.insert(to.clone());
            }
        }
    }
    graph
}

/// Resolves a path to an absolute one, which starts with a crate name.
fn resolve(module: &Module, path: &[String]) -> Vec<String> {
    let base = &module.name[..];
    let up = path
        .iter()
        .take_while(|segment| *segment == "super")
        .count();
    match path[0].as_str() {
        "crate" => [&base[..1], &path[1..]].concat(),
        "self" => [base, &path[1..]].concat(),
        "super" => [&base[..base.len().saturating_sub(up)], &path[up..]].concat(),
        // A submodule hides a crate of the same name.
        _ if module.children.contains(&path[0]) => [base, path].concat(),
        _ => path.to_vec(),
    }
}

/// The first lines of the two maps in docs/development/architecture.md.
pub(crate) const COMPONENTS: &str = "# component -> the components that it imports";
pub(crate) const CORE_MODULES: &str = "# module of the core -> the modules that it imports";

/// Parses the map in docs/development/architecture.md that begins with `title`. A line is `name -> name, name`, or only a
/// name if that has no imports. Lines that begin with `#` are comments.
pub(crate) fn in_docs(title: &str) -> Graph {
    let page = std::fs::read_to_string(source::root().join("docs/development/architecture.md"))
        .expect("the page");
    let (_, block) = page
        .split_once(title)
        .expect("docs/development/architecture.md has a map");
    let (block, _) = block.split_once("```").expect("the block ends");
    let mut graph = Graph::new();
    for line in block.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (from, to) = line.split_once("->").unwrap_or((line, ""));
        let to = to.split(',').map(str::trim).filter(|to| !to.is_empty());
        graph.insert(from.trim().to_owned(), to.map(str::to_owned).collect());
    }
    graph
}

/// Returns everything that `start` imports, directly or indirectly.
pub(crate) fn reached<'a>(graph: &'a Graph, start: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(next) = pending.pop() {
        let imports = graph.get(next).into_iter().flatten().map(String::as_str);
        pending.extend(imports.filter(|import| reached.insert(*import)));
    }
    reached
}

/// Returns everything that is part of an import cycle.
pub(crate) fn in_cycles(graph: &Graph) -> BTreeSet<String> {
    let imports_itself = |name: &&String| reached(graph, name).contains(name.as_str());
    graph.keys().filter(imports_itself).cloned().collect()
}
