//! The optimizer, built on fused kernels, with a learning rate per parameter group and gradient
//! clipping by norm. The coordinator decides the learning rates.

use cuda_kernels::AdamParameter;
use kernels::{AdamOptions, SgdOptions};
use models::Role;
use settings::training::{self, Training};
use tch::{Device, Kind, Tensor};

use super::grad_scaler::GradScaler;
use crate::model::Parameter;
use crate::policy::Kernels;

/// An error in an optimizer step.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// A trainable parameter has no gradient.
    #[error("{name} has no gradient; run the backward pass first")]
    NoGradient { name: String },
    #[error("{0}")]
    Kernel(#[from] kernels::Error),
    #[error("{0}")]
    Tensor(#[from] tch::TchError),
}

/// Parameters with the same learning rate and weight decay, and their optimizer state.
#[derive(Debug)]
struct Group {
    /// The index of the parameter group that supplies the learning rate.
    index: usize,
    names: Vec<String>,
    parameters: Vec<Tensor>,
    is_trained: bool,
    algorithm: Algorithm,
    /// The group's element of [`Rates::current`].
    learning_rate: Tensor,
}

/// Gradient clipping by norm, as in `torch.nn.utils.clip_grad_norm_`.
#[derive(Debug)]
struct Clip {
    max_norm: f64,
    /// The total norm of the gradients, float32 `[]` in device memory.
    norm: Tensor,
}

/// The optimization algorithm with its state, which has one tensor of each kind per parameter.
#[derive(Debug)]
enum Algorithm {
    /// The first moments, the second moments and the step counts.
    Adam(AdamOptions, [Vec<Tensor>; 3]),
    /// The momentum buffers.
    Sgd(SgdOptions, Vec<Tensor>),
}

/// The equivalent of `torch.optim`'s `Adam`, `AdamW` or `SGD` with `fused=True`. Options without a setting
/// have PyTorch's defaults.
#[derive(Debug)]
pub struct Optimizer {
    pub(crate) scaler: GradScaler,
    kernels: Kernels,
    /// Whether Adam may take the fused GPU kernel. It rounds differently from libtorch's, so all ranks must agree.
    pub(crate) fuses: bool,
    clip: Option<Clip>,
    /// The parameters of the groups whose learning rate is not 0.
    trained: Vec<Tensor>,
    groups: Vec<Group>,
    rates: Rates,
}

/// The learning rate of each parameter group. One kernel launch updates all of them for a step.
#[derive(Debug)]
struct Rates {
    /// The rates without the step's factor.
    base: Vec<f64>,
    base_on_device: Tensor,
    factor: f64,
    /// The products, in device memory so that a captured CUDA graph can read them.
    current: Tensor,
}

impl Optimizer {
    /// Creates the optimizer that `settings` select, with zeroed state.
    pub fn new(parameters: &[Parameter], settings: &Training) -> Self {
        let decays = |parameter: &&Parameter| {
            parameter.role == Role::Weight || !settings.filter_bias_and_norm
        };
        let (count, device) = parameters
            .last()
            .map_or((0, Device::Cpu), |p| (p.group + 1, p.tensor.device()));
        let kernels = Kernels::of(device, settings.convolution);
        let current = Tensor::zeros([count as i64], (kernels.learning_rate_kind(), device));
        let mut groups = Vec::new();
        for members in parameters.chunk_by(|one, next| one.group == next.group) {
            let (decayed, others): (Vec<_>, Vec<_>) = members.iter().partition(decays);
            for (members, decay) in [(decayed, settings.weight_decay), (others, 0.0)] {
                groups.extend(Group::new(&members, settings, decay, &current));
            }
        }
        let all = groups.iter().flat_map(|group| &group.parameters);
        let max_norm = Some(settings.clip_grad_norm).filter(|max_norm| *max_norm > 0.0);
        let clip = max_norm.map(|max_norm| Clip {
            max_norm,
            norm: Tensor::zeros([0_i64; 0], (Kind::Float, device)),
        });
        Self {
            scaler: GradScaler::new(device),
            kernels,
            fuses: true,
            clip,
            trained: all.map(Tensor::shallow_clone).collect(),
            groups,
            rates: Rates {
                base: Vec::new(),
                base_on_device: Tensor::new(),
                factor: f64::NAN,
                current,
            },
        }
    }

    /// Returns the trainable parameters, in the order of their groups.
    pub fn trained(&self) -> &[Tensor] {
        &self.trained
    }

    /// Zeroes all gradients in place, so that they remain views of the DDP reducer's buckets.
    pub fn zero_grad(&self) -> Result<(), kernels::Error> {
        kernels::zero_grads(&self.trained)
    }

    /// Frees all gradients, like `zero_grad(set_to_none=True)`.
    pub fn clear_grad(&self) -> Result<(), kernels::Error> {
        kernels::clear_grads(&self.trained)
    }

    /// Performs one optimizer step with the learning rates `lrs`, including gradient clipping.
    pub fn step(&mut self, lrs: &[f64]) -> Result<(), StepError> {
        self.set_rates(lrs, 1.0)?;
        self.compute_grad_norm()?;
        self.update()
    }

    /// Sets the learning rates of the groups to `lrs` times `factor`. A rate of 0 freezes the group: it gets no
    /// gradients, and its optimizer state is not updated. Returns whether the set of trainable parameters changed.
    pub fn set_rates(&mut self, lrs: &[f64], factor: f64) -> Result<bool, StepError> {
        let rates = &mut self.rates;
        if lrs != rates.base {
            rates.base_on_device = Tensor::f_from_slice(&lrs[..rates.current.numel()])?
                .f_to_device(rates.current.device())?;
            rates.base = lrs.to_vec();
        } else if factor == rates.factor {
            return Ok(false);
        }
        let _ = rates
            .base_on_device
            .f_mul_out(&rates.current, &Tensor::from(factor))?;
        rates.factor = factor;
        let mut changed = false;
        for group in &mut self.groups {
            let lr = lrs[group.index] * factor;
            changed |= group.is_trained != (lr != 0.0);
            group.is_trained = lr != 0.0;
        }
        if changed {
            for group in &self.groups {
                for parameter in &group.parameters {
                    let _ = parameter.f_set_requires_grad(group.is_trained)?;
                }
            }
            let trained = self.groups.iter().filter(|group| group.is_trained);
            let trained = trained.flat_map(|group| &group.parameters);
            self.trained = trained.map(Tensor::shallow_clone).collect();
        }
        Ok(changed)
    }

    /// Computes the gradient norm that the next update clips by, or returns `None` if clipping is off. All
    /// ranks must use one rank's norm, because a difference in the last bit would make them diverge.
    pub fn compute_grad_norm(&mut self) -> Result<Option<&Tensor>, StepError> {
        let Some(clip) = &mut self.clip else {
            return Ok(None);
        };
        kernels::grad_norm(&self.trained, &mut clip.norm)?;
        Ok(Some(&clip.norm))
    }

    /// Clips the gradients by the last computed norm, and updates the parameters with the current learning
    /// rates. With loss scaling, gradients that are not finite only lower the scale.
    pub fn update(&mut self) -> Result<(), StepError> {
        let groups = self.groups.iter().filter(|group| group.is_trained);
        groups.clone().try_for_each(Group::check)?;
        let norm = self.clip.as_mut().map(|clip| &mut clip.norm);
        let found_inf = self.scaler.unscale(&self.trained, norm)?;
        if let Some(clip) = &self.clip {
            kernels::clip_grads(&self.trained, &clip.norm, clip.max_norm)?;
        }
        let of_gpu = self.kernels.of_gpu(Kind::Float).filter(|_| self.fuses);
        let for_adam = of_gpu.and_then(|_| {
            groups
                .clone()
                .map(Group::for_adam)
                .collect::<Option<Vec<_>>>()
        });
        match of_gpu.zip(for_adam) {
            Some((kernels, groups)) => {
                kernels.adam(&Vec::from_iter(groups.into_iter().flatten()), found_inf)?
            }
            None => groups.clone().try_for_each(|group| group.step(found_inf))?,
        }
        Ok(())
    }

    /// Returns the optimizer state under PyTorch's names, sharing its memory. For each parameter, Adam has
    /// `exp_avg.<name>`, `exp_avg_sq.<name>` and the float32 scalar `step.<name>`, and SGD has
    /// `momentum_buffer.<name>`.
    pub fn state(&self) -> Vec<(String, Tensor)> {
        let mut state = Vec::new();
        for group in &self.groups {
            for (kind, tensors) in group.algorithm.state() {
                for (name, tensor) in group.names.iter().zip(tensors) {
                    state.push((format!("{kind}.{name}"), tensor.shallow_clone()));
                }
            }
        }
        state
    }
}

impl Algorithm {
    /// Creates the zeroed optimizer state for `parameters`.
    fn new(parameters: &[Tensor], settings: &Training, weight_decay: f64) -> Self {
        // `zeros_like` preserves strides, and the fused kernel needs them to match the parameter's.
        let zeros = || parameters.iter().map(|p| p.detach().zeros_like()).collect();
        let decoupled = match settings.optimizer {
            training::Optimizer::Adam => false,
            training::Optimizer::Adamw => true,
            training::Optimizer::Sgd => {
                let options = SgdOptions {
                    momentum: settings.momentum,
                    weight_decay,
                    nesterov: settings.nesterov,
                };
                return Self::Sgd(options, zeros());
            }
        };
        let step = |p: &Tensor| Tensor::zeros([0_i64; 0], (Kind::Float, p.device()));
        let steps = parameters.iter().map(step).collect();
        let options = AdamOptions {
            weight_decay,
            decoupled,
            ..AdamOptions::default()
        };
        Self::Adam(options, [zeros(), zeros(), steps])
    }

    fn state(&self) -> Vec<(&'static str, &[Tensor])> {
        match self {
            Self::Adam(_, [first, second, steps]) => {
                vec![("exp_avg", first), ("exp_avg_sq", second), ("step", steps)]
            }
            Self::Sgd(_, buffers) => vec![("momentum_buffer", buffers)],
        }
    }
}

impl Group {
    /// Creates a group of `members`, or returns `None` if there are none.
    fn new(
        members: &[&Parameter],
        settings: &Training,
        weight_decay: f64,
        rates: &Tensor,
    ) -> Option<Self> {
        let index = members.first()?.group;
        let parameters = Vec::from_iter(members.iter().map(|p| p.tensor.shallow_clone()));
        Some(Self {
            index,
            learning_rate: rates.get(index as i64),
            algorithm: Algorithm::new(&parameters, settings, weight_decay),
            names: members.iter().map(|p| p.name.clone()).collect(),
            parameters,
            is_trained: true,
        })
    }

    fn step(&self, found_inf: Option<&Tensor>) -> Result<(), kernels::Error> {
        let (parameters, rate) = (&self.parameters, &self.learning_rate);
        match &self.algorithm {
            Algorithm::Adam(options, [first, second, steps]) => {
                kernels::adam_step(parameters, first, second, steps, rate, found_inf, options)
            }
            Algorithm::Sgd(options, buffers) => {
                kernels::sgd_step(parameters, buffers, rate, found_inf, options)
            }
        }
    }

    /// Returns the arguments of the GPU kernel for Adam, or `None` for another algorithm.
    fn for_adam(&self) -> Option<Vec<AdamParameter<'_>>> {
        let Algorithm::Adam(options, [first, second, steps]) = &self.algorithm else {
            return None;
        };
        let parameter = |(index, values): (usize, &Tensor)| AdamParameter {
            tensors: [values, &values.grad(), &first[index], &second[index]].map(Tensor::detach),
            step: &steps[index],
            learning_rate: &self.learning_rate,
            options,
        };
        Some(self.parameters.iter().enumerate().map(parameter).collect())
    }

    /// Checks that every parameter has a gradient, because the fused kernel would silently skip one without.
    fn check(&self) -> Result<(), StepError> {
        let mut named = self.names.iter().zip(&self.parameters);
        match named.find(|(_, parameter)| !parameter.grad().defined()) {
            Some((name, _)) => Err(StepError::NoGradient { name: name.clone() }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of the same loop with `torch.amp.GradScaler`, `unscale_` and `clip_grad_norm_`.
    #[test]
    fn fp16_skips_and_takes_the_steps_that_grad_scaler_does() {
        for (algorithm, expected) in [
            ("adam", [0.880_552_f32, 0.130_552]),
            ("sgd", [0.776_263, 0.302_526]),
        ] {
            let weight = Tensor::from_slice(&[0.5_f32, -0.25])
                .view([1, 2])
                .set_requires_grad(true);
            let parameter = Parameter {
                name: "weight".to_owned(),
                tensor: weight.shallow_clone(),
                group: 0,
                role: Role::Weight,
            };
            let settings = [("optimizer", algorithm), ("clip-grad-norm", "3")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()));
            let mut optimizer = Optimizer::new(&[parameter], &settings::read(settings).unwrap());
            optimizer.scaler.is_enabled = true;
            let mut step = |input: f64| {
                let input = Tensor::from_slice(&[1_f32, 2.0]).view([1, 2]) * input;
                let forward = || input.linear::<Tensor>(&weight, None);
                let output = kernels::autocast_fp16(Device::Cpu, forward).unwrap();
                let loss = (output.to_kind(Kind::Float) - 1.0).square().sum(None);
                optimizer.clear_grad().unwrap();
                optimizer.scaler.scale(loss).backward();
                optimizer.step(&[0.1]).unwrap();
                optimizer.scaler.state()[0].1.int64_value(&[])
            };
            let scales = [1.0, 1.0, 1.0, 1.0, 1.0, 8.0, 1.0, 1.0].map(&mut step);
            assert_eq!(scales, [32768, 16384, 8192, 8192, 8192, 4096, 4096, 4096]);
            assert!(
                weight.allclose(&Tensor::from_slice(&expected), 0.0, 1e-5, false),
                "{weight}"
            );
            // The scale doubles in the 2000th step after the last skipped one.
            assert_eq!((3..3000).find(|_| step(0.0) == 8192), Some(2000));
            assert_eq!(
                [(); 2].map(|()| optimizer.scaler.take_skipped_steps()),
                [4, 0]
            );
        }
    }

    /// With a zero gradient, AdamW changes a parameter only by its weight decay.
    #[test]
    fn the_filter_leaves_weight_decay_to_weights_alone() {
        for (filter, expected) in [("true", [0.75, 1.0, 1.0]), ("false", [0.75; 3])] {
            let settings = [
                ("optimizer", "adamw"),
                ("weight-decay", "0.5"),
                ("filter-bias-and-norm", filter),
            ];
            let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let parameters = [Role::Weight, Role::Affine, Role::Embedding].map(|role| Parameter {
                name: format!("{role:?}"),
                tensor: Tensor::from_slice(&[1.0_f32]).set_requires_grad(true),
                group: 0,
                role,
            });
            let mut optimizer = Optimizer::new(&parameters, &settings::read(settings).unwrap());
            for parameter in &parameters {
                (&parameter.tensor * 0.0).sum(Kind::Float).backward();
            }
            optimizer.step(&[0.5]).unwrap();
            assert_eq!(parameters.map(|p| p.tensor.double_value(&[0])), expected);
        }
    }
}
