//! Build script helpers that compile the C++ shims against the libtorch in `LIBTORCH`.

use std::env;
use std::error::Error;
use std::path::{Path, PathBuf};

/// An error that prevents a shim from being built.
pub type BuildError = Box<dyn Error>;

/// Returns libtorch's directory as a canonical path, because the other wheels' directories are located
/// relative to it.
///
/// # Errors
/// Fails if `LIBTORCH` is not set or its path does not exist.
pub fn libtorch() -> Result<PathBuf, BuildError> {
    println!("cargo:rerun-if-env-changed=LIBTORCH");
    let libtorch = env::var_os("LIBTORCH")
        .map(PathBuf::from)
        .ok_or("LIBTORCH is not set: run `make setup`, or point it at libtorch 2.16.0")?;
    libtorch.canonicalize().map_err(|error| {
        let libtorch = libtorch.display();
        format!("LIBTORCH={libtorch}: {error}; run `make setup`").into()
    })
}

/// Returns a C++ compiler with the include paths of libtorch and of this crate.
pub fn compiler(libtorch: &Path) -> cc::Build {
    let include = libtorch.join("include");
    let shared = Path::new(env!("CARGO_MANIFEST_DIR")).join("include");
    println!("cargo:rerun-if-changed={}", shared.display());
    let mut build = cc::Build::new();
    build
        .cpp(true)
        .std("c++20")
        // The shims need little optimisation: the time is spent in libtorch and in Rust.
        .opt_level(1)
        .debug(false)
        .define("_GLIBCXX_USE_CXX11_ABI", "1")
        .warnings(true)
        .extra_warnings(true)
        .include("csrc")
        .include(shared);
    for folder in [&include, &include.join("torch/csrc/api/include")] {
        system_include(&mut build, folder);
    }
    build
}

/// Writes a unity build source that includes these files of `csrc/`, and returns its path. Parsing libtorch's
/// headers takes seconds for each translation unit.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn unit(name: &str, files: &[&str]) -> Result<PathBuf, BuildError> {
    let out = env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?;
    let path = Path::new(&out).join(name);
    let text: String = files
        .iter()
        .map(|file| format!("#include \"{file}\"\n"))
        .collect();
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Enables OpenMP, on whose threads libtorch computes.
///
/// # Errors
/// Fails if `CXX` is Clang. torch-sys and libtorch link GCC's OpenMP runtime, and Clang would add a second
/// one.
pub fn openmp(build: &mut cc::Build) -> Result<(), BuildError> {
    if build.get_compiler().is_like_clang() {
        return Err("CXX is Clang, whose OpenMP runtime differs from libtorch's; use g++".into());
    }
    build.flag("-fopenmp");
    Ok(())
}

/// Adds a system include directory, whose headers produce no warnings.
pub fn system_include(build: &mut cc::Build, folder: &Path) {
    build.flag("-isystem").flag(folder);
}

/// Links libtorch's CPU libraries, and sets the rpath so that the package's own tests find them.
pub fn link(libtorch: &Path) {
    let folder = libtorch.join("lib");
    println!("cargo:rustc-link-search=native={}", folder.display());
    println!("cargo:rustc-link-lib=torch_cpu");
    println!("cargo:rustc-link-lib=c10");
    println!("cargo:rustc-link-arg=-Wl,-rpath,{}", folder.display());
}
