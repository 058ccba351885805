//! The command line and its help. This module only parses; `config` supplies the values of missing flags.

use std::ffi::OsString;

use clap::builder::PossibleValue;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use common::command_line::{self, Refusal};
use coordinator_config::{SweepArgs, TrainArgs, key, transfer_default};
use coordinator_job::exit_code::ExitCode;
use fetch::FetchArgs;

use crate::commands::cache::CacheArgs;
use crate::commands::check::CheckArgs;
use crate::commands::compare::CompareArgs;
use crate::commands::completions::CompletionsArgs;
use crate::commands::doctor::DoctorArgs;
use crate::commands::download::DownloadArgs;
use crate::commands::embed::EmbedArgs;
use crate::commands::ensemble::EnsembleArgs;
use crate::commands::evaluate::EvaluateArgs;
use crate::commands::export::ExportArgs;
use crate::commands::health::HealthArgs;
use crate::commands::man::ManArgs;
use crate::commands::predict::PredictArgs;
use crate::commands::report::ReportArgs;
use crate::commands::review::ReviewArgs;
use crate::commands::runs::RunsArgs;
use crate::commands::settings::SettingsArgs;
use crate::commands::upload::UploadArgs;
use crate::foreign_flags::with_tips;

/// Fine-tunes an image classifier with data-parallel worker processes under one coordinator.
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

impl Cli {
    /// Returns the command as the help shows it: the settings are listed only under the commands that take them.
    pub fn shown() -> clap::Command {
        let command = Self::command().mut_args(|argument| argument.hide(true));
        let command = command.mut_subcommand("train", with_first);
        let command = command.mut_subcommand("sweep", with_first);
        let command = command.mut_subcommand("settings", with_first);
        command.mut_subcommand("check", with_first)
    }

    pub fn of(arguments: &[OsString]) -> Result<Self, Refusal> {
        let command = with_tips(Self::shown()).mut_subcommand("train", with_tips);
        let command = command.mut_subcommand("sweep", with_tips);
        let command = command.mut_subcommand("settings", with_tips);
        command_line::parse_as(command, arguments).map(|Checked(cli)| cli)
    }
}

/// A command line whose paths have been checked.
struct Checked(Cli);

impl FromArgMatches for Checked {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        crate::paths::check(&Cli::command(), matches)?;
        Cli::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|checked| *self = checked)
    }
}

/// The flags that most runs need. `-h` shows only these, and `--help` shows them first.
const FIRST: [&str; 11] = [
    key::DATA,
    key::TASK,
    key::WORKERS,
    key::EPOCHS,
    key::GLOBAL_BATCH,
    key::LAYER_LR,
    key::MODEL,
    key::PRETRAINED,
    key::IMAGE_SIZE,
    key::RECIPE,
    "resume",
];

fn with_first(command: clap::Command) -> clap::Command {
    command.mut_args(|argument| {
        let argument = with_default(argument);
        let long = argument.get_long();
        let mut first = ["vary"].iter().chain(&FIRST);
        match first.position(|first| long == Some(first)) {
            // clap lists the arguments without a heading first.
            Some(place) => argument.help_heading(None).display_order(place),
            None => argument.hide_short_help(true),
        }
    })
}

/// Appends the default value to an argument's help text, where clap would give it a line of its own.
fn with_default(argument: clap::Arg) -> clap::Arg {
    let default = argument.get_default_values().first();
    let is_plain = argument.get_long_help().is_none() && !argument.is_hide_default_value_set();
    let (Some(default), Some(help), true) = (default, argument.get_help(), is_plain) else {
        return argument;
    };
    // Displaying the help itself would search it for styles to strip, at every start.
    let (default, help) = (default.display(), help.ansi().to_string());
    let help = match argument.get_long().and_then(transfer_default) {
        Some(value) => format!("{help} [default: {default}; recipe transfer: {value}]"),
        None => format!("{help} [default: {default}]"),
    };
    argument.help(help).hide_default_value(true)
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Train a model on one or more workers and save the results in a run directory
    #[command(after_long_help = SOURCES)]
    Train(Box<TrainArgs>),
    /// Train every combination of some settings side by side, rank them, and keep the best as the run's model
    #[command(after_long_help = SOURCES)]
    Sweep(Box<SweepArgs>),
    /// Do a dry run: show the data, split, weights, memory, disk space and epoch time for these settings. A
    /// problem gives the same exit code as in training
    #[command(after_long_help = SOURCES)]
    Check(Box<CheckArgs>),
    /// Print the settings that flags, variables and --config give, as JSON without defaults
    // It is meant for programs, so only the reference lists it.
    #[command(after_long_help = SOURCES, hide = true)]
    Settings(Box<SettingsArgs>),
    /// Test this machine by training a few steps on the CPU and on each GPU
    Doctor(DoctorArgs),
    /// Download Caltech101, pretrained weights or the CUDA libraries, with checksums
    Fetch(FetchArgs),
    /// List the downloads and other files that are cached on disk, or remove them
    Cache(CacheArgs),
    /// Combine the best candidates of a sweep or of --recipe auto into the model with which the run predicts
    Ensemble(EnsembleArgs),
    /// Evaluate a run's best weights on its validation set or on other labelled images
    Evaluate(EvaluateArgs),
    /// Write a page for correcting doubtful labels and labelling the most useful new images
    Review(ReviewArgs),
    /// Predict the classes, labels or numbers of images with a run's best weights
    Predict(PredictArgs),
    /// Write the features of images as a NumPy array, from a run or a pretrained model
    Embed(EmbedArgs),
    /// Export a run's best weights as ONNX, safetensors or a standalone HTML page
    Export(ExportArgs),
    /// Write a run's HTML report: curves, per-class metrics, worst mistakes and events
    Report(ReportArgs),
    /// List the runs in runs/ with their state, best validation loss and accuracy
    Runs(RunsArgs),
    /// Compare the settings and results of several runs, and plot their curves
    Compare(CompareArgs),
    /// Download a run from a bucket, and print its local directory
    Download(DownloadArgs),
    /// Upload the results that a run could not write to its bucket
    Upload(UploadArgs),
    /// Probe a running coordinator for a container health check (exit code 0 or 1)
    Health(HealthArgs),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Print the man page, or write the man pages of all commands to a directory
    Man(ManArgs),
}

impl Command {
    /// Returns whether the command may read or write cached files, which must then stay until it ends.
    pub fn uses_cache(&self) -> bool {
        !matches!(
            self,
            Self::Cache(_)
                | Self::Settings(_)
                | Self::Health(_)
                | Self::Completions(_)
                | Self::Man(_)
        )
    }
}

const SOURCES: &str = "\
Each setting can also be given in a TOML file (--config, with keys named like the flags) or in the
environment (FINETUNE_GLOBAL_BATCH for --global-batch). A flag overrides the environment, the
environment overrides the file, and the file overrides the default.
`coordinator --help` has examples and the exit codes.";

fn after_help() -> String {
    let mut text = String::from(
        "Examples:
  coordinator --workers 2 --data demo                     train on the built-in demo set
  coordinator --workers auto --data photos --recipe auto  train on photos/CLASS/* (recommended)
  coordinator --data ages.csv --task regression --recipe auto
                                                          predict numbers instead of classes
  coordinator sweep --workers auto --data photos --vary lr=1e-4,1e-3
                                                          compare settings side by side
  coordinator --resume latest                             resume the newest run
  coordinator predict latest photo.jpg                    classify an image

Exit codes (* = retryable: the same command or --resume may succeed without any other change):
",
    );
    for code in ExitCode::value_variants() {
        let value = code.to_possible_value();
        let meaning = value.as_ref().and_then(PossibleValue::get_help);
        let retry = if code.is_retryable() { '*' } else { ' ' };
        let (code, meaning) = (code.code(), meaning.unwrap_or_default());
        text += &format!("  {code:>3}{retry} {meaning}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use coordinator_config::Given;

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
        // Only the program itself passes --student-plan.
        for flag in all.filter(|flag| !["help", "student-plan"].contains(flag)) {
            assert!(flags(&settings).iter().any(|shown| shown == flag), "{flag}");
        }
        assert!(short.lines().count() <= 27, "{short}");
        let words = settings.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("[default: random; recipe transfer: soft]"));
        let run = [
            "--layer-lr",
            "Data:",
            "Fault tolerance:",
            "FINETUNE_GLOBAL_BATCH",
        ];
        for part in run {
            assert!(settings.contains(part) && !help.contains(part), "{part}");
        }
        for part in ["Commands:", "  fetch ", "Examples:", "130"] {
            assert!(help.contains(part) && !settings.contains(part), "{part}");
        }
        assert!(help.contains("  train ") && help.contains("130* interrupted"));
        assert!(help.find("Commands:") < help.find("Options:"), "{help}");
        assert!(help.lines().count() < 60, "{help}");
        assert_eq!(help.matches("\n  coordinator ").count(), 6, "{help}");
    }

    #[test]
    fn settings_alone_are_those_of_train() {
        let read = |words: &[&str]| Cli::try_parse_from([&["coordinator"], words].concat());
        let flags = ["--workers", "3", "--no-spawn", "--workers", "2"];
        let alone = read(&flags).unwrap();
        assert!(alone.command.is_none());
        let named = read(&[&["train"], flags.as_slice()].concat()).unwrap();
        let Some(Command::Train(named)) = named.command else {
            panic!("no command train");
        };
        assert_eq!(alone.train.settings, named.settings);
        let given: Given = toml::from_str("workers = 2\nno-spawn = true").unwrap();
        assert_eq!(named.settings, given);
        assert!(read(&["--workers", "2", "train"]).is_err());
    }

    #[test]
    fn flags_of_torchrun_and_timm_are_refused_with_their_counterpart() {
        let parse = |line: &str| Cli::of(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(parse("coordinator --workers 2").is_ok());
        for (line, tip) in [
            ("coordinator --amp", "use --precision bf16"),
            ("coordinator --nproc-per-node 4", "use --workers"),
            ("coordinator train --nproc-per-node=4", "use --workers"),
        ] {
            let refusal = format!("{:?}", parse(line).unwrap_err());
            assert!(
                refusal.contains("UnknownArgument") && refusal.contains(tip),
                "{refusal}"
            );
        }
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

    #[test]
    fn an_unknown_model_gets_a_tip_on_timm() {
        let words = ["coordinator", "--model=regnety_032"];
        let wrong = Cli::shown().try_get_matches_from(words).unwrap_err();
        assert!(wrong.to_string().contains("use timm:NAME"), "{wrong}");
    }
}
