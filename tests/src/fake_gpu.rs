//! Runs processes on the fake GPU of `tests/fakegpu/`, which stands in for CUDA, NCCL, cuBLAS and cuDNN, or
//! on a real GPU that several ranks share.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs::folder;
use crate::skip;

/// The libraries that the fake GPU stands in for: the driver's, and those missing from the wheels of a CPU
/// setup.
const LIBRARIES: [&str; 12] = [
    "libcublas.so.13",
    "libcublasLt.so.13",
    "libcuda.so",
    "libcuda.so.1",
    "libcudnn.so.9",
    "libcufft.so.12",
    "libcufile.so.0",
    "libcusparse.so.12",
    "libcusparseLt.so.0",
    "libnvrtc.so",
    "libnvrtc.so.13",
    "libnvshmem_host.so.3",
];

/// The builtins library that NVRTC needs beside the CUDA runtime. It is a copy rather than a link, so that a
/// test can see whether a process has loaded it.
pub const BUILTINS: &str = "libnvrtc-builtins.so.13.2";

/// The GPU environment for a test's processes, by default a machine with eight fake GPUs.
#[derive(Debug)]
pub struct FakeGpu {
    preloaded: OsString,
    /// The directory of a stand-in for `nvidia-smi`, and of those for the CUDA libraries if the GPU is fake.
    stand_ins: tempfile::TempDir,
    is_fake: bool,
    /// The directory in which ranks exchange data and tests request faults.
    exchange: tempfile::TempDir,
}

impl FakeGpu {
    /// Returns the fake GPU. If it was not compiled, reports a skip and returns `None`.
    pub fn new() -> Option<Self> {
        let gpu = built("libfakegpu.so");
        if gpu.is_none() {
            skip("there are no headers of CUDA and NCCL beside libtorch");
        }
        let gpu = gpu?;
        let libraries = tempfile::tempdir().expect("a temporary folder");
        for name in LIBRARIES {
            std::os::unix::fs::symlink(&gpu, libraries.path().join(name)).expect("a link");
        }
        std::fs::copy(&gpu, libraries.path().join(BUILTINS)).expect("a copy");
        let runtime = libraries.path().join(LIBRARIES[0]);
        Some(Self::with(runtime.into(), Some(libraries)))
    }

    /// Returns this machine's real GPUs, with nothing faked.
    pub fn real() -> Self {
        Self::with(OsString::new(), None)
    }

    /// Returns this machine's real GPUs with a fake NCCL that lets ranks share one, or `None` if that was not
    /// compiled.
    pub fn real_with_fake_nccl() -> Option<Self> {
        let nccl = built("libfakenccl.so")?;
        Some(Self::with(nccl.into(), None))
    }

    /// Returns this machine's real GPUs with the real NCCL, to which ranks that share one appear to be on different
    /// hosts, or `None` if the library for that was not compiled.
    pub fn real_as_several_hosts() -> Option<Self> {
        Some(Self::with(built("libfakehosts.so")?.into(), None))
    }

    /// Returns the fake GPU with the NCCL of [`Self::real_with_fake_nccl`], or `None` if either was not
    /// compiled.
    pub fn with_nccl_of_a_real_one() -> Option<Self> {
        Self::behind("libfakenccl.so")
    }

    /// Returns the fake GPU with the library of [`Self::real_as_several_hosts`], or `None` if either was not compiled.
    pub fn with_hosts_of_a_real_one() -> Option<Self> {
        Self::behind("libfakehosts.so")
    }

    /// Adds the fake NVML to the fake GPU.
    pub fn with_nvml(self) -> Self {
        let nvml = built("libfakenvml.so").expect("it is compiled with the fake GPU");
        let link = self.stand_ins.path().join("libnvidia-ml.so.1");
        std::os::unix::fs::symlink(nvml, link).expect("a link");
        self
    }

    fn behind(library: &str) -> Option<Self> {
        let mut gpu = Self::new()?;
        let mut both = OsString::from(built(library)?);
        both.push(" ");
        both.push(&gpu.preloaded);
        gpu.preloaded = both;
        Some(gpu)
    }

    fn with(preloaded: OsString, libraries: Option<tempfile::TempDir>) -> Self {
        let is_fake = libraries.is_some();
        let stand_ins =
            libraries.unwrap_or_else(|| tempfile::tempdir().expect("a temporary folder"));
        // The machine's own `nvidia-smi` does not know the fake GPUs, and would reveal that two names mean one real GPU.
        std::os::unix::fs::symlink("/bin/false", stand_ins.path().join("nvidia-smi"))
            .expect("a link");
        let memory = Path::new("/dev/shm");
        let exchange = tempfile::tempdir_in(memory).or_else(|_| tempfile::tempdir());
        Self {
            preloaded,
            stand_ins,
            is_fake,
            exchange: exchange.expect("a temporary folder"),
        }
    }

    /// Sets whether NCCL reports a lost peer to all ranks.
    pub fn lose_a_peer(&self, lost: bool) {
        self.mark("lost-a-peer", lost);
    }

    /// Makes NCCL report a lost peer to this process alone, which therefore aborts its process group.
    pub fn lose_a_peer_of(&self, pid: u32) {
        self.mark(&format!("lost-a-peer.{pid}"), true);
    }

    /// Makes NCCL's set-up fail for lack of space in `/dev/shm`.
    pub fn fill_shared_memory(&self) {
        self.mark("shm-is-full", true);
    }

    /// Makes NCCL fail to register the memory of an all-reduce with InfiniBand.
    pub fn forbid_locked_memory(&self) {
        self.mark("memory-is-not-locked", true);
    }

    /// Makes NCCL's set-up fail to create InfiniBand's queues, which also need locked memory.
    pub fn forbid_locked_queues(&self) {
        self.mark("queues-are-not-locked", true);
    }

    /// Makes NCCL's set-up fail on all ranks, unless they have started with `NCCL_CUMEM_HOST_ENABLE=0`.
    pub fn use_an_old_driver(&self) {
        self.mark("old-driver", true);
    }

    /// Does the same on rank 1 alone, with another error.
    pub fn use_uneven_numa_nodes(&self) {
        self.mark("uneven-numa-nodes", true);
    }

    /// Holds a thread of this process at the last of `calls`, once the process has made them all in this order. It needs
    /// `FAKEGPU_INJECTION_POINTS`.
    pub fn hold_at(&self, pid: u32, calls: &[&str]) {
        let file = self.exchange.path().join(format!("hold-at.{pid}"));
        let partial = file.with_added_extension("partial");
        std::fs::write(&partial, calls.join("\n")).expect("the folder is writable");
        std::fs::rename(partial, file).expect("a new name");
    }

    /// Releases the thread that [`Self::hold_at`] has held.
    pub fn release(&self, pid: u32) {
        // An abort releases the thread too, by removing this file.
        let _ = std::fs::remove_file(self.exchange.path().join(format!("hold-at.{pid}")));
    }

    /// Makes the watchdog of this process learn of a lost peer while its next collective starts.
    pub fn lose_a_peer_in_a_start(&self, pid: u32) {
        self.mark(&format!("lose-a-peer-in-a-start.{pid}"), true);
    }

    /// Sets whether all ranks but rank 0 are held in NCCL's set-up.
    pub fn hold_set_up(&self, held: bool) {
        self.mark("hold-set-up", held);
    }

    /// Sets whether all ranks but rank 0 are held before an all-reduce of floats.
    pub fn hold_all_reduce(&self, held: bool) {
        self.mark("hold-all-reduce", held);
    }

    /// Makes every collective hang, except in processes that have started with `NCCL_P2P_DISABLE=1`.
    pub fn break_p2p(&self) {
        self.mark("p2p-hangs", true);
    }

    /// Sets whether each collective takes 0.25 s to launch.
    pub fn slow_starts(&self, slow: bool) {
        self.mark("slow-starts", slow);
    }

    /// Whether this process is in the middle of a slowed-down launch of a collective.
    pub fn is_starting(&self, pid: u32) -> bool {
        self.exchange.path().join(format!("starts.{pid}")).exists()
    }

    /// Returns the processes for which [`Self::is_starting`] holds.
    pub fn starting(&self) -> impl Iterator<Item = u32> {
        self.pids("starts.")
    }

    /// Makes all further GPU work of this process fail with a sticky error.
    pub fn break_gpu_of(&self, pid: u32) {
        self.mark(&format!("fault.{pid}"), true);
    }

    /// Like [`Self::break_gpu_of`], from the moment at which an upload of this process waits for the GPU.
    pub fn break_gpu_in_an_upload(&self, pid: u32) {
        self.mark(&format!("fault-in-an-upload.{pid}"), true);
    }

    /// Like [`Self::break_gpu_of`], from the moment at which this process fetches the result of its next input.
    pub fn break_gpu_in_a_result(&self, pid: u32) {
        self.mark(&format!("fault-in-a-result.{pid}"), true);
    }

    /// Sets whether the GPUs are resetting, and so unavailable to processes that start.
    pub fn reset(&self, resetting: bool) {
        self.mark("resetting", resetting);
    }

    /// Whether this process is held by [`Self::hold_at`], or has been held in NCCL's set-up or before an all-reduce.
    pub fn is_held(&self, pid: u32) -> bool {
        self.exchange.path().join(format!("held.{pid}")).exists()
    }

    fn mark(&self, name: &str, there: bool) {
        let file = self.exchange.path().join(name);
        let done = if there {
            std::fs::write(file, "")
        } else {
            std::fs::remove_file(file)
        };
        done.expect("the folder is writable");
    }

    /// Returns a process's device calls so far, one line per launch, copy and synchronization. The trace is
    /// written only if `FAKEGPU_TRACE` is set.
    pub fn trace(&self, pid: u32) -> String {
        let file = self.exchange.path().join(format!("trace.{pid}"));
        std::fs::read_to_string(file).unwrap_or_default()
    }

    /// Returns the [traces](Self::trace) of all processes, including those that have ended.
    pub fn traces(&self) -> String {
        self.pids("trace.").map(|pid| self.trace(pid)).collect()
    }

    /// Returns the processes that have written a file whose name is `prefix` and their pid.
    fn pids(&self, prefix: &str) -> impl Iterator<Item = u32> {
        let files = crate::sorted(self.exchange.path()).into_iter();
        files.filter_map(move |file| {
            file.file_name()?
                .to_str()?
                .strip_prefix(prefix)?
                .parse()
                .ok()
        })
    }

    /// Like [`prepare`](Self::prepare), but a fake GPU computes with the CPU's kernels, also in CUDA graphs.
    pub fn prepare_to_compute(&self, command: &mut Command, visible: &str) {
        self.prepare(command, visible);
        if !self.is_fake {
            return;
        }
        // A graph relies on the caching allocator to reserve its addresses.
        command
            .env("FAKEGPU_KERNELS", folder().join("libfakekernels.so"))
            .env_remove("FAKEGPU_IDENTITY_ROWS")
            .env_remove("PYTORCH_NO_CUDA_MEMORY_CACHING");
    }

    /// Configures a command and its children to use the `visible` GPUs. Does nothing for [`Self::real`].
    pub fn prepare(&self, command: &mut Command, visible: &str) {
        if self.preloaded.is_empty() {
            return;
        }
        command
            .env("LD_PRELOAD", &self.preloaded)
            .env("CUDA_VISIBLE_DEVICES", visible)
            .env("FAKEGPU_DIR", self.exchange.path());
        for variable in ["LD_LIBRARY_PATH", "PATH"] {
            let mut path = OsString::from(self.stand_ins.path());
            if let Some(further) = std::env::var_os(variable) {
                path.push(":");
                path.push(further);
            }
            command.env(variable, path);
        }
        if !self.is_fake {
            return;
        }
        command
            // `--head soft` factorizes a matrix with a row for each of the 128 features of `--model tiny`, and
            // one for the bias.
            .env("FAKEGPU_IDENTITY_ROWS", "129")
            // The fake GPU runs the fused CUDA kernels slowly, on the CPU, so only their own tests enable them.
            .env("C10D_CUDA_KERNELS", "0")
            // Kernels write nothing, so outputs are zero in fresh memory but arbitrary in reused memory, and
            // a NaN loss would end the run.
            .env("PYTORCH_NO_CUDA_MEMORY_CACHING", "1");
    }
}

/// Returns the path of a library in the directory of the binaries, if it was built.
fn built(name: &str) -> Option<PathBuf> {
    let path = folder().join(name);
    path.is_file().then_some(path)
}
