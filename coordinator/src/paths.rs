//! Checks all paths of a command line before the command starts, so that no URL becomes a local folder.

use std::path::Path;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use coordinator_config::{CACHE_VARIABLE, check_path};
use input::text::printable;

/// Checks the arguments in `matches`, and the cache directory. The error names the argument or the variable.
pub(crate) fn check(command: &Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    if let Some((name, matches)) = matches.subcommand()
        && let Some(command) = command.find_subcommand(name)
    {
        return check(command, matches);
    }
    for argument in command.get_arguments() {
        let values = matches.get_raw(argument.get_id().as_str());
        for value in values.into_iter().flatten() {
            check_path(argument, Path::new(value))
                .map_err(|error| refusal(&origin(argument, matches), &error))?;
        }
    }
    let cache = std::env::var_os(CACHE_VARIABLE).unwrap_or_default();
    bucket::check_local_path(cache.as_ref()).map_err(|error| refusal(CACHE_VARIABLE, &error))
}

fn origin(argument: &Arg, matches: &ArgMatches) -> String {
    let source = matches.value_source(argument.get_id().as_str());
    let placeholder = argument.get_value_names().and_then(<[_]>::first);
    match (argument.get_env(), argument.get_long()) {
        (Some(variable), _) if source == Some(ValueSource::EnvVariable) => {
            variable.display().to_string()
        }
        (_, Some(flag)) => format!("--{flag}"),
        (_, None) => placeholder.map(ToString::to_string).unwrap_or_default(),
    }
}

fn refusal(origin: &str, error: &bucket::Error) -> clap::Error {
    let line = printable(&format!("{origin}: {error}"));
    clap::Error::raw(clap::error::ErrorKind::ValueValidation, line + "\n")
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::args::Cli;

    fn parse(line: &str, path: &str) -> Result<Cli, String> {
        let line = format!("coordinator {}", line.replace("{}", path));
        Cli::of(&Vec::from_iter(line.split(' ').map(OsString::from)))
            .map_err(|refusal| format!("{refusal:?}"))
    }

    #[test]
    fn no_argument_takes_a_url_for_a_local_path() {
        let take_urls = [
            "--run-dir {}",
            "train --data {}",
            "train {}",
            "train --validation {}",
            "train --pretrained {}",
            "train --resume {}",
            "check --config {}",
            "predict {} a.jpg",
            "predict run a.jpg {}",
            "embed --model tiny --pretrained {} a.jpg -o a.npy",
            "evaluate run --data {}",
            "evaluate run --data photos --baseline {}",
            "compare run {}",
            "runs {}",
            "download {}",
        ];
        let local = [
            "train --model {}",
            "train --token-file {}",
            "check --images --report {}",
            "predict run a.jpg --output {}",
            "predict run a.jpg --grid {}",
            "embed run a.jpg --output {}",
            "export run --output {}",
            "fetch weights --data-dir {}",
            "man --output {}",
        ];
        for line in take_urls.iter().chain(&local) {
            parse(line, "pets/a").unwrap();
            for path in ["s3:/pets/a", "s3a://pets/a"] {
                let refusal = parse(line, path).unwrap_err();
                assert!(refusal.contains("s3://pets/a"), "{line}: {refusal}");
            }
            let is_accepted = parse(line, "s3://pets/a").is_ok();
            assert_eq!(is_accepted, take_urls.contains(line), "{line}");
        }
        parse("train --model hf:{}", "/models/vit").unwrap();
        parse("train --otlp-endpoint {}", "http://localhost:4317").unwrap();
    }
}
