//! Refuses a second `--config`. Users expect both files to apply, but clap would keep only the last.

use clap::error::ErrorKind;
use clap::{ArgAction, ArgMatches, Command};

/// The id of `--config` in clap.
const CONFIG: &str = "config";

/// Makes the parser collect all values of `--config`, so that [`check`] can see a second one.
pub(crate) fn counted(command: Command) -> Command {
    let command = command.mut_args(|flag| match flag.get_id() == CONFIG {
        true => flag.action(ArgAction::Append),
        false => flag,
    });
    command.mut_subcommands(counted)
}

/// Fails if `--config` was given more than once.
pub(crate) fn check(matches: &ArgMatches) -> Result<(), clap::Error> {
    if let Some((_, matches)) = matches.subcommand() {
        return check(matches);
    }
    match matches.try_get_raw(CONFIG) {
        Ok(Some(files)) if files.len() > 1 => Err(clap::Error::raw(
            ErrorKind::ArgumentConflict,
            "--config takes one file: merge the files into one\n",
        )),
        _ => Ok(()),
    }
}
