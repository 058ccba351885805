//! Safe Rust over libtorch's CUDA runtime: devices, streams, asynchronous copies, CUDA graphs, and kernels that NVRTC
//! compiles. libtorch owns all memory and streams.
//!
//! CUDA is [loaded](load) at run time, so that one binary runs on machines with and without GPUs. Whatever needs
//! libtorch_cuda, including c10d's NCCL backend, is therefore in the shared library `libc10d_nccl.so`. `csrc/loader.cc` is
//! the C interface to it, and `ffi` declares that.

#![warn(missing_docs)]

pub mod environment;

mod cudnn;
mod device;
mod error;
mod ffi;
mod graph;
mod host_copy;
mod module;
mod nvml;
mod side_stream;
mod tf32;
mod upload;

pub use device::{
    Cuda, DeviceInfo, c_index, configure_cudnn, device_info, empty_cache, free_memory, load,
    synchronize,
};
pub use error::Error;
pub use graph::Graph;
pub use host_copy::HostCopy;
pub use module::{Cubin, Module};
pub use nvml::Sensors;
pub use side_stream::SideStream;
pub use tf32::{Tf32Products, allow_tf32};
pub use upload::{Upload, stage};
