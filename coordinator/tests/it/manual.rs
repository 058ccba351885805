//! Tests that the commands in the manual's shell examples parse, and that the example configuration loads.

use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap::error::ErrorKind::{DisplayHelp, DisplayVersion};
use coordinator::args::Cli;
use coordinator_config::RunConfig;

use crate::worker_cli;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).unwrap() {
        files.extend(files_below(&entry.unwrap().path()));
    }
    files
}

/// Returns the words of each line in the `sh` blocks of a page, up to a comment, a pipe or a redirection.
fn shell_commands(page: &str) -> Vec<Vec<String>> {
    let page = page.replace("\\\n", " ");
    let blocks = page.split("```sh\n").skip(1);
    let lines = blocks.flat_map(|rest| rest.split("```").next().unwrap().lines());
    let words = |line: &str| {
        let words = line.split_whitespace();
        let words = words.take_while(|word| !word.starts_with(['#', '|', '>', '&']));
        words.map(|word| word.replace(['"', '\''], "")).collect()
    };
    lines.map(words).collect()
}

#[test]
fn every_example_command_parses() {
    let pages = files_below(&root().join("docs")).into_iter();
    let pages = pages.filter(|path| path.extension().is_some_and(|found| found == "md"));
    let mut parsed = 0;
    for page in pages.chain([root().join("README.md")]) {
        for words in shell_commands(&std::fs::read_to_string(&page).unwrap()) {
            let command = match words.first().map(String::as_str) {
                Some("coordinator") => Cli::command(),
                Some("worker") => worker_cli::Cli::command(),
                _ => continue,
            };
            if let Err(error) = command.try_get_matches_from(&words) {
                let prints = matches!(error.kind(), DisplayHelp | DisplayVersion);
                assert!(prints, "{}: {}\n{error}", page.display(), words.join(" "));
            }
            parsed += 1;
        }
    }
    assert!(parsed > 40, "only {parsed} commands were found");
}

#[test]
fn the_example_configuration_loads() {
    let file = root().join("docs/reference/config.toml");
    let config = RunConfig::of_file(file).unwrap().config;
    assert_eq!((config.workers, config.epochs), (2, 5));
}
