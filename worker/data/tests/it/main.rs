//! Decoded and resized images, compared with those that Pillow and torchvision made.

mod decode;
mod formats;
mod preprocessing;
mod resize;
mod transforms;
