//! Runs worker processes for inference and collects their answers. Requests and answers are JSON lines, in
//! the format that [`common::inference`] defines.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::JoinHandle;

use common::inference::{Response, Row};
use coordinator_config::{Device, RunConfig, too_few_gpus};
use coordinator_core::warning::Warning;
use coordinator_server::launcher::{Placement, prepare_libtorch, worker_program};
use rundir::OutputError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error;
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::output::print_to_stderr;

const WAITING: &str = "OMP_WAIT_POLICY";
/// The batch size of the workers. Whole batches are assigned round-robin, so they are the same for any number of workers.
pub const BATCH_SIZE: usize = 32;
/// The number of results that are buffered for each worker.
const READ_AHEAD: usize = 8 * BATCH_SIZE;

/// The flags that select the worker processes of an inference command.
#[derive(Debug, Clone, clap::Args)]
pub struct WorkerArgs {
    /// Number of workers that share the images
    #[arg(long, short, value_name = "N", default_value_t = NonZeroUsize::MIN)]
    pub workers: NonZeroUsize,

    /// Device on which the workers run the model
    #[arg(long, value_enum, default_value_t = Device::Auto)]
    pub device: Device,

    /// Path of the worker program [default: `worker` next to this program]
    #[arg(long, value_name = "FILE")]
    pub worker_binary: Option<PathBuf>,
}

impl WorkerArgs {
    /// Returns the worker that applies a model for the job with this `config`. Remote workers may have GPUs that this
    /// machine lacks.
    pub(crate) fn of_job(config: &RunConfig) -> Self {
        Self {
            workers: NonZeroUsize::MIN,
            device: if config.no_spawn {
                Device::Auto
            } else {
                config.device
            },
            worker_binary: config.worker_binary.clone(),
        }
    }
}

struct Worker<A> {
    child: Child,
    answers: Receiver<io::Result<A>>,
    threads: [JoinHandle<()>; 2],
    said: JoinHandle<String>,
}

/// Shards `questions` over worker processes started with `arguments`, the first of which is the worker's
/// subcommand. Passes each line of their output to `say`, in order.
pub fn run_workers<A: DeserializeOwned + Send + 'static>(
    workers: &WorkerArgs,
    arguments: &[OsString],
    questions: &[impl Serialize],
    say: impl FnMut(A) -> io::Result<()>,
) -> Result<(), Failure> {
    let started = start_all(workers, arguments, questions, Threads::Divided)?;
    collect(started, say)
}

/// Like [`run_workers`], for each image's logits or features. On a CPU, they are bitwise identical for any number of
/// workers.
pub fn ask_rows(
    workers: &WorkerArgs,
    arguments: &[OsString],
    images: &[impl Serialize],
    say: impl FnMut(Response<Row>) -> io::Result<()>,
) -> Result<(), Failure> {
    collect(start_all(workers, arguments, images, Threads::Fixed)?, say)
}

/// Prints the summary of the marked images.
pub fn print_warnings(warnings: &[Warning]) {
    for warning in warnings {
        print_to_stderr(&warning.line());
    }
}

/// How many intra-op threads a CPU worker gets, as with `torch.set_num_threads`. The count affects floating-point
/// rounding, so results are bitwise reproducible only with the same count.
#[derive(Clone, Copy)]
enum Threads {
    /// The processors are divided among the workers.
    Divided,
    /// Each worker has a thread for every processor.
    Fixed,
}

fn start_all<A: DeserializeOwned + Send + 'static>(
    workers: &WorkerArgs,
    arguments: &[OsString],
    questions: &[impl Serialize],
    threads: Threads,
) -> Result<Vec<Worker<A>>, Failure> {
    let program = worker_program(workers.worker_binary.as_deref())?;
    let batches = questions.chunks(BATCH_SIZE);
    let wanted = workers.workers.get().min(batches.len());
    let placement = Placement::choose(workers.device, wanted)?;
    let count = placement.room_for(wanted);
    if count < wanted {
        print_to_stderr(&too_few_gpus(count, workers.workers, count));
    }
    prepare_libtorch(&program, &placement, false, &mut print_to_stderr)?;
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let threads = match (threads, &placement) {
        (Threads::Fixed, Placement::Cpu) => processors,
        _ => (processors / count.max(1)).max(1),
    };
    let started = (0..count).map(|rank| {
        let mut command = command(&program, arguments, threads);
        command.args(["--device", placement.device()]);
        command.env("CUDA_VISIBLE_DEVICES", placement.visible_to(rank as u32));
        let own = batches.clone().skip(rank).step_by(count).flatten();
        let lines = own.map(serde_json::to_string).collect::<Result<_, _>>()?;
        start(command, lines)
    });
    started.collect::<io::Result<_>>().map_err(error::worker)
}

/// Passes the workers' results to `say` in input order, and then stops the worker processes. The batches were
/// assigned round-robin, so they are read round-robin, until a worker's output ends.
fn collect<A>(
    mut workers: Vec<Worker<A>>,
    mut say: impl FnMut(A) -> io::Result<()>,
) -> Result<(), Failure> {
    let turns = (0..workers.len()).cycle();
    let mut turns = turns.flat_map(|rank| [rank; BATCH_SIZE]);
    let last = turns.find_map(|rank| match workers[rank].answers.recv() {
        Ok(answer) => Some((rank, Some(answer.and_then(&mut say).err()?))),
        Err(_) => Some((rank, None)),
    });
    let ended = last.map_or(Ok(()), |(rank, broken)| end(workers.remove(rank), broken));
    for mut other in workers {
        // Its answers have all been taken, or are no longer needed.
        let _ = other.child.kill().and_then(|()| other.child.wait());
    }
    ended
}

fn command(program: &Path, arguments: &[OsString], threads: usize) -> Command {
    let mut command = Command::new(program);
    bucket::data::pass_on(&mut command);
    command.args(arguments);
    command.args(["--threads", &threads.to_string()]);
    // By default, idle OpenMP threads spin and take CPU time from other programs.
    if std::env::var_os(WAITING).is_none() {
        command.env(WAITING, "passive");
    }
    command
}

fn start<A: DeserializeOwned + Send + 'static>(
    mut command: Command,
    lines: Vec<String>,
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
    let writer = std::thread::spawn(move || {
        // A write fails if the worker has exited, and its exit code then gives the reason.
        let _ = lines.iter().try_for_each(|line| writeln!(input, "{line}"));
    });
    let (sender, answers) = sync_channel(READ_AHEAD);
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

fn end<A>(mut worker: Worker<A>, broken: Option<io::Error>) -> Result<(), Failure> {
    drop(worker.answers);
    if broken.is_some() {
        // The process may have exited already.
        let _ = worker.child.kill();
    }
    let status = worker.child.wait().map_err(error::worker)?;
    let panicked = |_| Failure::internal("a thread panicked");
    for thread in worker.threads {
        thread.join().map_err(panicked)?;
    }
    let said = worker.said.join().map_err(panicked)?;
    match (broken, status.code()) {
        // The reader closed standard output, as `head` does.
        (Some(error), _) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        (Some(error), _) => match error.downcast::<OutputError>() {
            Ok(error) => Err(error.into()),
            Err(error) => Err(error::worker(error)),
        },
        (None, Some(0)) => Ok(()),
        (None, Some(code)) => {
            let message = said.lines().last().unwrap_or("a worker failed");
            let code = match code {
                3 => ExitCode::Data,
                4 => ExitCode::Weights,
                8 => ExitCode::Environment,
                11 => ExitCode::Fetch,
                _ => ExitCode::Internal,
            };
            Err(Failure::new(code, message.trim_start_matches("error: ")))
        }
        (None, None) => Err(error::worker(format!("a worker ended: {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_that_wait_leave_the_processors_to_others() {
        let command = command(Path::new("worker"), &["predict".into()], 2);
        let passive = (WAITING.as_ref(), Some("passive".as_ref()));
        assert!(command.get_envs().any(|variable| variable == passive));
    }
}
