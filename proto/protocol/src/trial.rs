//! The trials of `--recipe auto`: short runs on a sample of the images, each on one worker.

/// A command to run one trial. The worker fits a linear probe to `train`, fine-tunes for the given `epochs`, and
/// scores the result on `validation`. It needs no collective, and leaves the worker's training state as it is.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TrialPlan {
    pub generation: u64,
    /// The training hyperparameters, including the model, keyed by flag name.
    pub training: Vec<(String, String)>,
    /// The path of the model's pretrained weights.
    pub weights: String,
    /// The side length of the images in pixels, at most that of the run's settings.
    pub image_size: u32,
    pub train: Vec<u32>,
    pub validation: Vec<u32>,
    /// Whether flipped validation images are scored too.
    pub tests_flips: bool,
    pub batch_size: u32,
    /// The epochs of fine-tuning; none for a linear probe.
    pub epochs: Vec<TrialEpoch>,
}

/// One epoch of a trial, with the coordinator's learning rate schedule for it.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TrialEpoch {
    /// The training samples, in the order of the steps.
    pub samples: Vec<u32>,
    /// The learning rate of each parameter group in the first step.
    pub lrs: Vec<f64>,
    /// The factor of `lrs` in each step.
    pub lr_factors: Vec<f64>,
}

/// The result of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct TrialScore {
    /// The validation loss after temperature scaling, which makes it comparable between a linear probe and a model
    /// that was trained with label smoothing.
    pub loss: f64,
    /// The objective's headline metric, such as the accuracy.
    pub metric: f64,
    /// The same loss on horizontally and on vertically flipped images, if the trial tests flips.
    pub flipped_losses: Option<[f64; 2]>,
    /// The throughput of the training steps, or else of the forward pass.
    pub images_per_second: f64,
}
