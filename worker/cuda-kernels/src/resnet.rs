//! The forward and backward pass of consecutive parts of a ResNet, as one autograd node.
//!
//! A node for each layer would make autograd add up the two gradients of every block's input in a pass of its own, and
//! compute everything on one stream. Here the BatchNorm kernels add them, and the side stream casts the weights and
//! computes their gradients, for which nothing waits before the node ends.

use std::sync::{Mutex, PoisonError};

use cuda::SideStream;
use kernels::node::{self, Backward, Gradients};
use kernels::operators::{self, Value};
use kernels::{BatchNorm, Error};
use tch::{Kind, Tensor};

use crate::launch::{Kernels, failed};
use crate::norm::{Gradient, Recorded, Statistics, Then};
use crate::stem;

/// A square convolution without bias and groups, and the BatchNorm after it.
#[derive(Clone, Copy, Debug)]
pub struct Unit<'a> {
    /// The convolution's weight, float32 with a multiple of 8 output channels.
    pub weight: &'a Tensor,
    /// The convolution's stride.
    pub stride: i64,
    /// The convolution's padding.
    pub padding: i64,
    /// Its momentum is not used: [`Statistics`] has that.
    pub norm: BatchNorm<'a>,
}

/// A part of a ResNet.
#[derive(Clone, Debug)]
pub enum Part<'a> {
    /// A unit with ReLU and max pooling. It computes no gradient for its input.
    Stem(Unit<'a>),
    /// A residual block.
    Block {
        /// The units before the last one, each with ReLU.
        body: Vec<Unit<'a>>,
        /// The unit whose output is added to the shortcut, before a ReLU.
        last: Unit<'a>,
        /// The projection of the input, or `None` for the identity.
        shortcut: Option<Unit<'a>>,
    },
}

impl<'a> Part<'a> {
    /// Returns the units in the order in which they run.
    fn units(&self) -> Vec<&Unit<'a>> {
        match self {
            Self::Stem(unit) => vec![unit],
            Self::Block {
                body,
                last,
                shortcut,
            } => shortcut.iter().chain(body).chain([last]).collect(),
        }
    }
}

impl<'a> Unit<'a> {
    fn parameters(&self) -> [&'a Tensor; 3] {
        [self.weight, self.norm.weight, self.norm.bias]
    }

    fn suits_squares(&self) -> bool {
        matches!(self.weight.size()[..], [_, ..=stem::MAX_CHANNELS, 7, 7])
            && (self.stride, self.padding) == (2, 3)
    }
}

/// A convolution as cuDNN gets it.
struct Convolution {
    input: Tensor,
    weight: Tensor,
    stride: i64,
    padding: i64,
    /// If it runs on squares, the channels of the images.
    of_squares: Option<i64>,
}

/// The gradients of a convolution, in the order in which libtorch returns them.
#[derive(Clone, Copy)]
enum Of {
    Input,
    Weight,
}

/// What the backward pass needs of a unit.
struct UnitRecord {
    convolution: Convolution,
    norm: Recorded,
}

/// What the backward pass needs of a part. Its units are in the order in which they ran.
struct PartRecord {
    units: Vec<UnitRecord>,
    has_projection: bool,
}

struct ForwardPass<'a> {
    kernels: Kernels,
    statistics: Statistics,
    /// The weights of the remaining units on pixels, in the activations' dtype.
    weights: std::vec::IntoIter<Tensor>,
    /// The saved statistics of the units so far.
    saved: Vec<(Tensor, BatchNorm<'a>)>,
    /// The units of the current part.
    units: Vec<UnitRecord>,
}

impl Kernels {
    /// Applies `parts` to `x`, which may have any dtype and memory format. The result is channels_last in the kernels'
    /// dtype, and can be differentiated once.
    ///
    /// # Errors
    /// [`Error::Refused`] if a tensor is not as [`Unit`] describes it, or if a group has one value per channel.
    ///
    /// # Panics
    /// If a convolution rejects its input, or if memory runs out.
    pub fn resnet(
        self,
        parts: &[Part<'_>],
        x: &Tensor,
        statistics: Statistics,
    ) -> Result<Tensor, Error> {
        let parameters = |part: &Part<'_>| -> Vec<Tensor> {
            let all = part.units().into_iter().flat_map(Unit::parameters);
            all.map(Tensor::shallow_clone).collect()
        };
        let is_trained =
            |part| x.requires_grad() || parameters(part).iter().any(Tensor::requires_grad);
        let first_trained = parts.iter().position(is_trained);
        let first_trained = first_trained.filter(|_| node::is_grad_enabled());
        let recorded_from = first_trained.unwrap_or(parts.len());
        // Unlike `tch::no_grad`, the guard also ends with the panic of a GPU that is out of memory.
        let no_grad = tch::no_grad_guard();
        let (y, tape) = self.forward(parts, &x.detach(), statistics, recorded_from)?;
        drop(no_grad);
        if tape.is_empty() {
            return Ok(y);
        }
        let parameters = Vec::from_iter(parts[recorded_from..].iter().flat_map(parameters));
        let inputs = Vec::from_iter([x].into_iter().chain(&parameters));
        let tape = Mutex::new(tape);
        let backward = move |pass: &Backward<'_>| {
            let mut tape = tape.lock().unwrap_or_else(PoisonError::into_inner);
            self.backward(std::mem::take(&mut tape), pass)
        };
        node::attach(&y, &inputs, None, &[], Box::new(backward))
    }

    fn forward(
        self,
        parts: &[Part<'_>],
        x: &Tensor,
        statistics: Statistics,
        recorded_from: usize,
    ) -> Result<(Tensor, Vec<PartRecord>), Error> {
        let mut side = SideStream::new(self.gpu);
        let of_blocks = parts
            .iter()
            .filter(|part| matches!(part, Part::Block { .. }));
        let cast = |unit: &Unit<'_>| unit.weight.detach().to_kind(self.kind);
        let weights = side.run(&[], || {
            Vec::from_iter(of_blocks.flat_map(Part::units).map(cast))
        });
        let mut pass = ForwardPass {
            kernels: self,
            statistics,
            weights: weights.map_err(failed)?.into_iter(),
            saved: Vec::new(),
            units: Vec::new(),
        };
        let (mut x, mut tape) = (x.shallow_clone(), Vec::new());
        for (index, part) in parts.iter().enumerate() {
            if let Part::Block { .. } = part {
                side.join().map_err(failed)?;
            }
            x = pass.part(part, &x)?;
            let record = PartRecord {
                units: std::mem::take(&mut pass.units),
                has_projection: matches!(
                    part,
                    Part::Block {
                        shortcut: Some(_),
                        ..
                    }
                ),
            };
            tape.extend((index >= recorded_from).then_some(record));
        }
        self.update_running_statistics(&pass.saved, statistics)?;
        Ok((x, tape))
    }

    /// Returns the gradient of the input, followed by those of each unit's parameters.
    fn backward(self, tape: Vec<PartRecord>, pass: &Backward<'_>) -> Gradients {
        let units: usize = tape.iter().map(|part| part.units.len()).sum();
        if units == 0 {
            return Err(Error::Refused("its backward pass has already run".into()));
        }
        let mut walk = BackwardPass {
            kernels: self,
            pass,
            side: SideStream::new(self.gpu),
            remaining: units,
            weight_gradients: Vec::new(),
            saved: Vec::new(),
        };
        let mut gradient = Some(Gradient(pass.grad.shallow_clone(), None));
        for (index, part) in tape.into_iter().enumerate().rev() {
            let Some(of_output) = gradient else { break };
            gradient = walk.part(part, of_output, index > 0 || pass.needs(0))?;
        }
        let of_input =
            gradient.map(|Gradient(first, second)| second.into_iter().fold(first, |a, b| a + b));
        let of_norms = self.parameter_gradients(&walk.saved)?;
        walk.side.join().map_err(failed)?;
        let units = walk.weight_gradients.into_iter().zip(of_norms).rev();
        let of_units = units.flat_map(|(weight, [scale, bias])| [weight, Some(scale), Some(bias)]);
        Ok([of_input].into_iter().chain(of_units).collect())
    }
}

impl<'a> ForwardPass<'a> {
    fn part(&mut self, part: &Part<'a>, x: &Tensor) -> Result<Tensor, Error> {
        match part {
            Part::Stem(unit) => self.stem(unit, x),
            Part::Block {
                body,
                last,
                shortcut,
            } => {
                let x = self.kernels.dense(x)?;
                let projected = shortcut
                    .as_ref()
                    .map(|unit| self.unit(unit, &x, Then::Nothing));
                let projected = projected.transpose()?;
                let mut y = x.shallow_clone();
                for unit in body {
                    y = self.unit(unit, &y, Then::Relu)?;
                }
                self.unit(last, &y, Then::AddRelu(projected.as_ref().unwrap_or(&x)))
            }
        }
    }

    fn stem(&mut self, unit: &Unit<'a>, x: &Tensor) -> Result<Tensor, Error> {
        let (kernels, weight) = (self.kernels, unit.weight.detach());
        let convolution = if unit.suits_squares() && x.size()[1] == weight.size()[1] {
            let [input, weight] = kernels.on_squares(x, &weight)?;
            Convolution {
                input,
                weight,
                stride: 1,
                padding: 0,
                of_squares: Some(x.size()[1]),
            }
        } else {
            Convolution::of(unit, kernels.dense(x)?, weight.to_kind(kernels.kind))
        };
        self.apply(convolution, unit.norm, Then::ReluMaxPool)
    }

    fn unit(&mut self, unit: &Unit<'a>, x: &Tensor, then: Then<'_>) -> Result<Tensor, Error> {
        let missing = || Error::Refused("a unit has no weight".into());
        let weight = self.weights.next().ok_or_else(missing)?;
        self.apply(
            Convolution::of(unit, x.shallow_clone(), weight),
            unit.norm,
            then,
        )
    }

    fn apply(
        &mut self,
        convolution: Convolution,
        norm: BatchNorm<'a>,
        then: Then<'_>,
    ) -> Result<Tensor, Error> {
        let (y, recorded) =
            self.kernels
                .norm(norm, &convolution.forward(), then, self.statistics)?;
        self.saved.push((recorded.saved.shallow_clone(), norm));
        self.units.push(UnitRecord {
            convolution,
            norm: recorded,
        });
        Ok(y)
    }
}

struct BackwardPass<'a> {
    kernels: Kernels,
    pass: &'a Backward<'a>,
    side: SideStream,
    /// The number of units that are still to come.
    remaining: usize,
    /// For the units so far, the gradient of the convolution's weight and the saved sums.
    weight_gradients: Vec<Option<Tensor>>,
    saved: Vec<Tensor>,
}

impl BackwardPass<'_> {
    /// Returns the gradient of the part's input, if that is `needed`.
    fn part(
        &mut self,
        mut part: PartRecord,
        of_output: Gradient,
        needed: bool,
    ) -> Result<Option<Gradient>, Error> {
        let projection = part.has_projection.then(|| part.units.remove(0));
        let (mut gradient, mut of_shortcut) = (Some(of_output), None);
        for (index, unit) in part.units.into_iter().enumerate().rev() {
            let Some(of_output) = gradient else { break };
            let (dx, masked) = self.unit(&unit, &of_output, index > 0 || needed)?;
            (gradient, of_shortcut) = (dx.map(|dx| Gradient(dx, None)), of_shortcut.or(masked));
        }
        if let (Some(unit), Some(of_output)) = (&projection, &of_shortcut) {
            let of_output = Gradient(of_output.shallow_clone(), None);
            (of_shortcut, _) = self.unit(unit, &of_output, needed)?;
        }
        Ok(gradient.map(|Gradient(of_body, _)| Gradient(of_body, of_shortcut)))
    }

    /// Returns the gradient of the unit's input if that is `needed`, and that of its shortcut if it has one.
    fn unit(
        &mut self,
        UnitRecord { convolution, norm }: &UnitRecord,
        of_output: &Gradient,
        needed: bool,
    ) -> Result<(Option<Tensor>, Option<Tensor>), Error> {
        let (dy, of_shortcut) = self.kernels.norm_backward(norm, of_output)?;
        self.saved.push(norm.saved.shallow_clone());
        self.remaining -= 1;
        let mut of_weight = None;
        if self.pass.needs(1 + 3 * self.remaining) {
            let work = || convolution.weight_gradient(&dy);
            let queued = self.side.run(&[&dy, &convolution.input], work);
            of_weight = Some(queued.map_err(failed)??);
        }
        self.weight_gradients.push(of_weight);
        let of_input = needed
            .then(|| convolution.gradient(&dy, Of::Input))
            .transpose()?;
        Ok((of_input, of_shortcut))
    }
}

impl Convolution {
    fn of(unit: &Unit<'_>, input: Tensor, weight: Tensor) -> Self {
        Self {
            input,
            weight,
            stride: unit.stride,
            padding: unit.padding,
            of_squares: None,
        }
    }

    fn forward(&self) -> Tensor {
        let [stride, padding] = [[self.stride; 2], [self.padding; 2]];
        (self.input).conv2d(&self.weight, None::<Tensor>, stride, padding, [1, 1], 1)
    }

    fn gradient(&self, dy: &Tensor, of: Of) -> Result<Tensor, Error> {
        let argument = of as usize;
        let pair = |value| Value::List(vec![Value::Int(value); 2]);
        let wanted = (0..3).map(|index| Value::Bool(index == argument));
        let arguments = [
            Value::Tensor(dy),
            Value::Tensor(&self.input),
            Value::Tensor(&self.weight),
            Value::None,
            pair(self.stride),
            pair(self.padding),
            pair(1),
            Value::Bool(false),
            pair(0),
            Value::Int(1),
            Value::List(wanted.collect()),
        ];
        Ok(operators::call("convolution_backward.default", &arguments)?.swap_remove(argument))
    }

    /// Returns the gradient of the unit's own weight, as float32 in channels_last memory.
    fn weight_gradient(&self, dy: &Tensor) -> Result<Tensor, Error> {
        let mut gradient = self.gradient(dy, Of::Weight)?;
        if let Some(channels) = self.of_squares {
            gradient = stem::gradient_of_pixels(&gradient, channels);
        }
        let size = gradient.size();
        let strides = [size[1] * size[2] * size[3], 1, size[1] * size[3], size[1]];
        let mut result = Tensor::empty_strided(size, strides, (Kind::Float, gradient.device()));
        result.copy_(&gradient);
        Ok(result)
    }
}
