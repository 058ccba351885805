//! Checks the paths of the command line.

use crate::cli::Cli;

/// Refuses the paths that are meant as URLs, but would be used as local ones.
pub fn check(cli: &Cli) -> Result<(), String> {
    let (any, local) = (bucket::check_path_or_url, bucket::check_local_path);
    let checked = [
        ("--data", cli.data.as_ref().map(|data| any(data.as_ref()))),
        ("--validation", cli.validation.as_deref().map(any)),
        ("--cache-dir", Some(local(&cli.cache_dir))),
        ("--health-file", cli.health_file.as_deref().map(local)),
        (
            "--preemption-file",
            cli.preemption_file.as_deref().map(local),
        ),
    ];
    let mut refused = checked
        .into_iter()
        .filter_map(|(flag, result)| Some((flag, result?.err()?)));
    refused
        .next()
        .map_or(Ok(()), |(flag, error)| Err(format!("{flag}: {error}")))
}
