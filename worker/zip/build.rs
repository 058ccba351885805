//! Fails early if `LIBTORCH` is not set. torch-sys would fail minutes later, but it depends on this crate,
//! which cargo builds early. `cargo install` does not read `.cargo/config.toml`, which sets `LIBTORCH` in a
//! checkout.

fn main() {
    println!("cargo::rerun-if-env-changed=LIBTORCH");
    if std::env::var_os("LIBTORCH").is_none() {
        println!(
            "cargo::error=LIBTORCH is not set. Install with pip instead, `pip install \
             \"git+URL#subdirectory=deploy/wheel\"`, or repeat this with LIBTORCH=DIR, the folder \
             `torch` that `pip install torch==2.16.0` creates"
        );
    }
}
