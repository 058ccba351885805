//! The networks of `common::resnet` with torchvision's initialisation. Chooses no precision and no
//! memory format of its input: both are the caller's.

use std::collections::BTreeMap;
use std::ops::Range;

use common::resnet::Model;
use kernels::{Error, Statistics};
use tch::{Device, Kind, Tensor};

use super::builder::{Builder, Conv};
use super::parameter::{Parameter, group_of};
use super::state::{LoadError, overwrite};

const COUNTER: &str = ".num_batches_tracked";
/// The group of the classifier, behind all layers.
const HEAD: usize = protocol::PARAMETER_GROUPS.len() - 1;

/// What [`ResNet::load`] did with the classifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Head {
    /// Taken from the entries.
    Loaded,
    /// Kept as it was, because the entries are for another number of classes.
    Kept {
        /// The number of classes that the entries are for.
        classes_in_file: i64,
    },
    /// Kept as it was, because the entries have none.
    Absent,
}

/// Of some images, float and on the host.
#[derive(Debug)]
pub struct Explained {
    /// `[B, classes]`.
    pub logits: Tensor,
    /// `[B, features]`.
    pub features: Tensor,
    /// `[B, h, w]`: how much each place of the last layer speaks for the most probable class (Zhou et al.: "Learning
    /// deep features for discriminative localization", 2016).
    pub heat: Tensor,
}

#[derive(Debug)]
struct Block {
    group: usize,
    /// One after the other; the result of the last is added to the shortcut.
    convs: Vec<Conv>,
    /// `None` where the input itself is added.
    shortcut: Option<Conv>,
}

/// The network. Layers, [`parameters`](Self::parameters) and [`state`](Self::state) are handles
/// to the same memory, so a change of one in place is seen by all.
#[derive(Debug)]
pub struct ResNet {
    stem: Conv,
    blocks: Vec<Block>,
    fc: (Tensor, Tensor),
    parameters: Vec<Parameter>,
    state: Vec<(String, Tensor)>,
    model: Model,
}

impl ResNet {
    /// Fresh weights, distributed as torchvision's are and the same for the same `seed`.
    pub fn new(model: Model, classes: i64, device: Device, seed: u64) -> Self {
        let layers = model.layers(model.width());
        let mut builder = Builder::new(device, seed);
        let stem = builder.conv(&layers.stem);
        let blocks = layers.blocks.iter().map(|block| Block {
            group: group_of(&block.convolutions[0].name),
            convs: (block.convolutions.iter())
                .map(|conv| builder.conv(conv))
                .collect(),
            shortcut: block.shortcut.as_ref().map(|conv| builder.conv(conv)),
        });
        let blocks = blocks.collect();
        let fc = builder.linear("fc", layers.features as i64, classes);
        let Builder {
            parameters, state, ..
        } = builder;
        Self {
            stem,
            blocks,
            fc,
            parameters,
            state,
            model,
        }
    }

    /// The same network, for as many classes and on the same device, with fresh weights.
    pub fn another(&self) -> Self {
        let (_, bias) = &self.fc;
        Self::new(self.model, bias.numel() as i64, bias.device(), 0)
    }

    /// float32 logits `[B, classes]` of images `[B, 3, H, W]`, normalised as ImageNet's and on
    /// the model's device. Channels_last images are quickest. Works under autocast.
    /// # Panics
    /// When libtorch refuses: another shape or device, or no memory.
    pub fn forward(&self, images: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        self.forward_from(0, images, mode)
    }

    /// What the first `cut` groups make of images, by their running statistics: `[B, C, h, w]`. The head needs
    /// no more than the mean over all places.
    pub fn before(&self, cut: usize, images: &Tensor) -> Result<Tensor, Error> {
        let maps = self.maps(0..cut, images, Statistics::Running)?;
        Ok(if cut == HEAD {
            maps.adaptive_avg_pool2d([1, 1])
        } else {
            maps
        })
    }

    /// The logits of `inputs`, which are what [`before`](Self::before) gives for this `cut`.
    pub fn forward_from(
        &self,
        cut: usize,
        inputs: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let features = self.features(cut, inputs, mode)?;
        let logits = features.linear(&self.fc.0, Some(&self.fc.1));
        Ok(logits.to_kind(Kind::Float))
    }

    /// Logits and features side by side, `[B, classes + features]`, without a change of running statistics.
    pub fn judged(&self, cut: usize, inputs: &Tensor) -> Result<Tensor, Error> {
        let features = self.features(cut, inputs, Statistics::Running)?;
        let logits = features.linear(&self.fc.0, Some(&self.fc.1));
        Ok(Tensor::cat(
            &[logits, features].map(|of| of.to_kind(Kind::Float)),
            1,
        ))
    }

    /// What it says of images, and why, without a change of running statistics.
    pub fn explained(&self, images: &Tensor) -> Result<Explained, Error> {
        let maps = self.maps(0..HEAD, images, Statistics::Running)?;
        let features = pooled(&maps);
        let logits = features.linear(&self.fc.0, Some(&self.fc.1));
        // It is little, and would take further libraries of a GPU.
        let [maps, features, logits, weights] = [&maps, &features, &logits, &self.fc.0]
            .map(|of| of.to_device(Device::Cpu).to_kind(Kind::Float));
        let weights = weights.index_select(0, &logits.argmax(1, false));
        let heat = Tensor::einsum("bchw,bc->bhw", &[maps, weights], None::<i64>);
        Ok(Explained {
            logits,
            features,
            heat: heat.to_kind(Kind::Float),
        })
    }

    /// What the classifier gets of the inputs at a cut, which at 0 are images: `[B, features]`.
    pub fn features(
        &self,
        cut: usize,
        inputs: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        Ok(pooled(&self.maps(cut..HEAD, inputs, mode)?))
    }

    /// What the last of these groups makes of the inputs of the first, `[B, C, h, w]`.
    fn maps(
        &self,
        groups: Range<usize>,
        inputs: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let mut x = inputs.shallow_clone();
        if groups.contains(&0) {
            x = self.stem.forward(&x);
            x = self.stem.norm.forward_relu_max_pool(&x, mode)?;
        }
        for block in self.blocks.iter().filter(|of| groups.contains(&of.group)) {
            x = block.forward(&x, mode)?;
        }
        Ok(x)
    }

    /// Weight `[classes, features]` and bias of the classifier, without gradients, sharing its memory.
    pub fn head(&self) -> [Tensor; 2] {
        [self.fc.0.detach(), self.fc.1.detach()]
    }

    /// Counts a batch in `num_batches_tracked`, as PyTorch does in a forward pass that moves the
    /// running statistics. [`forward`](Self::forward) leaves it to the caller, since a GPU may
    /// repeat what was recorded. Groups before the `cut` count none.
    pub fn count_batch(&self, cut: usize) {
        let counts = self.behind(cut).filter(|(name, _)| is_counter(name));
        for (_, count) in counts {
            let _ = count.shallow_clone().g_add_scalar_(1);
        }
    }

    /// Every trained tensor, in torchvision's order.
    pub fn parameters(&self) -> &[Parameter] {
        &self.parameters
    }

    /// The running means and variances behind the `cut`, sharing the model's memory: what ranks average.
    pub fn batch_norm_statistics(&self, cut: usize) -> Vec<Tensor> {
        let statistics = self.behind(cut).filter(|(name, _)| is_statistic(name));
        statistics
            .map(|(_, tensor)| tensor.shallow_clone())
            .collect()
    }

    fn behind(&self, cut: usize) -> impl Iterator<Item = &(String, Tensor)> {
        (self.state.iter()).filter(move |(name, _)| group_of(name) >= cut)
    }

    /// The state dict in torchvision's order, without gradients, sharing the model's memory:
    /// copy what must outlast the next step.
    pub fn state(&self) -> Vec<(String, Tensor)> {
        self.state
            .iter()
            .map(|(name, tensor)| (name.clone(), tensor.shallow_clone()))
            .collect()
    }

    /// Overwrites the state, in place, with entries of any floating type and device. A
    /// classifier for another number of classes is passed over, and may lack. Counts of batches may lack, as
    /// they do in files from before PyTorch 0.4.1.
    ///
    /// # Errors
    /// Lists every missing, unexpected or misshapen entry; the model is unchanged then.
    pub fn load(&mut self, entries: Vec<(String, Tensor)>) -> Result<Head, LoadError> {
        let mut entries: BTreeMap<String, Tensor> = entries.into_iter().collect();
        let head = self.head_of(&entries);
        if head != Head::Loaded {
            entries.remove("fc.weight");
            entries.remove("fc.bias");
        }
        overwrite(&self.state, &entries, |name| {
            is_counter(name) || (head != Head::Loaded && name.starts_with("fc."))
        })?;
        Ok(head)
    }

    /// Only a classifier that is sound in itself counts as one for other classes; the rest is
    /// left to be reported.
    fn head_of(&self, entries: &BTreeMap<String, Tensor>) -> Head {
        let size = |name| entries.get(name).map(Tensor::size);
        let (weight, bias) = match (size("fc.weight"), size("fc.bias")) {
            (Some(weight), Some(bias)) => (weight, bias),
            (None, None) => return Head::Absent,
            _ => return Head::Loaded,
        };
        let [classes, features] = self.fc.0.size()[..] else {
            return Head::Loaded;
        };
        match (&weight[..], &bias[..]) {
            (&[rows, columns], &[length])
                if rows == length && columns == features && rows != classes =>
            {
                Head::Kept {
                    classes_in_file: rows,
                }
            }
            _ => Head::Loaded,
        }
    }
}

fn pooled(maps: &Tensor) -> Tensor {
    maps.adaptive_avg_pool2d([1, 1]).flatten(1, -1)
}

impl Conv {
    fn forward(&self, x: &Tensor) -> Tensor {
        let none: Option<&Tensor> = None;
        x.conv2d(
            &self.weight,
            none,
            [self.stride; 2],
            [self.padding; 2],
            [1, 1],
            1,
        )
    }
}

impl Block {
    fn forward(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        let mut out = x.shallow_clone();
        for (number, conv) in (1..).zip(&self.convs) {
            out = conv.forward(&out);
            if number < self.convs.len() {
                out = conv.norm.forward_relu(&out, mode)?;
                continue;
            }
            let shortcut = match &self.shortcut {
                None => x.shallow_clone(),
                Some(conv) => conv.norm.forward(&conv.forward(x), mode)?,
            };
            out = conv.norm.forward_add_relu(&out, &shortcut, mode)?;
        }
        Ok(out)
    }
}

/// Whether an entry of the state counts batches. A rank without samples counts none.
pub fn is_counter(name: &str) -> bool {
    name.ends_with(COUNTER)
}

/// Whether an entry of the state is a running mean or variance.
pub fn is_statistic(name: &str) -> bool {
    name.ends_with(".running_mean") || name.ends_with(".running_var")
}
