//! Finishes the sums of a layer and stores them, while they are still in the cache.

use std::marker::PhantomData;
use std::ops::Range;

use super::activation::{Activation, gelu_with_slope, specialized};
use super::product::Area;
use crate::simd::{Element, Floats, Isa, each_vector, vectorized};

/// A slice of which several tasks write disjoint parts that are not contiguous.
pub(crate) struct Shared<'a, T>(*mut [T], PhantomData<&'a mut [T]>);

// SAFETY: the callers of `part` guarantee that no two threads access the same element.
unsafe impl<T: Send> Sync for Shared<'_, T> {}

impl<'a, T> Shared<'a, T> {
    pub(crate) fn new(values: &'a mut [T]) -> Self {
        Self(values, PhantomData)
    }

    /// # Safety
    /// No other part that overlaps this one may be in use.
    #[inline(always)]
    pub(super) unsafe fn part(&self, start: usize, length: usize) -> &'a mut [T] {
        assert!(start <= self.0.len() && length <= self.0.len() - start);
        // SAFETY: the part lies within the slice, and the caller has it alone.
        unsafe { std::slice::from_raw_parts_mut(self.0.cast::<T>().add(start), length) }
    }
}

/// What follows the bias. All slices have the shape of the output.
pub(crate) enum Then<'a, E> {
    /// Adds a residual, which may be empty, and applies an activation.
    Activate(Activation, &'a [E]),
    /// Applies GELU, and stores its derivative.
    Gelu(Shared<'a, E>),
    Multiply(&'a [E]),
}

/// The result of a layer, as a matrix.
pub(crate) struct Output<'a, E> {
    values: Shared<'a, E>,
    pub(super) columns: usize,
    /// One value for each column, or none.
    bias: &'a [f32],
    then: Then<'a, E>,
}

/// Sums in scratch memory, and the part of an output that they belong to.
pub(super) struct Sums<'a> {
    pub(super) values: &'a [f32],
    pub(super) stride: usize,
    pub(super) rows: Range<usize>,
    pub(super) columns: Range<usize>,
}

impl<'a, E: Element> Output<'a, E> {
    pub(crate) fn new(
        values: &'a mut [E],
        columns: usize,
        bias: &'a [f32],
        then: Then<'a, E>,
    ) -> Self {
        Self {
            values: Shared::new(values),
            columns,
            bias,
            then,
        }
    }

    pub(crate) fn plain(values: &'a mut [E], columns: usize) -> Self {
        Self::new(
            values,
            columns,
            &[],
            Then::Activate(Activation::Identity, &[]),
        )
    }

    /// Returns the memory that [`write`](Self::write) accesses.
    #[inline(always)]
    pub(super) fn areas(&self, rows: Range<usize>, columns: Range<usize>) -> [Area; 2] {
        let area = |matrix: *const E| Area::of(matrix, self.columns, rows.clone(), columns.clone());
        let beside = match &self.then {
            Then::Activate(_, []) => Area::NONE,
            Then::Activate(_, other) | Then::Multiply(other) => area(other.as_ptr()),
            Then::Gelu(slopes) => area(slopes.0.cast()),
        };
        [area(self.start()), beside]
    }

    #[inline(always)]
    pub(super) fn start(&self) -> *const E {
        self.values.0.cast()
    }

    /// # Safety
    /// No other thread may write to the same part of the output.
    #[inline(never)]
    pub(super) unsafe fn write<S: Isa>(&self, isa: S, sums: &Sums<'_>) {
        assert!(sums.columns.end <= self.columns);
        let (left, width) = (sums.columns.start, sums.columns.len());
        let bias = (!self.bias.is_empty()).then(|| &self.bias[left..][..width]);
        // Copies stay in registers, whereas anything behind a reference would be loaded again after each store.
        let (values, stride, columns) = (sums.values, sums.stride, self.columns);
        let output = Shared(self.values.0, PhantomData);
        let rows = sums.rows.clone().enumerate().map(move |(index, row)| {
            let start = row * columns + left;
            // SAFETY: the caller guarantees it.
            (start, &values[index * stride..][..width], unsafe {
                output.part(start, width)
            })
        });
        match self.then {
            Then::Activate(activation, residual) => specialized!(
                isa,
                activation,
                [Identity, Relu, Gelu, Silu, Sigmoid, Hardswish, Hardsigmoid],
                {
                    for (start, from, to) in rows {
                        let (from, to) = (&from[..width], &mut to[..width]);
                        let residual = (!residual.is_empty()).then(|| &residual[start..][..width]);
                        each_vector!(isa, width, |at| {
                            let sum = add(
                                isa,
                                add(isa, isa.load(from, at), bias, width, at),
                                residual,
                                width,
                                at,
                            );
                            isa.store(to, at, activation.apply(sum));
                        });
                    }
                }
            ),
            Then::Multiply(factors) => vectorized!(isa, {
                for (start, from, to) in rows {
                    let (from, to, factors) =
                        (&from[..width], &mut to[..width], &factors[start..][..width]);
                    each_vector!(isa, width, |at| {
                        isa.store(
                            to,
                            at,
                            add(isa, isa.load(from, at), bias, width, at) * isa.load(factors, at),
                        );
                    });
                }
            }),
            Then::Gelu(ref slopes) => vectorized!(isa, {
                for (start, from, to) in rows {
                    // SAFETY: the caller guarantees it.
                    let (from, to, slopes) = (&from[..width], &mut to[..width], unsafe {
                        slopes.part(start, width)
                    });
                    each_vector!(isa, width, |at| {
                        let [value, slope] =
                            gelu_with_slope(add(isa, isa.load(from, at), bias, width, at));
                        isa.store(to, at, value);
                        isa.store(slopes, at, slope);
                    });
                }
            }),
        }
    }
}

#[inline(always)]
fn add<S: Isa, T: Element>(
    isa: S,
    sum: Floats<S>,
    row: Option<&[T]>,
    width: usize,
    at: usize,
) -> Floats<S> {
    match row {
        Some(row) => sum + isa.load(&row[..width], at),
        None => sum,
    }
}
