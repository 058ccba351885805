//! `worker --nproc-per-node`: the launcher of one machine. It starts this program once per local rank,
//! restarts the processes as `worker_control::restarts` decides, and stops them on a signal. It owns
//! their image cache, and never connects to the coordinator or initialises CUDA.

mod output;
mod spec;

use std::ffi::OsString;
use std::time::{Duration, Instant};

use common::logging::{Stderr, report_fatal};
use common::signals::StopRequests;
use dataset::machine_cache::MachineCache;
use processes::{Event, EventOf, Launcher};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use worker_control::restarts::{Decision, Ending, Restarts};

use self::spec::LaunchSpec;
pub use self::spec::die_with_launcher;
use crate::agent::health::{Health, State};
use crate::cli::{Cli, LogFormat, NprocPerNode};

/// The time that workers get to leave the run. A worker waits 20 s for the coordinator to release it, and
/// Slurm and Kubernetes send SIGKILL after 30 s.
const GRACE: Duration = Duration::from_secs(25);
/// The exit code after a second Ctrl-C or SIGTERM.
const INTERRUPTED: i32 = 130;

/// Runs the launcher and returns its exit code. `arguments` is the command line that `cli` was parsed from.
/// It must be called on the main thread, because the workers are killed when their parent thread exits.
pub fn run(cli: &Cli, asked: NprocPerNode, arguments: &[OsString]) -> i32 {
    let json = cli.log_format == LogFormat::Json;
    let launch = || {
        let spec = LaunchSpec::new(cli, asked, arguments).map_err(|line| (Ending::Usage, line))?;
        common::logging::init(json, "info", Stderr).map_err(cannot("start the log"))?;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        let runtime = runtime.map_err(cannot("start the runtime"))?;
        runtime.block_on(supervise(cli, spec))
    };
    launch().unwrap_or_else(|(ending, line)| {
        report_fatal(json, &line);
        ending.code()
    })
}

fn cannot<E: std::fmt::Display>(what: &str) -> impl FnOnce(E) -> (Ending, String) {
    move |error| (Ending::Crashed, format!("cannot {what}: {error}"))
}

async fn supervise(cli: &Cli, mut spec: LaunchSpec) -> Result<i32, (Ending, String)> {
    let mut requests = StopRequests::watch().map_err(cannot("watch for signals"))?;
    let health = Health::start(cli.health_file.as_deref()).await;
    let health = health.map_err(|line| (Ending::Usage, line))?;
    health.set(State::Launching(spec.health_files()));

    let cache =
        MachineCache::create(cli.cache_bytes()).map_err(cannot("create the image cache"))?;
    spec.environment.push(cache.variable());
    let mut workers = Workers::start(spec);
    let mut code = tokio::select! {
        biased;
        _ = requests.next_is_first() => {
            tracing::info!("stopping the workers");
            0
        }
        code = workers.keep_running() => code,
    };
    let children = workers.launcher.children();
    tokio::select! {
        () = workers.stop() => {}
        () = async { while requests.next_is_first().await {} } => {
            children.kill();
            code = INTERRUPTED;
        }
    }
    health.stop().await;
    Ok(code)
}

/// The worker processes of this machine.
struct Workers {
    launcher: Launcher<LaunchSpec>,
    events: mpsc::UnboundedReceiver<EventOf<LaunchSpec>>,
    restarts: Restarts,
    /// The time of the last launch, by local rank.
    launched: Vec<Instant>,
    /// The delays before restarts, each of which yields its local rank.
    delays: JoinSet<u32>,
}

impl Workers {
    fn start(spec: LaunchSpec) -> Self {
        let count = spec.workers;
        let (mut launcher, events) = Launcher::new(spec);
        (0..count as u32).for_each(|local_rank| launcher.launch(local_rank));
        Self {
            launcher,
            events,
            restarts: Restarts::new(count),
            launched: vec![Instant::now(); count],
            delays: JoinSet::new(),
        }
    }

    /// Restarts failed workers until the run is over or no worker is left, and returns the exit code.
    async fn keep_running(&mut self) -> i32 {
        loop {
            tokio::select! {
                Some(Ok(local_rank)) = self.delays.join_next() => {
                    self.launched[local_rank as usize] = Instant::now();
                    self.launcher.launch(local_rank);
                }
                Some(event) = self.events.recv() => if let Some(code) = self.handle(event).await {
                    return code;
                }
            }
        }
    }

    /// Handles an event, and returns the exit code if the launcher is done.
    async fn handle(&mut self, event: EventOf<LaunchSpec>) -> Option<i32> {
        let (local_rank, ending, what) = match event {
            Event::Started { .. } => return None,
            Event::Failed { local_rank, error } => {
                let what = format!("cannot be started: {error}");
                (local_rank, Ending::Crashed, what)
            }
            Event::Exited((exit, relay)) => {
                relay.finish().await;
                let ending = Ending::of(exit.status.and_then(|status| status.code()));
                let what = match (ending, exit.status) {
                    (Ending::Left, _) => "has left the run".to_owned(),
                    (Ending::Refused, _) => "was refused".to_owned(),
                    (Ending::Unreachable | Ending::Disconnected, _) => {
                        "cannot reach the coordinator".to_owned()
                    }
                    (_, Some(status)) => format!("has failed ({status})"),
                    (_, None) => "has failed".to_owned(),
                };
                (exit.local_rank, ending, what)
            }
        };
        let lifetime = self.launched[local_rank as usize].elapsed();
        let decision = self.restarts.exited(local_rank as usize, ending, lifetime);
        if let Decision::Restart(delay) = decision {
            let seconds = delay.as_secs();
            tracing::warn!(
                local_rank,
                "the worker {what}; restarting it in {seconds} s"
            );
            self.delays.spawn(async move {
                tokio::time::sleep(delay).await;
                local_rank
            });
        } else if !matches!(ending, Ending::RunEnded | Ending::RunFailed) {
            tracing::warn!(local_rank, "the worker {what}, and is not restarted");
        }
        match decision {
            Decision::Exit(code) => Some(code),
            Decision::Restart(_) | Decision::Continue => None,
        }
    }

    /// Stops the running workers, and waits for their last lines.
    async fn stop(&mut self) {
        self.launcher.shutdown(GRACE).await;
        while let Ok(event) = self.events.try_recv() {
            if let Event::Exited((_, relay)) = event {
                relay.finish().await;
            }
        }
    }
}
