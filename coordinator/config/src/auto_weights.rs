//! `--pretrained auto`: finds the model's default weights in `data/weights`, or in the per-user cache that
//! all runs share.

use std::path::{Path, PathBuf};

use models::Model;

use super::DEFAULT_WEIGHTS;

/// What remains to be done for `--pretrained auto` once the settings are resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoWeights {
    Settled,
    /// The file named by [`RunConfig::pretrained`](super::RunConfig::pretrained) has to be downloaded.
    Download,
    /// No pretrained weights are available. The run starts from random weights, and says so beside its
    /// result.
    Lacking,
}

/// Resolves `--pretrained auto` for `model`. `shared` is the per-user cache, or `None` if the run may not
/// download.
pub(super) fn choose(
    model: Model,
    root: &Path,
    shared: Option<&Path>,
    notes: &mut Vec<String>,
) -> (String, AutoWeights) {
    let Some(weights) = model.pretrained() else {
        return ("none".to_owned(), AutoWeights::Settled);
    };
    let name = weights.file_name();
    let files = [name.as_str()].into_iter().chain(weights.torchvision_file);
    let here = files.map(|file| format!("{DEFAULT_WEIGHTS}/{file}"));
    let shared = shared.and_then(|folder| folder.join(&name).into_os_string().into_string().ok());
    let all = here.chain(shared.clone());
    if let Some(file) = all.into_iter().find(|file| root.join(file).exists()) {
        notes.push(format!("weights: {file} (found)"));
        return (file, AutoWeights::Settled);
    }
    if let Some(file) = shared {
        return (file, AutoWeights::Download);
    }
    let fetch = fetch_command(model);
    notes.push(format!(
        "weights: random (`{fetch}` downloads pretrained ones)"
    ));
    ("none".to_owned(), AutoWeights::Lacking)
}

/// Returns the command that downloads the pretrained weights of `model` into `data/weights`.
pub fn fetch_command(model: Model) -> String {
    if model == Model::default() {
        return "coordinator fetch weights".to_owned();
    }
    format!("coordinator fetch weights --model {}", model.name())
}

/// Returns the per-user cache directory for weights, following the XDG Base Directory Specification.
pub(super) fn shared_folder() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = std::env::home_dir().map(|home| home.join(".cache"));
    let mut folders = cache.into_iter().chain(home);
    let folder = folders.find(|folder| folder.is_absolute())?;
    Some(folder.join("finetune/weights"))
}

#[cfg(test)]
mod tests {
    use super::super::{Given, RunConfig, Sources, layer_lr};
    use super::*;

    #[test]
    fn they_are_downloaded_once_but_not_for_the_demo_set_or_for_other_machines() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path().join("shared");
        let load = |data: &str, no_spawn| {
            let mut flags = Given::default();
            let no_spawn = if no_spawn { "true" } else { "false" };
            for (key, value) in [
                ("data", data),
                ("no-spawn", no_spawn),
                ("model", "resnet34"),
            ] {
                flags.set(key, value);
            }
            let sources = Sources {
                flags,
                root: root.path().to_owned(),
                shared_weights: Some(shared.clone()),
                ..Sources::default()
            };
            let config = RunConfig::load(&sources).unwrap().config;
            (config.pretrained, config.auto_weights, config.layer_lr)
        };
        let file = shared.join("resnet34.tv_in1k.safetensors");
        let rates = layer_lr::SOFT.of(Model::RESNET18);
        let wanted = (Some(file.clone()), AutoWeights::Download, rates.clone());
        assert_eq!(load("images", false), wanted);
        std::fs::create_dir(&shared).unwrap();
        std::fs::write(&file, "").unwrap();
        let found = (Some(file), AutoWeights::Settled, rates);
        assert_eq!(load("images", false), found);
        for (data, no_spawn) in [("demo", false), ("images", true)] {
            let (file, left, _) = load(data, no_spawn);
            assert_eq!((file, left), (None, AutoWeights::Lacking), "{data}");
        }
        let here = format!("{DEFAULT_WEIGHTS}/resnet34-b627a593.pth");
        std::fs::create_dir_all(root.path().join(&here)).unwrap();
        assert_eq!(load("images", false).0, Some(here.into()));
    }
}
