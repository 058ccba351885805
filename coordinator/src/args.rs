//! The command line. This module only parses: `help` lays out the help, and `config` supplies the values of missing flags.

use std::env::VarsOs;
use std::ffi::OsString;

use clap::{Arg, ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use common::command_line::{self, Refusal};
use coordinator_config::{Asked, ConfigError, SweepArgs, TrainArgs};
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
use crate::help::{self, Detail};
use crate::repeats;

/// Fine-tunes an image classifier with data-parallel worker processes under one coordinator.
#[derive(Debug, Parser)]
#[command(name = "coordinator", version, args_override_self = true)]
#[command(args_conflicts_with_subcommands = true)]
#[command(
    override_usage = "coordinator <COMMAND>\n       coordinator [SETTINGS]   (the same as coordinator train [SETTINGS])"
)]
pub struct Cli {
    #[command(flatten)]
    pub train: TrainArgs,

    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Cli {
    /// Returns the command with the whole text of its help, for the man pages.
    pub fn shown() -> clap::Command {
        help::laid_out(Self::command(), Detail::Full)
    }

    pub fn of(arguments: &[OsString]) -> Result<Self, Refusal> {
        let command = help::laid_out(Self::command(), Detail::asked_by(arguments));
        let command = with_tips(command).mut_subcommand("train", with_tips);
        let command = command.mut_subcommand("sweep", with_tips);
        let command = command.mut_subcommand("settings", with_tips);
        command_line::parse_as(repeats::counted(command), arguments).map(|Checked(cli)| cli)
    }
}

/// A parsed command line that has no URL in place of a local path, and no second `--config`.
struct Checked(Cli);

impl FromArgMatches for Checked {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        repeats::check(matches)?;
        crate::paths::check(&Cli::command(), matches)?;
        let mut cli = Cli::from_arg_matches(matches)?;
        if let Some(settings) = cli.command.as_mut().and_then(Command::settings_with_data)
            && let Some((_, matches)) = matches.subcommand()
            && let Some(data) = matches.get_one::<String>(POSITIONAL_DATA)
        {
            settings.data = Some(data.as_str().into());
        }
        Ok(Self(cli))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|checked| *self = checked)
    }
}

const POSITIONAL_DATA: &str = "positional_data";

/// Returns the argument with which a command takes its data set without `--data`, as in `coordinator train photos`.
fn positional_data() -> Arg {
    Arg::new(POSITIONAL_DATA)
        .value_name("DATA")
        .help("The same as --data DATA")
        .help_heading(None)
        .conflicts_with(coordinator_config::help::DATA)
        .value_parser(|text: &str| match text {
            "true" | "false" => Err("a switch takes its value after `=`, as in --refit=false"),
            _ => Ok(text.to_owned()),
        })
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Train a model on one or more workers and save the results in a run directory
    #[command(arg = positional_data())]
    Train(Box<TrainArgs>),
    /// Train every combination of some settings side by side, and keep the best model
    #[command(arg = positional_data())]
    Sweep(Box<SweepArgs>),
    /// Do a dry run: show the data, split, downloads, memory, disk space and time
    ///
    /// A problem gives the same exit code as in training
    #[command(arg = positional_data())]
    Check(Box<CheckArgs>),
    /// Print the settings that flags, variables and --config give, as JSON without defaults
    // It is meant for programs, so only the reference lists it.
    #[command(hide = true)]
    Settings(Box<SettingsArgs>),
    /// Test this machine by training a few steps on the CPU and on each GPU
    Doctor(DoctorArgs),
    /// Download Caltech101, pretrained weights or the CUDA libraries, with checksums
    Fetch(FetchArgs),
    /// List the downloads and other files that are cached on disk, or remove them
    Cache(CacheArgs),
    /// Combine the best candidates of a sweep or of --recipe auto into the run's model
    Ensemble(EnsembleArgs),
    /// Score a run's model on labelled images, choose its thresholds, or test it against limits
    Evaluate(EvaluateArgs),
    /// Write a page for fixing label errors and labelling the most useful new images
    Review(ReviewArgs),
    /// Predict the classes, labels or numbers of images with a run's best weights
    Predict(PredictArgs),
    /// Write the features of images as a NumPy array, from a run or a pretrained model
    Embed(EmbedArgs),
    /// Export a run's model as ONNX, safetensors or an HTML page, or its labels as CSV
    Export(ExportArgs),
    /// Write a run's HTML report: curves, per-class metrics, worst mistakes and events
    Report(ReportArgs),
    /// List the runs in runs/ with their state, model, data and result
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
    /// Returns the settings of a command that has [`positional_data`].
    fn settings_with_data(&mut self) -> Option<&mut Asked> {
        match self {
            Self::Train(train) => Some(&mut train.settings),
            Self::Sweep(sweep) => Some(&mut sweep.train.settings),
            Self::Check(check) => Some(&mut check.settings),
            _ => None,
        }
    }

    /// Adds the settings in the `environment` to the flags of a command that takes those of a run.
    pub fn read_variables(&mut self, environment: VarsOs) -> Result<(), ConfigError> {
        let settings = match self {
            Self::Settings(arguments) => Some(&mut arguments.settings),
            other => other.settings_with_data(),
        };
        settings.map_or(Ok(()), |settings| settings.read_variables(environment))
    }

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

#[cfg(test)]
mod tests {
    use coordinator_job::exit_code::ExitCode;

    use super::*;

    fn parse(line: &str) -> Result<Cli, Refusal> {
        Cli::of(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn the_data_set_may_be_named_without_its_flag() {
        Cli::command().debug_assert();
        let settings = |line: String| match parse(&line).unwrap().command {
            Some(Command::Train(train)) => train.settings,
            Some(Command::Sweep(sweep)) => sweep.train.settings,
            Some(Command::Check(check)) => check.settings,
            other => panic!("{other:?}"),
        };
        for name in ["train", "sweep", "check"] {
            let flagged = settings(format!("coordinator {name} --data photos --refit"));
            assert_eq!(flagged.data, Some("photos".into()));
            assert_eq!(
                settings(format!("coordinator {name} photos --refit")),
                flagged
            );
            assert_eq!(
                settings(format!("coordinator {name} --refit photos")),
                flagged
            );
        }
        for (line, cause) in [
            ("train photos --data other", "ArgumentConflict"),
            ("train photos other", "UnknownArgument"),
            ("train --refit false", "--refit=false"),
            ("photos", "InvalidSubcommand"),
        ] {
            let refusal = format!("{:?}", parse(&format!("coordinator {line}")).unwrap_err());
            assert!(refusal.contains(cause), "{line}: {refusal}");
        }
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
        let given: Asked = toml::from_str("workers = 2\nno-spawn = true").unwrap();
        assert_eq!(named.settings, given);
        assert!(read(&["--workers", "2", "train"]).is_err());
    }

    #[test]
    fn a_second_file_is_refused_by_every_command_and_recalls_add_up() {
        for command in ["", " train", " sweep", " check", " settings"] {
            let line = format!("coordinator{command} --config a.toml");
            assert!(parse(&line).is_ok());
            let refusal = format!(
                "{:?}",
                parse(&format!("{line} --config=b.toml")).unwrap_err()
            );
            assert!(refusal.contains("takes one file"), "{line}: {refusal}");
        }
        for (values, sum) in [
            ("a=0.9 b=0.8", "a=0.9,b=0.8"),
            ("a=0.9 none b=0.8 b=0.7", "b=0.7"),
            ("a=0.9 none", ""),
        ] {
            let flags = format!(" {values}").replace(' ', " --min-recall=");
            let train = parse(&format!("coordinator{flags}")).unwrap().train;
            assert_eq!(train.settings.min_recall, sum.parse().ok());
            let Some(Command::Evaluate(evaluate)) =
                parse(&format!("coordinator evaluate run{flags}"))
                    .unwrap()
                    .command
            else {
                panic!("no command evaluate");
            };
            assert_eq!(
                coordinator_config::ClassRecalls::sum(&evaluate.min_recall).to_string(),
                sum
            );
        }
    }

    #[test]
    fn patterns_to_exclude_add_up_and_other_values_replace_each_other() {
        let line = "coordinator --exclude *.{a,b},c --epochs 2 --exclude -1 --epochs 3 --exclude=d";
        let settings = parse(line).unwrap().train.settings;
        assert_eq!(settings.layout.exclude.unwrap(), "*.{a,b},c,-1,d");
        assert_eq!(settings.epochs, Some(3));
    }

    #[test]
    fn a_backslash_cannot_cancel_the_next_pattern_to_exclude() {
        assert!(parse(r"coordinator --exclude ant --exclude thumbs\").is_ok());
        let refusal = parse(r"coordinator --exclude thumbs\ --exclude ant").unwrap_err();
        assert!(format!("{refusal:?}").contains("must not end with a backslash"));
    }

    #[test]
    fn flags_of_torchrun_and_timm_are_refused_with_their_counterpart() {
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
