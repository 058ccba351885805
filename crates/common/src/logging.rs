//! The logging setup of the coordinator and the worker: text or JSON lines, filtered by `RUST_LOG`. Each JSON
//! line carries the run's trace id once that is known.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{IsTerminal, Write};
use std::sync::{Arc, OnceLock};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

use crate::trace::TraceId;

/// Initialises logging for this process. Without a valid `RUST_LOG`, text logs use `text_level`, and JSON
/// logs, which are meant for a collector, use `info`.
pub fn init<W>(json: bool, text_level: &str, writer: W) -> Result<LogTrace, TryInitError>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let rust_log = std::env::var_os("RUST_LOG").unwrap_or_default();
    let fallback = if json { "info" } else { text_level };
    let (filter, complaint) = filter(&rust_log.to_string_lossy(), fallback);
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer);
    let trace = LogTrace::default();
    if json {
        builder
            .json()
            .flatten_event(true)
            .map_event_format(|json| Stamped(json, trace.clone()))
            .finish()
            .try_init()?;
        log_panics();
    } else {
        let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        builder
            .with_target(false)
            .with_ansi(colours)
            .finish()
            .try_init()?;
    }
    if let Some(complaint) = complaint {
        tracing::warn!("{complaint}");
    }
    Ok(trace)
}

/// Reports a fatal error in the process's log format, even if logging is not initialised yet.
pub fn report_fatal(json: bool, message: &str) {
    if json {
        // This fails harmlessly if logging is already initialised.
        let _ = init(true, "info", Stderr);
        tracing::error!("{message}");
    } else {
        // If writing to stderr fails, there is nowhere left to report that.
        let _ = writeln!(std::io::stderr(), "error: {message}");
    }
}

/// Whether `--log-format`, or else its environment variable, selects JSON logs. Returns `None` if neither is
/// set.
pub fn asks_for_json(arguments: &[OsString], variable: Option<OsString>) -> Option<bool> {
    let given = last_value(arguments, "--log-format").or(variable);
    given
        .filter(|form| !form.is_empty())
        .map(|form| form == "json")
}

/// A writer to stderr that ignores errors, so that a closed terminal does not end the process.
#[derive(Debug, Clone, Copy)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let _ = std::io::stderr().write_all(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Stderr {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        *self
    }
}

/// Installs a panic hook that writes panics to the log.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or("unnamed").to_owned();
        let payload = panic.payload_as_str().unwrap_or("no message");
        let place = panic.location().map_or(String::new(), ToString::to_string);
        tracing::error!(thread, place, "panicked: {payload}");
    }));
}

/// Builds the log filter from `rust_log`. If that is invalid, returns the `fallback` filter and a warning.
fn filter(rust_log: &str, fallback: &str) -> (EnvFilter, Option<String>) {
    if rust_log.trim().is_empty() {
        return (EnvFilter::new(fallback), None);
    }
    match EnvFilter::try_new(rust_log) {
        Ok(filter) => (filter, None),
        Err(error) => (
            EnvFilter::new(fallback),
            Some(format!("ignoring RUST_LOG={rust_log:?}: {error}")),
        ),
    }
}

/// A handle for setting the trace id of the log lines, which is known only after logging has started.
#[derive(Debug, Clone, Default)]
pub struct LogTrace(Arc<OnceLock<TraceId>>);

impl LogTrace {
    /// Adds the trace id to every later JSON line. A process has one run, so only the first call takes
    /// effect.
    pub fn set(&self, trace: TraceId) {
        let _ = self.0.set(trace);
    }
}

/// A JSON event formatter that adds `trace_id` to each line.
struct Stamped<F>(F, LogTrace);

impl<S, N, F> FormatEvent<S, N> for Stamped<F>
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &tracing::Event<'_>,
    ) -> fmt::Result {
        let Self(json, LogTrace(trace)) = self;
        let Some(trace) = trace.get() else {
            return json.format_event(context, writer, event);
        };
        let mut line = String::new();
        json.format_event(context, Writer::new(&mut line), event)?;
        let fields = line.strip_prefix('{').ok_or(fmt::Error)?;
        write!(writer, "{{\"trace_id\":\"{trace}\",{fields}")
    }
}

/// Returns the last value of `flag` on a command line that has not been parsed yet.
pub fn last_value(arguments: &[OsString], flag: &str) -> Option<OsString> {
    let mut value = None;
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        if argument == OsStr::new(flag) {
            value = arguments.next().cloned();
        } else if let Some(text) = argument.to_str()
            && let Some(text) = text.strip_prefix(flag)
            && let Some(text) = text.strip_prefix('=')
        {
            value = Some(text.into());
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn lines_carry_the_trace_once_it_is_known() {
        let (read, write) = std::io::pipe().unwrap();
        let trace = LogTrace::default();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(Mutex::new(write))
            .json()
            .map_event_format(|json| Stamped(json, trace.clone()))
            .finish();
        let id = TraceId::of_run("a");
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!("before");
            trace.set(id);
            tracing::info!("after {{");
        });
        let text = std::io::read_to_string(read).unwrap();
        let lines: Vec<serde_json::Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert_eq!(lines[0]["trace_id"], serde_json::Value::Null);
        assert_eq!(lines[1]["trace_id"], id.to_string());
        assert_eq!(lines[1]["fields"]["message"], "after {");
    }

    #[test]
    fn rust_log_decides_and_nonsense_is_named() {
        assert_eq!(filter("", "warn").0.to_string(), "warn");
        assert_eq!(filter(" ", "warn").0.to_string(), "warn");
        let (asked, complaint) = filter("coordinator=debug", "warn");
        assert_eq!(asked.to_string(), "coordinator=debug");
        assert_eq!(complaint, None);
        let (fallback, complaint) = filter("coordinator=loud", "warn");
        assert_eq!(fallback.to_string(), "warn");
        let complaint = complaint.unwrap();
        assert!(complaint.starts_with("ignoring RUST_LOG=\"coordinator=loud\""));
    }

    #[test]
    fn the_last_value_counts() {
        let arguments = ["x", "--a", "1", "--ab=2", "--a=3", "--b"].map(OsString::from);
        assert_eq!(last_value(&arguments, "--a"), Some("3".into()));
        assert_eq!(last_value(&arguments, "--b"), None);
    }
}
