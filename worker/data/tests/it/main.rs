//! Decoded and resized images, compared with those that Pillow and torchvision made.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod decode;
mod formats;
mod preprocessing;
mod resize;
mod transforms;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

fn fixture(folder: &str, name: &str) -> Vec<u8> {
    std::fs::read(format!("{FIXTURES}/{folder}/{name}")).unwrap()
}
