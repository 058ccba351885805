//! Compiles `csrc/` against the libtorch in `LIBTORCH`. The CPU kernels are compiled once per
//! instruction set.

use std::env;
use std::path::{Path, PathBuf};

use shim::build::{self, BuildError};

const SOURCES: [&str; 11] = [
    "autocast.cc",
    "memory.cc",
    "operators.cc",
    "optimizer.cc",
    "progress.cc",
    // This file comes first because it defines template specialisations that the following ones use.
    "norm/dispatch.cc",
    "norm/autograd.cc",
    "norm/of_ranks.cc",
    "norm/ranks.cc",
    "conv/operations.cc",
    "conv/training.cc",
];

/// The namespace and compiler flags of one copy of the kernels.
type InstructionSet = (&'static str, &'static [&'static str]);

const PORTABLE: InstructionSet = ("baseline", &["-DKERNEL_AVX2=0", "-DKERNEL_AVX512=0"]);
const X86_64: [InstructionSet; 2] = [
    (
        "avx2",
        &[
            "-DKERNEL_AVX2=1",
            "-DKERNEL_AVX512=0",
            "-mavx2",
            "-mfma",
            // Without this flag, GCC turns a write prefetch into a read prefetch. Haswell, which lacks
            // PREFETCHW, executes it as a no-op.
            "-mprfchw",
        ],
    ),
    (
        "avx512",
        &[
            "-DKERNEL_AVX2=1",
            "-DKERNEL_AVX512=1",
            "-mavx2",
            "-mfma",
            "-mavx512f",
            "-mavx512bw",
            "-mavx512dq",
            "-mavx512vl",
        ],
    ),
];

fn main() -> Result<(), BuildError> {
    println!("cargo:rerun-if-changed=csrc");
    // Clippy links nothing, and would compile the C++ code a second time.
    if cfg!(clippy) {
        return Ok(());
    }
    let libtorch = build::libtorch()?;
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let mut shim = build::compiler(&libtorch);
    build::openmp(&mut shim)?;
    shim.file(build::unit("all.cc", &SOURCES)?);
    let x86_64 = env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64");
    shim.objects(kernels("norm", 3, PORTABLE, &out));
    for set in X86_64.into_iter().filter(|_| x86_64) {
        shim.objects(kernels("norm", 3, set, &out));
        // These loops are unrolled and vectorized by hand.
        shim.objects(kernels("conv", 2, set, &out));
    }
    shim.compile("kernels_shim");
    build::link(&libtorch);
    Ok(())
}

/// Compiles `csrc/FOLDER/kernels.cc` for one instruction set. One copy is selected at run time.
fn kernels(
    folder: &str,
    level: u32,
    (namespace, flags): InstructionSet,
    out: &Path,
) -> Vec<PathBuf> {
    cc::Build::new()
        .cpp(true)
        .std("c++17")
        .opt_level(level)
        .debug(false)
        .warnings(true)
        .extra_warnings(true)
        .define("KERNEL_ISA", namespace)
        .flags(flags)
        .flag("-fopenmp")
        // Object files are named after their source, so each copy needs its own directory.
        .out_dir(out.join(namespace))
        .file(format!("csrc/{folder}/kernels.cc"))
        .compile_intermediates()
}
