//! Simulates several hosts on one machine, as network namespaces connected by a bridge.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::programs::inheriting;
use crate::skip;

/// A set of simulated hosts, removed on drop. Host `n` has the address 10.213.0.(n + 1).
#[derive(Debug)]
pub struct Network {
    switch: String,
    hosts: Vec<String>,
}

impl Network {
    /// Creates the hosts. Reports a skip and returns `None` if network namespaces cannot be created.
    pub fn with_hosts(hosts: usize) -> Option<Self> {
        // Under `cargo test`, several tests share one process.
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let id = format!("{}-{number}", std::process::id());
        let network = Self {
            switch: format!("finetune-{id}-switch"),
            hosts: (0..hosts).map(|n| format!("finetune-{id}-{n}")).collect(),
        };
        let built = network.build();
        if let Err(step) = &built {
            skip(format!("`ip {step}` failed; it needs root and iproute2"));
        }
        built.is_ok().then_some(network)
    }

    fn build(&self) -> Result<(), String> {
        let switch = &self.switch;
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add switch type bridge"))?;
        ip(&format!("-n {switch} link set switch up"))?;
        for (n, host) in self.hosts.iter().enumerate() {
            ip(&format!("netns add {host}"))?;
            ip(&format!(
                "-n {switch} link add port{n} type veth peer name eth0 netns {host}"
            ))?;
            ip(&format!("-n {switch} link set port{n} master switch"))?;
            ip(&format!("-n {switch} link set port{n} up"))?;
            let address = Self::address(n);
            ip(&format!("-n {host} address add {address}/24 dev eth0"))?;
            ip(&format!("-n {host} link set lo up"))?;
            ip(&format!("-n {host} link set eth0 up"))?;
        }
        Ok(())
    }

    pub fn address(host: usize) -> String {
        format!("10.213.0.{}", host + 1)
    }

    /// Takes the link of a host down at the bridge: the host keeps its address, and its packets
    /// are lost without an error.
    pub fn disconnect(&self, host: usize) {
        self.set_link(host, "down");
    }

    /// Brings a host's link up again.
    pub fn reconnect(&self, host: usize) {
        self.set_link(host, "up");
    }

    /// Loses all packets between two hosts without an error, as a firewall does. Each still reaches the others.
    pub fn break_link(&self, one: usize, other: usize) {
        // No interface has this hardware address.
        self.set_neighbours(
            one,
            other,
            "replace",
            " lladdr 02:00:00:00:00:00 nud permanent",
        );
    }

    pub fn mend_link(&self, one: usize, other: usize) {
        self.set_neighbours(one, other, "delete", "");
    }

    /// Loses the large packets of a host without an error, as a switch with too small an MTU does. Only its connections
    /// with the host `spared` use packets that fit.
    pub fn drop_large_packets(&self, host: usize, spared: usize) {
        let route = |from: usize, to| {
            let (from, to) = (&self.hosts[from], Self::address(to));
            format!("-n {from} route replace {to} dev eth0 mtu 1000")
        };
        for step in [
            route(host, spared),
            route(spared, host),
            // A batch of segments passes a virtual link whatever its size.
            format!("-n {} link set eth0 gso_max_segs 1", self.hosts[host]),
            format!("-n {} link set port{host} mtu 1000", self.switch),
        ] {
            ip(&step).expect("the host exists");
        }
    }

    fn set_neighbours(&self, one: usize, other: usize, verb: &str, entry: &str) {
        for (host, peer) in [(one, other), (other, one)] {
            let (host, peer) = (&self.hosts[host], Self::address(peer));
            ip(&format!(
                "-n {host} neighbour {verb} {peer} dev eth0{entry}"
            ))
            .expect("the host exists");
        }
    }

    fn set_link(&self, host: usize, state: &str) {
        ip(&format!("-n {} link set port{host} {state}", self.switch)).expect("the link exists");
    }

    /// Limits a host's bandwidth in both directions. Returns false if the kernel does not support that.
    pub fn slow_down(&self, host: usize, megabits: u32) -> bool {
        let filter = format!("root tbf rate {megabits}mbit burst 64kb latency 200ms");
        self.queue(host, "replace", &filter)
    }

    /// Removes a host's bandwidth limit, if it has one.
    pub fn speed_up(&self, host: usize) {
        self.queue(host, "delete", "root");
    }

    /// Changes the queue at both ends of a host's link, and returns whether that succeeded.
    fn queue(&self, host: usize, verb: &str, rule: &str) -> bool {
        let port = format!("port{host}");
        let ends = [(&self.switch, port.as_str()), (&self.hosts[host], "eth0")];
        ends.iter().all(|(namespace, device)| {
            let step = format!("-n {namespace} qdisc {verb} dev {device} {rule}");
            tool("tc", &step)
        })
    }

    /// Returns a copy of `command` that runs in a host's network namespace.
    pub fn on(&self, host: usize, command: &Command) -> Command {
        let mut inside = Command::new("ip");
        inside.args(["netns", "exec", &self.hosts[host]]);
        inside.arg(command.get_program()).args(command.get_args());
        inheriting(inside, command)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in self.hosts.iter().chain([&self.switch]) {
            // This fails for a namespace that was not created.
            let _ = ip(&format!("netns delete {name}"));
        }
    }
}

fn ip(step: &str) -> Result<(), String> {
    tool("ip", step).then_some(()).ok_or_else(|| step.into())
}

/// Runs a program, and returns whether it succeeded.
fn tool(program: &str, step: &str) -> bool {
    let done = Command::new(program).args(step.split(' ')).output();
    done.is_ok_and(|done| done.status.success())
}
