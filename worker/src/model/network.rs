//! A model of `models` with its tensors. The caller chooses the precision and the memory format of the input.

use std::collections::HashMap;
use std::ops::Range;

use kernels::{Error, Statistics};
use models::state_dict::LoadPlan;
use models::{Architecture, Model, Pool, Role, TensorSpec};
use tch::{Device, Kind, Tensor};

use super::layers::Forward;
use super::parameter::Parameter;
use super::random::Draws;
use super::state::{LoadError, overwrite};
use super::{init, pretrained};

/// Predictions with their class activation maps, as float32 on the host.
#[derive(Debug)]
pub struct Explained {
    /// `[B, classes]`.
    pub logits: Tensor,
    /// `[B, features]`.
    pub features: Tensor,
    /// `[B, h, w]`: the logit of the predicted class at each position of the last feature map (Zhou et al.: "Learning
    /// deep features for discriminative localization", 2016).
    pub heat: Tensor,
}

/// A network on one device. [`parameters`](Self::parameters) and [`state`](Self::state) share its memory, so it sees
/// any change that is made to them in place.
#[derive(Debug)]
pub struct Network {
    model: Model,
    image_size: u32,
    architecture: Architecture,
    /// The state dict in its order, without gradients.
    state: Vec<(TensorSpec, Tensor)>,
    /// The same tensors by name. Parameters require gradients here.
    tensors: HashMap<String, Tensor>,
    parameters: Vec<Parameter>,
}

impl Network {
    /// A network with random weights, which depend on `seed` alone.
    pub fn new(model: Model, image_size: u32, classes: usize, device: Device, seed: u64) -> Self {
        let architecture = model.architecture(image_size);
        let (mut state, mut tensors, mut parameters) = (Vec::new(), HashMap::new(), Vec::new());
        let mut draws = Draws::new(seed);
        for spec in architecture.tensors(classes) {
            let tensor = init::create(&spec, &mut draws, device);
            if spec.role.is_parameter() {
                parameters.push(Parameter {
                    name: spec.name.clone(),
                    tensor: tensor.set_requires_grad(true),
                    group: spec.group,
                    role: spec.role,
                });
            }
            tensors.insert(spec.name.clone(), tensor.shallow_clone());
            state.push((spec, tensor.detach()));
        }
        Self {
            model,
            image_size,
            architecture,
            state,
            tensors,
            parameters,
        }
    }

    /// A network of the same shape on the same device, with random weights.
    pub fn another(&self) -> Self {
        let [_, bias] = self.head();
        Self::new(self.model, self.image_size, bias.numel(), bias.device(), 0)
    }

    /// The float32 logits `[B, classes]` of normalized images `[B, 3, H, W]` on the model's device. Channels_last
    /// images are fastest. It works under autocast.
    ///
    /// # Panics
    /// When libtorch refuses the shape or the device, or runs out of memory.
    pub fn forward(&self, images: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        self.forward_from(0, images, mode)
    }

    /// The output `[B, C, h, w]` of the first `frozen` stages, with BatchNorm's running statistics. If these are all
    /// stages, it is the classifier's input, `[B, features, 1, 1]`.
    pub fn forward_frozen(&self, frozen: usize, images: &Tensor) -> Result<Tensor, Error> {
        self.backbone(0..frozen, images, Statistics::Running)
    }

    /// The logits for `inputs`, the output of [`forward_frozen`](Self::forward_frozen).
    pub fn forward_from(
        &self,
        frozen: usize,
        inputs: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        Ok(self.classify(&self.features(frozen, inputs, mode)?))
    }

    /// The classifier's input `[B, features]` for the output of the first `frozen` stages, or for images if that is 0.
    pub fn features(
        &self,
        frozen: usize,
        inputs: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let stages = frozen..self.architecture.stages.len();
        Ok(self.backbone(stages, inputs, mode)?.flatten(1, -1))
    }

    /// The float32 logits for `features`.
    pub fn classify(&self, features: &Tensor) -> Tensor {
        let [weight, bias] = self.classifier();
        features.linear(weight, Some(bias)).to_kind(Kind::Float)
    }

    /// Logits and features side by side, `[B, classes + features]`, with BatchNorm's running statistics.
    pub fn evaluate(&self, frozen: usize, inputs: &Tensor) -> Result<Tensor, Error> {
        let features = self.features(frozen, inputs, Statistics::Running)?;
        let logits = self.classify(&features);
        Ok(Tensor::cat(&[logits, features.to_kind(Kind::Float)], 1))
    }

    /// Predicts with BatchNorm's running statistics, and computes class activation maps.
    pub fn explain(&self, images: &Tensor) -> Result<Explained, Error> {
        let mode = Statistics::Running;
        let maps = self.stages(0..self.architecture.stages.len(), images, mode)?;
        let features = self.pre_logits(&self.pool(&maps), mode)?.flatten(1, -1);
        let logits = self.classify(&features);
        let maps = self.pre_logits(&self.positions(&maps), mode)?;
        // The rest is little work, for which a GPU would load further libraries.
        let [weights, _] = self.classifier();
        let [maps, features, logits, weights] = [&maps, &features, &logits, weights]
            .map(|of| of.to_device(Device::Cpu).to_kind(Kind::Float));
        let weights = weights.index_select(0, &logits.argmax(1, false));
        let heat = Tensor::einsum("bchw,bc->bhw", &[maps, weights], None::<i64>);
        Ok(Explained {
            logits,
            features,
            heat: heat.to_kind(Kind::Float),
        })
    }

    /// Computes these stages. Pooling and the pre-logits layers count as a part of the last one.
    fn backbone(
        &self,
        stages: Range<usize>,
        x: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let pools = stages.contains(&(self.architecture.stages.len() - 1));
        let maps = self.stages(stages, x, mode)?;
        if pools {
            self.pre_logits(&self.pool(&maps), mode)
        } else {
            Ok(maps)
        }
    }

    fn stages(
        &self,
        stages: Range<usize>,
        x: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let mut stages = self.architecture.stages[stages].iter();
        stages.try_fold(x.shallow_clone(), |x, stage| {
            self.pass(mode).layers(&stage.layers, &x)
        })
    }

    fn pool(&self, maps: &Tensor) -> Tensor {
        match self.architecture.pool {
            Pool::Mean => maps.adaptive_avg_pool2d([1, 1]),
            Pool::ClassToken => maps.narrow(3, 0, 1),
        }
    }

    /// The last feature map as a grid over the image, without a class token.
    fn positions(&self, maps: &Tensor) -> Tensor {
        match self.architecture.pool {
            Pool::Mean => maps.shallow_clone(),
            Pool::ClassToken => {
                let patches = maps.size()[3] - 1;
                let grid = [patches.isqrt(); 2];
                maps.select(2, 0).narrow(2, 1, patches).unflatten(2, grid)
            }
        }
    }

    fn pre_logits(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        self.pass(mode).layers(&self.architecture.pre_logits, x)
    }

    fn pass<'a>(&'a self, statistics: Statistics<'a>) -> Forward<'a> {
        let tensors = &self.tensors;
        Forward {
            tensors,
            statistics,
        }
    }

    fn classifier(&self) -> [&Tensor; 2] {
        let names = self.architecture.classifier_names();
        names.map(|name| &self.tensors[&name])
    }

    /// The classifier's weight `[classes, features]` and bias, without gradients. They share its memory.
    pub fn head(&self) -> [Tensor; 2] {
        self.classifier().map(Tensor::detach)
    }

    /// Increments `num_batches_tracked` after the first `frozen` stages, as PyTorch does in a training-mode forward
    /// pass. [`forward`](Self::forward) leaves that to the caller, because a CUDA graph would not replay it.
    pub fn count_batch(&self, frozen: usize) {
        for mut count in self.buffers(Role::BatchCounter, frozen) {
            let _ = count.g_add_scalar_(1);
        }
    }

    /// The running means and variances after the first `frozen` stages. They share the model's memory.
    pub fn batch_norm_statistics(&self, frozen: usize) -> Vec<Tensor> {
        self.buffers(Role::RunningStatistic, frozen).collect()
    }

    fn buffers(&self, role: Role, frozen: usize) -> impl Iterator<Item = Tensor> {
        let found =
            (self.state.iter()).filter(move |(spec, _)| spec.role == role && spec.group >= frozen);
        found.map(|(_, tensor)| tensor.shallow_clone())
    }

    pub fn parameters(&self) -> &[Parameter] {
        &self.parameters
    }

    /// The description of each entry of [`state`](Self::state).
    pub fn specs(&self) -> impl Iterator<Item = &TensorSpec> {
        self.state.iter().map(|(spec, _)| spec)
    }

    /// The state dict, without gradients. It shares the model's memory, so copy what must outlast the next step.
    pub fn state(&self) -> Vec<(String, Tensor)> {
        let entry =
            |(spec, tensor): &(TensorSpec, Tensor)| (spec.name.clone(), tensor.shallow_clone());
        self.state.iter().map(entry).collect()
    }

    /// Overwrites the whole state in place with entries of any floating type and device. Only batch counters may be
    /// missing.
    ///
    /// # Errors
    /// Lists every missing, unexpected or misshapen entry. The model is unchanged then.
    pub fn load(&mut self, entries: Vec<(String, Tensor)>) -> Result<(), LoadError> {
        let entries = entries.into_iter().collect();
        let counters = self.specs().filter(|spec| spec.role == Role::BatchCounter);
        let counters: Vec<&str> = counters.map(|spec| spec.name.as_str()).collect();
        overwrite(&self.state(), &entries, |name| counters.contains(&name))
    }

    /// Loads the entries of a file of pretrained weights, as [`models::state_dict::plan_load`] decides.
    pub fn load_pretrained(
        &mut self,
        entries: Vec<(String, Tensor)>,
    ) -> Result<LoadPlan, LoadError> {
        let [_, bias] = self.head();
        pretrained::load(self.model, bias.numel(), &self.state(), entries)
    }
}
