//! Runs worker processes for inference and collects their answers. Requests and answers are JSON lines, in
//! the format that `worker predict` documents.

use std::ffi::OsString;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;

use coordinator::app::exit_code::ExitCode;
use coordinator::launcher::{LaunchError, Placement, worker_program};
use coordinator_config::Device;
use data_encoding::BASE64;
use input::text::printable;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::CommandError;

const WAITING: &str = "OMP_WAIT_POLICY";

/// The flags that select the worker processes of an inference command.
#[derive(Debug, Clone, clap::Args)]
pub struct WorkerArgs {
    /// Number of worker processes to divide the images among
    #[arg(long, short, value_name = "N", default_value_t = NonZeroUsize::MIN)]
    pub workers: NonZeroUsize,

    /// Device on which the workers run the model
    #[arg(long, value_enum, default_value_t = Device::Auto)]
    pub device: Device,

    /// Path of the worker program [default: `worker` next to this program]
    #[arg(long, value_name = "FILE")]
    pub worker_binary: Option<PathBuf>,
}

pub(super) struct PredictOptions<'a> {
    pub(super) workers: &'a WorkerArgs,
    pub(super) weights: PathBuf,
    pub(super) top: usize,
    /// The side length in pixels of the thumbnail in each answer, or `None` for no thumbnails.
    pub(super) thumbnails: Option<u32>,
    pub(super) uncalibrated: bool,
}

/// A small square image, as interleaved RGB bytes in row-major order.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Thumbnail(pub(super) Vec<u8>);

impl TryFrom<String> for Thumbnail {
    type Error = data_encoding::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64.decode(text.as_bytes()).map(Self)
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Answer {
    /// The top-k classes of an image, most probable first.
    Classes {
        path: String,
        classes: Vec<String>,
        probabilities: Vec<f64>,
        /// Whether the image is out-of-distribution. `None` if the weights have no class centroids, or with
        /// `--uncalibrated`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unknown: Option<bool>,
        #[serde(default, skip_serializing)]
        thumbnail: Option<Thumbnail>,
    },
    Unreadable {
        path: String,
        error: String,
    },
}

impl Answer {
    pub(super) fn to_json(&self) -> String {
        // Serialising strings and finite numbers cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Classes {
                path,
                classes,
                probabilities,
                unknown,
                ..
            } => {
                write!(f, "{}: ", printable(path))?;
                for (at, (class, probability)) in classes.iter().zip(probabilities).enumerate() {
                    let before = if at == 0 { "" } else { ", " };
                    let percent = 100.0 * probability;
                    write!(f, "{before}{} {percent:.1} %", printable(class))?;
                }
                f.write_str(match unknown {
                    Some(true) => "; unknown: possibly none of these classes",
                    _ => "",
                })
            }
            Self::Unreadable { path, error } => {
                write!(f, "{}: error: {}", printable(path), printable(error))
            }
        }
    }
}

struct Worker<A> {
    child: Child,
    answers: Receiver<io::Result<A>>,
    threads: [JoinHandle<()>; 2],
    said: JoinHandle<String>,
}

/// Shards `questions` over `worker predict` processes, and passes each answer to `say` in the order of the
/// questions.
pub(super) fn ask<A: DeserializeOwned + Send + 'static>(
    asked: &PredictOptions<'_>,
    questions: &[Value],
    say: impl FnMut(A) -> io::Result<()>,
) -> Result<(), CommandError> {
    run_workers(asked.workers, &asked.arguments(), questions, say)
}

/// Shards `questions` over worker processes started with `arguments`, the first of which is the worker's
/// subcommand. Passes each line of their output to `say`, in order.
pub(super) fn run_workers<A: DeserializeOwned + Send + 'static>(
    workers: &WorkerArgs,
    arguments: &[OsString],
    questions: &[Value],
    mut say: impl FnMut(A) -> io::Result<()>,
) -> Result<(), CommandError> {
    let refused = |error: LaunchError| CommandError::Worker(error.to_string());
    let program = worker_program(workers.worker_binary.as_deref()).map_err(refused)?;
    let each = questions.len().div_ceil(workers.workers.get()).max(1);
    let parts = questions.chunks(each);
    let (placement, note) = Placement::choose(workers.device, parts.len()).map_err(refused)?;
    if let Some(note) = note {
        eprintln!("{note}");
    }
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let threads = (processors / parts.len().max(1)).max(1);
    let started: io::Result<Vec<Worker<A>>> = (0..)
        .zip(parts)
        .map(|(rank, questions)| {
            let mut command = command(&program, arguments, threads);
            command.args(["--device", placement.device()]);
            command.env("CUDA_VISIBLE_DEVICES", placement.visible_to(rank));
            start(command, questions)
        })
        .collect();
    for worker in started.map_err(|error| CommandError::Worker(error.to_string()))? {
        let mut answers = worker.answers.iter();
        let broken = answers.find_map(|answer| answer.and_then(&mut say).err());
        end(worker, broken)?;
    }
    Ok(())
}

impl PredictOptions<'_> {
    fn arguments(&self) -> Vec<OsString> {
        let top = self.top.to_string();
        let weights = self.weights.as_os_str();
        let mut arguments: Vec<OsString> = ["predict", "--top", &top, "--weights"]
            .map(Into::into)
            .to_vec();
        arguments.push(weights.to_owned());
        arguments.extend(
            self.thumbnails
                .map(|pixels| format!("--thumbnails={pixels}").into()),
        );
        arguments.extend(self.uncalibrated.then(|| "--uncalibrated".into()));
        arguments
    }
}

fn command(program: &Path, arguments: &[OsString], threads: usize) -> Command {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .args(["--threads", &threads.to_string()]);
    // By default, idle OpenMP threads spin and take CPU time from other programs.
    if std::env::var_os(WAITING).is_none() {
        command.env(WAITING, "passive");
    }
    command
}

fn start<A: DeserializeOwned + Send + 'static>(
    mut command: Command,
    questions: &[Value],
) -> io::Result<Worker<A>> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| {
        let program = Path::new(command.get_program()).display();
        io::Error::other(format!("{program}: {error}"))
    })?;
    let closed = || io::Error::other("a worker has no standard input or output");
    let mut errors = child.stderr.take().ok_or_else(closed)?;
    let mut input = child.stdin.take().ok_or_else(closed)?;
    let output = child.stdout.take().ok_or_else(closed)?;
    let lines: Vec<String> = questions.iter().map(Value::to_string).collect();
    let writer = std::thread::spawn(move || {
        for line in lines {
            // The worker has exited, and its exit code gives the reason.
            if writeln!(input, "{line}").is_err() {
                return;
            }
        }
    });
    let (sender, answers) = channel();
    let reader = std::thread::spawn(move || {
        for line in BufReader::new(output).lines() {
            let answer = line.and_then(|line| Ok(serde_json::from_str(&line)?));
            if sender.send(answer).is_err() {
                return;
            }
        }
    });
    let said = std::thread::spawn(move || {
        let mut said = Vec::new();
        // After a read error, keep the part that was read.
        let _ = errors.read_to_end(&mut said);
        String::from_utf8_lossy(&said).into_owned()
    });
    Ok(Worker {
        child,
        answers,
        threads: [writer, reader],
        said,
    })
}

fn end<A>(mut worker: Worker<A>, broken: Option<io::Error>) -> Result<(), CommandError> {
    drop(worker.answers);
    if broken.is_some() {
        // The process may have exited already.
        let _ = worker.child.kill();
    }
    let status = worker.child.wait();
    let status = status.map_err(|error| CommandError::Worker(error.to_string()))?;
    let panicked = |_| CommandError::Internal("a thread panicked".to_owned());
    for thread in worker.threads {
        thread.join().map_err(panicked)?;
    }
    let said = worker.said.join().map_err(panicked)?;
    match (broken, status.code()) {
        // The reader closed standard output, as `head` does.
        (Some(error), _) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        (Some(error), _) => Err(CommandError::Worker(error.to_string())),
        (None, Some(0)) => Ok(()),
        (None, Some(code)) => {
            let message = said.lines().last().unwrap_or("a worker failed");
            Err(CommandError::WorkerExited {
                code: match code {
                    4 => ExitCode::Weights,
                    8 => ExitCode::Environment,
                    _ => ExitCode::Internal,
                },
                message: message.trim_start_matches("error: ").to_owned(),
            })
        }
        (None, None) => Err(CommandError::Worker(format!("a worker ended: {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_a_line_whatever_the_name_of_the_image() {
        let line = r#"{"path":"a\nb","classes":["x","y"],"probabilities":[0.9312,0.04]}"#;
        let answer: Answer = serde_json::from_str(line).unwrap();
        assert_eq!(answer.to_json(), line);
        let text = answer.to_string();
        assert!(text.ends_with(": x 93.1 %, y 4.0 %"), "{text}");
        assert_eq!(text.lines().count(), 1);
        let with_thumbnail = line.replace('}', r#","thumbnail":"AAH/"}"#);
        let answer: Answer = serde_json::from_str(&with_thumbnail).unwrap();
        assert_eq!(answer.to_json(), line);
        let Answer::Classes { thumbnail, .. } = answer else {
            panic!("{answer:?}");
        };
        assert_eq!(thumbnail, Some(Thumbnail(vec![0, 1, 255])));
        let unknown = line.replace('}', r#","unknown":true}"#);
        let answer: Answer = serde_json::from_str(&unknown).unwrap();
        assert_eq!(answer.to_json(), unknown);
        assert!(answer.to_string().contains(" 4.0 %; unknown: "), "{answer}");
        let line = r#"{"path":"c","error":"is empty"}"#;
        let answer: Answer = serde_json::from_str(line).unwrap();
        assert_eq!(answer.to_string(), "c: error: is empty");
        assert_eq!(answer.to_json(), line);
    }

    #[test]
    fn threads_that_wait_leave_the_processors_to_others() {
        let command = command(Path::new("worker"), &["predict".into()], 2);
        let passive = (WAITING.as_ref(), Some("passive".as_ref()));
        assert!(command.get_envs().any(|variable| variable == passive));
    }
}
