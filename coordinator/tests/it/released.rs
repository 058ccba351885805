//! Checks that the flags, metrics and exit codes of release e2ac17a3, listed in `released.txt`, still exist.
//! Each flag of `train` is also a `config.toml` key and an environment variable.

use coordinator::args::Cli;
use coordinator_server::observe::metrics::TABLE;

fn released(kind: &str) -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    let lines = include_str!("../released.txt").lines();
    let lines = lines.filter_map(move |line| line.strip_prefix(kind)?.split_once(':'));
    lines.map(|(name, words)| (name.trim(), words.split_whitespace().collect()))
}

#[test]
fn commands_have_their_flags() {
    let shown = Cli::shown();
    for (name, flags) in released("coordinator ") {
        let command = shown.find_subcommand(name).unwrap();
        let known = Vec::from_iter(command.get_arguments().filter_map(clap::Arg::get_long));
        for flag in flags {
            assert!(known.contains(&flag), "{name} --{flag}");
        }
    }
}

#[test]
fn metrics_have_their_names_and_labels() {
    for (name, labels) in released("metric ") {
        let metric = TABLE.iter().find(|metric| metric.full_name() == name);
        assert_eq!(metric.unwrap().labels, labels, "{name}");
    }
}

#[test]
fn exit_codes_have_their_meanings() {
    let help = Cli::shown().render_long_help().to_string();
    let (_, codes) = released("exit ").next().unwrap();
    let first_words = help
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    let listed = Vec::from_iter(first_words.map(|word| word.trim_end_matches('*')));
    for code in codes {
        assert!(listed.contains(&code), "{code}");
    }
}
