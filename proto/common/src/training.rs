//! The settings that say how a step changes the weights: the coordinator reads them, and all workers
//! obey them. One field of [`Training`] is all there is of a setting beside the code that obeys it: its
//! comment is the help, and `#[arg]` has the default and the values that are allowed. The flag, the
//! variable, the key of `config.toml`, what workers are sent, and the lines of `coordinator check`, the
//! model card, `report.html` and TensorBoard follow from it.
//!
//! To add one:
//! 1. Add a field with a comment, `default_value`, and a `value_parser` that refuses what makes no sense.
//! 2. Obey it in `worker/src/trainer`, where it is `settings.training.NAME`.
//! 3. A resume may change it, unless `coordinator/src/config/on_resume.rs` says why not. A rule about
//!    several settings stands in `coordinator/src/config/validate.rs`.

use std::convert::Infallible;

use clap::builder::TypedValueParser;
use clap::{ArgAction, Args, ValueEnum};

use crate::augment::Augment;
use crate::image_sizes::ImageSizes;
use crate::settings::{below_one, not_negative, whole};
use models::Model;

#[derive(Debug, Clone, PartialEq, Args)]
#[command(next_help_heading = "Model and recipe")]
pub struct Training {
    /// The network: a name in timm such as convnext_tiny, or `auto` to choose one for the images
    // The coordinator replaces `auto` by a candidate before it reads these settings.
    #[arg(long, value_name = "NAME", default_value = "resnet18", long_help = model_help(), hide_possible_values = true,
        value_parser = Model::names_or_auto().map(|name| Model::named(&name).unwrap_or_default()))]
    pub model: Model,

    /// How the classifier is initialized. All kinds but random take one forward pass over the training images. Only
    /// probe replaces a pretrained classifier that has the right number of classes
    #[arg(long, value_name = "KIND", default_value = "random")]
    pub head: Head,

    /// Random changes to the images that train. The CPU makes them while it gathers a batch, also for a
    /// GPU. They depend on --seed, the epoch and the image alone, not on the number of workers
    #[arg(long, value_name = "KIND", default_value = "none")]
    pub augment: Augment,

    /// Train on smaller images first, which takes less time: `128:3,160:6,224` has 128 pixels a side up to
    /// epoch 3, 160 up to epoch 6, and then 224, which must be --image-size. Validation always sees that
    #[arg(long, value_name = "SIZES", default_value = "none")]
    pub image_size_schedule: ImageSizes,

    /// How often a part of an image is erased, as by torchvision's RandomErasing
    #[arg(long, value_name = "SHARE", default_value = "0", value_parser = below_one)]
    pub random_erasing: f64,

    /// Mix each image, and its label, with the one before it in the global batch, with a share from the
    /// beta distribution of this parameter, like 0.2; 0 for never
    #[arg(long, value_name = "ALPHA", default_value = "0", value_parser = not_negative)]
    pub mixup: f64,

    /// Replace a part of each image by that of the one before it in the global batch, like --mixup, with
    /// 1 as the usual parameter. With both, each step takes one or the other; 0 for never
    #[arg(long, value_name = "ALPHA", default_value = "0", value_parser = not_negative)]
    pub cutmix: f64,

    /// The optimizer, as in torch.optim with fused=True. sgd needs larger
    /// learning rates than the others (--layer-lr)
    #[arg(long, value_name = "KIND", default_value = "adam")]
    pub optimizer: Optimizer,

    /// Weight decay: adam and sgd add it to the gradients, adamw takes it from the weights
    #[arg(long, value_name = "FACTOR", default_value = "0", value_parser = not_negative)]
    pub weight_decay: f64,

    /// Apply no weight decay to biases, normalization layers, layer scales and embeddings, as timm does
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, action = ArgAction::Set,
        default_value = "false", default_missing_value = "true")]
    pub filter_bias_and_norm: bool,

    /// Momentum of sgd
    #[arg(long, value_name = "FACTOR", default_value = "0.9", value_parser = below_one)]
    pub momentum: f64,

    /// Nesterov's form of the momentum of sgd
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, action = ArgAction::Set,
        default_value = "false", default_missing_value = "true")]
    pub nesterov: bool,

    /// Scale the gradients of a step down to this norm over all parameters, if theirs is larger; 0 for
    /// never
    #[arg(long, value_name = "NORM", default_value = "0", value_parser = not_negative)]
    pub clip_grad_norm: f64,

    /// Label smoothing of the training loss, as in torch.nn.CrossEntropyLoss
    #[arg(long, value_name = "SHARE", default_value = "0", value_parser = below_one)]
    pub label_smoothing: f64,

    /// What a sample counts in the training loss
    #[arg(long, value_name = "KIND", default_value = "none")]
    pub class_weights: ClassWeights,

    /// Parameter groups that are frozen until --unfreeze-epoch, like `stem,layer1`; docs/models.md lists the
    /// groups of each model. BatchNorm's running statistics still follow --batch-norm, but see --freeze-batch-norm
    #[arg(long, value_name = "GROUPS", default_value = "none", value_parser = groups)]
    pub freeze: Groups,

    /// Also freeze BatchNorm's running statistics in the leading groups of --freeze. Their activations are then
    /// computed once and cached, unless images are augmented. Models without BatchNorm do not need it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, action = ArgAction::Set,
        default_value = "false", default_missing_value = "true")]
    pub freeze_batch_norm: bool,

    /// The epoch from which on the groups of --freeze are trained; 0 for never
    #[arg(long, value_name = "N", default_value = "0", value_parser = whole::<u32>(0..))]
    pub unfreeze_epoch: u32,

    /// The decay of an exponential moving average (EMA) of the weights, like 0.98; 0 disables it. The EMA is validated
    /// and saved in place of the weights. It averages about 1/(1-DECAY) steps, which should be few compared with the run
    #[arg(long, value_name = "DECAY", default_value = "0", value_parser = below_one)]
    pub ema: f64,

    /// Statistics of BatchNorm in training; sync and frozen give the same result on any number of
    /// workers
    #[arg(long, value_name = "KIND", default_value = "per-rank")]
    pub batch_norm: BatchNorm,
}

/// The long help of `--model`. Only it lists the models, so that the short help fits on one screen.
fn model_help() -> String {
    let models = Model::ALL.iter().filter(|model| **model != Model::TINY);
    let names: Vec<_> = models.map(|model| model.name()).collect();
    format!(
        "The network, by its name in timm: {}. `auto` cross-validates linear probes of several backbones on a sample \
         of the training images, and trains the best",
        names.join(", ")
    )
}

impl Training {
    /// The number of leading stages whose weights are frozen in this epoch. The classifier is never one of them.
    pub fn stages_without_gradients(&self, epoch: u32) -> usize {
        if (1..=epoch).contains(&self.unfreeze_epoch) {
            return 0;
        }
        let mut stages = self.model.groups();
        stages.pop();
        let stages = stages.iter();
        stages
            .take_while(|stage| self.freeze.contains(stage))
            .count()
    }

    /// The number of leading stages whose weights and running statistics are frozen in this epoch, so that their
    /// output can be cached.
    pub fn frozen_stages(&self, epoch: u32) -> usize {
        if self.freeze_batch_norm || !self.model.has_batch_norm() {
            self.stages_without_gradients(epoch)
        } else {
            0
        }
    }
}

/// The classifier with which training begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Head {
    /// The default initialization of torch.nn.Linear
    Random,
    /// A linear probe: logistic regression on the pretrained features, with a fixed L2 penalty
    Fitted,
    /// The same linear probe with its logits scaled by 0.3, which leaves a loss for the backbone to learn from
    Soft,
    /// A linear probe with a cross-validated L2 penalty. It is epoch 1 and is validated by itself, so fine-tuning is
    /// kept only if it lowers the validation loss
    Probe,
}

/// The optimizers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Optimizer {
    /// torch.optim.Adam
    Adam,
    /// torch.optim.AdamW
    Adamw,
    /// torch.optim.SGD with momentum
    Sgd,
}

/// The names of some parameter groups. The alias keeps clap from taking it for a repeated flag.
pub type Groups = Vec<String>;

/// What a sample counts in the training loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClassWeights {
    /// All samples count alike
    None,
    /// All classes do, however many images each has, as with scikit-learn's balanced
    Balanced,
}

/// What BatchNorm computes with in training.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BatchNorm {
    /// Each rank normalises by the statistics of its own samples
    PerRank,
    /// All ranks normalise by the statistics of the global batch, as torch's SyncBatchNorm
    Sync,
    /// The running statistics normalise and do not change
    Frozen,
}

/// The coordinator checks the names, as they depend on the model.
fn groups(text: &str) -> Result<Groups, Infallible> {
    let names = text.split(',').filter(|_| text != "none");
    Ok(names.map(|name| name.trim().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{self, Refused};

    fn read(name: &str, value: &str) -> Result<Training, Refused> {
        settings::read([(name.to_owned(), value.to_owned())])
    }

    #[test]
    fn leading_stages_are_frozen_if_their_weights_and_statistics_are() {
        let mut training = read("freeze", "stem,layer1,layer3").unwrap();
        assert_eq!(training.frozen_stages(1), 0);
        training.freeze_batch_norm = true;
        assert_eq!(training.frozen_stages(9), 2);
        training.unfreeze_epoch = 3;
        assert_eq!([2, 3].map(|epoch| training.frozen_stages(epoch)), [2, 0]);
        let mut vit = read("freeze", "stem,blocks.0").unwrap();
        vit.model = Model::named("vit_small_patch14_dinov2").unwrap();
        assert_eq!(vit.frozen_stages(1), 2, "it has no BatchNorm to freeze");
    }

    #[test]
    fn what_is_not_given_has_its_default_and_every_setting_has_one() {
        let defaults = settings::defaults::<Training>();
        let all = settings::command::<Training>();
        assert_eq!(defaults.len(), all.get_arguments().count());
        assert_eq!(settings::read::<Training>(defaults), settings::read([]));
        let given = read("weight-decay", "0.5").unwrap();
        assert_eq!(given.weight_decay, 0.5);
        assert_eq!(given.batch_norm, BatchNorm::PerRank);
        let refused = read("help", "").unwrap_err();
        assert_eq!(refused.to_string(), "help is no setting");
        for list in ["layer1,stem", " layer1, stem"] {
            let frozen = read("freeze", list).unwrap().freeze;
            assert_eq!(frozen, ["layer1", "stem"]);
        }
    }
}
