//! BatchNorm of ghost groups, together with the shortcut, ReLU and max pooling that follow it.

use kernels::{BatchNorm, Error};
use tch::{Kind, Tensor};

use crate::launch::{Address, Kernels, THREADS, blocks, int, refused};

/// The channels of a block, and the pixels that it reads at once, as in `kernels.cu`.
const TILE: i64 = 32;
const ROWS: i64 = THREADS / (TILE / 8);
/// The number of blocks that fill a large GPU once. It is the same on all GPUs, because it decides the order of the sums.
const BLOCKS: i64 = 264;
/// The number of values from which a tensor gets four times as many blocks, so that they end more evenly.
const LARGE: i64 = 1 << 25;

/// The values of `Slot` in `kernels.cu`.
const MEAN: i32 = 1;
const BIAS_GRAD: i32 = 3;
const SLOTS: i64 = 5;

/// The mean and variance that BatchNorm normalizes with.
#[derive(Clone, Copy, Debug)]
pub enum Statistics {
    /// The running statistics, which stay as they are.
    Running,
    /// Those of each group of images. The running statistics move towards the mean over the groups.
    Groups {
        /// The images of each group but the last, which takes the remainder too.
        size: usize,
        /// The weight of that mean. With 1, the running statistics are overwritten without being read.
        momentum: f64,
    },
}

impl Statistics {
    /// Returns the size and the number of the groups among `images`.
    fn groups(self, images: i64) -> (i64, i64) {
        match self {
            Self::Running => (images, 1),
            Self::Groups { size, .. } => {
                let size = (size as i64).max(1).min(images);
                (size, images / size)
            }
        }
    }
}

/// The operations after BatchNorm.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Then<'a> {
    Nothing,
    Relu,
    AddRelu(&'a Tensor),
    ReluMaxPool,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
struct Norm {
    x: Address,
    y: Address,
    shortcut: Address,
    winners: Address,
    places: Address,
    dy: Address,
    more_dy: Address,
    masked: Address,
    dx: Address,
    partial: Address,
    saved: Address,
    weight: Address,
    bias: Address,
    running_mean: Address,
    running_var: Address,
    images: i32,
    group_size: i32,
    height: i32,
    width: i32,
    channels: i32,
    relu: i32,
    epsilon: f32,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
struct GroupSum {
    saved: Address,
    to: [Address; 2],
    channels: i32,
}

const LAYERS_PER_LAUNCH: usize = 64;

#[repr(C)]
struct GroupSums {
    layers: [GroupSum; LAYERS_PER_LAUNCH],
    groups: i32,
    slot: i32,
    kept: f32,
    factor: f32,
}

/// What the backward pass needs of a forward pass.
#[derive(Debug)]
pub(crate) struct Recorded {
    /// The fields that both passes share.
    shared: Norm,
    grid: [i64; 3],
    x: Tensor,
    /// The output, if there was a shortcut. Otherwise its sign is computed again.
    y: Option<Tensor>,
    /// The winners and their places, if there was a pooling.
    pooled: Option<[Tensor; 2]>,
    partial: Tensor,
    /// The statistics of each group, and after the backward pass its part of the parameters' gradients.
    pub(crate) saved: Tensor,
    /// The weight and the bias, whose addresses `shared` has.
    _parameters: [Tensor; 2],
}

/// The gradient of an output. The backward kernels add up its two terms, which saves a pass over both.
#[derive(Debug)]
pub(crate) struct Gradient(pub(crate) Tensor, pub(crate) Option<Tensor>);

impl Kernels {
    /// Returns `then(norm(x))` for a multiple of 8 channels. The running statistics are left to
    /// [`update_running_statistics`](Self::update_running_statistics).
    pub(crate) fn norm(
        self,
        norm: BatchNorm<'_>,
        x: &Tensor,
        then: Then<'_>,
        statistics: Statistics,
    ) -> Result<(Tensor, Recorded), Error> {
        let mut recorded = self.prepare(norm, x, statistics)?;
        recorded.shared.relu = (!matches!(then, Then::Nothing)).into();
        let mut size = self.size_of(x)?;
        let shortcut = match then {
            Then::AddRelu(shortcut) => Some(self.dense_of(shortcut, size)?),
            _ => None,
        };
        let mut name = "norm_forward";
        if let Then::ReluMaxPool = then {
            (name, size[2], size[3]) =
                ("norm_pool_forward", blocks(size[2], 2), blocks(size[3], 2));
            let places = Tensor::empty(size, (Kind::Uint8, self.device()));
            recorded.pooled = Some([self.empty(size), places]);
        }
        let (y, pooled) = (self.empty(size), recorded.pooled.as_ref());
        let argument = Norm {
            y: Address::of(&y),
            shortcut: Address::of(shortcut.as_ref()),
            winners: Address::of(pooled.map(|[winners, _]| winners)),
            places: Address::of(pooled.map(|[_, places]| places)),
            ..recorded.shared
        };
        // SAFETY: every tensor was checked or allocated for these sizes and this grid.
        unsafe {
            if let Statistics::Groups { .. } = statistics {
                self.launch("norm_statistics", recorded.grid, &argument)?;
            }
            self.launch(name, recorded.grid, &argument)?;
        }
        recorded.y = shortcut.map(|_| y.detach());
        Ok((y, recorded))
    }

    fn prepare(
        self,
        norm: BatchNorm<'_>,
        x: &Tensor,
        statistics: Statistics,
    ) -> Result<Recorded, Error> {
        let [images, channels, height, width] = self.size_of(x)?;
        if channels % 8 != 0 || x.numel() == 0 {
            return Err(refused("it needs images with a multiple of 8 channels", x));
        }
        let (group_size, groups) = statistics.groups(images);
        let is_running = matches!(statistics, Statistics::Running);
        if !is_running && group_size * height * width < 2 {
            return Err(refused("it needs more than one value per channel", x));
        }
        int(images * height * width)?;
        let tiles = blocks(channels, TILE);
        let budget = BLOCKS * if x.numel() as i64 >= LARGE { 4 } else { 1 };
        let parts = (budget / (tiles * groups)).clamp(1, blocks(group_size * height * width, ROWS));
        let floats = |size: &[i64]| Tensor::empty(size, (Kind::Float, self.device()));
        let partial = floats(&[groups, tiles, parts, 2, TILE]);
        let (x, saved) = (self.dense(x)?, floats(&[groups, SLOTS, channels]));
        let per_channel = |tensor| self.values(tensor, Kind::Float, channels);
        let running = |tensor| match is_running {
            true => per_channel(tensor),
            false => Ok(Address::default()),
        };
        Ok(Recorded {
            shared: Norm {
                x: Address::of(&x),
                partial: Address::of(&partial),
                saved: Address::of(&saved),
                weight: per_channel(norm.weight)?,
                bias: per_channel(norm.bias)?,
                running_mean: running(norm.running_mean)?,
                running_var: running(norm.running_var)?,
                images: int(images)?,
                group_size: int(group_size)?,
                height: int(height)?,
                width: int(width)?,
                channels: int(channels)?,
                epsilon: norm.epsilon as f32,
                ..Norm::default()
            },
            grid: [parts, tiles, groups],
            x,
            y: None,
            pooled: None,
            partial,
            saved,
            _parameters: [norm.weight, norm.bias].map(Tensor::detach),
        })
    }

    fn dense_of(self, tensor: &Tensor, size: [i64; 4]) -> Result<Tensor, Error> {
        match self.size_of(tensor)? == size {
            true => self.dense(tensor),
            false => Err(refused(&format!("it needs the size {size:?}"), tensor)),
        }
    }

    /// Returns the gradient of the input, and that of the shortcut if there was one. The parameters' gradients are left
    /// to [`parameter_gradients`](Self::parameter_gradients).
    pub(crate) fn norm_backward(
        self,
        recorded: &Recorded,
        Gradient(dy, more_dy): &Gradient,
    ) -> Result<(Tensor, Option<Tensor>), Error> {
        let Recorded { x, y, pooled, .. } = recorded;
        let summed = pooled.as_ref().map_or(x, |[winners, _]| winners);
        let size = self.size_of(summed)?;
        let dy = self.dense_of(dy, size)?;
        let more_dy = (more_dy.as_ref().map(|more| self.dense_of(more, size))).transpose()?;
        let masked =
            (y.is_some() || pooled.is_some() || more_dy.is_some()).then(|| self.empty(size));
        let dx = self.empty(self.size_of(x)?);
        let argument = Norm {
            y: Address::of(y.as_ref()),
            places: Address::of(pooled.as_ref().map(|[_, places]| places)),
            dy: Address::of(&dy),
            more_dy: Address::of(more_dy.as_ref()),
            masked: Address::of(masked.as_ref()),
            dx: Address::of(&dx),
            partial: Address::of(&recorded.partial),
            ..recorded.shared
        };
        let of_sums = Norm {
            x: Address::of(summed),
            height: int(size[2])?,
            width: int(size[3])?,
            ..argument
        };
        let name = match pooled {
            Some(_) => "norm_pool_backward",
            None => "norm_backward",
        };
        // SAFETY: every tensor was checked or allocated for these sizes and this grid. The running statistics are not read.
        unsafe {
            self.launch("norm_gradient_sums", recorded.grid, &of_sums)?;
            self.launch(name, recorded.grid, &argument)?;
        }
        Ok((dx, masked.filter(|_| y.is_some())))
    }

    /// Updates the running statistics of the layers of one forward pass from their [`Recorded::saved`], in one launch.
    pub(crate) fn update_running_statistics(
        self,
        layers: &[(Tensor, BatchNorm<'_>)],
        statistics: Statistics,
    ) -> Result<(), Error> {
        let (Statistics::Groups { momentum, .. }, [(first, _), ..]) = (statistics, layers) else {
            return Ok(());
        };
        let layers =
            (layers.iter()).map(|(saved, norm)| (saved, [norm.running_mean, norm.running_var]));
        let factor = momentum / first.size()[0] as f64;
        self.sum_over_groups(&Vec::from_iter(layers), MEAN, 1.0 - momentum, factor)
    }

    /// Returns the gradients of the weight and the bias for each [`Recorded::saved`] of one backward pass, in one launch.
    pub(crate) fn parameter_gradients(self, saved: &[Tensor]) -> Result<Vec<[Tensor; 2]>, Error> {
        let empty = |saved: &Tensor| Tensor::empty([saved.size()[2]], (Kind::Float, self.device()));
        let gradients = Vec::from_iter(saved.iter().map(|saved| [empty(saved), empty(saved)]));
        let layers =
            (saved.iter().zip(&gradients)).map(|(saved, [weight, bias])| (saved, [bias, weight]));
        self.sum_over_groups(&Vec::from_iter(layers), BIAS_GRAD, 0.0, 1.0)?;
        Ok(gradients)
    }

    fn sum_over_groups(
        self,
        layers: &[(&Tensor, [&Tensor; 2])],
        slot: i32,
        kept: f64,
        factor: f64,
    ) -> Result<(), Error> {
        for layers in layers.chunks(LAYERS_PER_LAUNCH) {
            let (groups, mut widest) = (layers[0].0.size()[0], 0);
            let mut argument = GroupSums {
                layers: [GroupSum::default(); LAYERS_PER_LAUNCH],
                groups: int(groups)?,
                slot,
                kept: kept as f32,
                factor: factor as f32,
            };
            for (entry, (saved, [first, second])) in argument.layers.iter_mut().zip(layers) {
                let channels = saved.size()[2];
                widest = channels.max(widest);
                *entry = GroupSum {
                    saved: self.values(saved, Kind::Float, groups * SLOTS * channels)?,
                    to: [
                        self.values(first, Kind::Float, channels)?,
                        self.values(second, Kind::Float, channels)?,
                    ],
                    channels: int(channels)?,
                };
            }
            let grid = [blocks(widest, THREADS), layers.len() as i64, 2];
            // SAFETY: every tensor was checked for its layer's channels.
            unsafe { self.launch("sum_over_groups", grid, &argument) }?;
        }
        Ok(())
    }
}
