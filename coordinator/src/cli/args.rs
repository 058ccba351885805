//! The command line and its help. This module only parses; `config` supplies the values of missing flags.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{BoolishValueParser, PossibleValue};
use clap::{CommandFactory, Parser, Subcommand, ValueEnum};
use common::command_line::{self, Refusal};

use crate::cli::compare::CompareArgs;
use crate::cli::evaluate::EvaluateArgs;
pub use crate::cli::exit_code::ExitCode;
use crate::cli::export::ExportArgs;
use crate::cli::fetch::FetchArgs;
use crate::cli::health::HealthArgs;
use crate::cli::predict::PredictArgs;
use crate::cli::report::ReportArgs;
use crate::cli::runs::RunsArgs;
use crate::cli::shell::{CompletionsArgs, ManArgs};
use crate::config::{Given, transfer_default};

/// Fine-tunes an image classifier across worker processes under one coordinator.
///
/// Without a command, `coordinator` trains; `coordinator train --help` lists the settings.
#[derive(Debug, Parser)]
#[command(name = "coordinator", version, after_help = after_help(), args_override_self = true)]
#[command(args_conflicts_with_subcommands = true)]
#[command(override_usage = "coordinator [SETTINGS]\n       coordinator <COMMAND>")]
pub struct Cli {
    #[command(flatten)]
    pub train: TrainArgs,

    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, Clone, clap::Args)]
pub struct TrainArgs {
    /// TOML file with settings. The config.toml of an earlier run repeats that run
    #[arg(
        long,
        value_name = "FILE",
        env = "FINETUNE_CONFIG",
        help_heading = "Run"
    )]
    pub config: Option<PathBuf>,

    /// Resume the run in DIR (`latest`: the newest below runs/ that has begun to train)
    ///
    /// A completed run continues with a larger --epochs or --patience; after a non-finite loss, with
    /// another --layer-lr
    #[arg(long, value_name = "DIR", conflicts_with_all = ["config", "run_dir"], help_heading = "Run")]
    pub resume: Option<PathBuf>,

    /// Resume the run in --run-dir if there is one, else start it there. For supervisors that
    /// start the same command again
    #[arg(
        long,
        env = "FINETUNE_RESUME_IF_EXISTS",
        value_parser = BoolishValueParser::new(),
        conflicts_with = "resume",
        help_heading = "Run"
    )]
    pub resume_if_exists: bool,

    #[command(flatten)]
    pub settings: Given,
}

#[derive(Debug, Clone, clap::Args)]
pub struct CheckArgs {
    /// Print one JSON object
    #[arg(long, help_heading = "Run")]
    pub json: bool,

    /// Also look at the images through a pretrained network: wrong labels, copies, images unlike all others, and
    /// the accuracy to expect
    #[arg(long, help_heading = "Run")]
    pub images: bool,

    /// Write what --images finds into this file, with the images
    #[arg(
        long,
        value_name = "FILE.html",
        requires = "images",
        help_heading = "Run"
    )]
    pub report: Option<PathBuf>,

    /// Overwrite the file of --report if it exists
    #[arg(long, requires = "report", help_heading = "Run")]
    pub force: bool,

    /// Look at a resume of the run in DIR, or of `latest`, as `--resume` does it
    #[arg(long, value_name = "DIR", conflicts_with_all = ["config", "run_dir"], help_heading = "Run")]
    pub resume: Option<PathBuf>,

    /// TOML file with settings, as for a run
    #[arg(
        long,
        value_name = "FILE",
        env = "FINETUNE_CONFIG",
        help_heading = "Run"
    )]
    pub config: Option<PathBuf>,

    #[command(flatten)]
    pub settings: Given,
}

impl Cli {
    /// Returns the command as the help shows it: the settings are listed only under `train` and `check`.
    pub fn shown() -> clap::Command {
        let command = Self::command().mut_args(|argument| argument.hide(true));
        let command = command.mut_subcommand("train", with_first);
        command.mut_subcommand("check", with_first)
    }

    pub fn of(arguments: &[OsString]) -> Result<Self, Refusal> {
        command_line::parse_as(Self::shown(), arguments)
    }
}

/// The flags that most runs need. `-h` shows only these, and `--help` shows them first.
const FIRST: [&str; 10] = [
    "data",
    "workers",
    "epochs",
    "global-batch",
    "layer-lr",
    "model",
    "pretrained",
    "image-size",
    "recipe",
    "resume",
];

fn with_first(command: clap::Command) -> clap::Command {
    command.mut_args(|argument| {
        let argument = with_default(argument);
        let place = FIRST
            .iter()
            .position(|first| argument.get_long() == Some(first));
        match place {
            // clap lists the arguments without a heading first.
            Some(place) => argument.help_heading(None).display_order(place),
            None => argument.hide_short_help(true),
        }
    })
}

/// Appends the default value to an argument's help text, where clap would give it a line of its own.
fn with_default(argument: clap::Arg) -> clap::Arg {
    let default = argument.get_default_values().first();
    let help = argument
        .get_help()
        .filter(|_| argument.get_long_help().is_none());
    let (Some(default), Some(help), false) = (default, help, argument.is_hide_default_value_set())
    else {
        return argument;
    };
    let default = default.display();
    let help = match argument.get_long().and_then(transfer_default) {
        Some(value) => format!("{help} [default: {default}; recipe transfer: {value}]"),
        None => format!("{help} [default: {default}]"),
    };
    argument.help(help).hide_default_value(true)
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Trains: starts the workers, assigns the shards, decides when to stop, keeps the results
    #[command(after_long_help = SOURCES)]
    Train(Box<TrainArgs>),
    /// Shows what a run with these settings would use: data, split, weights, memory, disk, time.
    /// Trains and writes nothing; the exit code is that of the run
    #[command(after_long_help = SOURCES)]
    Check(Box<CheckArgs>),
    /// Downloads Caltech101 or a model's pretrained weights, checked and resumable
    Fetch(FetchArgs),
    /// Evaluates the best weights of a run on its validation set, or on other images
    Evaluate(EvaluateArgs),
    /// Predicts the classes of images by the best weights of a run
    Predict(PredictArgs),
    /// Writes the best weights of a run as ONNX or safetensors, for other programs
    Export(ExportArgs),
    /// Writes a run as one HTML file: curves, classes, the worst mistakes, events
    Report(ReportArgs),
    /// Lists the runs below runs/: how far each has come, its best loss and accuracy
    Runs(RunsArgs),
    /// Compares runs: which settings differ, the results, and the curves in one image
    Compare(CompareArgs),
    /// Checks whether a coordinator answers: exit code 0 or 1, for container health checks
    Health(HealthArgs),
    /// Prints the completion script of a shell
    Completions(CompletionsArgs),
    /// Prints the manual page, or writes those of all commands
    Man(ManArgs),
}

const SOURCES: &str = "\
Each setting can also be given in a TOML file (--config, with keys named like the flags) or in the
environment (FINETUNE_GLOBAL_BATCH for --global-batch). A flag overrides the environment, the
environment overrides the file, and the file overrides the default.
`coordinator --help` has examples and the exit codes.";

fn after_help() -> String {
    let mut text = String::from(
        "Examples:
  coordinator --workers 2                        two workers on the built-in demo set
  coordinator fetch caltech101                   download the images once
  coordinator --workers 4                        then: train on them, one GPU each
  coordinator --workers 2 --data DIR --epochs 3  your own images, DIR/<class>/*
  coordinator check --data DIR                   what a run with these flags would have
  coordinator check --data DIR --images          wrong labels, copies, and what to expect
  coordinator --workers 2 --no-spawn --listen 0.0.0.0:7000 --token-file FILE
                                                 wait for workers started elsewhere with
                                                 `worker --coordinator http://HOST:7000
                                                 --token-file FILE`
  coordinator --config runs/A/config.toml        repeat a run
  coordinator --resume latest                    resume the newest run, which was stopped
  coordinator evaluate latest                    per class, and the most frequent mistakes
  coordinator predict latest photo.jpg           the classes of an image
  coordinator report latest                      the run on one page, in report.html
  coordinator export latest                      its best weights as an ONNX model

Exit codes (*: the same command or --resume may succeed with nothing else changed):
",
    );
    for code in ExitCode::value_variants() {
        let value = code.to_possible_value();
        let meaning = value.as_ref().and_then(PossibleValue::get_help);
        let retry = if code.is_retryable() { '*' } else { ' ' };
        text.push_str(&format!(
            "  {:>3}{retry} {}\n",
            code.code(),
            meaning.unwrap_or_default()
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_shows_commands_and_that_of_train_the_settings() {
        Cli::command().debug_assert();
        let mut shown = Cli::shown();
        let help = shown.render_help().to_string();
        let train = shown.find_subcommand_mut("train").unwrap();
        let (short, settings) = (train.render_help().to_string(), train.render_long_help());
        let settings = settings.to_string();
        let flags = |help: &str| {
            let flags = help
                .lines()
                .filter_map(|line| line.strip_prefix("      --"));
            let flags = flags.filter_map(|flag| flag.split([' ', '[', '=']).next());
            flags.map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(flags(&short), FIRST);
        assert_eq!(flags(&settings)[..FIRST.len()], FIRST);
        let all = train.get_arguments().filter_map(clap::Arg::get_long);
        for flag in all.filter(|flag| *flag != "help") {
            assert!(flags(&settings).iter().any(|shown| shown == flag), "{flag}");
        }
        assert!(short.lines().count() <= 24, "{short}");
        let words = settings.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("[default: random; recipe transfer: soft]"));
        let run = [
            "--layer-lr",
            "Data:",
            "Fault tolerance:",
            "FINETUNE_GLOBAL_BATCH",
        ];
        for (text, expected, absent) in [
            (
                &help,
                ["Commands:", "  train ", "Examples:", "130* interrupted"],
                run,
            ),
            (
                &settings,
                run,
                ["Commands:", "  fetch ", "Examples:", "130"],
            ),
        ] {
            for expected in expected {
                assert!(text.contains(expected), "{expected} is missing in:\n{text}");
            }
            for absent in absent {
                assert!(!text.contains(absent), "{absent} is in:\n{text}");
            }
        }
        assert!(help.find("Commands:") < help.find("Options:"), "{help}");
        assert!(help.lines().count() < 60, "{help}");
    }

    #[test]
    fn settings_alone_are_those_of_train() {
        let read = |words: &[&str]| Cli::try_parse_from([&["coordinator"], words].concat());
        let flags = ["--workers", "3", "--no-spawn", "--workers", "2"];
        let alone = read(&flags).unwrap();
        assert!(alone.command.is_none());
        let Some(Command::Train(named)) = read(&[&["train"], flags.as_slice()].concat())
            .unwrap()
            .command
        else {
            panic!("no command train");
        };
        assert_eq!(alone.train.settings, named.settings);
        let given: Given = toml::from_str("workers = 2\nno-spawn = true").unwrap();
        assert_eq!(named.settings, given);
        assert!(read(&["--workers", "2", "train"]).is_err());
    }

    #[test]
    fn misspelt_flags_are_guessed() {
        for words in [
            ["coordinator", "--global-bacth=2"].as_slice(),
            &["coordinator", "train", "--global-bacth=2"],
        ] {
            let wrong = Cli::shown().try_get_matches_from(words).unwrap_err();
            assert_eq!(wrong.exit_code(), i32::from(ExitCode::Usage.code()));
            assert!(wrong.to_string().contains("--global-batch"), "{wrong}");
        }
    }
}
