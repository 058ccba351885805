//! Turns the values of `--model` and `--pretrained` that name a library or the Hugging Face Hub into local files.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use coordinator_config::{Asked, DEFAULT_WEIGHTS, LogFormat, Sources, Weights};
use data_encoding::HEXLOWER;
use input::text::printable;
use models::Model;
use rundir::{BEST_WEIGHTS, HUB_CONFIG};
use settings::model::AskedModel;
use sha2::{Digest, Sha256};
use weight_files::TimmConfig;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::export::exporter;

/// The prefixes of `--model` that the exporter knows, with the Python packages that each needs.
const LIBRARIES: [(&str, &str); 3] = [
    ("timm:", "timm"),
    ("torchvision:", "torchvision"),
    ("hf:", "transformers torchvision"),
];

/// A part of the key of cached exports. Raise it whenever the exporter writes another file for the same model.
const EXPORTER_REVISION: u32 = 2;

/// Returns the flags of `sources`, with local files in place of such values. Downloads and exports are cached.
pub(crate) fn resolve(sources: Sources) -> Result<Asked, Failure> {
    let (asked, mut flags) = (sources.merged()?, sources.flags);
    let cache = sources
        .shared_weights
        .unwrap_or_else(|| DEFAULT_WEIGHTS.into());
    let quiet = asked.log_format == Some(LogFormat::Json);
    let named = |file: String| Some(Weights::Named(file.into()));
    let has_weights = !matches!(asked.pretrained, None | Some(Weights::Auto));
    let of_hub = asked
        .weights()
        .filter(|from| from.starts_with("timm") && *from != Path::new("timm") || from.is_dir());
    if let Some(folder) = of_hub.map_or(Ok(None), |from| {
        hub_folder(&from.to_string_lossy(), &cache, quiet)
    })? {
        flags.pretrained = named(weights_in(&folder));
        match asked.training.model {
            None => flags.training.model = Some(architecture_in(&folder)?.into()),
            Some(AskedModel::Source(_)) => {}
            Some(_) => refuse_changed_architecture(&folder)?,
        }
    }
    let Some(AskedModel::Source(model)) = asked.training.model else {
        return Ok(flags);
    };
    let library = LIBRARIES
        .iter()
        .find(|(prefix, _)| model.starts_with(prefix));
    if let Some((_, packages)) = library {
        let size = asked.preprocessing.image_size;
        let mut options = Vec::from_iter(size.map(|size| format!("--image-size={size}")));
        options.extend(has_weights.then(|| "--random".to_owned()));
        let file = export(&model, packages, &options, &cache, quiet)?;
        flags.training.model = Some(AskedModel::Source(file.clone()));
        if asked.pretrained == Some(Weights::Random) {
            flags.pretrained = named(file);
        }
    } else if let Some(folder) = hub_folder(&model, &cache, quiet)? {
        flags.training.model = Some(architecture_in(&folder)?.into());
        if !has_weights {
            flags.pretrained = named(weights_in(&folder));
        }
    }
    Ok(flags)
}

/// Returns the folder of a repository, if `value` is one or names timm's weights for a built-in architecture.
fn hub_folder(value: &str, cache: &Path, quiet: bool) -> Result<Option<PathBuf>, Failure> {
    let path = Path::new(value);
    if path.exists() {
        let is_repository = path.join(HUB_CONFIG).is_file() && !path.join(BEST_WEIGHTS).exists();
        return Ok(is_repository.then(|| path.to_owned()));
    }
    let name = value.strip_prefix("timm/").unwrap_or(value);
    let Some((model, tag)) = name.split_once('.') else {
        return Ok(None);
    };
    let is_extension = ["safetensors", "pth", "pt", "pt2", "bin", "ckpt"].contains(&tag);
    if Model::named(model).is_none() || is_extension || tag.contains(is_separator) {
        return Ok(None);
    }
    let folder = cache.join(name);
    fetch::timm_repository(name, &folder, quiet).map_err(Failure::fetch)?;
    Ok(Some(folder))
}

fn is_separator(letter: char) -> bool {
    !letter.is_ascii_alphanumeric() && letter != '_'
}

fn weights_in(folder: &Path) -> String {
    let [usual, older] = ["model.safetensors", "pytorch_model.bin"].map(|name| folder.join(name));
    let file = if older.exists() && !usual.exists() {
        older
    } else {
        usual
    };
    file.to_string_lossy().into_owned()
}

fn architecture_in(folder: &Path) -> Result<Model, Failure> {
    refuse_changed_architecture(folder)?;
    let config = TimmConfig::read(folder);
    let prefix = config.as_ref().map_or("hf", |_| "timm:local-dir");
    let folder = folder.display();
    let model = config.and_then(|config| Model::named(&config.architecture));
    model.ok_or_else(|| {
        Failure::usage(format!(
            "{folder} holds no built-in architecture: pass --model {prefix}:{folder}"
        ))
    })
}

/// Fails if timm would build the model in `folder` with an argument that the built-in architectures do not have.
fn refuse_changed_architecture(folder: &Path) -> Result<(), Failure> {
    let Some(argument) = TimmConfig::read(folder).and_then(|config| config.changed_argument())
    else {
        return Ok(());
    };
    let (folder, argument) = (folder.display(), printable(&argument));
    Err(Failure::usage(format!(
        "the model in {folder} has {argument} in its model_args, unlike the built-in one: pass --model timm:local-dir:{folder}"
    )))
}

/// Exports `LIBRARY:NAME` into `cache`, and returns the path of the model file.
fn export(
    model: &str,
    packages: &str,
    options: &[String],
    cache: &Path,
    quiet: bool,
) -> Result<String, Failure> {
    let local = model
        .rsplit(':')
        .next()
        .and_then(|name| Path::new(name).canonicalize().ok());
    let version = env!("CARGO_PKG_VERSION");
    let inputs = format!("{version} {EXPORTER_REVISION} {model} {options:?} {local:?}");
    let key = HEXLOWER.encode(&Sha256::digest(inputs));
    let name = model.replace(is_separator, "-");
    let file = cache.join(format!("{name:.100}-{key:.8}.safetensors"));
    // A local folder may have changed since its last export.
    if local.is_some() || !file.exists() {
        std::fs::create_dir_all(cache).map_err(|error| {
            let line = format!("cannot create {}: {error}", cache.display());
            Failure::new(ExitCode::Environment, line)
        })?;
        if !quiet {
            eprintln!("model: exporting {model} to {}", file.display());
        }
        let mut arguments = vec!["model".as_ref(), model.as_ref(), file.as_os_str()];
        arguments.extend(options.iter().map(OsStr::new));
        exporter::run(
            "exporter",
            &format!("--model {model}"),
            packages,
            &arguments,
        )?;
    }
    Ok(file.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_whose_arguments_change_the_network_is_no_built_in_model() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let resolved = |arguments: &str, flags: &str| {
            let config =
                format!(r#"{{"architecture": "resnet18", "model_args": {{{arguments}}}}}"#);
            std::fs::write(path.join(HUB_CONFIG), config).unwrap();
            let flags = toml::from_str(flags).unwrap();
            let sources = Sources {
                flags,
                ..Sources::default()
            };
            resolve(sources).map_err(|failure| failure.message)
        };
        for flags in [
            format!("model = {path:?}"),
            format!("pretrained = {path:?}"),
            format!("pretrained = {path:?}\nmodel = 'resnet18'"),
        ] {
            let harmless = r#""img_size": 96, "in_chans": 3, "drop_path_rate": 0.1"#;
            let model = resolved(harmless, &flags).unwrap().model();
            assert_eq!(model, Some(Model::RESNET18));
            let refused = resolved(r#""act_layer": "silu""#, &flags).unwrap_err();
            crate::assert_contains(&refused, &[r#"act_layer="silu""#, "timm:local-dir:"]);
        }
    }
}
