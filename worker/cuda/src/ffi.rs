//! The shim's C interface, as `csrc/abi.h` declares and documents it.

use std::ffi::{c_char, c_void};

use shim::Status;
use torch_sys::C_tensor;

#[repr(C)]
pub(crate) struct DeviceInfo {
    pub(crate) name: [u8; 256],
    pub(crate) uuid: [u8; 16],
    pub(crate) capability_major: i32,
    pub(crate) capability_minor: i32,
    pub(crate) total_memory: u64,
}

unsafe extern "C" {
    pub(crate) fn shim_cuda_load_libtorch() -> Status;
    pub(crate) fn shim_cuda_load_shim(path: *const c_char) -> Status;
    pub(crate) fn shim_cuda_device_count(out: *mut i32) -> Status;
    pub(crate) fn shim_cuda_device_info(index: i32, out: *mut DeviceInfo) -> Status;
    pub(crate) fn shim_cuda_synchronize(index: i32) -> Status;
    pub(crate) fn shim_cuda_empty_cache() -> Status;
    pub(crate) safe fn shim_cuda_configure_cudnn(benchmark: bool, deterministic: bool);
    pub(crate) safe fn shim_cuda_uses_tf32(products: bool) -> bool;
    pub(crate) safe fn shim_cuda_use_tf32(products: bool, allowed: bool);
    pub(crate) fn shim_cuda_free_memory(index: i32, out: *mut u64) -> Status;
    pub(crate) fn shim_cuda_copy_to_host(
        from: *mut C_tensor,
        out: *mut *mut C_tensor,
        event: *mut *mut c_void,
    ) -> Status;
    pub(crate) fn shim_cuda_pinned(index: i32, bytes: i64, out: *mut *mut C_tensor) -> Status;
    pub(crate) fn shim_cuda_upload(
        index: i32,
        from: *mut C_tensor,
        out: *mut *mut C_tensor,
    ) -> Status;
    pub(crate) fn shim_cuda_upload_join(uploaded: *mut C_tensor) -> Status;
    pub(crate) fn shim_cuda_event_wait(event: *mut c_void) -> Status;
    pub(crate) fn shim_cuda_event_free(event: *mut c_void);
    pub(crate) fn shim_cuda_current_stream(index: i32, out: *mut *mut c_void) -> Status;
    pub(crate) fn shim_cuda_side_enter(index: i32, previous: *mut i64) -> Status;
    pub(crate) fn shim_cuda_side_leave(index: i32, previous: i64);
    pub(crate) safe fn shim_cuda_side_join(index: i32) -> Status;
    pub(crate) fn shim_cuda_graph_begin(index: i32, out: *mut *mut c_void) -> Status;
    pub(crate) fn shim_cuda_graph_end(graph: *mut c_void) -> Status;
    pub(crate) fn shim_cuda_graph_replay(graph: *mut c_void) -> Status;
    pub(crate) fn shim_cuda_graph_free(graph: *mut c_void);
}
