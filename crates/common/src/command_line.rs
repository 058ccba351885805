//! Parses a command line with clap and makes its error messages more specific. With JSON logs, the error is
//! reported as JSON too.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, FromArgMatches, Parser};

use crate::logging::{self, last_value};

const USAGE: u8 = 2;

/// A usage error, or a request for the help or the version.
#[derive(Debug)]
pub struct Refusal(clap::Error);

/// Parses `arguments`, the first of which is the program name.
pub fn parse<T: Parser>(arguments: &[OsString]) -> Result<T, Refusal> {
    parse_as(T::command(), arguments)
}

/// Like [`parse`], but takes the flags and the help from `command`.
pub fn parse_as<T: FromArgMatches>(command: Command, arguments: &[OsString]) -> Result<T, Refusal> {
    let command = with_plain_values(command);
    let mut matching = command.clone();
    let read = matching.try_get_matches_from_mut(arguments);
    let read = read.and_then(|mut matches| T::from_arg_matches_mut(&mut matches));
    read.map_err(|error| Refusal(explained(error, command, arguments)))
}

/// Makes clap treat `-1` as a value rather than an unknown flag, and an empty environment variable as unset.
/// Compose files pass unset variables on as empty ones.
fn with_plain_values(command: Command) -> Command {
    let command = command.mut_args(|mut argument| {
        let value = argument.get_env().and_then(std::env::var_os);
        if value.is_some_and(|value| value.is_empty()) {
            argument = argument.env(None);
        }
        if argument.get_action().takes_values() && argument.get_long().is_some() {
            argument = argument.allow_negative_numbers(true);
        }
        argument
    });
    command.mut_subcommands(with_plain_values)
}

fn explained(mut error: clap::Error, mut command: Command, arguments: &[OsString]) -> clap::Error {
    if let Some(ContextValue::String(path)) = error.get(ContextKind::InvalidSubcommand)
        && std::path::Path::new(path).exists()
    {
        let hint =
            format!("{path} is a path, and no command: name it by a flag, such as --data {path}");
        return command.error(ErrorKind::InvalidSubcommand, hint);
    }
    let (Some(ContextValue::String(place)), Some(ContextValue::String(value))) = (
        error.get(ContextKind::InvalidArg).cloned(),
        error.get(ContextKind::InvalidValue).cloned(),
    ) else {
        return error;
    };
    let flag = place.split([' ', '=']).next().unwrap_or_default();
    let place = match variable(&command, flag) {
        Some(variable) if last_value(arguments, flag).is_none() => variable,
        _ => place,
    };
    if error.kind() == ErrorKind::ValueValidation && is_about_numbers(&error) {
        let reason = not_whole(&value);
        let line = format!("invalid value '{value}' for '{place}': {reason}");
        return command.error(ErrorKind::ValueValidation, line);
    }
    error.insert(ContextKind::InvalidArg, ContextValue::String(place));
    error
}

fn variable(command: &Command, flag: &str) -> Option<String> {
    let mut arguments = command.get_arguments();
    let argument = arguments.find(|argument| argument.get_long() == flag.strip_prefix("--"))?;
    Some(argument.get_env()?.to_string_lossy().into_owned())
}

/// Whether the error says that a value does not fit the flag's numeric type or range.
fn is_about_numbers(error: &clap::Error) -> bool {
    let Some(source) = std::error::Error::source(error) else {
        return false;
    };
    source.is::<std::num::ParseIntError>()
        || source.is::<std::num::ParseFloatError>()
        || source.to_string().contains(" is not in ")
}

fn not_whole(value: &str) -> &'static str {
    match value.parse::<f64>() {
        Err(_) => "it is not a number",
        Ok(number) if number < 0.0 => "it must not be negative",
        Ok(number) if number.fract() != 0.0 || !number.is_finite() => "it must be a whole number",
        // Only a `NonZero` type rejects 0.
        Ok(0.0) => "it must be at least 1",
        Ok(_) if value.bytes().all(|byte| byte.is_ascii_digit()) => "it is too large",
        Ok(_) => "it must be a whole number",
    }
}

impl Refusal {
    /// Prints the error or the help, and returns the exit code.
    pub fn report(&self, json: bool) -> u8 {
        let Self(error) = self;
        if json && error.use_stderr() {
            logging::report_fatal(json, &self.line());
        } else {
            // If printing fails, there is nowhere left to report that.
            let _ = error.print();
        }
        if error.use_stderr() { USAGE } else { 0 }
    }

    /// Returns the error message on one line, without the usage text.
    fn line(&self) -> String {
        let text = self.0.render().to_string();
        let text = text.strip_prefix("error: ").unwrap_or(&text);
        let lines = text.lines().map(str::trim);
        let lines = lines.take_while(|line| {
            !line.starts_with("Usage:") && !line.starts_with("For more information")
        });
        let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
        lines.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Flags {
        #[arg(long, value_name = "N")]
        patience: Option<u32>,
        #[arg(long, value_name = "N")]
        workers: Option<usize>,
        #[arg(long, value_name = "N")]
        top: Option<std::num::NonZeroUsize>,
        #[arg(long)]
        min_delta: Option<f64>,
        #[arg(long, env = "A_DEVICE_THAT_NO_TEST_BUT_THIS_SETS")]
        device: Option<String>,
        #[arg(long)]
        flag: bool,
    }

    fn refused(flag: &str, value: &str) -> String {
        let arguments = ["program", flag, value].map(OsString::from);
        parse::<Flags>(&arguments).unwrap_err().line()
    }

    #[test]
    fn a_negative_number_is_a_bad_value_and_no_flag() {
        let arguments = ["program", "--min-delta", "-1", "--flag"].map(OsString::from);
        let flags: Flags = parse(&arguments).unwrap();
        assert!(flags.flag && flags.min_delta == Some(-1.0));
        for (flag, value, reason) in [
            ("--patience", "-1", "must not be negative"),
            ("--workers", "-1", "must not be negative"),
            ("--workers", "1.5", "must be a whole number"),
            ("--patience", "1e3", "must be a whole number"),
            ("--patience", "4294967296", "is too large"),
            ("--top", "0", "must be at least 1"),
            ("--patience", "many", "is not a number"),
            ("--min-delta", "low", "is not a number"),
        ] {
            let line = refused(flag, value);
            assert!(line.contains(reason), "{line}");
            assert!(line.contains(&format!("'{value}' for '{flag}")), "{line}");
        }
        assert!(refused("--min-delta", "-x").contains("-x"));
    }

    #[test]
    fn a_variable_is_named() {
        let command = <Flags as clap::CommandFactory>::command();
        let named = variable(&command, "--device").unwrap();
        assert_eq!(named, "A_DEVICE_THAT_NO_TEST_BUT_THIS_SETS");
        assert_eq!(variable(&command, "--patience"), None);
    }
}
