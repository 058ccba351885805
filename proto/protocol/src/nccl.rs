//! The features of NCCL that fail on some machines, and the errors of NCCL whose cause is known.

/// A way in which NCCL connects the GPUs of one machine, and which it can do without. NCCL reads the feature's variable
/// once per process, and the ranks of a machine must agree on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NcclFeature {
    /// Peer-to-peer transfers, over NVLink or PCIe. Without them, NCCL copies through shared host memory.
    P2p,
    /// The allocation of shared host memory with CUDA's cuMem API. Without it, NCCL uses files in `/dev/shm`.
    CumemHost,
}

impl NcclFeature {
    pub const ALL: [Self; 2] = [Self::P2p, Self::CumemHost];

    /// Returns the environment variable and the value that turn the feature off.
    pub const fn off(self) -> (&'static str, &'static str) {
        match self {
            Self::P2p => ("NCCL_P2P_DISABLE", "1"),
            Self::CumemHost => ("NCCL_CUMEM_HOST_ENABLE", "0"),
        }
    }

    /// Returns [`Self::off`] as a shell writes it.
    pub fn assignment(self) -> String {
        let (variable, value) = self.off();
        format!("{variable}={value}")
    }
}

/// A cause that an error of NCCL reveals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NcclCause {
    FullShm,
    LimitedLockedMemory,
    /// A rank cannot map the host memory of its peer. With [`NcclFeature::CumemHost`], that happens to GPUs without P2P
    /// on a driver before CUDA 13, and if the allocation works on only some of the machine's NUMA nodes.
    UnsharedHostMemory,
}

impl NcclCause {
    /// Finds NCCL's words in `error`.
    pub fn of(error: &str) -> Option<Self> {
        let says = |words| error.contains(words);
        if says("/dev/shm") && says("No space left") {
            Some(Self::FullShm)
        } else if says("ibv_reg_mr") || says("ibv_create_qp") {
            Some(Self::LimitedLockedMemory)
        } else if says("Cuda failure 217") || says("while attaching to shared memory segment") {
            // The segment's name consists of the bytes of a handle, which may end the line.
            Some(Self::UnsharedHostMemory)
        } else {
            None
        }
    }

    /// Returns what the user must do, unless the run tries a remedy itself.
    pub const fn remedy(self) -> Option<&'static str> {
        match self {
            Self::FullShm => Some(
                "enlarge /dev/shm with --shm-size=1g (Docker) or an emptyDir with medium Memory (Kubernetes)",
            ),
            Self::LimitedLockedMemory => {
                Some("InfiniBand needs unlimited locked memory, and NCCL_IB_DISABLE=1 avoids it")
            }
            Self::UnsharedHostMemory => None,
        }
    }
}
