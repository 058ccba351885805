//! `--pretrained auto`: finds the model's default weights in `data/weights`, in the per-user cache that
//! all runs share, or in the caches of huggingface_hub and torch.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use common::{cache_dirs, weight_caches};
use models::{Model, Pretrained};

use super::notes::FOUND;
use super::{DEFAULT_WEIGHTS, Sources};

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

/// Resolves `--pretrained auto` for `model`. A run that is `alone` neither downloads nor looks in a cache.
pub(super) fn choose(
    model: Model,
    sources: &Sources,
    alone: bool,
    notes: &mut Vec<String>,
) -> (String, AutoWeights) {
    let Some(weights) = model.pretrained() else {
        return ("none".to_owned(), AutoWeights::Settled);
    };
    let name = weights.file_name();
    let files = [name.as_str()].into_iter().chain(weights.torchvision_file);
    let shared = sources.shared_weights.as_deref().filter(|_| !alone);
    let folders = [Path::new(DEFAULT_WEIGHTS)].into_iter().chain(shared);
    let ours = folders.flat_map(|folder| files.clone().map(|file| folder.join(file)));
    let theirs = shared.map(|_| in_other_caches(&weights, &sources.environment));
    let text = |path: PathBuf| path.into_os_string().into_string().ok();
    let mut all = ours.chain(theirs.unwrap_or_default()).filter_map(text);
    if let Some(file) = all.find(|file| sources.root.join(file).exists()) {
        notes.push(format!("weights: {file}{FOUND}"));
        return (file, AutoWeights::Settled);
    }
    if let Some(file) = shared.and_then(|folder| text(folder.join(&name))) {
        return (file, AutoWeights::Download);
    }
    let fetch = fetch_command(model);
    notes.push(format!(
        "weights: random (`{fetch}` downloads pretrained ones)"
    ));
    ("none".to_owned(), AutoWeights::Lacking)
}

/// Returns the paths at which timm and torchvision may have stored `weights`.
fn in_other_caches(weights: &Pretrained, environment: &[(OsString, OsString)]) -> Vec<PathBuf> {
    let variable = |name: &str| {
        let (_, value) = environment.iter().find(|(variable, _)| variable == name)?;
        value.to_str().map(str::to_owned)
    };
    let mut paths = weight_caches::of_hub(weights.name, weights.commit, weights.sha256, variable);
    let file = weights.torchvision_file;
    paths.extend(file.and_then(|file| weight_caches::of_torch(file, variable)));
    paths
}

/// Returns the command that downloads the pretrained weights of `model` into `data/weights`.
pub fn fetch_command(model: Model) -> String {
    if model == Model::default() {
        return "coordinator fetch weights".to_owned();
    }
    format!("coordinator fetch weights --model {}", model.name())
}

/// Returns the per-user cache directory for weights.
pub(super) fn shared_folder() -> Option<PathBuf> {
    Some(cache_dirs::of_user(cache_dirs::own_variable)?.join(cache_dirs::WEIGHTS))
}

#[cfg(test)]
mod tests {
    use super::super::{RunConfig, Sources, layer_lr};
    use super::*;

    #[test]
    fn weights_in_the_caches_of_torch_and_of_the_hub_are_not_downloaded_again() {
        let home = tempfile::tempdir().unwrap();
        let (home, model) = (home.path(), Model::RESNET18);
        let sources = Sources {
            environment: vec![("HOME".into(), home.into())],
            root: home.to_owned(),
            shared_weights: Some(home.join("shared")),
            ..Sources::default()
        };
        let chosen = |alone| choose(model, &sources, alone, &mut Vec::new());
        assert_eq!(chosen(false).1, AutoWeights::Download);
        let hub = ".cache/huggingface/hub/models--timm--resnet18.tv_in1k";
        let commit = model.pretrained().unwrap().commit.unwrap();
        // Each of these is preferred to those before it.
        for file in [
            ".cache/torch/hub/checkpoints/resnet18-f37072fd.pth",
            &format!("{hub}/snapshots/{commit}/model.safetensors"),
            "shared/resnet18-f37072fd.pth",
        ] {
            let file = home.join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, "").unwrap();
            let found = (file.display().to_string(), AutoWeights::Settled);
            assert_eq!(chosen(false), found);
        }
        assert_eq!(chosen(true).1, AutoWeights::Lacking);
    }

    #[test]
    fn they_are_downloaded_once_but_not_for_the_demo_set_or_for_other_machines() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path().join("shared");
        let load = |data: &str, no_spawn: bool| {
            let flags = format!("data = '{data}'\nno-spawn = {no_spawn}\nmodel = 'resnet34'");
            let sources = Sources {
                flags: toml::from_str(&flags).unwrap(),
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
