//! Refuses the repetition of a flag whose second value would seem to add to the first, but would replace it.

use clap::error::ErrorKind;
use clap::{ArgAction, ArgMatches, Command};

/// The ids of those flags, and the reasons.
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

/// Makes clap keep every value of those flags, so that [`check`] can count them.
pub(crate) fn counted(command: Command) -> Command {
    let command = command.mut_args(
        |flag| match SINGLE.iter().any(|(id, _)| flag.get_id() == id) {
            true => flag.action(ArgAction::Append),
            false => flag,
        },
    );
    command.mut_subcommands(counted)
}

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

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::args::Cli;

    fn parse(line: &str) -> Result<Cli, String> {
        let words = std::iter::once("coordinator").chain(line.split_whitespace());
        Cli::of(&Vec::from_iter(words.map(OsString::from)))
            .map_err(|refusal| format!("{refusal:?}"))
    }

    #[test]
    fn a_second_file_or_recall_is_refused_by_every_command() {
        for command in ["", "train", "sweep", "check", "settings"] {
            for (first, second, reason) in [
                ("--config a.toml", "--config=b.toml", "takes one file"),
                (
                    "--min-recall a=0.9",
                    "--min-recall b=0.8",
                    "takes one class",
                ),
            ] {
                assert!(parse(&format!("{command} {first}")).is_ok());
                let refusal = parse(&format!("{command} {first} {second}")).unwrap_err();
                assert!(refusal.contains(reason), "{command}: {refusal}");
            }
        }
    }

    #[test]
    fn patterns_to_exclude_add_up_and_other_values_replace_each_other() {
        let line = "--exclude *.{a,b},c --epochs 2 --exclude -1 --epochs 3 --exclude=d";
        let settings = parse(line).unwrap().train.settings;
        assert_eq!(settings.layout.exclude.unwrap(), "*.{a,b},c,-1,d");
        assert_eq!(settings.epochs, Some(3));
    }
}
