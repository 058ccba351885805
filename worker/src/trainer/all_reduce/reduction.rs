//! The all-reduce of gradients and loss over all ranks.
//!
//! Each rank back-propagates `Σ loss / global_n` over its own samples. The sum over ranks is then the
//! gradient of the global batch's mean loss, even if the local batches differ in size. The loss is reduced
//! with the gradients, so a failed rank takes no loss value with it.
//!
//! `--gradient-compression bf16` rounds the gradients for their all-reduce, but not the loss. It carries nothing from one
//! step to the next, so a recovery stays exact.

use std::rc::Rc;
use std::time::Instant;

use cuda::HostCopy;
use kernels::RecycledGrads;
use settings::training::GradientCompression;
use tch::{Kind, Tensor};
use worker_control::TrainError;

use crate::model::no_grad;
use crate::trainer::failure::{collective, device, internal};
use crate::trainer::replica::Replica;

/// On a GPU, the all-reduce wait is timed only once in this many steps, because timing synchronizes. It
/// is a prime, so that the timed steps rarely fall on the same step of every epoch.
const MEASURED_STEPS: u32 = 19;

/// The first step that is timed on a GPU. Earlier ones wait far longer than the steps that they would stand
/// for, while other ranks choose cuDNN's algorithms and capture their CUDA graphs.
const FIRST_MEASURED_STEP: u32 = 5;

/// The size of a bucket of gradients before their compression. DDP's 25 MiB would leave a slow link idle for the first
/// part of the backward pass.
const COMPRESSED_BUCKET_BYTES: u32 = 4 << 20;

/// The strategy for all-reducing gradients. All ranks of a generation use the same one.
pub(crate) enum Reduction {
    /// The world size is 1, so nothing is reduced.
    Alone,
    Overlapped(Overlapped),
    Flattened(Flattened),
}

/// Gradient reduction with DDP's `Reducer`, which all-reduces bucket by bucket during the backward pass.
pub(crate) struct Overlapped {
    reducer: c10d::Reducer,
    /// A dummy parameter, `[1]`, whose gradient is set to this rank's part of the mean loss. The reducer thus all-reduces
    /// the loss with the gradients. It is float32, or float64 if float32 is compressed.
    loss_carrier: Tensor,
    /// Whether the current step has started its all-reduces.
    begun: bool,
    is_asynchronous: bool,
    clock: WaitTimer,
}

/// Gradient reduction with one all-reduce of a flat buffer after the backward pass. The GPU work before and
/// after it can be captured in CUDA graphs.
pub(crate) struct Flattened {
    group: c10d::ProcessGroup,
    /// The flat float32 buffer: all gradients, followed by this rank's part of the mean loss.
    flattened: Tensor,
    /// One view into the flat buffer per gradient, with the strides of its parameter.
    places: Vec<Tensor>,
    /// With compression, the bfloat16 buffer that is all-reduced in place of the gradients.
    compressed: Option<Tensor>,
    clock: WaitTimer,
}

/// The time that the last timed step waited for other ranks.
#[derive(Default)]
struct WaitTimer {
    steps: u32,
    seconds: f64,
}

impl Reduction {
    /// Chooses the reduction of the policy for a local batch size of at most `samples`.
    pub(crate) fn choose(
        group: Option<&c10d::ProcessGroup>,
        replica: &Replica,
        samples: u32,
        compression: GradientCompression,
    ) -> Result<Self, TrainError> {
        match (group, replica.policy.flattened_batch) {
            (None, _) => Ok(Self::Alone),
            (Some(group), Some(most)) if samples <= most => {
                Self::flattened(group, replica, compression)
            }
            (Some(group), _) => Self::overlapped(group, replica, compression),
        }
    }

    fn flattened(
        group: &c10d::ProcessGroup,
        replica: &Replica,
        compression: GradientCompression,
    ) -> Result<Self, TrainError> {
        let parameters = replica.optimizer.trained();
        let length: i64 = parameters.iter().map(|p| p.numel() as i64).sum();
        let options = (Kind::Float, replica.device());
        let flattened = Tensor::f_zeros([length + 1], options).map_err(internal)?;
        let mut offset = 0;
        let places = parameters.iter().map(|parameter| {
            let place = flattened.f_as_strided(parameter.size(), parameter.stride(), offset);
            offset += parameter.numel() as i64;
            place.map_err(internal)
        });
        let compressed = (compression == GradientCompression::Bf16)
            .then(|| Tensor::f_zeros([length], (Kind::BFloat16, replica.device())));
        Ok(Self::Flattened(Flattened {
            group: group.clone(),
            places: places.collect::<Result<_, _>>()?,
            compressed: compressed.transpose().map_err(internal)?,
            flattened,
            clock: WaitTimer::default(),
        }))
    }

    /// Creates a reduction with DDP's `Reducer`, which works on any device.
    pub(crate) fn overlapped(
        group: &c10d::ProcessGroup,
        replica: &Replica,
        compression: GradientCompression,
    ) -> Result<Self, TrainError> {
        let mut options = c10d::ReducerOptions::default();
        let mut kind = Kind::Float;
        if compression == GradientCompression::Bf16 {
            options.compresses = true;
            options.bucket_bytes = COMPRESSED_BUCKET_BYTES;
            kind = Kind::Double;
        }
        let loss_carrier = Tensor::zeros([1], (kind, replica.device())).set_requires_grad(true);
        // The reducer expects the parameters in forward order, as their gradients arrive in reverse.
        let parameters = replica.model.parameters().iter().map(|p| &p.tensor);
        let trained = parameters.filter(|parameter| parameter.requires_grad());
        let parameters: Vec<Tensor> = trained
            .chain([&loss_carrier])
            .map(Tensor::shallow_clone)
            .collect();
        let reducer = c10d::Reducer::new(&parameters, group, options).map_err(collective)?;
        Ok(Self::Overlapped(Overlapped {
            reducer,
            loss_carrier,
            begun: false,
            is_asynchronous: replica.policy.is_asynchronous,
            clock: WaitTimer::default(),
        }))
    }

    /// Returns whether the backward pass and the update can be captured in CUDA graphs, which needs the
    /// all-reduce to lie between them.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Overlapped(_))
    }

    /// Accumulates gradients over `micro_batches`. `loss` returns a micro-batch's part of the mean loss,
    /// float32 `[]`. Returns the sum of these parts, float32 `[1]`, for [`reduce`](Self::reduce).
    pub(crate) fn gradients<P>(
        &mut self,
        replica: &Replica,
        micro_batches: &[P],
        mut loss: impl FnMut(&P) -> Result<Tensor, TrainError>,
    ) -> Result<Rc<Tensor>, TrainError> {
        if let Self::Overlapped(overlapped) = self {
            return overlapped.gradients(replica, micro_batches, loss);
        }
        replica.optimizer.clear_grad().map_err(internal)?;
        let part = accumulate(micro_batches, &mut loss)?;
        let part = part.ok_or_else(|| internal("a step without samples"))?;
        let part = part.f_view([1]).map_err(internal)?;
        match self {
            Self::Flattened(flattened) => flattened.join(replica, &part),
            _ => Ok(Rc::new(part)),
        }
    }

    /// Returns whether the world size is 1.
    pub(crate) fn is_alone(&self) -> bool {
        matches!(self, Self::Alone)
    }

    /// Returns whether the current step has started an all-reduce, after which it cannot be retried locally.
    pub(crate) fn has_begun(&self) -> bool {
        matches!(self, Self::Overlapped(overlapped) if overlapped.begun)
    }

    /// Finishes the all-reduce of the gradients and returns the global batch's mean loss, `[1]`. A GPU may still be
    /// computing both, and with several ranks they are valid only after the group has confirmed them.
    pub(crate) fn reduce(&mut self, part: &Tensor) -> Result<HostCopy, TrainError> {
        match self {
            Self::Alone | Self::Overlapped(_) => HostCopy::begin(part).map_err(device),
            Self::Flattened(flattened) => flattened.reduce(part),
        }
    }

    /// Returns the seconds that this step, or the last timed one, waited for other ranks.
    pub(crate) fn waited(&mut self) -> Result<f64, TrainError> {
        match self {
            Self::Alone => Ok(0.0),
            Self::Overlapped(overlapped) => overlapped.waited(),
            Self::Flattened(flattened) => Ok(flattened.clock.seconds),
        }
    }
}

/// Runs forward and backward for each micro-batch, accumulating gradients. Returns the summed loss, or `None`
/// without micro-batches.
fn accumulate<P>(
    micro_batches: &[P],
    loss: &mut impl FnMut(&P) -> Result<Tensor, TrainError>,
) -> Result<Option<Tensor>, TrainError> {
    let mut sum = None;
    for micro_batch in micro_batches {
        let loss = loss(micro_batch)?;
        loss.f_backward().map_err(internal)?;
        let value = loss.detach();
        sum = Some(match sum {
            None => value,
            Some(sum) => sum + value,
        });
    }
    Ok(sum)
}

impl Overlapped {
    fn gradients<P>(
        &mut self,
        replica: &Replica,
        micro_batches: &[P],
        mut loss: impl FnMut(&P) -> Result<Tensor, TrainError>,
    ) -> Result<Rc<Tensor>, TrainError> {
        self.begun = false;
        // The training kernels overwrite recycled buckets, and the reducer copies any other new gradient into its place.
        // With several micro-batches, the new gradients would all live beside the buckets until the last one.
        let reset = match (replica.policy.recycles_gradients, micro_batches) {
            (true, [_]) => RecycledGrads::of(replica.optimizer.trained()).map(Some),
            _ => replica.optimizer.zero_grad().map(|()| None),
        };
        let _recycled = reset.map_err(internal)?;
        kernels::zero_grads(std::slice::from_ref(&self.loss_carrier)).map_err(internal)?;
        self.reducer.prepare_for_forward().map_err(collective)?;
        let (last, before) = micro_batches
            .split_last()
            .ok_or_else(|| internal("a step without samples"))?;
        // The reducer ignores backward passes that it was not prepared for, as under DDP's `no_sync`.
        let earlier = accumulate(before, &mut loss)?;
        let last = loss(last)?;
        let value = match earlier {
            None => last.detach(),
            Some(earlier) => earlier + last.detach(),
        };
        // This term is zero, but its gradient with respect to the carrier is the loss.
        let carried = (&self.loss_carrier - self.loss_carrier.detach()).sum(Kind::Float) * value;
        self.begun = true;
        self.reducer
            .backward(&(last + carried))
            .map_err(collective)?;
        Ok(Rc::new(self.loss_carrier.grad()))
    }

    fn waited(&mut self) -> Result<f64, TrainError> {
        // On a GPU, reading the timings waits for six CUDA events.
        let measured = self.clock.measures() || !self.is_asynchronous;
        if measured && let Some(timings) = self.reducer.last_timings().map_err(collective)? {
            self.clock.seconds = timings.allreduce_wait.as_secs_f64();
        }
        Ok(self.clock.seconds)
    }
}

impl Flattened {
    /// Moves the gradients into the flat buffer, and appends this rank's part of the mean loss.
    fn join(&mut self, replica: &Replica, loss: &Tensor) -> Result<Rc<Tensor>, TrainError> {
        kernels::move_grads(replica.optimizer.trained(), &self.places).map_err(internal)?;
        let last = self.flattened.numel() as i64 - 1;
        let mut part = self.flattened.f_narrow(0, last, 1).map_err(internal)?;
        part.f_copy_(loss).map_err(internal)?;
        Ok(Rc::new(part))
    }

    fn all_reduce(&mut self, part: &Tensor) -> Result<(), TrainError> {
        let all_reduce =
            |tensor: &mut Tensor| self.group.all_reduce_sum(tensor).map_err(collective);
        let Some(compressed) = &mut self.compressed else {
            return all_reduce(&mut self.flattened);
        };
        let mut gradients = self
            .flattened
            .f_narrow(0, 0, compressed.numel() as i64)
            .map_err(internal)?;
        compressed.f_copy_(&gradients).map_err(internal)?;
        all_reduce(compressed)?;
        all_reduce(&mut part.shallow_clone())?;
        gradients.f_copy_(compressed).map_err(internal)
    }

    fn reduce(&mut self, part: &Tensor) -> Result<HostCopy, TrainError> {
        let own = self.clock.measures().then(|| HostCopy::begin(part));
        let own = own.transpose().map_err(device)?;
        no_grad(|| self.all_reduce(part))?;
        let mean = HostCopy::begin(part).map_err(collective)?;
        if let Some(own) = own {
            own.wait().map_err(device)?;
            let waiting = Instant::now();
            mean.wait().map_err(collective)?;
            self.clock.seconds = waiting.elapsed().as_secs_f64();
        }
        Ok(mean)
    }
}

impl WaitTimer {
    /// Counts a step, and returns whether to time it.
    fn measures(&mut self) -> bool {
        self.steps += 1;
        self.steps % MEASURED_STEPS == FIRST_MEASURED_STEP
    }
}

#[cfg(test)]
pub(crate) mod tests;
