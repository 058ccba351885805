//! A coordinator process and its workers, from start to exit.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::disk::Disk;
use crate::process::{MARK, asked_every, pid, workers_of};
use crate::{
    Cause, Ended, LostWorkers, SMALL, TIMEOUT, coordinator, events, kill, metrics, read, within,
    worker,
};

/// A running coordinator with its own run directory.
#[derive(Debug)]
pub struct Run {
    child: Child,
    location: Location,
    timeout: Duration,
}

/// The temporary directory that holds a run directory and the coordinator's output.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    directory: Arc<tempfile::TempDir>,
    /// The separate file system that holds the run directory, if there is one.
    disk: Option<Arc<Disk>>,
}

impl Location {
    pub(crate) fn new(disk: Option<Arc<Disk>>) -> Self {
        let directory = Arc::new(tempfile::tempdir().expect("a temporary folder"));
        Self { directory, disk }
    }

    /// Returns the path of the run directory as the run's own processes see it.
    fn inside(&self) -> PathBuf {
        match &self.disk {
            Some(disk) => disk.inside().join("run"),
            None => self.directory.path().join("run"),
        }
    }

    /// Returns the path of the run directory as the test sees it.
    pub(crate) fn run_dir(&self) -> PathBuf {
        match &self.disk {
            Some(disk) => disk.outside().join("run"),
            None => self.inside(),
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        self.directory.path()
    }

    fn output(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    fn mark(&self) -> String {
        self.directory.path().to_string_lossy().into_owned()
    }

    pub(crate) fn spawn(self, mut command: Command) -> Run {
        let output = std::fs::File::create(self.output()).expect("a file");
        command
            .env(MARK, self.mark())
            .stdout(output.try_clone().expect("a second handle"))
            .stderr(output);
        Run {
            child: command.spawn().expect("the coordinator starts"),
            location: self,
            timeout: TIMEOUT,
        }
    }

    fn command(&self) -> Command {
        match &self.disk {
            Some(disk) => disk.coordinator(),
            None => coordinator(),
        }
    }

    /// Returns the command that starts a run here.
    pub(crate) fn start(&self, arguments: &[&str]) -> Command {
        let mut command = self.command();
        command
            .args(without_idle_rate(arguments))
            .arg("--run-dir")
            .arg(self.inside());
        command
    }

    pub(crate) fn resume(&self) -> Command {
        let mut command = self.command();
        command.arg("--resume").arg(self.inside());
        command
    }

    pub(crate) fn workers(&self) -> Vec<(Option<u32>, u32)> {
        workers_of(&self.mark())
    }
}

/// Leaves out the learning rate of [`SMALL`] if the `arguments` only fit a linear probe, which refuses a rate.
fn without_idle_rate<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    let value = |flag: &str| {
        let mut last_first = arguments.iter().rev();
        last_first.find_map(|argument| argument.strip_prefix(flag))
    };
    let is_one_epoch = |default| value("--epochs=").map_or(default, |epochs| epochs == "1");
    let only_probes = match (value("--head="), value("--recipe=")) {
        (Some("multilayer"), recipe) => recipe != Some("auto"),
        (None | Some("probe"), Some("probe")) => is_one_epoch(true),
        (Some("probe"), _) => is_one_epoch(false),
        _ => false,
    };
    let is_idle =
        |flag: &&str| only_probes && flag.starts_with("--layer-lr") && SMALL.contains(flag);
    arguments
        .iter()
        .copied()
        .filter(|flag| !is_idle(flag))
        .collect()
}

impl Run {
    /// Starts a coordinator with these arguments and a new run directory.
    pub fn start(arguments: &[&str]) -> Self {
        Self::start_with(arguments, |_| {})
    }

    /// Like [`Run::start`], but lets `prepare` modify the command first.
    pub fn start_with(arguments: &[&str], prepare: impl FnOnce(&mut Command)) -> Self {
        Self::start_on(None, arguments, prepare)
    }

    /// Like [`Run::start`], in the working directory `folder`.
    pub fn start_in(folder: impl AsRef<Path>, arguments: &[&str]) -> Self {
        Self::start_with(arguments, |command| {
            command.current_dir(folder);
        })
    }

    /// Like [`Run::start_with`], with the run directory on `disk` if there is one.
    pub fn start_on(
        disk: Option<Arc<Disk>>,
        arguments: &[&str],
        prepare: impl FnOnce(&mut Command),
    ) -> Self {
        let location = Location::new(disk);
        let mut command = location.start(arguments);
        prepare(&mut command);
        location.spawn(command)
    }

    /// Starts a run with `workers` workers, the flags of [`SMALL`], and `arguments`.
    pub fn small(workers: usize, arguments: &[&str]) -> Self {
        let workers = format!("--workers={workers}");
        Self::start(&[&[workers.as_str()], SMALL, arguments].concat())
    }

    /// Completes a small run of one worker and one epoch on `data`. The `arguments` can override both numbers.
    pub fn on_data(data: &Path, arguments: &[&str]) -> Ended {
        let data = crate::flag("data", data);
        Self::small(1, &[&["--epochs=1", &data], arguments].concat()).finish()
    }

    /// Sets the timeout for each wait on this run.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub fn path(&self) -> PathBuf {
        self.location.run_dir()
    }

    /// Returns the coordinator's stdout and stderr so far.
    pub fn output(&self) -> String {
        read(self.location.output())
    }

    /// Returns the address of the HTTP server, once the coordinator has printed it.
    pub fn metrics_address(&self) -> Option<String> {
        let output = self.output();
        let (_, rest) = output.split_once("metrics: http://")?;
        Some(rest.split_once('/')?.0.to_owned())
    }

    /// Waits for the coordinator to print the URL for workers, as it does with `--no-spawn`, and returns it.
    pub fn url(&mut self) -> String {
        let url = |run: &Self| {
            let output = run.output();
            let (_, rest) = output.split_once("worker --coordinator ")?;
            // A coordinator that listens on all interfaces prints the placeholder ADDRESS.
            let url = rest.split(['`', '\n', ' ']).next()?;
            Some(url.replace("//ADDRESS:", "//127.0.0.1:"))
        };
        self.until("an address to join", |run| url(run).is_some());
        url(self).expect("just seen")
    }

    /// Starts a worker with these arguments, which joins the run.
    pub fn join(&mut self, arguments: &[&str]) -> Child {
        self.join_with(|command| {
            command.args(arguments);
        })
    }

    /// Starts a worker in the working directory `folder`, which joins the run.
    pub fn join_in(&mut self, folder: impl AsRef<Path>) -> Child {
        self.join_with(|command| {
            command.current_dir(folder);
        })
    }

    /// Like [`Run::join`], but lets `prepare` modify the worker's command first.
    pub fn join_with(&mut self, prepare: impl FnOnce(&mut Command)) -> Child {
        let mut command = worker(&self.url());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        prepare(&mut command);
        self.track(&mut command);
        command.spawn().expect("the worker starts")
    }

    /// Returns the HTTP server's response body for `path`, or `None` if the request fails.
    pub fn get(&self, path: &str) -> Option<String> {
        metrics::get(&self.metrics_address()?, path).ok()
    }

    /// Like [`Run::get`], below the address of the live page, which has its secret.
    pub fn get_as_owner(&self, path: &str) -> Option<String> {
        let output = self.output();
        let (_, line) = output.split_once("page: ")?;
        self.get(&format!("/{}{path}", line.split('/').nth(3)?))
    }

    pub fn metric(&self, series: &str) -> Option<f64> {
        metrics::value(&self.get("/metrics")?, series)
    }

    /// Returns the number of steps that all ranks have completed, according to the metrics.
    pub fn steps(&self) -> u64 {
        self.metric("finetune_steps_total").unwrap_or(0.0) as u64
    }

    pub fn events(&self, kind: &str) -> Vec<Value> {
        events(&self.path(), kind)
    }

    pub fn lost_workers(&self) -> LostWorkers {
        LostWorkers::of(&self.path())
    }

    /// Returns the number of epochs recorded so far.
    pub fn epochs(&self) -> usize {
        read(self.path().join("metrics.jsonl")).lines().count()
    }

    /// Returns the log of the workers with this local rank.
    pub fn log(&self, local_rank: u32) -> String {
        read(self.path().join(format!("logs/worker-{local_rank}.log")))
    }

    /// Sends a signal to the coordinator.
    pub fn signal(&self, signal: Signal) {
        rustix::process::kill_process(pid(self.child.id()), signal).expect("not reaped yet");
    }

    /// Returns the coordinator's pid.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the pids of the live workers, ordered by local rank.
    pub fn workers(&self) -> Vec<u32> {
        let workers = self.location.workers().into_iter();
        workers.map(|(_, pid)| pid).collect()
    }

    /// Returns the pid of the worker with this local rank, if it is alive.
    pub fn worker(&self, local_rank: u32) -> Option<u32> {
        let mut workers = self.location.workers().into_iter();
        let found = workers.find(|(found, _)| *found == Some(local_rank));
        found.map(|(_, pid)| pid)
    }

    /// Marks a worker that the test starts itself, so that [`Run::workers`] includes it.
    pub fn track(&self, worker: &mut Command) {
        worker.env(MARK, self.location.mark());
    }

    pub fn has_ended(&mut self) -> bool {
        self.child
            .try_wait()
            .expect("a child of this process")
            .is_some()
    }

    /// Waits until `holds` returns true. Panics, naming the condition `what`, on a timeout or if the
    /// coordinator exits.
    pub fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        self.asked_every(Duration::from_millis(20), what, holds);
    }

    pub(crate) fn asked_every(
        &mut self,
        interval: Duration,
        what: &str,
        mut holds: impl FnMut(&Self) -> bool,
    ) {
        let mut ended = false;
        let asked = asked_every(interval, self.timeout, || {
            holds(self) || {
                ended = self.has_ended();
                ended
            }
        });
        let output = || self.output();
        assert!(
            // The condition may have become true between the last poll and the exit.
            !ended || holds(self),
            "the coordinator exited before {what}:\n{}",
            output()
        );
        assert!(asked, "timed out waiting for {what}:\n{}", output());
    }

    /// Waits until the coordinator has printed `text`.
    pub fn until_said(&mut self, text: &str) {
        self.until(text, |run| run.output().contains(text));
    }

    /// Waits until this file exists in the run directory.
    pub fn until_written(&mut self, file: &str) {
        self.until(file, |run| run.path().join(file).exists());
    }

    /// Waits until the study's candidate with this `number` has reached a `state`, such as `finished`.
    pub fn until_candidate(&mut self, number: usize, state: &str) {
        let is_it = |event: &Value| event["number"] == number && event["state"] == state;
        self.until(state, |run| run.events("candidate").iter().any(is_it));
    }

    /// Kills a worker, and waits until the run has recorded a recovery. Checks that the kill is the only cause of a loss.
    pub fn lose_worker(&mut self, index: usize) {
        let (losses, recoveries) = (self.lost_workers().count(), self.events("recovered").len());
        kill(self.workers()[index]);
        self.until("a recovery", |run| {
            run.events("recovered").len() > recoveries
        });
        self.lost_workers()
            .after(losses)
            .assert_are(&[Cause::Disconnected]);
    }

    /// Kills the coordinator, and leaves its workers running.
    pub fn kill(self) -> Ended {
        self.signal(Signal::KILL);
        self.wait()
    }

    /// Kills the coordinator and all workers.
    pub fn kill_all(self) -> Ended {
        let workers = self.workers();
        self.signal(Signal::KILL);
        workers.into_iter().for_each(kill);
        self.wait().left_no_process()
    }

    /// Sends SIGINT, and checks that the run ends as an interrupted one.
    pub fn interrupt(self) -> Ended {
        self.signal(Signal::INT);
        let ended = self.wait();
        ended.assert_said(130, &[]);
        ended
    }

    /// Waits for the end of the run, and checks that it succeeded.
    pub fn finish(self) -> Ended {
        self.wait().succeeded()
    }

    /// Waits until the coordinator has exited.
    pub fn wait(mut self) -> Ended {
        self.ended()
    }

    pub(crate) fn ended(&mut self) -> Ended {
        let exited = within(self.timeout, || self.has_ended());
        let output = self.output();
        assert!(
            exited,
            "timed out waiting for the coordinator to exit:\n{output}"
        );
        let status = self.child.wait().expect("a child of this process");
        Ended {
            code: status.code().unwrap_or(-1),
            output,
            location: self.location.clone(),
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if self.has_ended() {
            // The workers exit by themselves, or wait for the next coordinator.
            return;
        }
        // Both calls fail only if the coordinator has exited in the meantime.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.workers().into_iter().for_each(kill);
    }
}
