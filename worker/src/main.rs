//! The `worker` binary: parses the flags, starts logging, runs the agent or the launcher, and returns the
//! exit code.

use common::cache_dirs::DEFAULT_CACHE;
use common::logging::{Stderr, asks_for_json, report_fatal};
use common::{cache_lock, command_line};
use tokio::runtime::Builder;
use worker::agent::{self, Ended};
use worker::cli::{Cli, LogFormat};
use worker::error::AgentError;
use worker::{commands, launcher};
use worker_control::restarts::Ending;

fn main() {
    let arguments: Vec<_> = std::env::args_os().collect();
    if let Some(code) = commands::run(&arguments) {
        c10d::process::exit(code);
    }
    let json = asks_for_json(&arguments, std::env::var_os("FINETUNE_LOG_FORMAT"));
    let cli: Cli = match command_line::parse(&arguments) {
        Ok(cli) => cli,
        Err(refusal) => std::process::exit(refusal.report(json == Some(true)).into()),
    };
    let json = cli.log_format == LogFormat::Json;
    if let Err(line) = agent::paths::check(&cli) {
        report_fatal(json, &input::text::printable(&line));
        std::process::exit(2);
    }
    if let Some(asked) = cli.nproc_per_node {
        c10d::process::exit(launcher::run(&cli, asked, &arguments));
    }
    let supervised = launcher::die_with_launcher();
    let started = c10d::process::StartupState::now();
    // Set environment variables first, while the process has only one thread.
    let interface = agent::interface(cli.advertise.as_deref());
    if let Err(error) = cuda::environment::prepare(cli.gpu.as_deref(), interface.as_deref()) {
        report_fatal(json, &error.to_string());
        std::process::exit(2);
    }
    kernels::keep_freed_memory();
    let logs = common::logging::init(json, "info", Stderr).unwrap_or_else(|error| {
        report_fatal(json, &format!("cannot start the log: {error}"));
        std::process::exit(1)
    });
    let named = Some(&*cli.cache_dir).filter(|cache| cache.as_os_str() != DEFAULT_CACHE);
    let _in_use = cache_lock::hold(named, |line| tracing::info!("{line}"));
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    let runtime = runtime.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot start the runtime");
        std::process::exit(1)
    });
    let ending = match runtime.block_on(agent::run(&cli, &logs, supervised)) {
        Ok(Ended::ByCoordinator) if cli.stay => {
            tracing::info!("waiting for the next run");
            let error = started.restart();
            tracing::error!(%error, "cannot restart the worker for the next run");
            Ending::Crashed
        }
        Ok(Ended::CandidateFailed) => {
            let error = started.restart();
            tracing::error!(%error, "cannot restart the worker for the next candidate");
            Ending::Crashed
        }
        Ok(Ended::Without(feature)) => {
            let (variable, value) = feature.off();
            let error = started.with_variable(variable, value).restart();
            tracing::error!(%error, "cannot restart the worker; start it with {variable}={value}");
            Ending::Crashed
        }
        Ok(Ended::ByCoordinator | Ended::JobContinues) => Ending::RunEnded,
        Ok(Ended::AskedToEnd) => Ending::Left,
        Err(error) => {
            tracing::error!("{}", input::text::printable(&error.to_string()));
            match error {
                AgentError::Usage(_) => Ending::Usage,
                AgentError::Unreachable { .. } => Ending::Unreachable,
                AgentError::Disconnected(_) => Ending::Disconnected,
                AgentError::Refused(_) | AgentError::OtherToken(_) => Ending::Refused,
                // With `--stay`, a new process waits for the next run.
                AgentError::RunLost(_) if !cli.stay => Ending::RunFailed,
                _ => Ending::Crashed,
            }
        }
    };
    c10d::process::exit(if supervised {
        ending.code_for_launcher()
    } else {
        ending.code()
    });
}
