//! The standard `process_*` metrics, read from `/proc` at each scrape. The collector of the `prometheus`
//! crate is not used, because it rounds CPU time down to whole seconds.

use std::fs;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

/// Reads one metric. It returns `None` if the operating system does not provide the value.
type Read = fn(&Stat) -> Option<f64>;

const GAUGES: [(&str, &str, Read); 6] = [
    (
        "process_open_fds",
        "Number of open file descriptors.",
        |_| Some(fs::read_dir("/proc/self/fd").ok()?.count() as f64),
    ),
    (
        "process_max_fds",
        "Maximum number of open file descriptors.",
        |_| getrlimit(Resource::Nofile).current.map(|most| most as f64),
    ),
    (
        "process_virtual_memory_bytes",
        "Virtual memory size in bytes.",
        |stat| stat.field(23),
    ),
    (
        "process_resident_memory_bytes",
        "Resident memory size in bytes.",
        |stat| Some(stat.field(24)? * page_size() as f64),
    ),
    (
        "process_start_time_seconds",
        "Start time of the process since unix epoch in seconds.",
        |stat| Some(booted()? + stat.seconds(22)?),
    ),
    (
        "process_threads",
        "Number of OS threads in the process.",
        |stat| stat.field(20),
    ),
];

#[derive(Debug)]
pub struct Process {
    cpu: Counter,
    gauges: Vec<(Gauge, Read)>,
}

impl Process {
    pub fn new() -> prometheus::Result<Self> {
        let gauges = GAUGES.map(|(name, help, read)| Ok((Gauge::new(name, help)?, read)));
        Ok(Self {
            cpu: Counter::new(
                "process_cpu_seconds_total",
                "Total user and system CPU time spent in seconds.",
            )?,
            gauges: gauges.into_iter().collect::<prometheus::Result<_>>()?,
        })
    }
}

impl Collector for Process {
    fn desc(&self) -> Vec<&Desc> {
        let gauges = self.gauges.iter().flat_map(|(gauge, _)| gauge.desc());
        self.cpu.desc().into_iter().chain(gauges).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let Ok(stat) = fs::read_to_string("/proc/self/stat").map(Stat) else {
            return Vec::new();
        };
        if let (Some(user), Some(system)) = (stat.seconds(14), stat.seconds(15)) {
            // Two concurrent scrapes may see the times out of order.
            self.cpu.inc_by((user + system - self.cpu.get()).max(0.0));
        }
        let mut families = self.cpu.collect();
        for (gauge, read) in &self.gauges {
            if let Some(value) = read(&stat) {
                gauge.set(value);
                families.extend(gauge.collect());
            }
        }
        families
    }
}

/// The text of `/proc/self/stat`, whose fields proc(5) counts from 1.
struct Stat(String);

impl Stat {
    fn field(&self, number: usize) -> Option<f64> {
        // The second field, the program name in parentheses, may contain spaces.
        let (_, rest) = self.0.rsplit_once(") ")?;
        rest.split(' ').nth(number - 3)?.trim().parse().ok()
    }

    fn seconds(&self, number: usize) -> Option<f64> {
        Some(self.field(number)? / clock_ticks_per_second() as f64)
    }
}

fn booted() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let line = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    line.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_tells_its_times_memory_threads_and_files() {
        let process = Process::new().unwrap();
        let families = process.collect();
        let value = |name: &str| {
            let family = families.iter().find(|family| family.name() == name);
            let metric = &family.unwrap().get_metric()[0];
            metric.get_gauge().get_value() + metric.get_counter().get_value()
        };
        let now = crate::net::clock::unix_seconds();
        let age = now - value("process_start_time_seconds");
        assert!((-1.0..3600.0).contains(&age), "{age}");
        assert!(value("process_cpu_seconds_total") < 3600.0);
        let resident = value("process_resident_memory_bytes");
        assert!(resident > 1e6 && resident < value("process_virtual_memory_bytes"));
        assert!(value("process_threads") >= 2.0);
        assert!(value("process_open_fds") >= 3.0);
        assert!(value("process_open_fds") <= value("process_max_fds"));
        assert_eq!(process.desc().len(), families.len());
    }

    #[test]
    fn a_program_whose_name_has_spaces_and_parentheses_is_read() {
        let stat = Stat("7 (a) b (c) S 1 7 7 0 -1\n".to_owned());
        assert_eq!(stat.field(4), Some(1.0));
        assert_eq!(stat.field(8), Some(-1.0));
        assert_eq!(stat.field(9), None);
    }
}
