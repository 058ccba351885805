//! The libtorch that the worker is built against, as `worker/libtorch.toml` pins it.

use std::sync::LazyLock;

use serde::Deserialize;

/// The pins for this program's architecture.
pub static PINS: LazyLock<Pins> = LazyLock::new(|| Architecture::OWN.pins());

/// A processor architecture that the worker runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Architecture {
    #[value(name = "x86_64")]
    X86_64,
    Aarch64,
}

impl Architecture {
    pub const OWN: Self = match cfg!(target_arch = "aarch64") {
        true => Self::Aarch64,
        false => Self::X86_64,
    };

    /// Returns the name that `uname -m` prints.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    /// Returns the common keys of the file, together with those of this architecture's table.
    #[expect(clippy::expect_used, reason = "the text is fixed, and a test reads it")]
    pub(super) fn pins(self) -> Pins {
        let text = include_str!("../../../../worker/libtorch.toml");
        let mut keys: toml::Table = text.parse().expect("valid TOML");
        let own = keys[self.name()].as_table().cloned();
        keys.extend(own.expect("a table for each architecture"));
        keys.try_into().expect("valid pins")
    }
}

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
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn the_pins_name_the_wheels_of_their_build_and_architecture_with_whole_checksums() {
        for architecture in Architecture::value_variants() {
            let pins = architecture.pins();
            let (release, _) = pins.build.split_once("+cu").unwrap();
            let torch = format!("torch-{release}-");
            assert!(pins.wheels[0].file.starts_with(&torch));
            let ending = format!("_{}.whl", architecture.name());
            for wheel in &pins.wheels {
                assert!(wheel.file.ends_with(&ending), "{}", wheel.file);
                assert_eq!(wheel.sha256.len(), 64, "{}", wheel.file);
            }
            assert!(pins.unpacked > pins.wheels.iter().map(|wheel| wheel.size).sum());
        }
    }

    #[test]
    fn both_architectures_have_the_same_versions() {
        let versions = |architecture: Architecture| {
            let version = |wheel: &Wheel| Vec::from_iter(wheel.file.split('-').take(2)).join("-");
            Vec::from_iter(architecture.pins().wheels.iter().map(version))
        };
        assert_eq!(
            versions(Architecture::X86_64),
            versions(Architecture::Aarch64)
        );
    }
}
