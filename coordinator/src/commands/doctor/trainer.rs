//! Performs the doctor's short runs on the demo set, as child processes in a temporary folder.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rundir::{LOGS, StoredRun};
use tempfile::TempDir;

use super::verdict::{Outcome, Trained, undisturbed};

/// The settings that make the losses depend on neither the device nor the number of workers. Unlike Adam, SGD does
/// not amplify rounding errors.
const FLAGS: &str = "--data=demo --model=tiny --pretrained=none --image-size=32 --epochs=2 --batch-norm=frozen \
    --optimizer=sgd --layer-lr=uniform=0.02 --lr-schedule=constant --clip-grad-norm=1 --threads-per-worker=1 \
    --max-restarts=0 --metrics-listen=127.0.0.1:0 --metrics-linger=0";
/// A run takes seconds. This limit only guards against a hang, so it allows for libraries on a slow network disk.
const TIME_LIMIT: Duration = Duration::from_secs(300);

/// How one run differs from the others.
#[derive(Debug, Clone)]
pub(super) struct Setup {
    pub(super) workers: usize,
    /// The value of `CUDA_VISIBLE_DEVICES`, which is empty on CPUs.
    pub(super) visible: String,
    pub(super) graphs: bool,
    pub(super) mixed_precision: bool,
}

impl Setup {
    pub(super) fn cpus(workers: usize) -> Self {
        Self {
            workers,
            ..Self::gpus(&[])
        }
    }

    pub(super) fn gpus(gpus: &[&str]) -> Self {
        Self {
            workers: gpus.len(),
            visible: gpus.join(","),
            graphs: false,
            mixed_precision: false,
        }
    }

    fn device(&self) -> &'static str {
        if self.visible.is_empty() {
            "cpu"
        } else {
            "cuda"
        }
    }

    fn precision(&self) -> &'static str {
        if self.mixed_precision { "auto" } else { "fp32" }
    }

    /// Returns the name of the run's directory. The UUID of a MIG slice may contain slashes.
    fn name(&self) -> String {
        let which = match self.workers {
            1 => self.visible.replace('/', "-"),
            workers => format!("-{workers}-workers"),
        };
        let graphs = if self.graphs { "-graphs" } else { "" };
        format!("{}{which}-{}{graphs}", self.device(), self.precision())
    }
}

pub(super) struct Trainer {
    folder: TempDir,
    worker: PathBuf,
    /// The global batch size of all runs. Each worker of the largest gets samples.
    batch: usize,
}

impl Trainer {
    pub(super) fn new(worker: &Path, gpus: usize) -> io::Result<Self> {
        Ok(Self {
            folder: TempDir::with_prefix("finetune-doctor-")?,
            worker: std::path::absolute(worker)?,
            batch: gpus.max(8),
        })
    }

    /// Keeps the runs, and returns their folder.
    pub(super) fn keep(self) -> PathBuf {
        self.folder.keep()
    }

    pub(super) fn train(&self, setup: &Setup) -> Outcome {
        let run = self.folder.path().join(setup.name());
        let console = run.with_added_extension("log");
        let ended = self.start(setup, &run, &console).and_then(wait);
        let status = ended.map_err(|error| error.to_string())?;
        if !status.success() {
            let said = fs::read_to_string(console).unwrap_or_default();
            return Err(cause(&said).unwrap_or_else(|| format!("the run ended with {status}")));
        }
        let stored = StoredRun::read(&run).map_err(|error| error.to_string())?;
        undisturbed(stored.record.events.iter().map(|line| &line.entry))?;
        let epochs = stored.record.epochs.iter();
        let log = |local_rank| run.join(LOGS).join(format!("worker-{local_rank}.log"));
        Ok(Trained {
            losses: epochs
                .map(|epoch| [epoch.train_loss, epoch.validation_loss])
                .collect(),
            logs: (0..setup.workers)
                .map(|local_rank| fs::read_to_string(log(local_rank)).unwrap_or_default())
                .collect(),
        })
    }

    fn start(&self, setup: &Setup, run: &Path, console: &Path) -> io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        // The user's settings would change the runs, and a log filter would hide what the checks read.
        for (name, _) in std::env::vars_os() {
            let is_setting =
                name.as_encoded_bytes().starts_with(b"FINETUNE_") && name != "FINETUNE_PYTHON";
            if is_setting || name == "RUST_LOG" {
                command.env_remove(name);
            }
        }
        // An epoch has eight steps: three warm up, one is captured as a CUDA graph, and the others replay it.
        command
            .args(FLAGS.split_whitespace())
            .arg(format!("--global-batch={}", self.batch))
            .arg(format!("--limit-per-class={}", self.batch))
            .arg(format!("--workers={}", setup.workers))
            // Fewer workers would compute the same losses.
            .arg(format!("--min-workers={}", setup.workers))
            .args(["--device", setup.device(), "--precision", setup.precision()])
            .args([
                "--run-dir".as_ref(),
                run,
                "--worker-binary".as_ref(),
                &self.worker,
            ])
            .env(processes::gpus::VISIBLE, &setup.visible)
            .env("C10D_CUDA_GRAPHS", if setup.graphs { "1" } else { "0" })
            // TF32 would round the convolutions by more than the tolerance.
            .env("NVIDIA_TF32_OVERRIDE", "0");
        let console = File::create(console)?;
        command
            .stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console);
        command.current_dir(self.folder.path()).spawn()
    }
}

/// Waits for a coordinator, and kills it after [`TIME_LIMIT`]. Its workers end with it.
fn wait(mut child: Child) -> io::Result<ExitStatus> {
    let began = Instant::now();
    while began.elapsed() < TIME_LIMIT {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.kill()?;
    child.wait()?;
    let seconds = TIME_LIMIT.as_secs();
    Err(io::Error::other(format!(
        "the run hangs: it was stopped after {seconds} s"
    )))
}

/// Returns the error that a coordinator has printed, as one line, or else its last line.
fn cause(console: &str) -> Option<String> {
    let mut lines = console.lines().map(str::trim);
    let Some(error) = lines.find_map(|line| line.strip_prefix("error: ")) else {
        return console.lines().last().map(str::to_owned);
    };
    // An excerpt of the worker's log may follow, which ends with what the worker said last.
    Some(match lines.next_back() {
        Some(last) if !last.ends_with(".log:") && !last.contains(error) => {
            format!("{error} ({last})")
        }
        _ => error.to_owned(),
    })
}
