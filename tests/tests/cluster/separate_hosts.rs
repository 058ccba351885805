//! Tests with network namespaces as hosts: a run recovers from a link that goes down, and the topology of
//! `deploy/` works. They report a skip if namespaces cannot be created.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use integration_tests::baseline::Baseline;
use integration_tests::network::Network;
use integration_tests::{
    Cause, ENDLESS, LONGER, NO_TIMEOUTS, Run, SMALL, STEADY, assert_succeeded, copied, demo_set,
    judge, kill, printed, skip, words,
};

use crate::cluster::admission::certificates::{Authority, HOST};

/// The flags of a coordinator on the first host, whose run outlasts the loss of any process.
/// It listens on `Network::address(0)`.
pub(crate) const EXTERNAL: &[&str] = &[
    "--no-spawn",
    "--insecure",
    "--listen=10.213.0.1:7000",
    "--rejoin-timeout=170",
    "--hold-timeout=170",
    "--quarantine=off",
];

/// Starts a worker on one of the network's hosts.
pub(crate) fn join(run: &mut Run, network: &Network, host: usize, arguments: &[&str]) -> Child {
    run.join_with(|command| *command = network.on(host, command.args(arguments)))
}

#[test]
fn a_link_that_goes_down_and_up_does_not_change_the_result() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("authority of the run");
    let certificates = authority.issue(folder.path());
    let certificates: Vec<&str> = certificates.iter().map(String::as_str).collect();
    let listen = format!("--listen={HOST}:7000");
    let ours = ["--no-spawn", "--workers=2", &listen];
    // Only the keepalive timeout is to find the link down.
    let keepalive = ["--grace=30", "--rejoin-timeout=170"];
    let arguments = [&ours, SMALL, STEADY, NO_TIMEOUTS, &keepalive, &certificates].concat();
    let mut run = Run::start_with(&arguments, |command| *command = network.on(0, command));
    let workers = [0, 1].map(|host| join(&mut run, &network, host, &certificates));
    run.until_said(" 1/3 ");
    network.disconnect(1);
    run.until_said("lost: rank ");
    network.reconnect(1);
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    ended.assert_said(0, &["2 ranks continue from"]);
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    Baseline::of(STEADY).assert_same(&ended);
}

#[test]
fn two_launchers_stream_from_shards_through_the_loss_of_each_kind_of_process() {
    let Some(network) = Network::with_hosts(3) else {
        return;
    };
    let shards = tempfile::tempdir().unwrap();
    crate::data::archives::pack(copied(&[60, 60]).path(), shards.path());
    let data = format!("--data={}/{{0..1}}.tar", shards.path().display());
    // The checker of run directories expects the plain validation loss to choose the best epoch.
    let own = words("--workers=4 --limit-per-class=60 --image-size=64 --metric=loss");
    let flags = [SMALL, STEADY, LONGER, ENDLESS, &own, &[&data]].concat();

    let streaming = ["--streaming=on", "--min-workers=4"];
    let on_first = |command: &mut Command| *command = network.on(0, command);
    let mut run = Run::start_with(
        &[&flags[..], EXTERNAL, NO_TIMEOUTS, &streaming].concat(),
        on_first,
    );
    let launch = |run: &mut Run, host| {
        let flags = ["--nproc-per-node=2", "--cache-size=1"];
        run.join_with(|command| {
            *command = network.on(host, command.args(flags).env("CUDA_VISIBLE_DEVICES", ""));
        })
    };
    let [staying, mut killed] = [1, 2].map(|host| launch(&mut run, host));
    run.until("an epoch", |run| run.epochs() > 0);
    kill(run.worker(1).unwrap());
    run.until("a recovery", |run| !run.events("recovered").is_empty());
    kill(killed.id());
    killed.wait().unwrap();
    let replacement = launch(&mut run, 2);
    run.until("another recovery", |run| run.events("recovered").len() > 1);
    let stopped = run.kill();
    let epochs = stopped.two_more_epochs();
    let ended = stopped.resume_with(&[&epochs], on_first).finish();
    assert_succeeded([staying, replacement]);
    let ended = ended.left_no_process();
    ended.lost_workers().assert_are(&[Cause::Disconnected; 3]);
    let undisturbed = Run::start(&[&flags[..], &[&epochs]].concat()).finish();
    assert!(ended.weights() == undisturbed.weights());
    Baseline::from(&undisturbed).assert_same(&ended);

    let judged = judge(&ended.path(), &undisturbed.path(), 0.0).unwrap();
    if String::from_utf8_lossy(&judged.stderr).contains("No module named 'tomllib'") {
        return skip("the checker of run directories needs Python 3.11");
    }
    assert!(judged.status.success(), "{judged:?}");
}

/// A run resumes even if downloading its checkpoint takes longer than the collective timeout.
#[test]
fn a_run_is_resumed_over_a_slow_link() {
    let Some(network) = Network::with_hosts(3) else {
        return;
    };
    let mut run = Run::small(2, STEADY);
    run.until("the second epoch", |run| run.steps() >= 8);
    let stopped = run.interrupt();
    if !network.slow_down(0, 200) {
        return skip("`tc` cannot limit the bandwidth of a link");
    }
    let line = format!("--no-spawn --insecure --collective-timeout=2 --listen={HOST}:7000");
    let mut run = stopped.resume_with(&words(&line), |command| *command = network.on(0, command));
    let workers = [1, 2].map(|host| join(&mut run, &network, host, &[]));
    run.until_said("training with 2 workers");
    network.speed_up(0);
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    assert!(ended.events("lost").is_empty(), "{}", ended.output);
    Baseline::of(STEADY).assert_same(&ended);
}

/// A Prometheus server with the rules of `deploy/` that scrapes one coordinator. It is stopped on drop.
struct Prometheus {
    child: Child,
    address: String,
}

impl Prometheus {
    /// Starts Prometheus on a host. Reports a skip and returns `None` if it is not installed.
    fn start(network: &Network, host: usize, target: &str, folder: &Path) -> Option<Self> {
        let version = Command::new("prometheus").arg("--version").output();
        if version.is_err() {
            skip("Prometheus is not installed, so nothing scrapes the run");
            return None;
        }
        let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/prometheus");
        printed(Command::new("cp").arg("-r").arg(deploy).arg(folder), 0);
        let folder = folder.join("prometheus");
        let targets = format!("- targets: [\"{target}\"]\n");
        std::fs::create_dir_all(folder.join("targets")).unwrap();
        std::fs::write(folder.join("targets/coordinator.yml"), targets).unwrap();
        let config = folder.join("prometheus.yml");
        let text = std::fs::read_to_string(&config).unwrap();
        let text = text.replace("scrape_interval: 5s", "scrape_interval: 1s");
        std::fs::write(&config, text).unwrap();
        let address = format!("{}:9090", Network::address(host));
        let mut command = Command::new("prometheus");
        command.args([
            format!("--config.file={}", config.display()),
            format!("--storage.tsdb.path={}", folder.join("tsdb").display()),
            format!("--web.listen-address={address}"),
        ]);
        let mut command = network.on(host, &command);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().unwrap();
        Some(Self { child, address })
    }

    /// Returns the result of a PromQL query, as promtool prints it.
    fn query(&self, network: &Network, host: usize, expression: &str) -> String {
        let mut command = Command::new("promtool");
        let url = format!("http://{}", self.address);
        command.args(["query", "instant", &url, expression]);
        let answer = network.on(host, &command).output().unwrap();
        String::from_utf8_lossy(&answer.stdout).into_owned()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs the topology of `deploy/`: the coordinator, two workers without local data, and Prometheus, each on
/// its own host, with a join token.
#[test]
fn coordinator_workers_and_prometheus_on_hosts_of_their_own() {
    let Some(network) = Network::with_hosts(4) else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token");
    std::fs::write(&token, "a-secret-of-at-least-so-many-letters\n").unwrap();
    let demo = demo_set();
    let demo = demo.parent().unwrap();
    let token = format!("--token-file={}", token.display());
    let (coordinator, scraped) = (Network::address(0), Network::address(0) + ":9095");
    let own = [
        format!("--listen={coordinator}:7000"),
        format!("--metrics-listen={scraped}"),
        format!("--data={}", demo.display()),
        token.clone(),
    ];
    // The run must be long, because Prometheus looks for new targets only every 5 s.
    let long = ["--epochs=1000", "--no-spawn", "--workers=2"];
    let mut arguments = [SMALL, ENDLESS, &long].concat();
    arguments.extend(own.iter().map(String::as_str));
    let mut run = Run::start_with(&arguments, |command| *command = network.on(0, command));
    let prometheus = Prometheus::start(&network, 3, &scraped, folder.path());
    let workers = [1, 2].map(|host| {
        let cache = folder.path().join(format!("cache-{host}"));
        let cache = format!("--cache-dir={}", cache.display());
        let arguments = [&token, "--data=coordinator", &cache];
        join(&mut run, &network, host, &arguments)
    });
    run.until_said(" 1/1000 ");
    if let Some(prometheus) = &prometheus {
        for expression in [
            "finetune_steps_total > 0",
            "finetune_data_sent_bytes_total > 100000",
            "finetune_workers{state=\"healthy\"} == 2",
        ] {
            run.until(expression, |_| {
                // Starting promtool at every poll would take a whole core.
                std::thread::sleep(Duration::from_millis(300));
                prometheus.query(&network, 3, expression).contains("=>")
            });
        }
    }
    let ended = run.interrupt().left_no_process();
    assert_succeeded(workers);
    let generations = ended.output.matches("training with 2 workers").count();
    assert_eq!(generations, 1, "{}", ended.output);
}
