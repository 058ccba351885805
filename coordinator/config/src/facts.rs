//! What a recipe may know of the data and the weights. All the I/O on which settings depend is here, or called from here.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use dataset::manifest::{Part, Source};
use models::Model;
use models::preprocessing::Channels;

use super::{
    Asked, AutoWeights, DEFAULT_DATA, DataSource, RunConfig, Sources, Weights, auto_weights,
    normalization,
};

/// Caltech101's directory of classes, which `fetch` creates only once the download is complete.
const FETCHED: &str = "data/caltech101/101_ObjectCategories";

/// Returns the default for `--data` with a note: Caltech101 if it is downloaded, else the demo set.
pub(super) fn default_data(root: &Path) -> (DataSource, String) {
    if root.join(FETCHED).exists() {
        let note = format!("data: {DEFAULT_DATA} (found; --data chooses another)");
        return (DEFAULT_DATA.into(), note);
    }
    let note = "data: the built-in demo set (--data DIR trains on your own images)";
    (DataSource::Demo, note.to_owned())
}

/// The size of the data set. It is counted only as far as a question needs, so that a large one does not delay the start.
/// Images that cannot be listed here do not count: remote workers may have them.
#[derive(Default)]
pub(super) struct Images {
    source: Option<Source>,
    parts: OnceCell<Option<Vec<Part>>>,
}

impl Images {
    /// Relative paths start at `root`.
    pub(super) fn of(config: &RunConfig, root: &Path) -> Self {
        let there = |source: Source| Source {
            data: root.join(source.data),
            ..source
        };
        Self {
            source: config.source().map(there),
            parts: OnceCell::new(),
        }
    }

    fn listed(&self) -> Option<&[Part]> {
        let list = || {
            let files = self.source.as_ref()?.read().ok()?.files;
            Some(files.iter().map(|file| file.part).collect())
        };
        self.parts.get_or_init(list).as_deref()
    }

    pub(super) fn are_at_least(&self, count: usize) -> bool {
        let is_within_limit = || self.listed().is_some_and(|all| all.len() >= count);
        (self.source.as_ref()).is_some_and(|source| {
            source.has(count) && (source.limit_per_class.is_none() || is_within_limit())
        })
    }

    pub(super) fn are_fewer_than(&self, count: usize) -> bool {
        (self.source.as_ref()).is_some_and(|source| source.may_have(1) && !source.may_have(count))
    }

    /// Returns the set that the data gives to each image, unless there are `many` or more.
    pub(super) fn parts(&self, many: usize) -> Option<&[Part]> {
        let source = self.source.as_ref()?;
        match source.limit_per_class.is_none() && source.has(many) {
            true => None,
            false => self.listed(),
        }
    }
}

/// The initial weights of one model.
#[derive(Debug, Clone, Default)]
pub(super) struct InitialWeights {
    pub(super) file: Option<PathBuf>,
    pub(super) auto: AutoWeights,
    /// Whether the file has the random weights of an exported model.
    pub(super) is_untrained: bool,
    /// The parameter groups in which the exporter found untrained layers.
    pub(super) untrained_groups: Vec<String>,
    /// The normalization that the weights state.
    pub(super) mean: Option<Channels>,
    pub(super) std: Option<Channels>,
    /// The image size at which timm has trained them.
    pub(super) image_size: Option<u64>,
    pub(super) notes: Vec<String>,
}

impl InitialWeights {
    pub(super) fn find(asked: &Asked, model: Model, sources: &Sources) -> Self {
        match &asked.pretrained {
            Some(Weights::Random) => Self::default(),
            Some(Weights::Named(file)) => {
                let [mean, std] = normalization::stated(model, file);
                Self {
                    file: Some(file.clone()),
                    is_untrained: weight_files::is_untrained(file),
                    untrained_groups: weight_files::listed(file, "untrained_groups"),
                    mean,
                    std,
                    image_size: normalization::stated_size(model, file),
                    ..Self::default()
                }
            }
            Some(Weights::Auto) | None => {
                let mut notes = Vec::new();
                let is_demo = asked.data == Some(DataSource::Demo);
                let (file, auto) = auto_weights::choose(model, sources, is_demo, &mut notes);
                Self {
                    file,
                    auto,
                    notes,
                    ..Self::default()
                }
            }
        }
    }

    pub(super) fn are_pretrained(&self) -> bool {
        self.file.is_some() && !self.is_untrained
    }

    /// Whether rates may fall towards the input. They would be too small for untrained layers below the last stage.
    pub(super) fn allow_layer_decay(&self, model: Model) -> bool {
        !self.is_untrained && self.trained_stages(model) + 2 >= model.groups().len()
    }

    /// Returns the number of stages of `model` before the first one that has untrained layers.
    pub(super) fn trained_stages(&self, model: Model) -> usize {
        let mut stages = model.groups();
        stages.pop();
        let is_trained = |stage: &&String| !self.untrained_groups.contains(stage);
        stages.iter().take_while(is_trained).count()
    }
}

/// All that the settings of one candidate depend on, besides what the user has asked for.
pub(super) struct Facts<'a> {
    pub(super) images: &'a Images,
    pub(super) weights: InitialWeights,
    /// The number of local GPUs for which the batch of the default recipe may grow.
    pub(super) gpus: usize,
}
