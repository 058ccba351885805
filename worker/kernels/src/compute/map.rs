//! Feature maps, and the windows that move over them.

use std::ops::Range;

/// The shape of a feature map in the order of its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) batch: usize,
    pub(crate) height: usize,
    pub(crate) width: usize,
    pub(crate) channels: usize,
}

impl Shape {
    /// Returns the positions of one image.
    pub(crate) fn area(self) -> usize {
        self.height * self.width
    }

    /// Returns the positions of all images. They are the rows of the map as a matrix.
    pub(crate) fn positions(self) -> usize {
        self.batch * self.area()
    }

    /// Returns the indices of the values of these images.
    pub(crate) fn values_of(self, images: &Range<usize>) -> Range<usize> {
        let size = self.area() * self.channels;
        images.start * size..images.end * size
    }

    pub(crate) fn with_channels(self, channels: usize) -> Self {
        Self { channels, ..self }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Map<'a, E> {
    pub(crate) values: &'a [E],
    pub(crate) shape: Shape,
}

impl<'a, E> Map<'a, E> {
    /// Returns one row of pixels of an image.
    #[inline(always)]
    pub(crate) fn line(self, image: usize, row: usize) -> &'a [E] {
        let length = self.shape.width * self.shape.channels;
        &self.values[(image * self.shape.height + row) * length..][..length]
    }
}

/// The geometry of a square convolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) kernel: usize,
    pub(crate) stride: usize,
    pub(crate) padding: usize,
}

impl Window {
    /// The window of a linear layer.
    pub(crate) const POINTWISE: Self = Self::centered(1, 1);

    /// Returns a window with a padding of half its kernel.
    pub(crate) const fn centered(kernel: usize, stride: usize) -> Self {
        Self {
            kernel,
            stride,
            padding: kernel / 2,
        }
    }

    /// Returns the number of weights for each pair of channels.
    pub(crate) fn taps(self) -> usize {
        self.kernel * self.kernel
    }

    pub(crate) fn fits(self, input: Shape) -> bool {
        self.stride > 0
            && self.padding <= u16::MAX.into()
            && input.height.min(input.width) + 2 * self.padding >= self.kernel
    }

    /// Returns the shape of the output for an input that [`fits`](Self::fits).
    pub(crate) fn output(self, input: Shape, channels: usize) -> Shape {
        let side = |inputs: usize| (inputs + 2 * self.padding - self.kernel) / self.stride + 1;
        Shape {
            batch: input.batch,
            height: side(input.height),
            width: side(input.width),
            channels,
        }
    }
}
