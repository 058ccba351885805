//! Lays out the help: the commands in groups, and the settings with a line or two each. All texts come from the
//! declarations of the commands and flags, which `coordinator help train`, the man pages and the reference show in full.

use std::ffi::OsString;
use std::fmt::Write;

use clap::builder::{PossibleValue, StyledStr};
use clap::{Arg, Command, ValueEnum};
use coordinator_config::help::{ALIASES, COMMON, GROUPS, MAIN_RECIPES, RECIPE};
use coordinator_config::pretrained_default;
use coordinator_job::exit_code::ExitCode;

#[rustfmt::skip]
const COMMANDS: &[(&str, &[&str])] = &[
    ("Train", &["train", "sweep", "check"]),
    ("Evaluate and improve", &["evaluate", "review", "compare", "ensemble"]),
    ("Use a model", &["predict", "embed", "export"]),
    ("Manage runs", &["runs", "report", "download", "upload"]),
    ("Set up and maintain", &["doctor", "fetch", "cache", "health", "completions", "man"]),
];

const TAKE_SETTINGS: [&str; 4] = ["train", "sweep", "check", "settings"];

/// The characters that fit into two lines beside a flag, in a terminal of 100 columns.
const SUMMARY_LENGTH: usize = 106;
/// The longest that a flag and its alternatives may be together. Beyond that, clap puts the texts below the flags.
const FLAG_LENGTH: usize = 26;
/// The most values that the help lists for a flag. The reference and the error for an unknown value list all.
const MOST_VALUES: usize = 8;
/// The starts of the clauses that a long sentence can do without.
#[rustfmt::skip]
const ASIDES: [&str; 8] = ["; ", ", on which ", ", so that ", ", as ", ", such as ", ", for ", ", which ", ", like "];

const EXAMPLES: &str = "\
Examples:
  coordinator train demo --workers 2            train on the built-in demo set
  coordinator train photos --recipe auto        train on photos/CLASS/* (recommended)
  coordinator train ages.csv --task regression --recipe auto
                                                predict numbers instead of classes
  coordinator sweep photos --vary lr=1e-4,1e-3  compare settings side by side
  coordinator train --resume latest             resume the newest run
  coordinator predict latest photo.jpg          classify an image";

const SOURCES: &str = "\
Each setting can also be given in a TOML file (--config, with keys named like the flags) or in the
environment (FINETUNE_IMAGE_SIZE for --image-size). A flag overrides the environment, the
environment overrides the file, and the file overrides the default. A recipe changes some defaults.";

/// How much the help of a command with settings shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// `-h`: a summary of each common flag.
    Common,
    /// `--help`: a summary of every flag.
    All,
    /// `coordinator help COMMAND` and the man pages: the whole text of every flag.
    Full,
}

impl Detail {
    pub(crate) fn asked_by(arguments: &[OsString]) -> Self {
        let asked = arguments.iter().find_map(|word| match word.to_str()? {
            "-h" => Some(Self::Common),
            "--help" => Some(Self::All),
            _ => None,
        });
        asked.unwrap_or(Self::Full)
    }
}

/// Returns the program's `command` as its help shows it. The settings appear only under the commands that take them.
pub(crate) fn laid_out(command: Command, detail: Detail) -> Command {
    let template = overview(&command);
    let command = command
        .mut_args(|argument| argument.hide(true))
        .help_template(template)
        .after_help(EXAMPLES)
        .after_long_help(format!("{EXAMPLES}\n\n{}", exit_codes()));
    TAKE_SETTINGS.iter().fold(command, |command, name| {
        command.mut_subcommand(name, |command| match detail {
            Detail::Full => command.mut_args(with_default).after_long_help(SOURCES),
            Detail::Common | Detail::All => summarised(command, detail),
        })
    })
}

/// Returns the template of the program's own help, since clap cannot group commands.
fn overview(command: &Command) -> StyledStr {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in COMMANDS {
        let _ = write!(text, "\n{header}{title}:{header:#}\n");
        for name in *names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.unwrap_or_default().ansi();
            let _ = writeln!(text, "  {literal}{name:<12}{literal:#} {about}");
        }
    }
    text += "\n`coordinator COMMAND --help` lists a command's flags, and `coordinator --version` the version.";
    (text + "{after-help}").into()
}

fn exit_codes() -> String {
    let mut text = String::from(
        "Exit codes (* = retryable: the same command or --resume may succeed without any other change):\n",
    );
    for code in ExitCode::value_variants() {
        let value = code.to_possible_value();
        let meaning = value.as_ref().and_then(PossibleValue::get_help);
        let retry = if code.is_retryable() { '*' } else { ' ' };
        let number = code.code();
        let _ = writeln!(text, "  {number:>3}{retry} {}", meaning.unwrap_or_default());
    }
    text
}

/// Returns the default that an argument declares, with that of the default recipe if it differs.
fn declared_default(argument: &Arg) -> Option<String> {
    let default = argument.get_default_values().first();
    let default = default.filter(|_| !argument.is_hide_default_value_set())?;
    Some(match argument.get_long().and_then(pretrained_default) {
        Some(value) => format!("{value}; random weights: {}", default.display()),
        None => default.display().to_string(),
    })
}

/// Appends the default value to an argument's help text, where clap would give it a line of its own.
fn with_default(argument: Arg) -> Arg {
    let help = argument.get_help();
    let help = help.filter(|_| argument.get_long_help().is_none());
    let Some((help, default)) = help.zip(declared_default(&argument)) else {
        return argument;
    };
    // Displaying the help itself would search it for styles to strip, at every start.
    let help = format!("{} [default: {default}]", help.ansi());
    argument.help(help).hide_default_value(true)
}

/// Groups the flags of `command`, and leaves each only its summary. Without any long help, clap uses its compact layout.
fn summarised(mut command: Command, detail: Detail) -> Command {
    let mut places: Vec<_> = command
        .get_arguments()
        .map(|argument| (place(argument), argument.get_id().clone()))
        .collect();
    places.sort_by_key(|(place, _)| *place);
    // clap orders the headings by their first flags, and `mut_arg` moves a flag to the end.
    for (order, ((group, _), id)) in places.into_iter().enumerate() {
        command = command.mut_arg(id, |argument| {
            let is_hidden = argument.is_hide_set() || group.is_some() && detail == Detail::Common;
            let argument = with_summary(argument, detail)
                .display_order(order)
                .hide(is_hidden);
            match group.map(|group| GROUPS.get(group)) {
                None => argument.help_heading(None),
                Some(Some((title, _))) => argument.help_heading(*title),
                Some(None) => argument,
            }
        });
    }
    let name = command.get_name();
    let footer = if detail == Detail::All {
        format!("{SOURCES}\n\n`coordinator help {name}` explains each flag and its values in full.")
    } else {
        format!("`coordinator {name} --help` lists all flags.")
    };
    command.long_about(None).after_help(footer)
}

/// Returns the index of an argument's group, which is `None` for the common flags, and its place in that group.
fn place(argument: &Arg) -> (Option<usize>, Option<usize>) {
    let among = |flags: &[&str]| {
        let long = argument.get_long()?;
        flags.iter().position(|flag| *flag == long)
    };
    if argument.is_positional() || among(COMMON).is_some() {
        return (None, among(COMMON));
    }
    let mut groups = GROUPS.iter().enumerate();
    let listed = groups.find_map(|(group, (_, flags))| Some((Some(group), Some(among(flags)?))));
    let heading = argument.get_help_heading();
    // Only `sweep --folds` has no heading, and it belongs with the common flags.
    let declared = heading.map(|heading| {
        let group = GROUPS.iter().position(|(title, _)| *title == heading);
        group.unwrap_or(GROUPS.len())
    });
    listed.unwrap_or((declared, Some(COMMON.len())))
}

fn with_summary(mut argument: Arg, detail: Detail) -> Arg {
    let mut values: Vec<String> = Vec::new();
    let is_switch = !argument.get_action().takes_values() || argument.is_require_equals_set();
    if !is_switch && !argument.is_hide_possible_values_set() {
        let possible = argument.get_possible_values();
        if possible.len() <= MOST_VALUES {
            values.extend(possible.iter().map(|value| value.get_name().to_owned()));
        }
    }
    let value_name = argument.get_value_names().unwrap_or_default().join(" ");
    let length = argument.get_long().unwrap_or_default().len() + value_name.len();
    if value_name.contains('|') && length > FLAG_LENGTH {
        values = value_name.split('|').map(str::to_owned).collect();
        argument = argument.value_name("VALUE");
    }
    let help = if argument.get_long() == Some(RECIPE) {
        recipes(&argument, detail)
    } else {
        summary(&argument, values)
    };
    if let Some((long, alias)) = ALIASES
        .iter()
        .find(|(long, _)| argument.get_long() == Some(long))
    {
        argument = argument.visible_alias(None).long(alias).visible_alias(long);
    }
    argument
        .help(help)
        .long_help(None)
        .hide_possible_values(true)
        .hide_default_value(true)
        .hide_env(true)
}

/// Returns the help of `--recipe`, which in `--help` has a line for each recipe.
fn recipes(argument: &Arg, detail: Detail) -> String {
    let mut text = summary(argument, Vec::new());
    for recipe in argument.get_possible_values().iter().take(MAIN_RECIPES) {
        if let (Detail::All, Some(help)) = (detail, recipe.get_help()) {
            let help = help.to_string();
            let _ = write!(
                text,
                "\n  {:<9} {}",
                recipe.get_name(),
                first_sentence(&help)
            );
        }
    }
    text
}

/// Returns the first sentence of an argument's help, with its `values` and its default for pretrained weights.
/// A sentence that is too long
/// for two lines loses its last asides.
fn summary(argument: &Arg, mut values: Vec<String>) -> String {
    let help = argument.get_help().unwrap_or_default().to_string();
    let (help, mut default) = match help.split_once(" [default: ") {
        Some((help, rest)) => (help, rest.split(']').next().map(str::to_owned)),
        None => (
            help.as_str(),
            argument
                .get_long()
                .and_then(pretrained_default)
                .or_else(|| declared_default(argument)),
        ),
    };
    if let Some(value) = values
        .iter_mut()
        .find(|value| Some(&**value) == default.as_ref())
    {
        *value += " (default)";
        default = None;
    }
    let mut facts = String::new();
    if !values.is_empty() {
        let _ = write!(facts, " [{}]", values.join(", "));
    }
    if let Some(default) = default.filter(|default| !["none", "false"].contains(&default.as_str()))
    {
        let _ = write!(facts, " [default: {default}]");
    }
    let mut sentence = first_sentence(help);
    while sentence.len() + facts.len() > SUMMARY_LENGTH
        && let Some(end) = ASIDES
            .iter()
            .filter_map(|aside| sentence.rfind(aside))
            .max()
    {
        sentence = &sentence[..end];
    }
    format!("{sentence}{facts}")
}

fn first_sentence(text: &str) -> &str {
    text.split(". ").next().unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;
    use crate::args::Cli;

    /// Returns what `coordinator WORDS` prints in a terminal of 100 columns.
    fn help(words: &str) -> String {
        let line = ["coordinator"].into_iter().chain(words.split(' '));
        let arguments: Vec<_> = line.map(OsString::from).collect();
        let command = laid_out(Cli::command(), Detail::asked_by(&arguments)).term_width(100);
        let shown = command.try_get_matches_from(arguments).unwrap_err();
        assert_eq!(shown.kind(), ErrorKind::DisplayHelp);
        shown.to_string()
    }

    /// Returns each flag of a help with its lines.
    fn entries(help: &str) -> Vec<(&str, Vec<&str>)> {
        let mut entries: Vec<(&str, Vec<&str>)> = Vec::new();
        for line in help.lines() {
            if let Some(rest) = line.strip_prefix("      --") {
                entries.push((rest.split([' ', '[']).next().unwrap(), vec![line]));
            } else if let (true, Some((_, lines))) =
                (line.starts_with("        "), entries.last_mut())
            {
                lines.push(line);
            }
        }
        entries
    }

    fn words(text: &str) -> String {
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_command_has_one_line_in_one_group() {
        let text = help("--help");
        let command = Cli::command();
        for command in command.get_subcommands().filter(|one| !one.is_hide_set()) {
            let line = format!(
                "  {:<12} {}",
                command.get_name(),
                command.get_about().unwrap()
            );
            assert_eq!(
                text.lines().filter(|own| *own == line).count(),
                1,
                "{line}\n{text}"
            );
        }
        assert!(text.contains("\nTrain:\n  train "), "{text}");
        assert!(text.contains("\nUse a model:\n  predict "), "{text}");
        assert!(
            !text.contains("--image-size") && !text.contains("FINETUNE_"),
            "{text}"
        );
        assert!(text.contains("130* interrupted"), "{text}");
        let short = help("-h");
        assert!(
            short.lines().count() <= 46 && !short.contains("Exit codes"),
            "{short}"
        );
    }

    #[test]
    fn the_examples_parse() {
        let examples: Vec<_> = EXAMPLES.split("\n  coordinator ").skip(1).collect();
        assert_eq!(examples.len(), 6);
        for example in examples {
            let (line, _) = example.split_once("  ").unwrap();
            let line = ["coordinator"].into_iter().chain(line.split_whitespace());
            Cli::of(&line.map(OsString::from).collect::<Vec<_>>()).unwrap();
        }
    }

    #[test]
    fn the_short_help_has_the_flags_of_the_guides() {
        let text = help("train -h");
        let flags: Vec<_> = entries(&text).into_iter().map(|(flag, _)| flag).collect();
        let expected = "data recipe workers task model pretrained epochs batch-size lr image-size corrections \
                        max-model-size resume";
        assert_eq!(flags.join(" "), expected);
        assert!(text.lines().count() <= 36, "{text}");
        assert!(help("sweep -h").contains("--vary") && help("check -h").contains("--images"));
    }

    #[test]
    fn the_help_has_every_flag_in_a_line_or_two() {
        let program = Cli::command();
        for name in ["train", "sweep", "check"] {
            let text = help(&format!("{name} --help"));
            let entries = entries(&text);
            let arguments = program.find_subcommand(name).unwrap().get_arguments();
            let shown = arguments.filter(|argument| !argument.is_hide_set());
            for flag in shown.filter_map(Arg::get_long) {
                let has_entry = entries.iter().any(|(own, _)| *own == flag);
                assert!(
                    has_entry || words(&text).contains(&format!("[alias: --{flag}]")),
                    "{flag}"
                );
            }
            let long = entries
                .iter()
                .filter(|(flag, lines)| lines.len() > 2 && *flag != RECIPE);
            let long: Vec<_> = long.map(|(_, lines)| lines.join("\n")).collect();
            assert!(
                long.is_empty(),
                "shorten the first sentence:\n{}",
                long.join("\n")
            );
            assert!(
                text.lines().all(|line| line.chars().count() <= 100),
                "{text}"
            );
            assert!(!text.contains("true, false"), "{text}");
            assert!(
                text.find("\nData:") < text.find("\nAugmentation:"),
                "{text}"
            );
        }
        let text = words(&help("train --help"));
        for part in [
            "soft (default), probe",
            "[squash (default), crop, letterbox]",
            "auto Try several models",
            "FINETUNE_IMAGE_SIZE",
        ] {
            assert!(text.contains(part), "{part}");
        }
    }

    #[test]
    fn the_help_command_keeps_the_whole_text() {
        let rest = "4 workers with --batch-size 128 take 32 samples each";
        assert!(!words(&help("train --help")).contains(rest));
        let full = words(&help("help train"));
        assert!(full.contains(rest) && full.contains("[default: soft; random weights: random]"));
    }
}
