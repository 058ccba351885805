//! Chooses the libtorch of a worker that was installed from a wheel or an archive. The choice precedes the worker's
//! start, because the dynamic linker loads libtorch, and the CUDA libraries must come from the same folder.
//!
//! A worker that cargo has built or that an image holds is not a package. Its run path names its libtorch.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use fetch::cuda::{self, Architecture, PINS};

use super::driver;
use super::gpus::Placement;

/// The folder of the worker's program, below the root of a package.
const PRIVATE: &str = "lib/finetune-rs";

/// Prints the folder of torch without importing it, which takes seconds. The working directory does not count.
const FIND_TORCH: &str = "import sys; sys.path = [path for path in sys.path if path]; \
    from importlib.util import find_spec; print(find_spec('torch').submodule_search_locations[0])";

#[derive(Debug, thiserror::Error)]
pub enum LibtorchError {
    /// No download would help.
    #[error("the GPUs of this machine cannot be used: {0}; --device cpu trains without them")]
    Unusable(String),
    #[error("{0}")]
    Download(anyhow::Error),
}

/// An installed wheel or archive. Its methods return the folder with `libtorch_cpu.so`, and pass notes to `say`.
#[derive(Debug)]
pub struct Package {
    root: PathBuf,
}

/// Obtains the libtorch that the workers of `launcher` will choose. A download then happens once, on the user's
/// console, and before any timeout runs. `quiet` hides its progress.
pub fn prepare_libtorch(
    launcher: &Path,
    placement: &Placement,
    quiet: bool,
    say: &mut dyn FnMut(&str),
) -> Result<(), LibtorchError> {
    match (Package::of(launcher), placement) {
        (Some(package), Placement::Cuda(_)) => drop(package.for_gpus(quiet, say)?),
        (Some(package), Placement::Cpu) => drop(package.for_cpus(say)),
        (None, _) => {}
    }
    Ok(())
}

impl Package {
    /// Returns the package whose `bin/worker` is `launcher`.
    pub fn of(launcher: &Path) -> Option<Self> {
        let root = launcher.canonicalize().ok()?.ancestors().nth(2)?.to_owned();
        let package = Self { root };
        package.bundled().is_dir().then_some(package)
    }

    /// Returns the path of the real worker program.
    pub fn program(&self) -> PathBuf {
        self.root.join(PRIVATE).join("worker")
    }

    /// Returns the package's own copy, which has no CUDA libraries.
    pub fn bundled(&self) -> PathBuf {
        self.root.join(PRIVATE).join("libtorch")
    }

    pub fn for_cpus(&self, say: &mut dyn FnMut(&str)) -> PathBuf {
        // The worker's own code for CPUs links against any build of the same release.
        let release = PINS.build.split('+').next().unwrap_or_default();
        let fits = |version: &str| version.split('+').next() == Some(release);
        named(release, fits, say).unwrap_or_else(|| self.bundled())
    }

    /// Like [`Self::present_for_gpus`], but downloads the libraries if the machine lacks them and can use them.
    pub fn for_gpus(
        &self,
        quiet: bool,
        say: &mut dyn FnMut(&str),
    ) -> Result<PathBuf, LibtorchError> {
        if !self.root.join(PRIVATE).join("libc10d_nccl.so").exists() {
            return Err(LibtorchError::Unusable(
                "this worker was installed for CPUs only (`install.sh --worker cuda` adds GPUs)"
                    .to_owned(),
            ));
        }
        if let Some(found) = self.present_for_gpus(say) {
            return Ok(found);
        }
        if let Some(reason) = driver::obstacle() {
            return Err(LibtorchError::Unusable(reason));
        }
        let torch = cuda::download(Architecture::OWN, None, quiet, say);
        Ok(torch.map_err(LibtorchError::Download)?.join("lib"))
    }

    /// Returns the pinned build with its CUDA libraries: that of `LIBTORCH`, an installed torch, or the cache.
    pub fn present_for_gpus(&self, say: &mut dyn FnMut(&str)) -> Option<PathBuf> {
        named(&PINS.build, |version| version == PINS.build, say).or_else(|| {
            let active = std::iter::once_with(|| self.torch_of_python()).flatten();
            let mut installed = self.torches_beside().into_iter().chain(active);
            let torch = installed.find(|torch| is_pinned_with_cuda(torch));
            Some(torch.or_else(cuda::cached)?.join("lib"))
        })
    }

    /// Returns the places of a torch that pip has installed with this package, for whichever Python.
    fn torches_beside(&self) -> Vec<PathBuf> {
        let pythons = ["lib", "lib64"].map(|lib| entries(&self.root.join(lib), "python3"));
        let sites = pythons
            .iter()
            .flatten()
            .flat_map(|python| ["site-packages", "dist-packages"].map(|site| python.join(site)));
        // `pip install --target` uses the root itself.
        let sites = sites.chain([self.root.clone()]);
        sites.map(|site| site.join("torch")).collect()
    }

    fn torch_of_python(&self) -> Option<PathBuf> {
        let own = Some(self.root.join("bin/python3")).filter(|python| python.exists());
        let python = variable("FINETUNE_PYTHON").or(own);
        let mut command = Command::new(python.unwrap_or_else(|| "python3".into()));
        bucket::withhold_credentials(&mut command);
        command.args(["-c", FIND_TORCH]).stdin(Stdio::null());
        let said = String::from_utf8(command.output().ok()?.stdout).ok()?;
        said.lines().last().map(PathBuf::from)
    }
}

fn variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}

/// Returns the libtorch of `LIBTORCH` if its version `fits`. The variable is often left over from another project,
/// so a wrong one gets only a note.
fn named(needed: &str, fits: impl Fn(&str) -> bool, say: &mut dyn FnMut(&str)) -> Option<PathBuf> {
    let folder = variable("LIBTORCH")?;
    let mut places = [folder.join("lib"), folder.clone()].into_iter();
    let libraries = places.find(|place| place.join("libtorch_cpu.so").exists());
    let libraries = libraries.and_then(|place| place.canonicalize().ok());
    let found = match libraries.as_deref().map(version_of) {
        Some(Some(version)) if fits(&version) => return libraries,
        Some(Some(version)) => format!("is libtorch {version}"),
        Some(None) => "is a libtorch of unknown version".to_owned(),
        None => "has no libtorch_cpu.so".to_owned(),
    };
    let folder = folder.display();
    say(&format!(
        "note: LIBTORCH={folder} is ignored: it {found}, and the worker needs {needed}"
    ));
    None
}

/// Returns the version of the libtorch in `libraries`. PyTorch has `version.py`, and libtorch has `build-version`.
fn version_of(libraries: &Path) -> Option<String> {
    let read = |name| fs::read_to_string(libraries.with_file_name(name)).ok();
    let Some(module) = read("version.py") else {
        return Some(read("build-version")?.trim().to_owned());
    };
    let line = module
        .lines()
        .find(|line| line.starts_with("__version__"))?;
    line.split(['\'', '"']).nth(1).map(str::to_owned)
}

/// Returns whether an installed `torch` is the pinned build, and has NVIDIA's wheels beside it, which
/// `pip install --no-deps` leaves out. Their versions may differ, because people upgrade NCCL or cuDNN on purpose.
fn is_pinned_with_cuda(torch: &Path) -> bool {
    let site = torch.parent().unwrap_or(torch);
    let is_installed =
        |wheel: &cuda::Wheel| !entries(site, &format!("{}-", wheel.distribution())).is_empty();
    version_of(&torch.join("lib")).as_ref() == Some(&PINS.build)
        && PINS.wheels.iter().all(is_installed)
}

/// Returns the entries of `folder` whose names begin with `prefix`.
fn entries(folder: &Path, prefix: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(folder).into_iter().flatten().flatten();
    let named = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    named.map(|entry| entry.path()).collect()
}
