//! An architecture from `models` together with its tensors. The caller chooses the precision and the memory
//! format of the input.

use std::collections::HashMap;
use std::ops::Range;

use kernels::Error;
use models::state_dict::LoadPlan;
use models::{
    Architecture, FeatureGroup, ImageSize, InputShape, Layer, Model, Pool, Readout, Role,
    TensorSpec,
};
use settings::training::Convolution;
use tch::{Device, Kind, Tensor};

use super::drop_path::DropPath;
use super::fused::{self, FusedStages};
use super::norm::Statistics;
use super::parameter::Parameter;
use super::pass::Forward;
use super::random::Generator;
use super::state::{LoadError, overwrite};
use super::{exported, init, multilayer, no_grad, pretrained};
use crate::policy::Kernels;

/// The most stages that [`Network::stage_features`] reads.
const POOLED_STAGES: usize = 4;

/// Predictions with their class activation maps, as float32 on the host.
#[derive(Debug)]
pub struct Explained {
    /// The logits, `[B, classes]`.
    pub logits: Tensor,
    /// The pooled features of the last layer, `[B, features]`.
    pub features: Tensor,
    /// The class activation maps, `[B, h, w]`: the predicted class's logit at each position of the last
    /// feature map (Zhou et al.: "Learning deep features for discriminative localization", 2016). A multilayer
    /// head has none, because its logits are no sums over one feature map: its maps are a single zero.
    pub cam: Tensor,
}

/// A network on one device. The tensors from [`parameters`](Self::parameters) and [`state`](Self::state)
/// share its memory, so changing them in place changes the network.
#[derive(Debug)]
pub struct Network {
    model: Model,
    input: InputShape,
    architecture: Architecture,
    /// The entries of the state dict in order, detached from autograd.
    state: Vec<(TensorSpec, Tensor)>,
    /// The state dict's tensors by name, for the forward pass. Parameters require gradients here.
    tensors: HashMap<String, Tensor>,
    constants: Vec<Tensor>,
    parameters: Vec<Parameter>,
    kernels: Kernels,
    drop_path: Option<DropPath>,
    fused: FusedStages,
}

impl Network {
    /// Creates a network with random weights, which depend only on `seed`.
    pub fn new(
        model: Model,
        input: impl Into<InputShape>,
        classes: usize,
        device: Device,
        seed: u64,
    ) -> Self {
        Self::with_readout(
            model,
            Readout::LastLayer,
            input.into(),
            classes,
            device,
            Some(seed),
        )
    }

    /// Like [`new`](Self::new), for a classifier that reads these layers. Without a `seed`, no weights are drawn, which
    /// saves time if all are loaded next.
    pub fn with_readout(
        model: Model,
        readout: Readout,
        input: InputShape,
        classes: usize,
        device: Device,
        seed: Option<u64>,
    ) -> Self {
        let architecture = model.architecture(input).with_readout(readout, input);
        let (mut state, mut tensors, mut parameters) = (Vec::new(), HashMap::new(), Vec::new());
        let mut draws = seed.map(Generator::new);
        for spec in architecture.tensors(classes) {
            let tensor = init::create(&spec, draws.as_mut(), device);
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
            input,
            architecture,
            state,
            tensors,
            constants: model
                .graph()
                .map_or_else(Vec::new, |graph| exported::constants(graph, device)),
            parameters,
            kernels: Kernels::of(device, Convolution::Auto),
            drop_path: None,
            fused: FusedStages::default(),
        }
    }

    /// Selects the kernels.
    #[must_use]
    pub fn with_convolution(mut self, convolution: Convolution) -> Self {
        self.kernels.convolution = convolution;
        self
    }

    /// Sets the rate of stochastic depth, as timm's `drop_path_rate`. An exported model keeps its own.
    #[must_use]
    pub fn with_drop_path(mut self, rate: f64) -> Self {
        self.drop_path = DropPath::new(&self.architecture, rate, self.classifier()[0].device());
        self
    }

    pub fn model(&self) -> Model {
        self.model
    }

    pub fn input_shape(&self) -> InputShape {
        self.input
    }

    pub fn readout(&self) -> Readout {
        self.architecture.readout()
    }

    /// Returns the groups of the classifier's inputs.
    pub fn feature_groups(&self) -> Vec<FeatureGroup> {
        self.architecture.feature_groups()
    }

    /// Returns the pooled features of the last layer among the classifier's `inputs`, `[B, inputs]`.
    pub fn last_layer(&self, inputs: &Tensor) -> Tensor {
        inputs.narrow(1, 0, self.architecture.features as i64)
    }

    /// Returns the number of stages, all of which a linear probe freezes.
    pub fn stage_count(&self) -> usize {
        self.architecture.stages.len()
    }

    pub fn convolution(&self) -> Convolution {
        self.kernels.convolution
    }

    /// Returns whether evaluating `inputs` now would use the CPU's inference kernels. They give an image bitwise the
    /// same features in any batch.
    pub fn fuses(&self, inputs: &Tensor) -> bool {
        self.model.graph().is_none() && self.kernels.infer_on_cpu(inputs)
    }

    /// Creates a network with the same architecture, classes and device, into which weights are to be loaded. It has no
    /// stochastic depth.
    pub fn new_like(&self) -> Self {
        let [_, bias] = self.head();
        let (classes, device) = (bias.numel(), bias.device());
        Self::with_readout(
            self.model,
            self.readout(),
            self.input,
            classes,
            device,
            None,
        )
        .with_convolution(self.convolution())
    }

    /// Returns float32 logits `[B, classes]` for normalized images `[B, C, H, W]` on the model's device. It
    /// supports autocast, and is fastest with channels_last images.
    ///
    /// # Panics
    /// If libtorch rejects the shape or the device, or runs out of memory.
    pub fn forward(&self, images: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        self.forward_from(0, images, mode, None)
    }

    /// Returns the output `[B, C, h, w]` of the first `frozen` stages, with BatchNorm in evaluation mode. If
    /// all stages are frozen, this is the classifier's input, `[B, features, 1, 1]`.
    pub fn forward_frozen(&self, frozen: usize, images: &Tensor) -> Result<Tensor, Error> {
        no_grad(|| self.backbone(0..frozen, images, self.pass(Statistics::Running)))
    }

    /// Returns the logits for `inputs`, the output of [`forward_frozen`](Self::forward_frozen). With the
    /// [`sample_keys`](super::sample_keys) of the inputs, stochastic depth applies, and an exported model runs in
    /// train mode.
    pub fn forward_from(
        &self,
        frozen: usize,
        inputs: &Tensor,
        mode: Statistics<'_>,
        keys: Option<&Tensor>,
    ) -> Result<Tensor, Error> {
        let (stages, pass) = (frozen..self.architecture.stages.len(), self.pass(mode));
        let draws = self.drop_path.as_ref().zip(keys);
        let masks = draws
            .map(|(drop_path, keys)| drop_path.masks(keys))
            .transpose()?;
        let masks = masks.as_ref();
        let features = self.backbone(
            stages,
            inputs,
            Forward {
                keys,
                masks,
                ..pass
            },
        )?;
        Ok(self.classify(&features.flatten(1, -1)))
    }

    /// Returns the classifier's input `[B, features]`. `inputs` are the output of the first `frozen` stages,
    /// or images if `frozen` is 0.
    pub fn features(
        &self,
        frozen: usize,
        inputs: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let stages = frozen..self.architecture.stages.len();
        let features = self.backbone(stages, inputs, self.pass(mode))?;
        Ok(features.flatten(1, -1))
    }

    /// Returns float32 `[B, n]`: the classifier's input, followed by the mean and the maximum of each channel of some
    /// stages, which are evenly spaced and end with the last. One forward pass yields all of them.
    pub fn stage_features(&self, images: &Tensor) -> Result<Tensor, Error> {
        let (count, pass) = (
            self.architecture.stages.len(),
            self.pass(Statistics::Running),
        );
        let ends = (1..=POOLED_STAGES).map(|part| (part * count).div_ceil(POOLED_STAGES));
        let (mut maps, mut first, mut pooled) = (images.shallow_clone(), 0, Vec::new());
        for end in ends {
            if first < end {
                maps = self.stages(first..end, &maps, pass)?;
                pooled.extend(mean_and_maximum(&maps));
                first = end;
            }
        }
        let features = self.pre_logits(&self.pool(&maps)?, pass)?.flatten(1, -1);
        pooled.insert(0, features.to_kind(Kind::Float));
        Ok(Tensor::cat(&pooled, 1))
    }

    /// Applies the classifier to `features` and returns float32 logits.
    pub fn classify(&self, features: &Tensor) -> Tensor {
        let [weight, bias] = self.classifier();
        features.linear(weight, Some(bias)).to_kind(Kind::Float)
    }

    /// Returns the logits and the features of the last layer concatenated to `[B, classes + features]`, with BatchNorm
    /// in evaluation mode.
    pub fn evaluate(&self, frozen: usize, inputs: &Tensor) -> Result<Tensor, Error> {
        let features = self.features(frozen, inputs, Statistics::Running)?;
        let logits = self.classify(&features);
        let features = self.last_layer(&features).to_kind(Kind::Float);
        Ok(Tensor::cat(&[logits, features], 1))
    }

    /// Returns logits, features and class activation maps, with BatchNorm in evaluation mode.
    pub fn explain(&self, images: &Tensor) -> Result<Explained, Error> {
        self.explain_outputs(images, |logits| logits.argmax(1, false))
    }

    /// Like [`explain`](Self::explain), but `choose` picks the output of each image's map, given the logits.
    pub fn explain_outputs(
        &self,
        images: &Tensor,
        choose: impl FnOnce(&Tensor) -> Tensor,
    ) -> Result<Explained, Error> {
        let pass = self.pass(Statistics::Running);
        if self.readout() == Readout::Multilayer {
            let inputs = self.multilayer_inputs(images, pass)?;
            return Ok(Explained {
                logits: self.classify(&inputs).to_device(Device::Cpu),
                features: self.last_layer(&inputs).to_device(Device::Cpu),
                cam: Tensor::zeros([images.size()[0], 1, 1], (Kind::Float, Device::Cpu)),
            });
        }
        let maps = self.stages(0..self.architecture.stages.len(), images, pass)?;
        let features = self.pre_logits(&self.pool(&maps)?, pass)?.flatten(1, -1);
        let logits = self.classify(&features);
        let maps = self.pre_logits(&self.positions(&maps), pass)?;
        // The rest is cheap and runs on the CPU, because a GPU would have to load further libraries for it.
        let [weights, _] = self.classifier();
        let [maps, features, logits, weights] = [&maps, &features, &logits, weights]
            .map(|tensor| tensor.to_device(Device::Cpu).to_kind(Kind::Float));
        let weights = weights.index_select(0, &choose(&logits));
        let cam = Tensor::einsum("bchw,bc->bhw", &[maps, weights], None::<i64>);
        Ok(Explained {
            logits,
            features,
            cam: cam.to_kind(Kind::Float),
        })
    }

    /// Runs a range of stages. Pooling and the pre-logits layers count as part of the last stage. Under a multilayer
    /// head all stages are frozen, so the range has all of them or none.
    fn backbone(
        &self,
        stages: Range<usize>,
        x: &Tensor,
        pass: Forward<'_>,
    ) -> Result<Tensor, Error> {
        let pools = stages.contains(&(self.architecture.stages.len() - 1));
        if pools && self.readout() == Readout::Multilayer {
            return Ok(self.multilayer_inputs(x, pass)?.unsqueeze(2).unsqueeze(3));
        }
        let maps = self.stages(stages, x, pass)?;
        if pools {
            self.pre_logits(&self.pool(&maps)?, pass)
        } else {
            Ok(maps)
        }
    }

    /// Returns the float32 inputs of a multilayer head, `[B, inputs]`. The backbone runs from tap to tap.
    fn multilayer_inputs(&self, images: &Tensor, pass: Forward<'_>) -> Result<Tensor, Error> {
        let layers = Vec::from_iter(self.architecture.backbone_layers().cloned());
        let fuses = self.fuses(images);
        let version = (0..self.stage_count())
            .map(|stage| self.version(stage))
            .sum();
        let run = |part: Range<usize>, x: &Tensor| match fuses {
            true => {
                // The keys up to the number of stages belong to the stages.
                let key = self.stage_count() + 1 + part.start;
                fused::run(
                    &[self.fused.get(key, version, &layers[part], pass)?],
                    pass,
                    x,
                )
            }
            false => pass.layers(&layers[part], x),
        };
        let (mut maps, mut depth, mut pooled) = (images.shallow_clone(), 0, Vec::new());
        for tap in &self.architecture.taps {
            (maps, depth) = (run(depth..tap.depth, &maps)?, tap.depth);
            // libtorch selects kernels by batch size, and the fused pass promises the same bits in any batch.
            let parts = maps.split(if fuses { 1 } else { images.size()[0].max(1) }, 0);
            let parts = parts.iter().map(|part| multilayer::pool(tap, part));
            pooled.push(Tensor::cat(&Vec::from_iter(parts), 0));
        }
        let maps = run(depth..layers.len(), &maps)?;
        let last_layer = self.pre_logits(&self.pool(&maps)?, pass)?;
        pooled.insert(0, last_layer.flatten(1, -1).to_kind(Kind::Float));
        Ok(Tensor::cat(&pooled, 1))
    }

    fn stages(&self, stages: Range<usize>, x: &Tensor, pass: Forward<'_>) -> Result<Tensor, Error> {
        if matches!(pass.statistics, Statistics::Running) && self.fuses(x) {
            let fuse = |index| {
                self.fused
                    .get(index, self.version(index), self.layers(index), pass)
            };
            let stages: Vec<_> = stages.map(fuse).collect::<Result<_, _>>()?;
            return fused::run(&stages, pass, x);
        }
        let _scope = self.kernels.on_tensor_cores();
        if let Some(output) = self.stages_on_gpu(stages.clone(), x, pass)? {
            return Ok(output);
        }
        stages.into_iter().try_fold(x.shallow_clone(), |x, index| {
            self.fused.forget(index);
            pass.layers(self.layers(index), &x)
        })
    }

    /// Runs a range of stages with the fused GPU kernels, if they support it. The last stage has most of the weights. It
    /// is an autograd node of its own, so that DDP can all-reduce their gradients while the others are computed.
    fn stages_on_gpu(
        &self,
        stages: Range<usize>,
        x: &Tensor,
        pass: Forward<'_>,
    ) -> Result<Option<Tensor>, Error> {
        let layers = |stages: Range<usize>| stages.flat_map(|stage| self.layers(stage));
        let last = self.stage_count() - 1;
        if stages.start >= last || stages.end <= last {
            return pass.resnet_on_gpu(layers(stages), x);
        }
        let earlier = pass.resnet_on_gpu(layers(stages.start..last), x)?;
        (earlier.map(|x| self.stages(last..stages.end, &x, pass))).transpose()
    }

    /// Returns the layers of a stage. The index after the last stage stands for the pre-logits layers.
    fn layers(&self, stage: usize) -> &[Layer] {
        let stage = self.architecture.stages.get(stage);
        stage.map_or(&self.architecture.pre_logits, |stage| &stage.layers)
    }

    /// Returns a number that changes whenever libtorch overwrites a tensor of [`layers`](Self::layers).
    fn version(&self, stage: usize) -> i64 {
        let group = stage.min(self.architecture.stages.len() - 1);
        let tensors = self.state.iter().filter(|(spec, _)| spec.group == group);
        tensors
            .map(|(_, tensor)| kernels::fused::version(tensor))
            .sum()
    }

    fn pool(&self, maps: &Tensor) -> Result<Tensor, Error> {
        Ok(match self.architecture.pool {
            Pool::Mean if self.fuses(maps) => kernels::training::mean(maps)?,
            Pool::Mean => maps.adaptive_avg_pool2d([1, 1]),
            Pool::ClassToken => maps.narrow(3, 0, 1),
        })
    }

    /// Returns the last feature map as a spatial grid, without the class token.
    fn positions(&self, maps: &Tensor) -> Tensor {
        match self.architecture.patch_grid() {
            None => maps.shallow_clone(),
            Some(grid) => maps
                .select(2, 0)
                .narrow(2, 1, grid.area() as i64)
                .unflatten(2, grid.sides().map(i64::from)),
        }
    }

    fn pre_logits(&self, x: &Tensor, pass: Forward<'_>) -> Result<Tensor, Error> {
        let index = self.architecture.stages.len();
        self.stages(index..index + 1, x, pass)
    }

    fn pass<'a>(&'a self, statistics: Statistics<'a>) -> Forward<'a> {
        Forward {
            tensors: &self.tensors,
            constants: &self.constants,
            keys: None,
            masks: None,
            statistics,
            kernels: self.kernels,
        }
    }

    fn classifier(&self) -> [&Tensor; 2] {
        let names = self.architecture.classifier_names();
        names.map(|name| &self.tensors[&name])
    }

    /// Returns the classifier's weight `[classes, features]` and bias, detached but sharing the model's
    /// memory.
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

    /// Returns BatchNorm's running means and variances after the first `frozen` stages. They share the
    /// model's memory.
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

    /// Returns the specification of each entry of [`state`](Self::state), in the same order.
    pub fn specs(&self) -> impl Iterator<Item = &TensorSpec> {
        self.state.iter().map(|(spec, _)| spec)
    }

    /// Returns the state dict, detached from autograd. It shares the model's memory, so copy any tensor that
    /// must survive the next step.
    pub fn state(&self) -> Vec<(String, Tensor)> {
        let entry =
            |(spec, tensor): &(TensorSpec, Tensor)| (spec.name.clone(), tensor.shallow_clone());
        self.state.iter().map(entry).collect()
    }

    /// Loads a state dict in place, like a strict `load_state_dict`. Entries may have any floating-point
    /// dtype and device. Only `num_batches_tracked` may be missing.
    ///
    /// # Errors
    /// Lists every entry that is missing, is unexpected or has the wrong shape. The model is then unchanged.
    pub fn load(&mut self, entries: Vec<(String, Tensor)>) -> Result<(), LoadError> {
        let entries = entries.into_iter().collect();
        let counters = self.specs().filter(|spec| spec.role == Role::BatchCounter);
        let counters: Vec<&str> = counters.map(|spec| spec.name.as_str()).collect();
        overwrite(&self.state(), &entries, |name| counters.contains(&name))
    }

    /// Loads the entries of a file of pretrained weights, as [`models::state_dict::plan_load`] decides. `trained_at` is the
    /// image size that the file states.
    pub fn load_pretrained(
        &mut self,
        entries: Vec<(String, Tensor)>,
        trained_at: Option<ImageSize>,
    ) -> Result<LoadPlan, LoadError> {
        let [_, bias] = self.head();
        let classes = (self.readout() == Readout::LastLayer).then(|| bias.numel());
        let (plan, mut loaded) = pretrained::select(self.model, classes, entries)?;
        pretrained::adapt(&mut loaded, self.model, &self.architecture, trained_at)?;
        // The plan has checked which entries may be missing.
        overwrite(&self.state(), &loaded, |_| true)?;
        Ok(plan)
    }
}

/// Pools a stage's output over its positions, to two float32 `[B, channels]`. The output is a feature map
/// `[B, C, h, w]`, but that of an exported model may be tokens `[B, tokens, C]` or have no positions.
fn mean_and_maximum(output: &Tensor) -> [Tensor; 2] {
    let output = output.to_kind(Kind::Float);
    let by_position = match output.dim() {
        3 => output.transpose(1, 2),
        4.. => output.flatten(2, -1),
        _ => output.reshape([output.size()[0], -1, 1]),
    };
    [
        by_position.mean_dim(2, false, Kind::Float),
        by_position.amax(2, false),
    ]
}
