//! Refuses a second `--config` or `--min-recall`. Users expect both values to apply, but clap would keep only the last.

use clap::error::ErrorKind;
use clap::{ArgAction, ArgMatches, Command};

/// The flags that may be given only once: each one's id in clap, and the error message for a second one.
const SINGLE: [(&str, &str); 2] = [
    (
        "config",
        "--config takes one file: merge the files into one",
    ),
    (
        "min_recall",
        "--min-recall takes one class or label: give it only once",
    ),
];

/// Makes the parser collect all values of `--config` and `--min-recall`, so that [`check`] can see a second one.
pub(crate) fn counted(command: Command) -> Command {
    let command = command.mut_args(
        |flag| match SINGLE.iter().any(|(id, _)| flag.get_id() == id) {
            true => flag.action(ArgAction::Append),
            false => flag,
        },
    );
    command.mut_subcommands(counted)
}

/// Fails if `--config` or `--min-recall` was given more than once.
pub(crate) fn check(matches: &ArgMatches) -> Result<(), clap::Error> {
    if let Some((_, matches)) = matches.subcommand() {
        return check(matches);
    }
    let is_repeated = |id| matches!(matches.try_get_raw(id), Ok(Some(values)) if values.len() > 1);
    match SINGLE.iter().find(|(id, _)| is_repeated(id)) {
        Some((_, reason)) => Err(clap::Error::raw(
            ErrorKind::ArgumentConflict,
            format!("{reason}\n"),
        )),
        None => Ok(()),
    }
}
