//! The libtorch that the worker is built against, as `worker/libtorch.toml` pins it.

use std::sync::LazyLock;

use serde::Deserialize;

#[expect(clippy::expect_used, reason = "the text is fixed, and a test reads it")]
pub static PINS: LazyLock<Pins> = LazyLock::new(|| {
    toml::from_str(include_str!("../../../../worker/libtorch.toml")).expect("valid pins")
});

#[derive(Debug, Deserialize)]
pub struct Pins {
    /// The version with its CUDA suffix, as in `torch.__version__`.
    pub build: String,
    /// The oldest major version of the NVIDIA driver that this build runs on.
    pub driver: u32,
    /// The lowest compute capability that this build runs on.
    pub capability: (u32, u32),
    /// The size of the libraries in all wheels, in bytes.
    pub unpacked: u64,
    pub wheels: Vec<Wheel>,
}

#[derive(Debug, Deserialize)]
pub struct Wheel {
    pub file: String,
    pub size: u64,
    pub sha256: String,
}

impl Wheel {
    /// Returns the distribution's name as file names spell it, with underscores.
    pub fn distribution(&self) -> &str {
        self.file.split('-').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pins_name_the_wheel_of_their_build_and_whole_checksums() {
        let (release, _) = PINS.build.split_once("+cu").unwrap();
        let torch = format!("torch-{release}-");
        assert!(PINS.wheels[0].file.starts_with(&torch));
        assert!(PINS.wheels.iter().all(|wheel| wheel.sha256.len() == 64));
        assert!(PINS.unpacked > PINS.wheels.iter().map(|wheel| wheel.size).sum());
    }
}
