//! The files that can be fetched, with their URLs and expected checksums.

use std::fmt;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Error, bail};
use common::{cache_dirs, weight_caches};
use data_encoding::HEXLOWER;
use digest_io::IoWrapper;
use md5::Md5;
use models::{Model, Pretrained};
use sha2::digest::Update;
use sha2::{Digest, Sha256};
use ureq::http::HeaderValue;

use super::{DATA_DIR, unwritable};

/// The name of Caltech101's image directory, both in the archive and after unpacking.
pub(super) const CALTECH101_FOLDER: &str = "101_ObjectCategories";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Target {
    /// The images of Caltech101 (137 MB, CC BY 4.0)
    Caltech101,
    /// The pretrained weights of --model, from the Hugging Face Hub (ResNet18: 47 MB, BSD-3-Clause)
    Weights,
    /// The libraries that an installed worker needs on GPUs, from pip's package index into ~/.cache/finetune (2.8 GB)
    Cuda,
}

impl Target {
    /// Returns the subdirectory of the data directory that receives the download.
    pub(super) fn folder(self) -> &'static str {
        match self {
            Self::Caltech101 => "caltech101",
            Self::Weights => cache_dirs::WEIGHTS,
            Self::Cuda => "cuda",
        }
    }
}

/// The default of `HF_ENDPOINT`.
const HUB: &str = "https://huggingface.co";
const TORCHVISION: &str = "https://download.pytorch.org/models";

/// CaltechDATA record mzrjq-6wc02, doi 10.22002/D1.20086; the record states the MD5.
fn caltech101() -> Source {
    Source::new(
        Target::Caltech101,
        "https://data.caltech.edu/records/mzrjq-6wc02/files/caltech-101.zip",
        Checksum::Md5("3138e1922a9193bfa496528edbbc45d0".to_owned()),
        "caltech-101.zip",
        "CC-BY-4.0",
    )
}

/// The Hugging Face Hub, as huggingface_hub's variables configure it.
struct Hub {
    endpoint: String,
    token: Option<HeaderValue>,
    offline: bool,
}

impl Hub {
    fn from_environment(variable: impl Fn(&str) -> Option<String>) -> Self {
        let is_on = |name| {
            let value = variable(name).unwrap_or_default().to_lowercase();
            ["1", "on", "yes", "true"].contains(&value.as_str())
        };
        let endpoint = variable("HF_ENDPOINT").unwrap_or_else(|| HUB.to_owned());
        let stored = || trimmed(std::fs::read_to_string(weight_caches::hub_token(&variable)?).ok());
        let token = variable("HF_TOKEN")
            .or_else(stored)
            .filter(|_| !is_on("HF_HUB_DISABLE_IMPLICIT_TOKEN"));
        Self {
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            token: token.as_deref().and_then(bearer),
            offline: match variable("HF_HUB_OFFLINE") {
                Some(_) => is_on("HF_HUB_OFFLINE"),
                None => is_on("TRANSFORMERS_OFFLINE"),
            },
        }
    }
}

/// Returns a file of the repository `timm/NAME`, for which no checksum is built in.
pub(super) fn timm_file(
    name: &str,
    file: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Source {
    let variable = |name: &str| trimmed(variable(name));
    let hub = Hub::from_environment(variable);
    let url = format!("{}/timm/{name}/resolve/main/{file}", hub.endpoint);
    let cached = weight_caches::of_hub(name, None, None, variable).into_iter();
    let cached = cached.map(|weights| weights.with_file_name(file));
    let licence = "as on the model's page";
    Source {
        token: hub.token,
        offline: hub.offline,
        cached: cached.filter(|path| path.is_file()).collect(),
        ..Source::new(Target::Weights, &url, Checksum::Unknown, file, licence)
    }
}

/// Trims the value of a variable. An empty one counts as unset.
fn trimmed(value: Option<String>) -> Option<String> {
    value
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
}

/// Returns the weights of `model` on the Hub, as huggingface_hub's variables configure it. `given` is the
/// user's checksum, which is needed for weights without a built-in checksum.
fn weights(
    model: Model,
    given: Option<&Checksum>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Source, Error> {
    let Some(weights) = model.pretrained() else {
        bail!("there are no pretrained weights for {}", model.name());
    };
    let hub = Hub::from_environment(&variable);
    let (endpoint, offline) = (hub.endpoint, hub.offline);
    let at = |revision| weights.url(revision).replacen(HUB, &endpoint, 1);
    let (url, file) = (at("main"), weights.file_name());
    let known = weights.sha256.map(|sum| Checksum::Sha256(sum.to_owned()));
    let Some(checksum) = known.or(given.cloned()) else {
        bail!(
            "the checksum of {url} is not built in: pass the SHA-256 that the Hub shows for this file to \
             `coordinator fetch weights --model {} --sha256`",
            model.name()
        );
    };
    // Whoever names a mirror expects no request to another host.
    let may_fall_back = given.is_none() && (endpoint == HUB || offline);
    let equivalent = torchvision(&weights, &variable).filter(|_| given.is_none());
    let fallback = equivalent.clone().filter(|_| may_fall_back);
    let in_hub = weight_caches::of_hub(weights.name, weights.commit, weights.sha256, &variable);
    Ok(Source {
        other: weights.commit.map(at),
        token: hub.token,
        offline,
        cached: of_runs(&file, &variable).chain(in_hub).collect(),
        equivalent: equivalent.map(Box::new),
        fallback: fallback.map(|source| Box::new(Source { offline, ..source })),
        ..Source::new(Target::Weights, &url, checksum, &file, weights.licence)
    })
}

/// Returns torchvision's file of the same weights, if there is one. Its name ends in the first digits of its
/// SHA-256.
pub(super) fn torchvision(
    weights: &Pretrained,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<Source> {
    let file = weights.torchvision_file?;
    let (_, digits) = file.strip_suffix(".pth")?.rsplit_once('-')?;
    let url = format!("{TORCHVISION}/{file}");
    let checksum = Checksum::Sha256(digits.to_owned());
    Some(Source {
        cached: of_runs(file, &variable)
            .chain(weight_caches::of_torch(file, &variable))
            .collect(),
        ..Source::new(Target::Weights, &url, checksum, file, weights.licence)
    })
}

/// Returns the paths in this program's own folders at which a run looks for the weights `file`.
fn of_runs(file: &str, variable: impl Fn(&str) -> Option<String>) -> impl Iterator<Item = PathBuf> {
    let of_project = PathBuf::from(DATA_DIR).join(Target::Weights.folder());
    let folders = [of_project, cache_dirs::weights(variable)];
    folders.into_iter().map(move |folder| folder.join(file))
}

fn bearer(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) target: Target,
    pub(super) url: String,
    /// A second URL on the same host, tried if `url` does not serve the expected file.
    pub(super) other: Option<String>,
    /// The `Authorization` header for `url` and `other`, and for their redirects within the same origin.
    pub(super) token: Option<HeaderValue>,
    /// Whether `HF_HUB_OFFLINE` or `TRANSFORMERS_OFFLINE` forbids the download.
    pub(super) offline: bool,
    /// The paths at which runs or other programs may have stored this file.
    pub(super) cached: Vec<PathBuf>,
    /// Another file of the same weights, which is taken if this machine has it and lacks this one.
    pub(super) equivalent: Option<Box<Source>>,
    /// An equivalent file on another host, tried if this one cannot be obtained.
    pub(super) fallback: Option<Box<Source>>,
    pub(super) checksum: Checksum,
    /// Whether the user has given the checksum of another file than the published one.
    pub(super) is_replacement: bool,
    pub(super) file_name: String,
    pub(super) licence: &'static str,
}

impl Source {
    /// Returns a source with a single URL.
    pub(super) fn new(
        target: Target,
        url: &str,
        checksum: Checksum,
        file_name: &str,
        licence: &'static str,
    ) -> Self {
        Self {
            target,
            url: url.to_owned(),
            other: None,
            token: None,
            offline: false,
            cached: Vec::new(),
            equivalent: None,
            fallback: None,
            checksum,
            is_replacement: false,
            file_name: file_name.to_owned(),
            licence,
        }
    }

    /// Resolves the source of `target`. Flags override the environment, read through `variable`, which
    /// overrides the built-in source. Overriding only the URL keeps the built-in checksum, so a mirror must
    /// serve the same file.
    pub(super) fn resolve(
        target: Target,
        model: Model,
        url: Option<String>,
        sha256: Option<String>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Error> {
        let variable = |name: &str| trimmed(variable(name));
        let set = |what: &str| {
            let target = target.folder().to_uppercase();
            variable(&format!("FINETUNE_FETCH_{target}_{what}"))
        };
        let url = url.or_else(|| set("URL"));
        let given = sha256.or_else(|| set("SHA256"));
        let given = given.map(|digits| Checksum::parse_sha256(&digits));
        let given = given.transpose()?;
        let known = match target {
            Target::Caltech101 => caltech101(),
            Target::Weights => weights(model, given.as_ref(), variable)?,
            Target::Cuda => {
                bail!("the CUDA libraries have their own checksums; leave --sha256 out")
            }
        };
        if let (None, Some(Checksum::Sha256(given)), Checksum::Sha256(sum)) =
            (&url, &given, &known.checksum)
            && !sum.starts_with(given)
        {
            bail!(
                "{} has the sha256 {sum}, not {given}: leave --sha256 out, or give the address of another \
                 file with --url",
                known.url
            );
        }
        let is_replacement =
            url.is_some() && given.as_ref().is_some_and(|given| *given != known.checksum);
        let checksum = given.unwrap_or(known.checksum);
        Ok(match url {
            Some(url) => Self {
                cached: known.cached,
                equivalent: known.equivalent,
                is_replacement,
                ..Self::new(target, &url, checksum, &known.file_name, known.licence)
            },
            None => Self { checksum, ..known },
        })
    }

    /// Returns a copy of the file that has its checksum, in the folder `place` or in a cache.
    pub(super) fn intact_copy(&self, place: &Path) -> Option<PathBuf> {
        let mut paths = [place.join(&self.file_name)]
            .into_iter()
            .chain(self.cached.clone());
        paths.find(|path| path.is_file() && matches!(self.mismatch(path), Ok(None)))
    }

    pub(super) fn mismatch(&self, path: &Path) -> Result<Option<String>, Error> {
        let (actual, expected) = match &self.checksum {
            Checksum::Md5(expected) => (digest::<Md5>(path), expected),
            Checksum::Sha256(expected) => (digest::<Sha256>(path), expected),
            Checksum::Unknown => return Ok(None),
        };
        let actual = actual.map_err(unwritable(path))?;
        let checksum = &self.checksum;
        let wrong = || format!("has the wrong checksum: expected {checksum}, got {actual}");
        Ok((!actual.starts_with(expected.as_str())).then(wrong))
    }
}

/// The expected hash of a file, in lower-case hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Checksum {
    /// All 32 digits of an MD5 hash. It detects corruption, but not tampering.
    Md5(String),
    /// The first 8 to 64 digits of a SHA-256 hash. PyTorch's weight file names contain the first 8.
    Sha256(String),
    /// The file is taken as the server sends it.
    Unknown,
}

impl Checksum {
    fn parse_sha256(value: &str) -> Result<Self, Error> {
        if (8..=64).contains(&value.len()) && value.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Ok(Self::Sha256(value.to_ascii_lowercase()));
        }
        bail!("'{value}' is not a sha256: give all 64 hexadecimal digits, or the first 8 or more");
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("no checksum"),
            Self::Md5(digits) => write!(f, "md5 {digits}"),
            Self::Sha256(digits) if digits.len() < 64 => write!(f, "sha256 {digits}…"),
            Self::Sha256(digits) => write!(f, "sha256 {digits}"),
        }
    }
}

pub(super) fn digest<D: Digest + Update>(path: &Path) -> io::Result<String> {
    let mut sum = IoWrapper(D::new());
    io::copy(&mut File::open(path)?, &mut sum)?;
    Ok(HEXLOWER.encode(&sum.0.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::resolve;

    #[test]
    fn a_flag_wins_over_the_environment_and_that_over_the_table() {
        let environment = &[
            ("FINETUNE_FETCH_WEIGHTS_URL", "http://environment/w.pth"),
            ("FINETUNE_FETCH_WEIGHTS_SHA256", "ABCDEF0123"),
        ];
        let resolve = |target, url| resolve(target, url, None, environment).unwrap();
        let by_flag = resolve(Target::Weights, Some("http://flag/w"));
        assert_eq!(by_flag.url, "http://flag/w");
        assert_eq!(by_flag.checksum, Checksum::Sha256("abcdef0123".into()));
        let by_environment = resolve(Target::Weights, None);
        assert_eq!(by_environment.url, "http://environment/w.pth");
        let by_table = resolve(Target::Caltech101, None);
        assert!(by_table.url.starts_with("https://data.caltech.edu/"));
    }

    #[test]
    fn a_sha256_that_is_none_or_of_another_file_is_refused_before_the_download() {
        let resolve = |url, sum: &str| resolve(Target::Weights, url, Some(sum), &[]);
        for (sum, words) in [
            ("f37072fd", "not f37072fd: leave --sha256 out"),
            ("1234567", "'1234567' is not a sha256"),
            ("f37072fx", "'f37072fx' is not a sha256"),
            (&"0".repeat(65), "0' is not a sha256"),
        ] {
            let wrong = resolve(None, sum).unwrap_err().to_string();
            assert!(wrong.contains(words), "{wrong}");
        }
        assert!(resolve(None, "694F673D").is_ok());
        let other_host = resolve(Some("http://mirror/w.pth"), "f37072fd").unwrap();
        assert_eq!(other_host.other, None);
    }

    #[test]
    fn each_network_has_weights_of_its_own() {
        for name in ["resnet34", "convnext_tiny", "vit_base_patch14_dinov2"] {
            let model = Model::named(name).unwrap();
            let source = weights(model, None, |_| None).unwrap();
            assert!(source.url.ends_with("/resolve/main/model.safetensors"));
            assert!(source.url.contains(name), "{}", source.url);
            assert!(source.file_name.starts_with(name));
            assert_eq!(source.checksum.to_string().len(), "sha256 ".len() + 64);
        }
    }

    #[test]
    fn weights_without_a_known_checksum_need_one_from_the_user() {
        let model = Model::named("convnext_small").unwrap();
        let resolve = |sum| Source::resolve(Target::Weights, model, None, sum, |_| None);
        let refused = resolve(None).unwrap_err().to_string();
        assert!(refused.contains("convnext_small --sha256"), "{refused}");
        let source = resolve(Some("0123abcd".to_owned())).unwrap();
        assert_eq!(source.checksum, Checksum::Sha256("0123abcd".into()));
    }
}
