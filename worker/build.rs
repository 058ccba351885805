//! Names the build by its sources.

mod rpath;

use std::path::PathBuf;
use std::{fs, io};

/// What a worker is compiled from, relative to this package.
const ROOTS: [&str; 5] = [
    ".",
    "../crates",
    "../proto",
    "../Cargo.toml",
    "../Cargo.lock",
];
const EXTENSIONS: [&str; 8] = ["rs", "cc", "h", "cu", "proto", "txt", "toml", "lock"];

fn main() -> io::Result<()> {
    // A revision of git would be missing in an archive, and would not show uncommitted changes.
    let mut checksum = 0;
    for root in ROOTS {
        for source in sources(root.into())? {
            println!("cargo:rerun-if-changed={}", source.display());
            checksum = crc32c::crc32c_append(checksum, &fs::read(source)?);
        }
    }
    let version = env!("CARGO_PKG_VERSION");
    println!("cargo:rustc-env=WORKER_BUILD={version}+{checksum:08x}");

    rpath::main();
    Ok(())
}

/// Returns the source files at or below `path` in the order of their names, without tests.
fn sources(path: PathBuf) -> io::Result<Vec<PathBuf>> {
    if path.file_stem().is_some_and(|stem| stem == "tests") {
        return Ok(Vec::new());
    }
    if !path.is_dir() {
        let extension = path.extension().unwrap_or_default();
        let is_source = EXTENSIONS.iter().any(|known| extension == *known);
        return Ok(Vec::from_iter(is_source.then_some(path)));
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        found.extend(sources(entry?.path())?);
    }
    found.sort();
    Ok(found)
}
