//! The measurements of the load test.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use integration_tests::{Run, metrics, read, resident_kib};

use crate::worker::Shared;

/// The clock ticks per second of the CPU times in `/proc` (USER_HZ), on every supported Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// The timeout for all workers to register and receive a plan.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The time between scrapes: close to that in `deploy/prometheus`, but out of phase with the heartbeats.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(3_700);

/// Waits until all workers have a plan, and prints how long that took.
pub(crate) async fn registration(
    shared: &Arc<Shared>,
    workers: usize,
    began: Instant,
) -> anyhow::Result<()> {
    while shared.record(|record| record.planned < workers) {
        let (lost, registered) = shared.record(|r| (r.lost.first().cloned(), r.registered));
        if let Some(lost) = lost {
            bail!("{lost}");
        }
        ensure!(
            began.elapsed() < TIMEOUT,
            "only {registered} of {workers} workers registered within {TIMEOUT:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let since = |at: Option<Instant>| at.map_or(0.0, |at| (at - began).as_secs_f64());
    shared.record(|record| {
        let (registered, refused) = (since(record.last_registered), record.refused);
        println!("{workers} workers registered in {registered:.2} s ({refused} attempts refused)");
        let planned = since(record.last_plan);
        println!("all had scanned, formed a group and received a plan in {planned:.2} s");
    });
    Ok(())
}

/// Scrapes the coordinator for `time`, and prints its CPU and memory use and the slowest scrape.
pub(crate) async fn load(coordinator: &Run, time: Duration) -> anyhow::Result<()> {
    let http = coordinator.metrics_address().context("no HTTP server")?;
    let (cpu, began) = (cpu_seconds(coordinator.pid())?, Instant::now());
    let (mut bytes, mut slowest, mut oldest) = (0, Duration::ZERO, 0.0_f64);
    while began.elapsed() < time {
        tokio::time::sleep(SCRAPE_INTERVAL).await;
        let (address, asked) = (http.clone(), Instant::now());
        let get = move || metrics::get(&address, "/metrics");
        let scraped = tokio::task::spawn_blocking(get).await??;
        slowest = slowest.max(asked.elapsed());
        bytes = scraped.len();
        oldest = oldest.max(oldest_heartbeat(&scraped)?);
    }
    let share = (cpu_seconds(coordinator.pid())? - cpu) / began.elapsed().as_secs_f64();
    println!(
        "coordinator: {:.1} % of a core, {:.0} MB resident",
        100.0 * share,
        resident_kib(coordinator.pid()) as f64 / 1e3
    );
    let (kilobytes, slowest) = (bytes as f64 / 1e3, slowest.as_secs_f64());
    println!("/metrics: {kilobytes:.0} kB in at most {slowest:.3} s");
    println!("oldest heartbeat in a scrape: {oldest:.1} s");
    Ok(())
}

/// Returns the user and system CPU time that a process has used, in seconds.
fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let stat = read(format!("/proc/{pid}/stat"));
    let (_, rest) = stat.rsplit_once(')').context("no stat line")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let times = fields.get(11..13).context("no times in the stat line")?;
    let ticks: f64 = times.iter().flat_map(|ticks| ticks.parse::<f64>()).sum();
    Ok(ticks / TICKS_PER_SECOND)
}

/// Returns the age of the oldest worker heartbeat in a scrape, in seconds.
fn oldest_heartbeat(scraped: &str) -> anyhow::Result<f64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let series = "finetune_worker_last_heartbeat_timestamp_seconds{";
    let heartbeats = scraped.lines().filter(|line| line.starts_with(series));
    let heartbeats = heartbeats.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok());
    Ok(now.as_secs_f64() - heartbeats.fold(f64::INFINITY, f64::min))
}
