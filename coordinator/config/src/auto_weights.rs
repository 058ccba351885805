//! `--pretrained auto`: finds the model's default weights. Downloads go to the per-user cache that all runs share. A copy
//! in `data/weights`, or in the caches of huggingface_hub and torch, saves the download.

use std::path::{Path, PathBuf};

use common::weight_caches;
use models::{Model, Pretrained};

use super::notes::FOUND;
use super::{DEFAULT_WEIGHTS, Sources};

/// What remains to be done for `--pretrained auto` once the settings are resolved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AutoWeights {
    #[default]
    Settled,
    /// The file named by [`RunConfig::pretrained`](super::RunConfig::pretrained) has to be downloaded.
    Download,
    /// The demo has found no pretrained weights. It starts from random ones, and says so beside its result.
    Lacking,
}

/// Resolves `--pretrained auto` for `model`. The demo works offline, so it downloads nothing.
pub(super) fn choose(
    model: Model,
    sources: &Sources,
    is_demo: bool,
    notes: &mut Vec<String>,
) -> (Option<PathBuf>, AutoWeights) {
    let Some(weights) = model.pretrained() else {
        return (None, AutoWeights::Settled);
    };
    let name = weights.file_name();
    let files = [name.as_str()].into_iter().chain(weights.torchvision_file);
    let shared = sources.shared_weights.as_deref();
    let folders = [Path::new(DEFAULT_WEIGHTS)].into_iter().chain(shared);
    let ours = folders.flat_map(|folder| files.clone().map(|file| folder.join(file)));
    let theirs = shared
        .and(sources.other_caches)
        .map(|paths| paths(&weights));
    let text = |path: PathBuf| path.into_os_string().into_string().ok();
    let mut all = ours.chain(theirs.unwrap_or_default()).filter_map(text);
    if let Some(file) = all.find(|file| sources.root.join(file).exists()) {
        notes.push(format!("weights: {file}{FOUND}"));
        return (Some(file.into()), AutoWeights::Settled);
    }
    if let Some(folder) = shared.filter(|_| !is_demo) {
        let file = text(folder.join(&name)).unwrap_or_else(|| format!("{DEFAULT_WEIGHTS}/{name}"));
        return (Some(file.into()), AutoWeights::Download);
    }
    let fetch = fetch_command(model);
    notes.push(format!(
        "weights: random (`{fetch}` downloads pretrained ones)"
    ));
    (None, AutoWeights::Lacking)
}

/// Returns the paths at which timm and torchvision may have stored `weights`.
pub(super) fn in_other_caches(
    weights: &Pretrained,
    variable: fn(&str) -> Option<String>,
) -> Vec<PathBuf> {
    let mut paths = weight_caches::of_hub(weights.name, weights.commit, weights.sha256, variable);
    let file = weights.torchvision_file;
    paths.extend(file.and_then(|file| weight_caches::of_torch(file, variable)));
    paths
}

/// Returns the command that downloads the pretrained weights of `model`.
pub fn fetch_command(model: Model) -> String {
    if model == Model::default() {
        return "coordinator fetch weights".to_owned();
    }
    format!("coordinator fetch weights --model {}", model.name())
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
            other_caches: Some(|weights| {
                in_other_caches(weights, |name| (name == "HOME").then(|| "home".to_owned()))
            }),
            root: home.to_owned(),
            shared_weights: Some("home/shared".into()),
            ..Sources::default()
        };
        let chosen = |is_demo| choose(model, &sources, is_demo, &mut Vec::new());
        assert_eq!(chosen(false).1, AutoWeights::Download);
        assert_eq!(chosen(true).1, AutoWeights::Lacking);
        let hub = ".cache/huggingface/hub/models--timm--resnet18.tv_in1k";
        let commit = model.pretrained().unwrap().commit.unwrap();
        // Each of these is preferred to those before it.
        for file in [
            ".cache/torch/hub/checkpoints/resnet18-f37072fd.pth",
            &format!("{hub}/snapshots/{commit}/model.safetensors"),
            "shared/resnet18-f37072fd.pth",
        ] {
            let file = Path::new("home").join(file);
            std::fs::create_dir_all(home.join(&file).parent().unwrap()).unwrap();
            std::fs::write(home.join(&file), "").unwrap();
            let found = (Some(file), AutoWeights::Settled);
            assert_eq!([chosen(false), chosen(true)], [found.clone(), found]);
        }
    }

    #[test]
    fn they_are_downloaded_once_but_not_for_the_demo_set() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path().join("shared");
        let load = |data: &str| {
            let flags = format!("data = '{data}'\nmodel = 'resnet34'");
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
        let rates = layer_lr::listed(crate::tests::DEFAULT_RATES).unwrap();
        let wanted = (Some(file.clone()), AutoWeights::Download, rates.clone());
        assert_eq!(load("images"), wanted);
        let (demo, left, _) = load("demo");
        assert_eq!((demo, left), (None, AutoWeights::Lacking));
        std::fs::create_dir(&shared).unwrap();
        std::fs::write(&file, "").unwrap();
        let found = (Some(file), AutoWeights::Settled, rates);
        assert_eq!(load("images"), found);
        let here = format!("{DEFAULT_WEIGHTS}/resnet34-b627a593.pth");
        std::fs::create_dir_all(root.path().join(&here)).unwrap();
        assert_eq!(load("images").0, Some(here.into()));
    }

    #[test]
    fn the_settings_do_not_depend_on_who_starts_the_workers() {
        let root = tempfile::tempdir().unwrap();
        let recipes = <crate::Preset as clap::ValueEnum>::value_variants().iter();
        let recipes = recipes.map(|recipe| format!("recipe = '{}'", settings::word(recipe)));
        let others = [
            "",
            "model = 'convnext_tiny'",
            "model = 'auto'",
            "layer-lr = '1e-4'",
        ];
        for setting in recipes.chain(others.map(str::to_owned)) {
            let load = |no_spawn: bool| {
                let flags =
                    format!("data = 'images'\nworkers = 2\nno-spawn = {no_spawn}\n{setting}");
                let sources = Sources {
                    flags: toml::from_str(&flags).unwrap(),
                    root: root.path().to_owned(),
                    shared_weights: Some(root.path().join("shared")),
                    ..Sources::default()
                };
                let config = RunConfig::load(&sources).unwrap().config;
                let all = config
                    .selection
                    .clone()
                    .map_or(vec![config], |open| open.candidates);
                assert!(
                    all.iter()
                        .all(|one| one.auto_weights == AutoWeights::Download),
                    "{setting}"
                );
                Vec::from_iter(all.iter().map(RunConfig::candidate_settings))
            };
            assert_eq!(load(true), load(false), "{setting}");
        }
    }
}
