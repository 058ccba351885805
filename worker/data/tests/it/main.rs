//! Decoded and resized images, compared with those that Pillow and torchvision made.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod decode;
mod formats;
mod preprocessing;
mod resize;
mod transforms;
