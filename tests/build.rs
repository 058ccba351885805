//! Compiles the fake GPU in `fakegpu/`, and the libraries with which ranks share a real GPU, if the CUDA and NCCL
//! headers are installed beside libtorch.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The source files of the fake GPU: the CUDA runtime, NCCL and the other CUDA libraries.
const GPU: [&str; 7] = [
    "runtime.cc",
    "streams.cc",
    "graphs.cc",
    "nccl.cc",
    "trace.cc",
    "libraries.cc",
    "emulator.cc",
];
/// The source files of the fake NCCL alone, for use with a real GPU.
const NCCL: [&str; 3] = ["nccl.cc", "trace.cc", "real/device.cc"];
/// The folder of the project's own GPU kernels, which the fake GPU runs on the CPU.
const KERNELS: &str = "../worker/cuda-kernels/src";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=fakegpu");
    println!("cargo:rerun-if-changed={KERNELS}/kernels.cu");
    // Clippy links nothing, and would compile the C++ code a second time.
    if cfg!(clippy) {
        return Ok(());
    }
    println!("cargo:rerun-if-env-changed=LIBTORCH");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let Some(build) = compiler()? else {
        return Ok(());
    };
    let libtorch = PathBuf::from(env::var_os("LIBTORCH").unwrap_or_default());
    let mut with_libtorch = build.clone();
    with_libtorch
        .flag("-isystem")
        .flag(libtorch.join("include"))
        .flag("-L")
        .flag(libtorch.join("lib"));
    with_libtorch.flags(["-Wl,--no-as-needed", "-ltorch_cpu", "-lc10", "-lc10_cuda"]);
    for (name, build, files) in [
        ("libfakegpu.so", &build, &GPU[..]),
        ("libfakenccl.so", &build, &NCCL),
        ("libfakehosts.so", &build, &["real/hosts.cc"]),
        ("libfakenvml.so", &build, &["nvml.cc"]),
        ("libfakekernels.so", &with_libtorch, &["kernels.cc"]),
    ] {
        let library = out.join(name);
        compile(build, files, &library)?;
        // OUT_DIR is target/<profile>/build/<package>/<hash>/out. The test programs look for the library in their
        // own directory.
        if let Some(profile) = out.ancestors().nth(4) {
            fs::copy(&library, profile.join(name))?;
        }
    }
    Ok(())
}

/// Returns a compiler configured with the CUDA and NCCL headers, or warns and returns `None` if one is
/// missing.
fn compiler() -> Result<Option<cc::Build>, Box<dyn Error>> {
    let libtorch = env::var_os("LIBTORCH").ok_or("LIBTORCH is not set: run `make setup`")?;
    let nvidia = Path::new(&libtorch).canonicalize()?.join("../nvidia");
    let mut build = cc::Build::new();
    build.cpp(true).std("c++20").opt_level(1).debug(false);
    // The kernels read the same memory through several types.
    build.include(KERNELS).flag("-fno-strict-aliasing");
    for (folder, header) in [
        ("cu13/include", "cuda_runtime_api.h"),
        ("nccl/include", "nccl.h"),
    ] {
        let folder = nvidia.join(folder);
        if !folder.join(header).exists() {
            let folder = folder.display();
            println!("cargo:warning=no tests on a fake GPU: {folder}/{header} is missing");
            return Ok(None);
        }
        build.flag("-isystem").flag(folder);
    }
    Ok(Some(build))
}

fn compile(build: &cc::Build, files: &[&str], library: &Path) -> Result<(), Box<dyn Error>> {
    let mut command = build.get_compiler().to_command();
    // Bind lazily, because the CUDA runtime is loaded after preloaded libraries. Both fake libraries may be
    // preloaded together, so -Bsymbolic makes each use its own symbols.
    command.args(["-shared", "-fPIC", "-Wl,-z,lazy,-Bsymbolic", "-o"]);
    command.arg(library);
    // In a unity build, the headers are parsed only once.
    for file in files {
        command.arg("-include").arg(Path::new("fakegpu").join(file));
    }
    command.args(["-x", "c++", "/dev/null"]);
    if !command.status()?.success() {
        return Err(format!("compiling the fake GPU failed: {command:?}").into());
    }
    Ok(())
}
