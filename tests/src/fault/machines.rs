//! The hosts and the disk of a cluster.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use crate::disk::Disk;
use crate::network::Network;
use crate::run::Location;
use crate::{Preload, flag};

/// This machine, or hosts that are network namespaces. The coordinator runs on host 0.
#[derive(Debug)]
pub struct Machines {
    pub(super) location: Location,
    pub(super) network: Option<Network>,
    hardware: Option<Hardware>,
}

/// A disk that can fill up or be slow, and a clock for each host.
#[derive(Debug)]
pub(super) struct Hardware {
    pub(super) disk: Arc<Disk>,
    pub(super) slow_disk: Preload,
    pub(super) clocks: Vec<Preload>,
}

impl Machines {
    pub fn local() -> Self {
        Self {
            location: Location::new(None),
            network: None,
            hardware: None,
        }
    }

    /// Creates the hosts. Reports a skip and returns `None` if this machine cannot.
    pub fn hosts(hosts: usize) -> Option<Self> {
        Some(Self {
            network: Some(Network::with_hosts(hosts)?),
            ..Self::local()
        })
    }

    /// Like [`Self::hosts`], with clocks that can be set, and a disk of this size for the run directory.
    pub fn with_hardware(hosts: usize, mebibytes: u32) -> Option<Self> {
        let disk = Disk::of_mebibytes(mebibytes)?;
        let clocks: Option<_> = (0..hosts).map(|_| Preload::clock()).collect();
        Some(Self {
            location: Location::new(Some(disk.clone())),
            network: Some(Network::with_hosts(hosts)?),
            hardware: Some(Hardware {
                disk,
                slow_disk: Preload::slow_disk()?,
                clocks: clocks?,
            }),
        })
    }

    /// Returns the address on which the coordinator of several hosts listens.
    pub fn address() -> String {
        format!("{}:7000", Network::address(0))
    }

    /// Returns the folder with the output of all processes.
    pub(crate) fn folder(&self) -> &Path {
        self.location.folder()
    }

    /// Writes the join token of one `side`, `coordinator` or `workers`. Returns the flag that names its file.
    pub(crate) fn set_token(&self, side: &str, token: &str) -> String {
        // A temporary file has the private mode that a token needs.
        let new = tempfile::NamedTempFile::new_in(self.folder()).expect("a file");
        std::fs::write(&new, token).expect("a token");
        let file = self.folder().join(format!("token-of-{side}"));
        new.persist(&file).expect("a new name");
        flag("token-file", file)
    }

    pub(crate) fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster has hosts")
    }

    pub(super) fn hardware(&self) -> &Hardware {
        let hardware = self.hardware.as_ref();
        hardware.expect("the cluster has clocks and a disk")
    }

    /// Makes a command run on a host.
    pub(super) fn place(&self, host: usize, mut command: Command) -> Command {
        if let Some(hardware) = &self.hardware {
            if host == 0 {
                hardware.slow_disk.prepare(&mut command);
            }
            hardware.clocks[host].prepare(&mut command);
        }
        match &self.network {
            Some(network) => network.on(host, &command),
            None => command,
        }
    }
}
