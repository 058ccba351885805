//! Checks this machine before training starts. The checks only warn: a missing requirement becomes an error
//! where it is needed.

use std::path::Path;

/// The size of `/dev/shm` that NCCL needs for buffers between the ranks of one machine. Docker's default of
/// 64 MiB is too small.
const SHM_NEEDED: u64 = 512 << 20;
/// The clock skew, in seconds, above which certificate validation and log order may suffer.
const CLOCK_TOLERANCE: f64 = 5.0;

/// The properties of this machine that the preflight checks look at.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct MachineInfo {
    /// Whether the worker will use a GPU, because one was requested or detected.
    pub(crate) gpu: bool,
    /// The size of `/dev/shm`, in bytes.
    pub(crate) shared_memory: Option<u64>,
    /// The seconds by which this machine's clock is ahead of the coordinator's.
    pub(crate) clock_ahead: f64,
}

impl MachineInfo {
    /// Inspects this machine. `device` is `auto`, `cpu` or `cuda`.
    pub(crate) fn gather(device: &str, clock_ahead: f64) -> Self {
        let shared_memory = rustix::fs::statvfs("/dev/shm")
            .ok()
            .map(|found| found.f_blocks.saturating_mul(found.f_frsize));
        let there = Path::new("/dev/nvidiactl").exists();
        Self {
            gpu: device == "cuda" || device == "auto" && there,
            shared_memory,
            clock_ahead,
        }
    }

    /// Returns one warning for each problem, with a suggested fix.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(bytes) = self.shared_memory
            && self.gpu
            && bytes < SHM_NEEDED
        {
            lines.push(format!(
                "/dev/shm has {} MiB, too little for NCCL between GPUs of one machine: use \
                 --shm-size=1g (Docker), or mount an emptyDir with medium Memory (Kubernetes)",
                bytes >> 20
            ));
        }
        if self.clock_ahead.abs() > CLOCK_TOLERANCE {
            let seconds = self.clock_ahead.abs();
            let side = if self.clock_ahead > 0.0 {
                "ahead of"
            } else {
                "behind"
            };
            lines.push(format!(
                "the clock is {seconds:.0} s {side} the coordinator's: certificates may seem \
                 invalid, and logs out of order; synchronize it with NTP"
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sound() -> MachineInfo {
        MachineInfo {
            gpu: true,
            shared_memory: Some(1 << 30),
            clock_ahead: 0.2,
        }
    }

    #[test]
    fn each_fault_has_a_line_of_its_own() {
        assert_eq!(sound().warnings(), Vec::<String>::new());
        let small = Some(64 << 20);
        let faults = [
            (
                MachineInfo {
                    shared_memory: small,
                    ..sound()
                },
                "/dev/shm has 64 MiB",
            ),
            (
                MachineInfo {
                    clock_ahead: -37.4,
                    ..sound()
                },
                "37 s behind the coordinator's",
            ),
        ];
        for (facts, words) in faults {
            let lines = facts.warnings();
            assert!(lines.len() == 1 && lines[0].contains(words), "{lines:?}");
        }
        let mut cpu = sound();
        (cpu.gpu, cpu.shared_memory) = (false, Some(1));
        assert_eq!(
            cpu.warnings(),
            Vec::<String>::new(),
            "a CPU needs none of it"
        );
    }
}
