//! What a recipe may know of the data and the weights. All the I/O on which settings depend is here, or called from here.

use std::cell::OnceCell;
use std::f64::consts::GOLDEN_RATIO;
use std::path::{Path, PathBuf};

use dataset::image_file::ImageFile;
use dataset::manifest::{Part, Source};
use dataset::storage::read_each;
use models::Model;
use models::preprocessing::{Channels, Preprocessing};

use super::{
    Asked, AutoWeights, DEFAULT_DATA, DataSource, RunConfig, Sources, Weights, auto_weights,
    normalization,
};

/// Caltech101's directory of classes, which `fetch` creates only once the download is complete.
const FETCHED: &str = "data/caltech101/101_ObjectCategories";

/// The number of training images whose size is read.
const SAMPLED: u32 = 32;
/// Files of at least this many bytes are assumed to hold large images, and are not opened.
const LARGE_FILE: u64 = 1 << 20;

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
    listing: OnceCell<Option<Listing>>,
}

struct Listing {
    /// Each image's predefined split (train, validation or test), or `Part::Any` if it has none.
    parts: Vec<Part>,
    /// A sample of the images outside the predefined validation and test splits. A large file is `None`.
    sample: Vec<Option<ImageFile>>,
}

impl Listing {
    fn read(source: &Source) -> Option<Self> {
        let manifest = source.read().ok()?;
        let files = (0..).zip(&manifest.files);
        let may_train = |part| matches!(part, Part::Any | Part::Train);
        let training = Vec::from_iter(files.filter(|(_, file)| may_train(file.part)));
        // A fixed stride could hit only every second file, such as the thumbnails. A golden-ratio sequence does not.
        let sample = (0..SAMPLED).filter_map(|number| {
            let share = (f64::from(number) * GOLDEN_RATIO).fract();
            let (index, file) = training.get((share * training.len() as f64) as usize)?;
            Some(manifest.image(*index).filter(|_| file.size < LARGE_FILE))
        });
        Some(Self {
            parts: manifest.files.iter().map(|file| file.part).collect(),
            sample: sample.collect(),
        })
    }
}

/// Returns the longer side of the image in `file`, in pixels.
fn longer_side(file: &ImageFile, reading: &Preprocessing) -> Option<u32> {
    let bytes = file.read().ok()?;
    if let Ok(size) = imagesize::blob_size(&bytes) {
        return size.width.max(size.height).try_into().ok();
    }
    let raster = raster::read(&bytes, reading).ok()??;
    Some(raster.width.max(raster.height))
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
            listing: OnceCell::new(),
        }
    }

    fn listed(&self) -> Option<&Listing> {
        let read = || Listing::read(self.source.as_ref()?);
        self.listing.get_or_init(read).as_ref()
    }

    fn listed_below(&self, many: usize) -> Option<&Listing> {
        let source = self.source.as_ref()?;
        match source.limit_per_class.is_none() && source.has(many) {
            true => None,
            false => self.listed(),
        }
    }

    pub(super) fn are_at_least(&self, count: usize) -> bool {
        let is_within_limit = || self.listed().is_some_and(|all| all.parts.len() >= count);
        (self.source.as_ref()).is_some_and(|source| {
            source.has(count) && (source.limit_per_class.is_none() || is_within_limit())
        })
    }

    pub(super) fn are_fewer_than(&self, count: usize) -> bool {
        (self.source.as_ref()).is_some_and(|source| source.may_have(1) && !source.may_have(count))
    }

    /// Returns the set that the data gives to each image, unless there are `many` or more.
    pub(super) fn parts(&self, many: usize) -> Option<&[Part]> {
        Some(&self.listed_below(many)?.parts)
    }

    /// Returns about how many images train with the split of `config`, unless there are `many` or more in all.
    pub(super) fn training(&self, config: &RunConfig, many: usize) -> Option<usize> {
        let parts = self.parts(many)?;
        let files_in = |part| parts.iter().filter(|own| **own == part).count();
        let drawn = |part, share| if files_in(part) == 0 { share } else { 0.0 };
        let drawn = drawn(Part::Validation, config.validation_fraction)
            + drawn(Part::Test, config.test_fraction);
        let images = (files_in(Part::Any) + files_in(Part::Train)) as f64 * (1.0 - drawn);
        Some(images.round() as usize)
    }

    /// Returns the longer side in pixels that three quarters of the training images do not exceed. It is `None` if they
    /// are large or unreadable, or if there are `many` or more.
    pub(super) fn side(&self, reading: &Preprocessing, many: usize) -> Option<u32> {
        let sample = &self.listed_below(many)?.sample;
        let mut sides = read_each(sample, |file| longer_side(file.as_ref()?, reading));
        sides.sort_by_key(|side| side.unwrap_or(u32::MAX));
        *sides.get(sides.len() * 3 / 4)?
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
