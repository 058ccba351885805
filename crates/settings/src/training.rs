//! The hyperparameters of a training step, which the coordinator sends to all workers. A worker reads one as
//! `settings.training.NAME`. docs/development/architecture.md says how to add one.

use std::convert::Infallible;

use clap::builder::TypedValueParser;
use clap::{ArgAction, Args, ValueEnum};
use declaration::{
    OnResume, Settings, angle, below_one, between, display_as_word, not_negative, whole,
};
use models::{Architecture, InputShape, Model, Readout, STEPS_TO_NEW_STATISTICS};

use crate::augment::{Augment, AugmentOn, FlipChance};
use crate::image_sizes::ImageSizes;
use crate::model::{AskedModel, ModelParser};

#[derive(Debug, Clone, PartialEq, Args, Settings)]
#[command(next_help_heading = "Model and recipe")]
#[setting(on_resume = OnResume::Training)]
pub struct Training {
    /// The architecture: a name such as convnext_tiny, timm:NAME, a model file, or `auto`
    // The coordinator replaces `auto` by a candidate before it reads these settings.
    #[arg(long, value_name = "NAME", default_value = "resnet18", long_help = model_help(), hide_possible_values = true,
        value_parser = ModelParser { accepts_sources: false }.map(|name| Model::named(&name).unwrap_or_default()))]
    #[setting(asked = AskedModel, on_resume = OnResume::INPUT, affects_speed)]
    pub model: Model,

    /// How the head is initialized. Every kind except random costs one forward pass over the
    /// training set. Only probe and multilayer replace the rows of a pretrained head that match the classes
    #[arg(long, value_name = "KIND", default_value = "random")]
    pub head: Head,

    /// Refit --head probe or multilayer on the training and validation images, as scikit-learn's refit. The validation
    /// metrics are those before the refit
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, action = ArgAction::Set,
        default_value = "false", default_missing_value = "true")]
    #[setting(on_resume = OnResume::Fixed("checkpoints hold the refitted head"))]
    pub refit: bool,

    /// Data augmentation of the training images; each level includes the previous ones. The random draws depend only
    /// on --seed, the epoch and the image, not on the number of workers
    #[arg(long, value_name = "KIND", default_value = "none")]
    #[setting(on_resume = OnResume::Fixed("the cached images depend on it"), is_of_steps, is_shared, affects_speed)]
    pub augment: Augment,

    /// Where images are cropped, flipped and rotated. The results differ only in rounding
    #[arg(long, value_name = "PLACE", default_value = "auto")]
    #[setting(is_of_steps, is_shared)]
    pub augment_on: AugmentOn,

    /// Smallest share of the image in a random crop, as in RandomResizedCrop's scale. It applies from --augment
    /// standard on
    #[arg(long, value_name = "FRACTION", default_value = "0.08", value_parser = between)]
    #[setting(is_of_steps, is_shared)]
    pub crop_scale: f64,

    /// Largest rotation of a random affine transform, as torchvision's RandomAffine. The transform also shears by up
    /// to 0.7 times this angle, and shifts by up to 5 %. It applies from --augment standard on; 0 disables it
    #[arg(long, value_name = "DEGREES", default_value = "0", value_parser = angle)]
    #[setting(is_of_steps, is_shared)]
    pub affine_degrees: f64,

    /// Probability of a horizontal flip, as timm's --hflip. It applies from --augment flip on. `auto` is 0.5, but 0 if
    /// the flip turns one class into another
    #[arg(long, value_name = "P|auto", default_value = "auto")]
    #[setting(is_of_steps, is_shared)]
    pub hflip: FlipChance,

    /// Probability of a vertical flip, as timm's --vflip. It takes the values of --hflip
    #[arg(long, value_name = "P|auto", default_value = "0")]
    #[setting(is_of_steps, is_shared)]
    pub vflip: FlipChance,

    /// Progressive resizing: train the first epochs on smaller images, which is faster. `128:3,160:6,224`
    /// uses 128 pixels up to epoch 3, 160 up to epoch 6, and then 224. The last size must be --image-size,
    /// which validation always uses
    #[arg(long, value_name = "SIZES", default_value = "none")]
    #[setting(affects_speed)]
    pub image_size_schedule: ImageSizes,

    /// Probability of erasing a random rectangle of a training image, as torchvision's RandomErasing and
    /// timm's --reprob
    #[arg(long, value_name = "P", default_value = "0", value_parser = below_one)]
    #[setting(is_of_steps)]
    pub random_erasing: f64,

    /// Mixup alpha, such as 0.2, as timm's --mixup; 0 disables it. Each image and its label are blended with
    /// the previous sample of the global batch, with a weight drawn from Beta(ALPHA, ALPHA)
    #[arg(long, value_name = "ALPHA", default_value = "0", value_parser = not_negative)]
    #[setting(is_of_steps)]
    pub mixup: f64,

    /// CutMix alpha, usually 1, as timm's --cutmix; 0 disables it. A rectangle of each image is replaced from
    /// the previous sample of the global batch. Together with --mixup, each step uses one of the two
    #[arg(long, value_name = "ALPHA", default_value = "0", value_parser = not_negative)]
    #[setting(is_of_steps)]
    pub cutmix: f64,

    /// Stochastic depth, such as 0.1, as timm's --drop-path; 0 disables it. The probability of skipping a residual
    /// branch rises linearly over the blocks to this rate. The draws are seeded as for --augment
    #[arg(long, value_name = "RATE", default_value = "0", value_parser = below_one)]
    #[setting(is_of_steps)]
    pub drop_path: f64,

    /// The optimizer, as in torch.optim with fused=True. sgd needs a larger --lr than adam and adamw
    #[arg(long, value_name = "KIND", default_value = "adam")]
    #[setting(on_resume = OnResume::Fixed("checkpoints hold the optimizer's state"), is_of_steps)]
    pub optimizer: Optimizer,

    /// Weight decay, as in torch.optim: an L2 penalty for adam and sgd, and decoupled weight decay for adamw.
    /// It applies to all parameters that --filter-bias-and-norm does not exempt
    #[arg(long, value_name = "FACTOR", default_value = "0", value_parser = not_negative)]
    #[setting(is_of_steps)]
    pub weight_decay: f64,

    /// Exempt biases, normalization layers, layer scales and embeddings from weight decay, as timm does by
    /// default
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, action = ArgAction::Set,
        default_value = "false", default_missing_value = "true")]
    #[setting(is_of_steps)]
    pub filter_bias_and_norm: bool,

    /// Momentum of --optimizer sgd, as in torch.optim.SGD
    #[arg(long, value_name = "FACTOR", default_value = "0.9", value_parser = below_one)]
    #[setting(is_of_steps)]
    pub momentum: f64,

    /// Use Nesterov momentum with --optimizer sgd
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, action = ArgAction::Set,
        default_value = "false", default_missing_value = "true")]
    #[setting(is_of_steps)]
    pub nesterov: bool,

    /// Clip the gradients to this global L2 norm, as torch.nn.utils.clip_grad_norm_ and timm's --clip-grad; 0
    /// disables clipping
    #[arg(long, value_name = "NORM", default_value = "0", value_parser = not_negative)]
    #[setting(is_of_steps)]
    pub clip_grad_norm: f64,

    /// Label smoothing of the training loss, as in torch.nn.CrossEntropyLoss
    #[arg(long, value_name = "EPSILON", default_value = "0", value_parser = below_one)]
    #[setting(is_of_steps)]
    pub label_smoothing: f64,

    /// Class weights of the training loss and of linear probes, as the weight argument of torch.nn.CrossEntropyLoss
    #[arg(long, value_name = "KIND", default_value = "none")]
    #[setting(is_shared)]
    pub class_weights: ClassWeights,

    /// Parameter groups to freeze until --unfreeze-epoch, such as `stem,layer1`, as with requires_grad_(False); see
    /// docs/reference/models.md. Their BatchNorm statistics still follow --batch-norm, unless you pass
    /// --freeze-batch-norm
    #[arg(long, value_name = "GROUPS", default_value = "none", value_parser = groups)]
    #[setting(text = groups_text, is_of_steps)]
    pub freeze: Groups,

    /// Also freeze BatchNorm's running statistics, as in eval() mode, in the leading frozen groups. This enables the
    /// feature cache: their output is computed once per image, unless the image is augmented or several GPUs train.
    /// Models without BatchNorm do not need this flag
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, action = ArgAction::Set,
        default_value = "false", default_missing_value = "true")]
    #[setting(is_of_steps)]
    pub freeze_batch_norm: bool,

    /// First epoch in which the groups of --freeze are trained; 0 keeps them frozen
    #[arg(long, value_name = "N", default_value = "0", value_parser = whole::<u32>(0..))]
    #[setting(is_of_steps)]
    pub unfreeze_epoch: u32,

    /// Decay of an exponential moving average (EMA) of the weights, such as 0.98, as timm's
    /// --model-ema-decay; 0 disables it. The EMA is validated and saved in place of the weights. It averages
    /// about 1/(1-DECAY) steps, which should be few compared with the run
    #[arg(long, value_name = "DECAY", default_value = "0", value_parser = below_one)]
    #[setting(on_resume = OnResume::Fixed("checkpoints hold the EMA weights"), is_of_steps)]
    pub ema: f64,

    /// The statistics that BatchNorm uses in training. With ghost, sync and frozen, results do not depend on the
    /// number of workers beyond rounding
    #[arg(long, value_name = "KIND", default_value = "per-rank")]
    #[setting(on_resume = OnResume::INPUT, is_of_steps, affects_speed)]
    pub batch_norm: BatchNorm,

    /// Precise BN: before each validation, recompute BatchNorm's statistics from up to N training images, as
    /// torch.optim.swa_utils.update_bn; 0 disables it. They are validated and saved in place of the running statistics,
    /// which lag in a short run. Training does not change. N is at least 32. After a linear probe, it starts after 30
    /// steps
    #[arg(long, value_name = "N", default_value = "0", value_parser = precise_images)]
    #[setting(is_of_steps, is_shared)]
    pub precise_batch_norm: u32,

    /// The kernels for convolutions and other layers. They differ only in rounding and speed
    #[arg(
        long,
        value_name = "KIND",
        default_value = "auto",
        help_heading = "Compute"
    )]
    pub convolution: Convolution,

    /// The format in which workers all-reduce their gradients. bf16 halves the traffic, as PyTorch's bf16_compress_hook,
    /// and changes the rounding. --recipe auto chooses it if the network is slow
    #[arg(
        long,
        value_name = "KIND",
        default_value = "none",
        help_heading = "Compute"
    )]
    #[setting(is_of_steps)]
    pub gradient_compression: GradientCompression,
}

display_as_word!(
    Head,
    Optimizer,
    ClassWeights,
    BatchNorm,
    Convolution,
    GradientCompression
);

/// The long help of `--model`. Only it lists the models, so that the short help fits on one screen.
fn model_help() -> String {
    let models = Model::ALL.iter().filter(|model| **model != Model::TINY);
    let names: Vec<_> = models.map(|model| model.name()).collect();
    format!(
        "The architecture, by its name in timm: {}. `auto` cross-validates linear probes of several backbones on a \
         sample of the training images, and trains the best. NAME.TAG, such as resnet50.a1_in1k, and a folder from the \
         Hugging Face Hub select other weights of timm. A FILE from finetune_rs.export_model trains your own model. \
         timm:NAME, torchvision:NAME and hf:REPO export a model of that library, which needs the Python package",
        names.join(", ")
    )
}

impl Training {
    /// The network for inputs of this shape, with the head that these settings ask for.
    pub fn architecture(&self, input: InputShape) -> Architecture {
        let architecture = self.model.architecture(input);
        architecture.with_readout(self.head.readout(), input)
    }

    /// Whether the weights of epoch 1 are a linear probe that is fitted to the validation images too.
    pub fn refits(&self) -> bool {
        self.refit && self.head.is_probe()
    }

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

    /// Whether the steps of this epoch update any of BatchNorm's running statistics. Those of a linear probe do not.
    fn updates_statistics(&self, epoch: u32) -> bool {
        let stages = self.model.groups().len() - 1;
        self.model.has_batch_norm()
            && self.batch_norm != BatchNorm::Frozen
            && self.frozen_stages(epoch) < stages
            && (!self.head.is_probe() || epoch > 1)
    }

    /// The first epoch whose steps update running statistics, if there is one. All later epochs do so too.
    pub fn first_epoch_with_statistics(&self) -> Option<u32> {
        [1, 2, self.unfreeze_epoch.max(2)]
            .into_iter()
            .find(|epoch| self.updates_statistics(*epoch))
    }

    /// Whether the running statistics are adapted to the data before the head is fitted. The steps will normalize by the
    /// statistics of a batch, under which a head that suits the pretrained ones can be worse than chance.
    pub fn adapts_statistics(&self) -> bool {
        matches!(self.head, Head::Fitted | Head::Soft) && self.updates_statistics(1)
    }

    /// Whether the running statistics after this `epoch` of so many `steps` still hold much of the pretrained ones, to which
    /// the head was fitted. Precise BN would discard them, and the steps have not yet made up for that.
    pub fn needs_initial_statistics(&self, epoch: u32, steps: usize) -> bool {
        let epochs = (1..=epoch).filter(|epoch| self.updates_statistics(*epoch));
        self.head != Head::Random
            && !self.adapts_statistics()
            && epochs.count() * steps < STEPS_TO_NEW_STATISTICS
    }
}

/// The fewest images of precise BN. Statistics of fewer are so noisy that they ruin a model.
const MIN_PRECISE_IMAGES: u32 = 32;

fn precise_images(text: &str) -> Result<u32, String> {
    let images: u32 = whole(0..)(text)?;
    Ok(if images == 0 {
        0
    } else {
        images.max(MIN_PRECISE_IMAGES)
    })
}

/// How the classification head is initialized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Head {
    /// The default initialization of torch.nn.Linear
    Random,
    /// A linear probe: logistic regression on the pretrained features, with a fixed L2 penalty
    Fitted,
    /// The same linear probe with its logits scaled by 0.3, which leaves a loss for the backbone to learn from
    Soft,
    /// A linear probe with a cross-validated L2 penalty. It is validated as epoch 1, so fine-tuning is kept only if it
    /// lowers the validation loss
    Probe,
    /// A ridge regression on six blocks of a frozen backbone, which --recipe auto tries unasked. On CPUs, it
    /// often replaces fine-tuning, in far less time. timm cannot load this head
    Multilayer,
}

impl Head {
    /// Whether the head is a linear probe, whose fit is the first epoch.
    pub fn is_probe(self) -> bool {
        matches!(self, Self::Probe | Self::Multilayer)
    }

    pub fn readout(self) -> Readout {
        match self {
            Self::Multilayer => Readout::Multilayer,
            Self::Random | Self::Fitted | Self::Soft | Self::Probe => Readout::LastLayer,
        }
    }
}

/// The optimizer that updates the weights.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Optimizer {
    /// torch.optim.Adam
    Adam,
    /// torch.optim.AdamW
    Adamw,
    /// torch.optim.SGD with momentum
    Sgd,
}

/// A list of parameter group names. The alias keeps clap from treating the `Vec` as a repeated flag.
pub type Groups = Vec<String>;

/// How classes are weighted in the training loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClassWeights {
    /// Weight all samples equally
    None,
    /// Weight each class by its inverse frequency, as scikit-learn's class_weight="balanced"
    Balanced,
}

/// The statistics that BatchNorm normalizes with in training.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BatchNorm {
    /// Each worker uses its own samples, as under DistributedDataParallel
    PerRank,
    /// Each group of 16 samples uses its own statistics, and workers get whole groups
    Ghost,
    /// All workers use the global batch, as with torch.nn.SyncBatchNorm
    Sync,
    /// The running statistics stay fixed, as in eval() mode
    Frozen,
}

/// The kernels with which a worker computes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Convolution {
    /// finetune's fused kernels on a CPU in fp32, and on a GPU with C10D_CUDA_KERNELS=1
    Auto,
    /// libtorch's kernels, as in PyTorch
    Direct,
    /// finetune's kernels on a CPU in bf16 too; --precision auto then chooses fp32, unless the CPU has AMX
    Fused,
}

/// The format of the gradients in the all-reduce.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum GradientCompression {
    /// float32
    None,
    /// bfloat16; the loss, the weights and the optimizer keep their precision
    Bf16,
}

/// Parses a comma-separated list of parameter groups. The coordinator checks the names, as they depend on the
/// model.
fn groups(text: &str) -> Result<Groups, Infallible> {
    let names = text.split(',').filter(|_| text != "none");
    Ok(names.map(|name| name.trim().to_owned()).collect())
}

fn groups_text(groups: &[String]) -> String {
    match groups {
        [] => "none".to_owned(),
        _ => groups.join(","),
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;
    use declaration::{self as parse, Refused};

    fn read(name: &str, value: &str) -> Result<Training, Refused> {
        parse::read([(name.to_owned(), value.to_owned())])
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
    fn statistics_change_from_the_first_epoch_that_trains_a_stage_on_batch_statistics() {
        let first = |flags: &[(&str, &str)]| {
            let flags = flags
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()));
            let training: Training = parse::read(flags).unwrap();
            training.first_epoch_with_statistics()
        };
        let backbone = ("freeze", "stem,layer1,layer2,layer3,layer4");
        let statistics = ("freeze-batch-norm", "true");
        assert_eq!(first(&[]), Some(1));
        assert_eq!(first(&[backbone]), Some(1));
        assert_eq!(first(&[("head", "probe")]), Some(2));
        assert_eq!(
            first(&[backbone, statistics, ("unfreeze-epoch", "4")]),
            Some(4)
        );
        assert_eq!(first(&[backbone, statistics]), None);
        assert_eq!(first(&[("batch-norm", "frozen")]), None);
        assert_eq!(first(&[("model", "convnext_tiny")]), None);
    }

    #[test]
    fn precise_batch_norm_gets_enough_images() {
        let images = |text| read("precise-batch-norm", text).unwrap().precise_batch_norm;
        assert_eq!(["0", "1", "40"].map(images), [0, 32, 40]);
    }

    #[test]
    fn only_a_probe_needs_the_initial_statistics_and_only_for_some_steps() {
        let needs = |head| {
            let training = read("head", head).unwrap();
            [2, 3, 4].map(|epoch| training.needs_initial_statistics(epoch, 10))
        };
        assert_eq!(needs("random"), [false; 3]);
        assert_eq!(needs("soft"), [false; 3]);
        assert_eq!(needs("probe"), [true, true, false]);
    }

    #[test]
    fn what_is_not_given_has_its_default_and_every_setting_has_one() {
        let defaults = parse::defaults::<Training>();
        let all = parse::command::<Training>();
        assert_eq!(defaults.len(), all.get_arguments().count());
        let flags = defaults
            .iter()
            .map(|(name, value)| format!("--{name}={value}"));
        let matches = all.no_binary_name(true).get_matches_from(flags);
        let explicit = Training::from_arg_matches(&matches).unwrap();
        assert_eq!(parse::read([]), Ok(explicit));
        let given = read("weight-decay", "0.5").unwrap();
        assert_eq!(given.weight_decay, 0.5);
        assert_eq!(given.batch_norm, BatchNorm::PerRank);
        let refused = read("help", "").unwrap_err();
        assert_eq!(refused.to_string(), "help is not a setting");
        for list in ["layer1,stem", " layer1, stem"] {
            let frozen = read("freeze", list).unwrap().freeze;
            assert_eq!(frozen, ["layer1", "stem"]);
        }
    }
}
