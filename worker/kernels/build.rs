//! Compiles `csrc/` against the libtorch in `LIBTORCH`. The fused BatchNorm kernels are compiled once per
//! instruction set.

use std::env;
use std::path::{Path, PathBuf};

use shim::build::{self, BuildError};

const SOURCES: [&str; 8] = [
    "autocast.cc",
    "memory.cc",
    "optimizer.cc",
    "progress.cc",
    // This file comes first because it defines template specialisations that the following ones use.
    "norm/dispatch.cc",
    "norm/autograd.cc",
    "norm/of_ranks.cc",
    "norm/ranks.cc",
];

/// The namespace and compiler flags of the portable copy of `csrc/norm/kernels.cc`. `X86_64` lists the other
/// copies.
const PORTABLE: (&str, &[&str]) = ("baseline", &["-DNORM_AVX2=0", "-DNORM_AVX512=0"]);
const X86_64: [(&str, &[&str]); 2] = [
    (
        "avx2",
        &["-DNORM_AVX2=1", "-DNORM_AVX512=0", "-mavx2", "-mfma"],
    ),
    (
        "avx512",
        &[
            "-DNORM_AVX2=1",
            "-DNORM_AVX512=1",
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
    let libtorch = build::libtorch()?;
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let mut shim = build::compiler(&libtorch);
    build::openmp(&mut shim)?;
    shim.file(build::unit("all.cc", &SOURCES)?);
    for kernels in norm_kernels(&out) {
        shim.objects(kernels);
    }
    shim.compile("kernels_shim");
    build::link(&libtorch);
    Ok(())
}

/// Compiles the fused BatchNorm kernels once per instruction set. One copy is selected at run time.
fn norm_kernels(out: &Path) -> Vec<Vec<PathBuf>> {
    let x86_64 = env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64");
    let sets = X86_64.iter().filter(|_| x86_64);
    std::iter::once(&PORTABLE)
        .chain(sets)
        .map(|(namespace, flags)| {
            let mut build = cc::Build::new();
            build
                .cpp(true)
                .std("c++17")
                .opt_level(3)
                .debug(false)
                .warnings(true)
                .extra_warnings(true)
                .define("NORM_ISA", *namespace)
                .flags(*flags)
                // Object files are named after their source, so each copy needs its own directory.
                .out_dir(out.join(namespace))
                .file("csrc/norm/kernels.cc");
            build.compile_intermediates()
        })
        .collect()
}
