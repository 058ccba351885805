//! Compiles the loader against the libtorch in `LIBTORCH`. If the CUDA and NCCL headers are installed next to it, also
//! compiles the shared library that it loads.

use std::path::{Path, PathBuf};
use std::{env, fs};

use shim::build::{self, BuildError, system_include};

/// The C++ sources that need CUDA.
const SOURCES: [&str; 3] = ["nccl.cc", "graph.cc", "runtime.cc"];

/// The file name of the shared library, which is loaded at run time.
const NCCL_LIBRARY: &str = "libc10d_nccl.so";

fn main() -> Result<(), BuildError> {
    println!("cargo:rerun-if-changed=csrc");
    // Clippy links nothing, and would compile the C++ code a second time.
    if cfg!(clippy) {
        println!("cargo:rustc-env=BUILT_LIBRARY=");
        return Ok(());
    }
    let libtorch = build::libtorch()?;
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    build::compiler(&libtorch)
        .file("csrc/loader.cc")
        .compile("cuda_shim");
    build::link(&libtorch);
    let nccl = build_nccl(&libtorch, &out)?.unwrap_or_default();
    println!("cargo:rustc-env=BUILT_LIBRARY={}", nccl.display());
    Ok(())
}

/// The include directories of NVIDIA's wheels under `nvidia/`, each with a header that it must contain.
const CUDA_INCLUDES: [(&str, &str); 3] = [
    ("cu13/include", "cuda_runtime_api.h"),
    ("cu13/include/cccl", "cuda/std/complex"),
    ("nccl/include", "nccl.h"),
];

/// Returns whether all headers of CUDA and NCCL are installed, and prints a warning if not.
fn has_cuda_headers(nvidia: &Path) -> bool {
    let headers = CUDA_INCLUDES.map(|(folder, header)| nvidia.join(folder).join(header));
    let Some(missing) = headers.iter().find(|header| !header.exists()) else {
        for header in headers {
            println!("cargo:rerun-if-changed={}", header.display());
        }
        return true;
    };
    // Notice headers that are installed later. cargo treats a missing path as changed, and would rebuild every time.
    if nvidia.exists() {
        println!("cargo:rerun-if-changed={}", nvidia.display());
    }
    println!(
        "cargo:warning=building without GPU support: {} is missing; `make setup` installs the headers",
        missing.display()
    );
    false
}

/// Builds `libc10d_nccl.so` and copies it next to the binaries. Returns its path, or `None` if a header is
/// missing.
fn build_nccl(libtorch: &Path, out: &Path) -> Result<Option<PathBuf>, BuildError> {
    let nvidia = libtorch.join("../nvidia");
    if !has_cuda_headers(&nvidia) {
        return Ok(None);
    }

    let mut build = build::compiler(libtorch);
    for name in ["USE_DISTRIBUTED", "USE_C10D_NCCL", "USE_CUDA"] {
        build.define(name, None);
    }
    system_include(&mut build, Path::new("csrc/cuda_forward"));
    for (folder, _) in CUDA_INCLUDES {
        system_include(&mut build, &nvidia.join(folder));
    }
    let library = out.join(NCCL_LIBRARY);
    let mut command = build.get_compiler().to_command();
    command
        .args([
            "-shared",
            "-fPIC",
            "-fvisibility=hidden",
            "-fvisibility-inlines-hidden",
        ])
        .arg(build::unit("gpu.cc", &SOURCES)?)
        .arg("-o")
        .arg(&library)
        .arg(format!("-L{}", libtorch.join("lib").display()))
        .arg(format!("-L{}", nvidia.join("cu13/lib").display()))
        .args(["-ltorch_cuda", "-lc10_cuda", "-ltorch_cpu", "-lc10"])
        .arg("-l:libcudart.so.13")
        // libtorch_cuda's own dependencies (cuDNN and the like) need not be here.
        .args(["-Wl,-z,defs", "-Wl,--allow-shlib-undefined"]);
    if !command.status()?.success() {
        return Err(format!("compiling {SOURCES:?} failed: {command:?}").into());
    }

    // OUT_DIR is target/<profile>/build/<package>/<hash>/out. A deployed binary looks for the
    // library beside itself.
    if let Some(profile) = out.ancestors().nth(4) {
        fs::copy(&library, profile.join(NCCL_LIBRARY))?;
    }
    Ok(Some(library))
}
