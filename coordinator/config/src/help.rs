//! Where the help lists the flags. A setting that is not named here stands under the heading of its declaration.

use crate::key;

/// The flags that the guides use most. `-h` shows only these, and `--help` shows them first.
#[rustfmt::skip]
pub const COMMON: &[&str] = &[
    "vary", "images", key::DATA, key::RECIPE, key::WORKERS, key::TASK, key::MODEL, key::PRETRAINED, key::EPOCHS,
    key::GLOBAL_BATCH, key::LAYER_LR, key::IMAGE_SIZE, key::CORRECTIONS, key::MAX_MODEL_SIZE, "resume",
];

/// The flags that are listed under an alias, which the guides use because PyTorch users know it.
pub const ALIASES: [(&str, &str); 2] = [(key::GLOBAL_BATCH, "batch-size"), (key::LAYER_LR, "lr")];

/// The groups of `--help` in their order.
#[rustfmt::skip]
pub const GROUPS: &[(&str, &[&str])] = &[
    ("Run", &[]),
    ("Data", &[]),
    ("Labels and lists", &[
        key::CLASSES_FROM, key::PATH_COLUMN, key::LABEL_COLUMN, key::PRESENCE_COLUMN, key::EMPTY_CELLS, key::MINUS_ONE,
    ]),
    ("Preprocessing", &[
        key::RESIZE, key::EXIF_ORIENTATION, key::TRANSPARENCY, key::BIT_DEPTH, key::BANDS, key::BAND_NAMES,
        key::INTENSITY_RANGE, key::DECLARATIONS, key::PRESENTATION, key::JPEG_DRAFT, key::MEAN, key::STD,
    ]),
    ("Model and recipe", &[]),
    ("Augmentation", &[
        key::AUGMENT, key::AUGMENT_ON, key::CROP_SCALE, key::AFFINE_DEGREES, key::HFLIP, key::VFLIP,
        key::IMAGE_SIZE_SCHEDULE,
        key::RANDOM_ERASING, key::MIXUP, key::CUTMIX,
    ]),
    ("Optimizer and learning rate", &[
        key::OPTIMIZER, key::WEIGHT_DECAY, key::FILTER_BIAS_AND_NORM, key::MOMENTUM, key::NESTEROV, key::CLIP_GRAD_NORM,
        key::LAYER_DECAY, key::LR_FINDER, key::LR_SCHEDULE, key::LR_INTERVAL, key::LR_STEP_EPOCHS, key::LR_GAMMA,
        key::WARMUP_EPOCHS,
    ]),
    ("Early stopping", &[key::MAX_TIME, key::PATIENCE, key::MIN_DELTA, key::EARLY_STOPPING_START]),
    ("Metrics", &[key::METRIC, key::MIN_RECALL, key::REQUIRED_SCORE]),
];

/// The flag whose help lists the recipes.
pub const RECIPE: &str = key::RECIPE;

/// The number of recipes that `--help` explains. The others are in the reference.
pub const MAIN_RECIPES: usize = 4;

/// The flag for which a command may take a positional argument.
pub const DATA: &str = key::DATA;

/// The flags whose timeouts `coordinator check` explains: of a collective, a rejoin, a hold and the grace period.
pub const TIMEOUTS: [&str; 4] = [
    key::COLLECTIVE_TIMEOUT,
    key::REJOIN_TIMEOUT,
    key::HOLD_TIMEOUT,
    key::GRACE,
];

/// The settings that mean nothing to the reader of a regression's report while they are `none`.
pub const OF_CLASSES: [&str; 3] = [key::CLASS_WEIGHTS, key::CLASSES_FROM, key::LIMIT_PER_CLASS];
