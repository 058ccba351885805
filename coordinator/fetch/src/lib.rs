//! `coordinator fetch`: downloads Caltech101, pretrained weights or the CUDA libraries. A download has a temporary
//! name until it is complete and its checksum matches. The checksum protects the result, so neither the
//! server nor a partial download has to be trusted.

pub mod cuda;
mod download;
mod error;
mod extract;
mod headers;
mod sources;
pub mod stored;

#[cfg(test)]
mod tests;

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Error, bail};
use common::cache_dirs;
use download::Client;
use error::{DownloadError, Remedies};
use models::Model;
pub use sources::Target;
use sources::{Checksum, Source};

/// The folder in which runs look for `caltech101/`, and for a copy of the weights in `weights/`.
const DATA_DIR: &str = "data";

#[derive(Debug, Clone, clap::Args)]
pub struct FetchArgs {
    /// What to download
    #[arg(value_enum)]
    pub what: Target,

    /// Model whose weights to download; `auto` downloads all that --model auto and --recipe auto compare
    #[arg(long, value_name = "NAME", default_value = "resnet18", value_parser = Model::names_or_auto())]
    pub model: String,

    /// CPU architecture for the CUDA libraries; by default, this machine's
    #[arg(long, value_enum)]
    pub arch: Option<cuda::Architecture>,

    /// URL to download from, such as a mirror (also FINETUNE_FETCH_CALTECH101_URL,
    /// FINETUNE_FETCH_WEIGHTS_URL); for `cuda`, a Python package index
    #[arg(long)]
    pub url: Option<String>,

    /// Expected SHA-256, or its first 8 or more hexadecimal digits (also FINETUNE_FETCH_CALTECH101_SHA256,
    /// FINETUNE_FETCH_WEIGHTS_SHA256)
    #[arg(long)]
    pub sha256: Option<String>,

    /// Directory that receives `caltech101/` or `weights/` [default: `data`; for weights, `~/.cache/finetune`]
    #[arg(long, value_name = "DIR", env = "FINETUNE_DATA_DIR")]
    pub data_dir: Option<PathBuf>,

    /// Print errors only
    #[arg(long, short)]
    pub quiet: bool,
}

impl FetchArgs {
    /// Downloads the requested files, skipping those that are already present. This call blocks, so make it
    /// outside an async runtime.
    ///
    /// After a network failure the partial file is kept, and the next call resumes it; a wrong checksum
    /// discards it. A damaged archive leaves no unpacked files.
    pub fn run(self) -> Result<(), Error> {
        if self.what == Target::Cuda && self.sha256.is_none() {
            let say = &mut |line: &str| {
                if !self.quiet {
                    eprintln!("{line}");
                }
            };
            let architecture = self.arch.unwrap_or(cuda::Architecture::OWN);
            let torch = cuda::download(architecture, self.url.as_deref(), self.quiet, say)?;
            let folder = torch.parent().unwrap_or(&torch).display();
            say(&format!("the CUDA libraries are in {folder}"));
            return Ok(());
        }
        let models = match Model::named(&self.model) {
            Some(model) => vec![model],
            None => Model::CANDIDATES.to_vec(),
        };
        let place = match (&self.data_dir, self.what) {
            (Some(directory), what) => directory.join(what.folder()),
            (None, Target::Weights) => cache_dirs::weights(variable),
            (None, what) => Path::new(DATA_DIR).join(what.folder()),
        };
        for model in models {
            let (url, sha256) = (self.url.clone(), self.sha256.clone());
            let source = Source::resolve(self.what, model, url, sha256, variable)?;
            let client = Client::new(6, Duration::from_secs(20), self.quiet);
            obtain(&source, &place, &client)?;
        }
        Ok(())
    }
}

/// Downloads the pretrained weights of `model` into `folder` and returns their path, which is that of
/// torchvision's file if the Hub has failed. A run is waiting for them, so the connect timeout is shorter and
/// there are fewer retries than in [`FetchArgs::run`].
pub fn weights(model: Model, folder: &Path, quiet: bool) -> Result<PathBuf, Error> {
    let source = Source::resolve(Target::Weights, model, None, None, variable)?;
    obtain(&source, folder, &impatient_client(quiet)).map_err(|error| Remedies::RUN.apply(error))
}

/// Fails if `file` lies where a run looks for the published weights of `model`, and has another checksum. Any other file is
/// the user's own.
pub fn verify_cached(model: Model, file: &Path) -> Result<(), Error> {
    let Ok(source) = Source::resolve(Target::Weights, model, None, None, variable) else {
        return Ok(());
    };
    let sources = [Some(&source), source.equivalent.as_deref()]
        .into_iter()
        .flatten();
    let real = file.canonicalize()?;
    let is_file = |path: &&PathBuf| path.canonicalize().is_ok_and(|path| path == real);
    for source in sources {
        let Some(cached) = source.cached.iter().find(is_file) else {
            continue;
        };
        let matches = |digits| {
            let replacement = Source {
                checksum: Checksum::Sha256(digits),
                ..source.clone()
            };
            matches!(replacement.mismatch(file), Ok(None))
        };
        if let Some(wrong) = source.mismatch(file)?
            && !std::fs::read_to_string(checksum_file(cached))
                .is_ok_and(|digits| !digits.is_empty() && matches(digits))
        {
            bail!(
                "{} {wrong}; remove it, and the run downloads it again, or give it another name if it is your own",
                file.display()
            );
        }
    }
    Ok(())
}

/// Downloads the weights of `model` again if `file` is their damaged copy in this program's cache. Returns the new path of
/// the damaged file, which is kept because it may be the user's own.
pub fn replace_damaged(model: Model, file: &Path, quiet: bool) -> Result<Option<PathBuf>, Error> {
    let Ok(source) = Source::resolve(Target::Weights, model, None, None, variable) else {
        return Ok(None);
    };
    let folder = cache_dirs::weights(variable);
    // The variables may name another file than the one that was fetched to this path.
    let is_from_source = match std::fs::read_to_string(checksum_file(file)) {
        Ok(digits) => source.checksum == Checksum::Sha256(digits),
        Err(_) => !source.is_replacement,
    };
    let is_replaceable = file == folder.join(&source.file_name) && is_from_source && file.exists();
    if !is_replaceable || verify_cached(model, file).is_ok() {
        return Ok(None);
    }
    let mut kept = file.to_owned();
    while kept.exists() {
        kept.add_extension("damaged");
    }
    std::fs::rename(file, &kept)?;
    if let Err(error) = obtain_exactly(&source, &folder, &impatient_client(quiet)) {
        // The partial file may have filled the disk.
        let _ = std::fs::remove_file(download::part_of(file));
        std::fs::rename(&kept, file)?;
        return Err(error);
    }
    Ok(Some(kept))
}

/// Returns the file with the checksum of `weights` that the user has fetched in place of the published ones.
fn checksum_file(weights: &Path) -> PathBuf {
    weights.with_added_extension("sha256")
}

/// Downloads `config.json` and `model.safetensors` of the Hub's repository `timm/NAME` into `folder`, unless they are
/// there already.
pub fn timm_repository(name: &str, folder: &Path, quiet: bool) -> Result<(), Error> {
    let [config, weights] = stored::REPOSITORY_FILES;
    for (file, quiet) in [(config, true), (weights, quiet)] {
        if !folder.join(file).exists() {
            let source = sources::timm_file(name, file, variable);
            let remedies = Remedies {
                address: "check the name of the weights",
                ..Remedies::RUN
            };
            obtain(&source, folder, &impatient_client(quiet))
                .map_err(|error| remedies.apply(error))?;
            // Without this line, `coordinator cache clean` keeps the folder.
            let _ = stored::add_to_stamp(folder, file);
        }
    }
    Ok(())
}

fn impatient_client(quiet: bool) -> Client {
    Client {
        brief: true,
        ..Client::new(2, Duration::from_secs(5), quiet)
    }
}

fn variable(name: &str) -> Option<String> {
    cache_dirs::own_variable(name)?.into_string().ok()
}

/// Puts the file of `source`, or else that of its fallback, into `place`. If both fail, the first error counts. Nothing is
/// downloaded if this machine has an equivalent file.
fn obtain(source: &Source, place: &Path, client: &Client) -> Result<PathBuf, Error> {
    let is_there = place.join(&source.file_name).exists();
    if let Some(equivalent) = source.equivalent.as_deref()
        && !is_there
        && equivalent.intact_copy(place).is_some()
        && source.intact_copy(place).is_none()
    {
        return obtain_exactly(equivalent, place, client);
    }
    obtain_exactly(source, place, client).or_else(|error| {
        // A damaged file has to be reported, because runs would prefer it to the fallback.
        let Some(fallback) = source.fallback.as_deref().filter(|_| !is_there) else {
            return Err(error);
        };
        client.say("trying torchvision's file of the same weights");
        obtain_exactly(fallback, place, client).map_err(|_| error)
    })
}

fn obtain_exactly(source: &Source, place: &Path, client: &Client) -> Result<PathBuf, Error> {
    let say = |line: String| client.say(&line);
    std::fs::create_dir_all(place).map_err(unwritable(place))?;
    let _lock = lock(place, say)?;
    let file = place.join(&source.file_name);
    let images = place.join(sources::CALTECH101_FOLDER);
    let is_archive = source.target == Target::Caltech101;
    if is_archive && is_filled(&images) {
        say(format!("{} is there already", images.display()));
        return Ok(place.to_owned());
    }
    let name = file.display();
    if file.exists() {
        if let Some(wrong) = source.mismatch(&file)? {
            bail!("{name} {wrong}; remove it and fetch again, or pass --sha256 if it is right");
        }
        say(format!("{name} is there already"));
    } else if let Some(cached) = source.intact_copy(place) {
        let part = download::part_of(&file);
        std::fs::copy(&cached, &part).map_err(unwritable(&part))?;
        download::commit(&part, &file)?;
        say(format!("{name} is copied from {}", cached.display()));
    } else if source.offline {
        let url = &source.url;
        bail!(
            "HF_HUB_OFFLINE or TRANSFORMERS_OFFLINE forbids downloading {url}; unset it, or copy that file to {name}"
        );
    } else {
        download::download(source, &file, client)?;
        let (checksum, licence) = (&source.checksum, source.licence);
        if !client.brief {
            say(format!("{name} is complete, {checksum}, licence {licence}"));
        }
    }
    if !is_archive {
        if let (true, Checksum::Sha256(digits)) = (source.is_replacement, &source.checksum) {
            std::fs::write(checksum_file(&file), digits).map_err(unwritable(&file))?;
        }
        return Ok(file);
    }
    extract::unpack(&file, place)?;
    // A leftover archive is harmless.
    let _ = std::fs::remove_file(&file);
    say(format!("unpacked to {}", images.display()));
    Ok(place.to_owned())
}

/// Locks the directory `place` against other fetches until the returned handle is dropped. Waits if another
/// fetch holds the lock.
fn lock(place: &Path, say: impl Fn(String)) -> Result<Option<File>, Error> {
    let handle = File::open(place).map_err(unwritable(place))?;
    if let Err(TryLockError::WouldBlock) = handle.try_lock() {
        let place = place.display();
        say(format!(
            "waiting for another fetch, which writes to {place}"
        ));
    }
    // Some network file systems cannot lock a directory; the checksum still protects the result.
    Ok(handle.lock().is_ok().then_some(handle))
}

fn is_filled(folder: &Path) -> bool {
    std::fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns a `map_err` function that turns an I/O error on the local `path` into a message with advice.
fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |error| DownloadError::Unwritable { path, error }.into()
}

/// Returns whether `error` can only come from the local disk, rather than from an archive or a connection.
fn is_disk_error(error: &io::Error) -> bool {
    use ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(
        error.kind(),
        StorageFull | QuotaExceeded | PermissionDenied | ReadOnlyFilesystem
    )
}
