//! Checks tensors, and lends their memory to the kernels as slices.

use std::ops::{Deref, DerefMut, Range};

use tch::{Device, Kind, Tensor};

use crate::compute::map::{Map, Shape};
use crate::error::{Error, require};
use crate::ffi::{self, pointer};
use crate::simd::{self, Available, Element};

/// Returns whether the processor has the kernels other than BatchNorm.
pub(crate) fn has_kernels() -> bool {
    !matches!(simd::available(), Available::Portable)
}

/// Returns whether a tensor is float32 or bfloat16 `[N, C, H, W]` on the CPU.
pub(crate) fn is_map(tensor: &Tensor) -> bool {
    is_plain(tensor)
        && matches!(tensor.f_kind(), Ok(Kind::Float | Kind::BFloat16))
        && tensor.dim() == 4
}

fn is_plain(tensor: &Tensor) -> bool {
    tensor.defined() && tensor.device() == Device::Cpu && !tensor.is_sparse() && !tensor.is_mkldnn()
}

pub(crate) fn describe(tensor: &Tensor) -> String {
    let kind = tensor
        .f_kind()
        .map_or("another dtype".into(), |kind| format!("{kind:?}"));
    format!("{kind} of {:?} on {:?}", tensor.size(), tensor.device())
}

/// Returns the values of a tensor that must be contiguous float32 of this size.
pub(crate) fn floats<'a>(
    name: &str,
    tensor: &'a Tensor,
    size: &[usize],
) -> Result<&'a [f32], Error> {
    let is_float = is_plain(tensor) && matches!(tensor.f_kind(), Ok(Kind::Float));
    let has_size = tensor
        .size()
        .into_iter()
        .eq(size.iter().map(|side| *side as i64));
    require!(
        is_float && has_size && tensor.is_contiguous(),
        "the {name} must be {} contiguous float32 values on the CPU, got {}",
        Vec::from_iter(size.iter().map(usize::to_string)).join("×"),
        describe(tensor)
    );
    // SAFETY: the tensor was checked above, and is borrowed.
    Ok(unsafe { &*memory(tensor) })
}

/// Returns the memory of a dense tensor on the CPU.
fn memory<E: Element>(tensor: &Tensor) -> *mut [E] {
    assert_eq!(tensor.kind(), E::KIND);
    match tensor.numel() {
        0 => std::ptr::slice_from_raw_parts_mut(std::ptr::dangling_mut(), 0),
        count => {
            assert!(!tensor.data_ptr().is_null());
            std::ptr::slice_from_raw_parts_mut(tensor.data_ptr().cast(), count)
        }
    }
}

fn sizes(shape: Shape) -> [i64; 4] {
    [shape.batch, shape.channels, shape.height, shape.width].map(|side| side as i64)
}

fn channels_last(
    Shape {
        height,
        width,
        channels,
        ..
    }: Shape,
) -> [i64; 4] {
    [height * width * channels, 1, width * channels, channels].map(|stride| stride as i64)
}

/// A float32 or bfloat16 tensor in channels_last memory, which is a copy unless the original was.
pub(crate) struct Dense {
    tensor: Tensor,
    pub(crate) shape: Shape,
    pub(crate) kind: Kind,
}

impl Dense {
    /// Takes a map, whose batch may be empty.
    pub(crate) fn of(tensor: &Tensor) -> Result<Self, Error> {
        require!(
            is_map(tensor) && !tensor.size()[1..].contains(&0),
            "it needs float32 or bfloat16 [N, C, H, W] on the CPU, got {}",
            describe(tensor)
        );
        Ok(Self::of_checked(tensor))
    }

    /// Takes a map that must have this shape and dtype.
    pub(crate) fn like(
        name: &str,
        tensor: &Tensor,
        shape: Shape,
        kind: Kind,
    ) -> Result<Self, Error> {
        require!(
            is_map(tensor) && tensor.size() == sizes(shape) && tensor.kind() == kind,
            "the {name} must be {kind:?} of {:?} on the CPU, got {}",
            sizes(shape),
            describe(tensor)
        );
        Ok(Self::of_checked(tensor))
    }

    /// Takes the weight of a convolution, or that of a linear layer as `[outputs, inputs, 1, 1]`.
    pub(crate) fn weight(tensor: &Tensor) -> Result<Self, Error> {
        require!(
            is_plain(tensor)
                && matches!(
                    (tensor.f_kind(), tensor.dim(), tensor.numel()),
                    (Ok(Kind::Float), 2 | 4, 1..)
                ),
            "the weight must be float32 with two or four dimensions on the CPU, got {}",
            describe(tensor)
        );
        Ok(Self::of_checked(tensor))
    }

    fn of_checked(tensor: &Tensor) -> Self {
        let (size, kind) = (tensor.size(), tensor.kind());
        let side = |index: usize| size.get(index).map_or(1, |side| *side as usize);
        let shape = Shape {
            batch: side(0),
            channels: side(1),
            height: side(2),
            width: side(3),
        };
        let strides = &channels_last(shape)[..size.len()];
        let mut sides = size.iter().zip(tensor.stride()).zip(strides);
        let is_dense = sides.all(|((side, found), stride)| *side == 1 || found == *stride);
        // Products read bfloat16 values in pairs, and a gradient of zeros may have no memory.
        let start = tensor.data_ptr().cast::<f32>();
        let tensor = if is_dense && start.is_aligned() && !start.is_null() {
            tensor.shallow_clone()
        } else {
            let mut copy = Tensor::empty_strided(&size, strides, (kind, Device::Cpu));
            copy.copy_(&tensor.detach());
            copy
        };
        Self {
            tensor,
            shape,
            kind,
        }
    }

    pub(crate) fn tensor(&self) -> &Tensor {
        &self.tensor
    }

    pub(crate) fn into_tensor(self) -> Tensor {
        self.tensor
    }

    pub(crate) fn images<E: Element>(&self, images: &Range<usize>) -> Map<'_, E> {
        Map {
            values: &self.values()[self.shape.values_of(images)],
            shape: Shape {
                batch: images.len(),
                ..self.shape
            },
        }
    }

    pub(crate) fn values<E: Element>(&self) -> &[E] {
        // SAFETY: the tensor is dense, and the kernels' callers do not change it during a call.
        unsafe { &*memory(&self.tensor) }
    }

    pub(crate) fn map<E: Element>(&self) -> Map<'_, E> {
        Map {
            values: self.values(),
            shape: self.shape,
        }
    }
}

/// Returns the values of an optional tensor, or none.
pub(crate) fn values_or_empty<E: Element>(tensor: Option<&Dense>) -> &[E] {
    tensor.map_or(&[], Dense::values)
}

/// A new dense tensor, which a kernel fills.
pub(crate) struct Fresh(Dense);

impl Fresh {
    pub(crate) fn new(shape: Shape, kind: Kind) -> Self {
        let tensor = Tensor::empty_strided(sizes(shape), channels_last(shape), (kind, Device::Cpu));
        Self(Dense {
            tensor,
            shape,
            kind,
        })
    }

    pub(crate) fn like(other: &Dense) -> Self {
        Self::new(other.shape, other.kind)
    }

    /// Returns memory for the gradient of a weight, which is [recycled](crate::RecycledGrads) if possible. It has the weight's
    /// strides, so that autograd takes it over without a copy.
    pub(crate) fn gradient_of(weight: &Dense) -> Result<Self, Error> {
        // SAFETY: the tensor is alive for the call, and `out` is writable.
        let tensor = ffi::new_tensor("allocating a gradient", |out| unsafe {
            ffi::kernels_gradient_memory(pointer(&weight.tensor), out)
        })?;
        Ok(Self(Dense { tensor, ..*weight }))
    }

    pub(crate) fn values_mut<E: Element>(&mut self) -> &mut [E] {
        // SAFETY: the tensor is dense, and nothing else uses its memory yet.
        unsafe { &mut *memory(&self.0.tensor) }
    }

    pub(crate) fn into_dense(self) -> Dense {
        self.0
    }

    pub(crate) fn into_tensor(self) -> Tensor {
        self.0.tensor
    }
}

/// Memory with arbitrary values, aligned to a cache line. Unlike a `Vec`, it is not cleared first.
pub(crate) struct Scratch<E> {
    tensor: Tensor,
    values: *mut [E],
}

// SAFETY: shared access only reads the values.
unsafe impl<E: Sync> Sync for Scratch<E> {}

impl<E: Element> Scratch<E> {
    pub(crate) fn new(count: usize) -> Self {
        let tensor = Tensor::empty([count as i64], (E::KIND, Device::Cpu));
        Self {
            values: memory(&tensor),
            tensor,
        }
    }

    pub(crate) fn into_tensor(self) -> Tensor {
        self.tensor
    }
}

impl<E> Deref for Scratch<E> {
    type Target = [E];

    #[inline(always)]
    fn deref(&self) -> &[E] {
        // SAFETY: the memory belongs to `self.tensor` alone, and any bits are an element.
        unsafe { &*self.values }
    }
}

impl<E> DerefMut for Scratch<E> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [E] {
        // SAFETY: as for `deref`.
        unsafe { &mut *self.values }
    }
}
