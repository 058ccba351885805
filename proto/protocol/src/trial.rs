//! The trials of `--recipe auto` and `--model auto`. A trial cross-validates a linear probe on a model of its own, and
//! leaves the workers' training state as it is.

use crate::ImageSize;

/// The model and the images of a trial.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrialSetup {
    /// The training hyperparameters, including the model, keyed by flag name.
    pub training: Vec<(String, String)>,
    /// The path of the model's pretrained weights.
    pub weights: String,
    pub image_size: ImageSize,
    /// Whether the images are letterboxed, however the run's settings resize them.
    pub is_letterboxed: bool,
    /// The images on which the probe is cross-validated.
    pub train: Vec<u32>,
}

/// A command to score a linear probe. All ranks get the same command and share the forward pass, and rank 0 answers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProbePlan {
    pub generation: u64,
    pub setup: TrialSetup,
    /// Whether the probe reads all stages of the backbone, and its score has an [`Ablation`].
    pub all_stages: bool,
    /// Whether the trial measures [`Reversals`] instead of a loss.
    pub symmetries: bool,
    /// Whether the features may go into the feature cache, from which later trials and the chosen probe read them.
    pub caches: bool,
}

/// The result of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct TrialScore {
    /// The out-of-fold loss.
    pub loss: f64,
    /// The objective's headline metric, such as the accuracy.
    pub metric: f64,
    /// The loss of a model that ignores the images.
    pub baseline_loss: f64,
    pub ablation: Option<Ablation>,
    pub reversals: Option<Reversals>,
    /// The throughput of the forward pass over all ranks.
    pub images_per_second: f64,
    /// The side length in pixels of a square with the median area of some image files.
    pub file_side: u32,
    pub aspect_ratios: Option<AspectRatios>,
}

/// The 10th, 50th and 90th percentile of width / height, among some image files.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct AspectRatios {
    pub low: f64,
    pub median: f64,
    pub high: f64,
}

/// The cross-validated losses of variants of a linear probe on all stages. NaN stands for one that was not measured.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Ablation {
    /// The loss without the earlier stages, which is that of an ordinary probe.
    pub last_stage: f64,
    /// The loss on held-out images that are flipped horizontally. The others are the same for a vertical flip, and for
    /// a random affine transform.
    pub hflip: f64,
    pub vflip: f64,
    pub affine: f64,
}

/// For each transform, the largest share of the gap between two classes, or between the high and the low values of a
/// label or a target, that it reverses. It is 0 without a significant effect, and 1 if the transform swaps them.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Reversals {
    pub hflip: f64,
    pub vflip: f64,
    /// Both flips together are a rotation by 180 degrees.
    pub both_flips: f64,
    /// The largest rotation of the affine transforms.
    pub rotation: f64,
}
