//! Adds libtorch's directory to the binaries' rpath, so that they start without `LD_LIBRARY_PATH`. A deployed
//! binary also searches `../lib`.

pub(crate) fn main() {
    println!("cargo:rerun-if-env-changed=LIBTORCH");
    println!("cargo:rustc-link-arg=-Wl,-rpath,$ORIGIN/../lib");
    if let Some(libtorch) = std::env::var_os("LIBTORCH")
        && let Ok(directory) = std::path::Path::new(&libtorch).join("lib").canonicalize()
    {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{}", directory.display());
        // `make setup` may point the link in `LIBTORCH` at another directory, so watch a file through the link.
        let library = std::path::Path::new(&libtorch).join("lib/libc10.so");
        println!("cargo:rerun-if-changed={}", library.display());
    }
}
