//! Compiles the C++ shim against the libtorch in `LIBTORCH`.

use std::path::Path;

use shim::build::{self, BuildError, system_include};

const SOURCES: [&str; 3] = ["store.cc", "process_group.cc", "reducer.cc"];

fn main() -> Result<(), BuildError> {
    println!("cargo:rerun-if-changed=csrc");
    // Clippy links nothing, and would compile the C++ code a second time.
    if cfg!(clippy) {
        return Ok(());
    }
    let libtorch = build::libtorch()?;
    let mut shim = build::compiler(&libtorch);
    shim.define("USE_DISTRIBUTED", None)
        .define("USE_C10D_GLOO", None);
    system_include(&mut shim, Path::new("csrc/gloo_forward"));
    build::openmp(&mut shim)?;
    shim.file(build::unit("all.cc", &SOURCES)?);
    shim.compile("c10d_shim");
    build::link(&libtorch);
    Ok(())
}
