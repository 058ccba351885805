//! Tests that the imports between components, and between the modules of the core, match the maps in
//! docs/development/architecture.md and have no cycle, and that files and functions stay within their length limits.

mod map;
pub(crate) mod source;

use std::collections::BTreeSet;

use source::{File, functions, has_word, names, without_tests};

const LINES_OF_A_FILE: usize = 600;
const LINES_OF_A_FUNCTION: usize = 80;
const LINES_OF_MAIN: usize = 100;
/// The files that start a process and may know the path of their own program. `doctor` tests the machine with separate
/// jobs, and the exporter looks for Python in the program's environment.
const KNOW_OWN_PROGRAM: [&str; 2] = [
    "coordinator/src/commands/doctor/trainer.rs",
    "coordinator/job/src/export/exporter.rs",
];

/// Fails if the sources break a rule.
fn judge(rule: &str, violations: BTreeSet<String>) {
    assert!(violations.is_empty(), "{rule}: {violations:#?}");
}

fn is_in(file: &File, folders: &[&str]) -> bool {
    folders.iter().any(|folder| file.path.starts_with(folder))
}

/// Returns the paths of those `files` that `break_rule`.
fn those_that(files: &[File], break_rule: impl Fn(&File) -> bool) -> BTreeSet<String> {
    let files = files.iter().filter(|file| break_rule(file));
    files.map(|file| file.path.clone()).collect()
}

fn is_test(file: &File) -> bool {
    let mut parts = file.path.split('/');
    parts.any(|part| matches!(part, "tests" | "tests.rs"))
}

/// Fails if the imports in `sources` have a cycle, or differ from the documented map that begins with `title`.
fn compare_with_the_docs(sources: &map::Graph, title: &str) {
    judge("parts that import each other", map::in_cycles(sources));
    let docs = map::in_docs(title);
    let mut found = BTreeSet::new();
    for name in sources.keys().chain(docs.keys()) {
        let (imported, documented) = (sources.get(name), docs.get(name));
        if imported != documented {
            found.insert(format!("{name} imports {imported:?}, not {documented:?}"));
        }
    }
    judge("the map in docs/development/architecture.md", found);
}

#[test]
fn the_map_in_the_docs_is_the_map_of_the_imports_and_no_file_imports_one_that_imports_it() {
    let (components, files) = map::in_sources();
    compare_with_the_docs(&components, map::COMPONENTS);
    judge("a circle of files", map::in_cycles(&files));
}

#[test]
fn the_modules_of_the_core_follow_their_map() {
    compare_with_the_docs(&map::of_the_core(), map::CORE_MODULES);
}

/// The image loader must build without the gRPC, TLS and tracing libraries, which `proto` and `common` bring in.
#[test]
fn the_image_loader_does_not_depend_on_the_network() {
    let components = map::in_docs(map::COMPONENTS);
    let reached = map::reached(&components, "worker/data");
    assert!(reached.contains("input"), "{reached:?}");
    assert!(
        !reached.contains("proto") && !reached.contains("common"),
        "{reached:?}"
    );
}

#[test]
fn no_command_imports_another() {
    judge("commands", map::between_commands());
}

/// A job runs all its stages in one process. Only the launcher of a packaged worker replaces its process.
#[test]
fn the_coordinator_never_starts_itself() {
    let starts_itself = |file: &File| {
        let tokens = without_tests(file.tokens.clone());
        let replaces_process =
            has_word(&tokens, "exec") && file.path != "coordinator/src/start_worker.rs";
        let runs_own_program = has_word(&tokens, "current_exe") && has_word(&tokens, "Command");
        replaces_process || runs_own_program && !KNOW_OWN_PROGRAM.contains(&file.path.as_str())
    };
    let files = source::files_with(&["exec", "current_exe"]);
    let found = those_that(&files, |file| {
        is_in(file, &["coordinator/"]) && !is_test(file) && starts_itself(file)
    });
    judge("exec", found);
}

#[test]
fn a_package_and_its_library_are_named_after_their_folder() {
    let manifest =
        std::fs::read_to_string(source::root().join("Cargo.toml")).expect("the manifest");
    let (_, members) = manifest.split_once("members = [").expect("the members");
    let (members, _) = members.split_once(']').expect("their end");
    let is_misnamed = |folder: &&str| {
        let path = source::root().join(folder).join("Cargo.toml");
        let manifest = std::fs::read_to_string(path).expect("a manifest");
        let name_in = |section: &str| {
            let (_, rest) = manifest.split_once(section)?;
            let mut lines = rest.lines().take_while(|line| !line.starts_with('['));
            lines.find_map(|line| line.strip_prefix("name = "))
        };
        let last = folder.rsplit('/').next().unwrap_or(folder);
        let package = name_in("[package]").unwrap_or_default().trim_matches('"');
        !package.ends_with(last) || name_in("[lib]").is_some()
    };
    let folders = members.split('"').skip(1).step_by(2);
    judge(
        "names",
        folders.filter(is_misnamed).map(str::to_owned).collect(),
    );
}

#[test]
fn files_and_functions_are_short() {
    let mut found = BTreeSet::new();
    for file in source::files() {
        let limit = if file.path.ends_with("/main.rs") && file.path.contains("/src/") {
            LINES_OF_MAIN
        } else {
            LINES_OF_A_FILE
        };
        if file.lines > limit {
            found.insert(format!("{} has {} lines", file.path, file.lines));
        }
        for (name, lines) in functions(&file.tokens) {
            if lines > LINES_OF_A_FUNCTION {
                found.insert(format!("{}: {name} has {lines} lines", file.path));
            }
        }
    }
    judge("length", found);
}

#[test]
fn messages_of_the_wire_stay_at_its_edge() {
    let edge = [
        "proto/",
        "crates/common/",
        "coordinator/server/src/rpc/",
        "worker/src/agent/",
        "tests/",
    ];
    let names_wire = |file: &File| names(&file.tokens).concat().contains(&"v1".to_owned());
    let files = source::files_with(&["v1"]);
    let found = those_that(&files, |file| {
        !is_test(file) && !is_in(file, &edge) && names_wire(file)
    });
    judge("wire", found);
}

#[test]
fn the_state_machines_do_no_io_and_read_no_clock() {
    let impure = [
        ["std", "fs"],
        ["std", "net"],
        ["std", "process"],
        ["std", "io"],
        ["std", "env"],
        ["std", "thread"],
        ["Instant", "now"],
        ["SystemTime", "now"],
    ];
    let pure = [
        "proto/protocol/src/",
        "coordinator/core/src/",
        "worker/control/src/",
        "coordinator/mirror/src/protocol/",
    ];
    let simulation = ["coordinator/mirror/src/protocol/simulation.rs"];
    let core = |file: &File| !is_in(file, &simulation) && !is_test(file);
    let mut found = BTreeSet::new();
    for file in source::files_in(&pure).into_iter().filter(core) {
        for name in names(&without_tests(file.tokens)) {
            let mut pairs = name.windows(2);
            let foreign = name
                .iter()
                .any(|word| word == "tokio" || word == "SystemTime");
            if foreign || pairs.any(|pair| impure.iter().any(|impure| pair == impure)) {
                found.insert(format!("{}: {}", file.path, name.join("::")));
            }
        }
    }
    judge("purity", found);
}

#[test]
fn unsafe_code_is_in_the_crates_that_wrap_libtorch() {
    let wrappers = [
        "worker/c10d/",
        "worker/cuda/",
        "worker/cuda-kernels/",
        "worker/kernels/",
        "worker/shim/",
    ];
    let files = source::files_with(&["unsafe"]);
    let found = those_that(&files, |file| {
        !is_in(file, &wrappers) && has_word(&file.tokens, "unsafe")
    });
    judge("unsafe", found);
}

/// The policy makes every choice that depends on the device. Only the worker's start, which selects one, may tell too.
#[test]
fn only_the_policy_tests_the_device() {
    let homes = ["worker/src/policy/", "worker/src/trainer/machine/device.rs"];
    let tests = [
        "Device::Cuda",
        ".is_cuda(",
        "==Device::Cpu",
        "!=Device::Cpu",
        "Device::Cpu=>",
        "gpu().is_",
        "gpu.is_",
        "matchcontext.compute.gpu()",
    ];
    let tests_device = |file: &File| {
        let text = without_tests(file.tokens.clone())
            .to_string()
            .replace(' ', "");
        tests.iter().any(|test| text.contains(test))
    };
    let files = source::files_in(&["worker/src/"]);
    let is_bound = |file: &File| !is_in(file, &homes) && !is_test(file);
    judge(
        "tests of the device",
        those_that(&files, |file| is_bound(file) && tests_device(file)),
    );
    assert!(!those_that(&files, |file| is_in(file, &homes) && tests_device(file)).is_empty());
}

/// A class that users see comes from `scoring::DecisionRule`, which knows the model's threshold.
#[test]
fn only_the_decision_rule_picks_a_class() {
    let exempt = [
        // Validation reports the arg max and the logits. The coordinator then applies the threshold.
        "worker/src/trainer/validation/",
        // They score heads and features that have no threshold.
        "worker/src/probe/",
        "worker/src/inference/survey/",
        "worker/src/model/network.rs",
        // These files use the arg max to rank images and to suggest labels, not to report a prediction.
        "worker/src/inference/review/",
    ];
    let words = [
        "argmax",
        "f_argmax",
        "max_dim",
        "f_max_dim",
        "topk",
        "f_topk",
    ];
    let files = source::files_with(&words);
    let picks = |file: &File| {
        let tokens = without_tests(file.tokens.clone());
        words.iter().any(|word| has_word(&tokens, word))
    };
    let is_bound = |file: &File| is_in(file, &["worker/src/", "coordinator/"]) && !is_test(file);
    let found = those_that(&files, |file| {
        is_bound(file) && !is_in(file, &exempt) && picks(file)
    });
    judge("an arg max", found);
    assert!(!those_that(&files, |file| is_in(file, &exempt) && picks(file)).is_empty());
}

/// Tests the source parser and the cycle detection on small examples.
#[test]
fn samples_are_read_as_expected() {
    let tokens = |text: &str| text.parse::<proc_macro2::TokenStream>().expect("tokens");
    let all_names = |text: &str| -> Vec<String> {
        let names = names(&without_tests(tokens(text)));
        names.iter().map(|name| name.join("::")).collect()
    };
    let text = "use crate::{net, store::{Upload, hex as other}};
        #[cfg(test)] use crate::a::{b, c}; #[cfg(test)] mod tests { use super::x::*; }
        fn run() { let at: core::time::Duration = proto::v1::get(\"a::b\"); // c::d
            assert!(super::limits::<u8>(), config::Mode::On); }";
    let expected = [
        "crate::net",
        "crate::store::Upload",
        "crate::store::hex",
        "core::time::Duration",
        "proto::v1::get",
        "super::limits",
        "config::Mode::On",
    ];
    assert_eq!(all_names(text), expected);
    let found = functions(&tokens(
        "trait T { fn a(); }\nproptest! { #[test]\nfn b(x in 0..2) {\n\n} }",
    ));
    assert_eq!(found, [("b".to_owned(), 3)]);
    assert!(has_word(&tokens("fn a() { unsafe { b() } }"), "unsafe"));
    assert!(!has_word(&tokens("fn a() { \"unsafe\"; }"), "unsafe"));
    let cyclic = |imports: [(&str, &str); 3]| {
        let imports =
            imports.map(|(from, to)| (from.into(), to.chars().map(String::from).collect()));
        String::from_iter(map::in_cycles(&imports.into()))
    };
    assert_eq!(cyclic([("a", "bc"), ("b", "c"), ("c", "")]), "");
    assert_eq!(cyclic([("a", "b"), ("b", "c"), ("c", "bd")]), "bc");
}
