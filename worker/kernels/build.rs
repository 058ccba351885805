//! Compiles `csrc/` against the libtorch in `LIBTORCH`.

use shim::build::{self, BuildError};

const SOURCES: [&str; 7] = [
    "autocast.cc",
    "memory.cc",
    "node.cc",
    "operators.cc",
    "optimizer.cc",
    "progress.cc",
    "threads.cc",
];

fn main() -> Result<(), BuildError> {
    println!("cargo:rerun-if-changed=csrc");
    // Clippy links nothing, and would compile the C++ code a second time.
    if cfg!(clippy) {
        return Ok(());
    }
    let libtorch = build::libtorch()?;
    let mut shim = build::compiler(&libtorch);
    build::openmp(&mut shim)?;
    shim.file(build::unit("all.cc", &SOURCES)?);
    shim.compile("kernels_shim");
    build::link(&libtorch);
    Ok(())
}
