//! Downloads libtorch with its CUDA libraries from a Python package index into the user's cache.
//!
//! The cache has the layout of `site-packages`, because libtorch's run paths expect `nvidia/` beside `torch/`. Each
//! wheel is downloaded, verified, unpacked and deleted in turn, so an interrupted download repeats no finished one.

mod index;
mod index_url;
mod pins;
mod unpack;

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Error, anyhow, bail};
use clap::ValueEnum;
use common::cache_dirs;
pub(super) use index::Index;
pub use pins::{Architecture, PINS, Pins, Wheel};

use super::download::{self, Client};
use super::error::Remedies;
use super::{unwritable, variable};

/// The folder in the user's cache that has a folder for each build and architecture.
pub const FOLDER: &str = "cuda";
/// The file in each of those whose lock a download holds.
const LOCK: &str = "lock";

/// Returns the build of libtorch after which one of those folders is named.
pub fn build_of(folder: &str) -> Option<&str> {
    let (build, name) = folder.rsplit_once('-')?;
    let mut known = Architecture::value_variants().iter();
    (build.contains("+cu") && known.any(|known| known.name() == name)).then_some(build)
}

/// Returns whether a download writes a file with this `name`, relative to the folder of its build.
pub fn is_downloaded(name: &Path) -> bool {
    let name = name.to_string_lossy();
    let name = name.strip_suffix(".part").unwrap_or(&name);
    let is_of_wheel = name.ends_with(".whl") || name.ends_with(".record");
    is_of_wheel || [LOCK, index::PAGE].contains(&name) || unpack::is_needed(name.as_ref())
}

/// Returns the folder `torch` in the cache, if all libraries are there.
pub fn cached() -> Option<PathBuf> {
    let cache = Cache::of_user(Architecture::OWN, &PINS).ok()?;
    cache.missing().is_empty().then(|| cache.torch())
}

/// Downloads the libraries that the cache lacks, and returns its folder `torch`. `url` replaces the index that pip
/// or uv is configured with. `say` announces the download, and `quiet` hides its progress.
pub fn download(
    architecture: Architecture,
    url: Option<&str>,
    quiet: bool,
    say: &mut dyn FnMut(&str),
) -> Result<PathBuf, Error> {
    let pins = architecture.pins();
    let cache = Cache::of_user(architecture, &pins)?;
    let (url, origin) = match url {
        Some(url) => (url.to_owned(), "--url".to_owned()),
        None => index_url::configured(variable, |path| fs::read_to_string(path).ok()),
    };
    let index = Index::new(&url, origin, Client::new(3, Duration::from_secs(10), true))?;
    cache.fill(&index, &Client::new(6, Duration::from_secs(20), quiet), say)
}

/// The folder that holds the libraries of one build of libtorch.
pub(super) struct Cache<'a> {
    pub(super) folder: PathBuf,
    pub(super) pins: &'a Pins,
}

impl<'a> Cache<'a> {
    /// Each architecture has its own folder, because the nodes of a cluster may differ and yet share a home directory.
    fn of_user(architecture: Architecture, pins: &'a Pins) -> Result<Self, Error> {
        let Some(cache) = cache_dirs::of_user(variable) else {
            bail!("there is no home directory for the CUDA libraries; set XDG_CACHE_HOME");
        };
        let name = format!("{}-{}", pins.build, architecture.name());
        let folder = cache.join(FOLDER).join(name);
        Ok(Self { folder, pins })
    }

    fn torch(&self) -> PathBuf {
        self.folder.join("torch")
    }

    fn missing(&self) -> Vec<&Wheel> {
        let wheels = self.pins.wheels.iter();
        let is_missing = |wheel: &&Wheel| !unpack::is_unpacked(&self.folder.join(&wheel.file));
        wheels.filter(is_missing).collect()
    }

    /// Adds the missing wheels, and returns the folder `torch`. A complete cache may be read-only.
    pub(super) fn fill(
        &self,
        index: &Index,
        client: &Client,
        say: &mut dyn FnMut(&str),
    ) -> Result<PathBuf, Error> {
        if !self.missing().is_empty() {
            let added = self.add_missing(index, client, say);
            added.map_err(|error| with_own_advice(error, index))?;
        }
        Ok(self.torch())
    }

    fn add_missing(
        &self,
        index: &Index,
        client: &Client,
        say: &mut dyn FnMut(&str),
    ) -> Result<(), Error> {
        let _lock = self.lock(say)?;
        // The former holder of the lock may have added them.
        let missing = self.missing();
        if missing.is_empty() {
            return Ok(());
        }
        self.check_room(&missing)?;
        say(&format!(
            "downloading the CUDA libraries of libtorch {} once: {} from {index}, into {}, where they take {}",
            self.pins.build,
            gigabytes(missing.iter().map(|wheel| wheel.size).sum()),
            self.folder.display(),
            gigabytes(self.pins.unpacked),
        ));
        for wheel in missing {
            let file = self.folder.join(&wheel.file);
            // A file with this name has been verified, and its process ended while unpacking it.
            if !file.exists() {
                download::download(&index.locate(wheel, &self.folder)?, &file, client)?;
            }
            unpack::unpack(&file)?;
        }
        Ok(())
    }

    /// Keeps other processes out of the folder until the returned file is dropped. It locks a file that is open for
    /// writing, because the nodes of a cluster often share this folder through NFS, which cannot lock a directory.
    pub(super) fn lock(&self, say: &mut dyn FnMut(&str)) -> Result<File, Error> {
        let path = self.folder.join(LOCK);
        let file = fs::create_dir_all(&self.folder).and_then(|()| File::create(&path));
        let file = file.map_err(unwritable(&self.folder))?;
        // On a file system without locks, the checksums still protect the result.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            let folder = self.folder.display();
            say(&format!(
                "waiting for another process, which downloads the CUDA libraries into {folder}"
            ));
            file.lock().map_err(unwritable(&path))?;
        }
        Ok(file)
    }

    /// Fails if the disk cannot hold all libraries and one wheel.
    fn check_room(&self, missing: &[&Wheel]) -> Result<(), Error> {
        let largest = missing.iter().map(|wheel| wheel.size).max().unwrap_or(0);
        let needed = (self.pins.unpacked + largest).saturating_sub(size_of_folder(&self.folder));
        // Some network file systems report no size at all.
        let disk = rustix::fs::statvfs(&self.folder).ok();
        let disk = disk.filter(|disk| disk.f_blocks > 0);
        match disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) {
            Some(free) if free < needed => bail!(
                "they need {} in {}, and {} are free; free some space, or {OTHER_CACHE}",
                gigabytes(needed),
                self.folder.display(),
                gigabytes(free)
            ),
            _ => Ok(()),
        }
    }
}

const OTHER_CACHE: &str = "choose another cache with XDG_CACHE_HOME";

/// Replaces the advice of the other downloads, whose flags do not apply to these.
fn with_own_advice(error: Error, index: &Index) -> Error {
    let advice = index.advice();
    let remedies = Remedies {
        address: &advice,
        checksum: &advice,
        folder: OTHER_CACHE,
    };
    anyhow!(
        "cannot download the CUDA libraries: {}",
        remedies.apply(error)
    )
}

fn size_of_folder(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => size_of_folder(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    };
    entries.map(size).sum()
}

fn gigabytes(bytes: u64) -> String {
    format!("{:.1} GB", bytes as f64 / 1e9)
}
