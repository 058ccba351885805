//! `coordinator doctor`: describes the machine, trains a few steps in each way that it can, and compares the losses.
//! Every check is a real run of this program, so it takes the same path as a user's.

mod machine;
mod trainer;
mod verdict;

use std::path::PathBuf;

use coordinator_core::words::count;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::print;
use coordinator_server::launcher::{Placement, prepare_libtorch, worker_program};
use input::text::printable;

use self::trainer::{Setup, Trainer};
use self::verdict::{Check, MIXED_PRECISION, ROUNDING, Trained};

const WITHOUT_GRAPHS: &str = "C10D_CUDA_GRAPHS=0 trains without them";

#[derive(Debug, Clone, clap::Args)]
pub struct DoctorArgs {
    /// Path of the worker program [default: `worker` next to this program]
    #[arg(long, value_name = "FILE", env = "FINETUNE_WORKER_BINARY")]
    pub worker_binary: Option<PathBuf>,
}

impl DoctorArgs {
    pub fn run(self) -> Result<(), Failure> {
        let gpus = processes::gpus::detect();
        for (name, value) in machine::describe(&gpus) {
            print(&format!("{name:<14} {}\n", printable(&value)))?;
        }
        let worker = worker_program(self.worker_binary.as_deref())?;
        print(&format!("{:<14} {}\n\n", "worker", worker.display()))?;

        let trainer = Trainer::new(&worker, gpus.len()).map_err(|error| {
            let message = format!("cannot create a temporary folder: {error}; set TMPDIR");
            Failure::new(ExitCode::RunDirectory, message)
        })?;
        let mut report = Report::default();
        let prepare = |placement| {
            let say = &mut |line: &str| eprintln!("{}", printable(line));
            prepare_libtorch(&worker, &placement, false, say).map_err(|error| error.to_string())
        };
        let on_cpu = prepare(Placement::Cpu).and_then(|()| trainer.train(&Setup::cpus(1)));
        report.add([Check::learns("CPU", &on_cpu)])?;
        if let Ok(on_cpu) = &on_cpu {
            let both = trainer.train(&Setup::cpus(2));
            let name = "all-reduce, 2 CPU workers";
            report.add([Check::agrees(name, &both, on_cpu, "one worker's", ROUNDING)])?;
            if !gpus.is_empty() {
                match prepare(Placement::Cuda(gpus.clone())) {
                    Ok(()) => check_gpus(&trainer, &gpus, on_cpu, &mut report)?,
                    Err(cause) => report.add([Check::failed("CUDA libraries", cause)])?,
                }
            }
        }
        if report.failed > 0 {
            let (failed, runs) = (count(report.failed, "check"), trainer.keep());
            let message = format!(
                "{failed} failed; the runs and their logs are in {}",
                runs.display()
            );
            return Err(Failure::new(ExitCode::Environment, message));
        }
        print("\nall checks passed\n")
    }
}

/// Prints the checks as they end, and counts the failures.
#[derive(Default)]
struct Report {
    failed: usize,
}

impl Report {
    fn add(&mut self, checks: impl IntoIterator<Item = Check>) -> Result<(), Failure> {
        for check in checks {
            self.failed += usize::from(!check.has_passed());
            print(&format!("{}\n", printable(&check.to_string())))?;
        }
        Ok(())
    }
}

/// Checks all GPUs side by side, and then the all-reduce between those that work.
fn check_gpus(
    trainer: &Trainer,
    gpus: &[String],
    on_cpu: &Trained,
    report: &mut Report,
) -> Result<(), Failure> {
    let (mut working, mut all_replay) = (Vec::new(), true);
    std::thread::scope(|scope| {
        let start = |gpu| (gpu, scope.spawn(move || check_gpu(trainer, gpu, on_cpu)));
        let threads: Vec<_> = gpus.iter().map(String::as_str).map(start).collect();
        threads.into_iter().try_for_each(|(gpu, thread)| {
            let checks = thread
                .join()
                .map_err(|_| Failure::internal("a thread panicked"))?;
            if checks.first().is_some_and(Check::has_passed) {
                working.push(gpu);
                all_replay &= checks.get(1).is_some_and(Check::has_passed);
            }
            report.add(checks)
        })
    })?;
    if working.len() < 2 {
        return Ok(());
    }
    let name = format!("all-reduce, {}", count(working.len(), "GPU"));
    let plain = Setup::gpus(&working);
    let eager = trainer.train(&plain);
    let first = Check::agrees(&name, &eager, on_cpu, "the CPU's", ROUNDING).suspecting_p2p();
    let goes_on = first.has_passed() && all_replay;
    report.add([first])?;
    let (Ok(eager), true) = (&eager, goes_on) else {
        return Ok(());
    };
    let replayed = trainer.train(&Setup {
        graphs: true,
        ..plain
    });
    let graphs = Check::replays(&format!("{name}, CUDA graphs"), &replayed, eager);
    report.add([graphs.advising(WITHOUT_GRAPHS)])
}

/// Changes one thing at a time, so that a failure names its cause: the device, then CUDA graphs or the precision.
/// Returns the checks in that order.
fn check_gpu(trainer: &Trainer, gpu: &str, on_cpu: &Trained) -> Vec<Check> {
    let plain = Setup::gpus(&[gpu]);
    let name = format!("GPU {gpu}");
    let eager = trainer.train(&plain);
    let first = Check::agrees(&name, &eager, on_cpu, "the CPU's", ROUNDING).naming_libtorch(&eager);
    let (Ok(eager), true) = (&eager, first.has_passed()) else {
        return vec![first];
    };
    let with_graphs = Setup {
        graphs: true,
        ..plain.clone()
    };
    let replayed = trainer.train(&with_graphs);
    let graphs = Check::replays(&format!("{name}, CUDA graphs"), &replayed, eager);
    // With graphs that work, this is how a run trains by default.
    let mixed = trainer.train(&Setup {
        mixed_precision: true,
        graphs: graphs.has_passed(),
        ..plain
    });
    let name = format!("{name}, mixed precision");
    let mixed = Check::agrees(&name, &mixed, eager, "those in fp32", MIXED_PRECISION);
    vec![
        first,
        graphs.advising(WITHOUT_GRAPHS),
        mixed.advising("--precision fp32 trains without it"),
    ]
}
