//! The C interface of `csrc/`, as `csrc/abi.h` declares and documents it. It only declares
//! functions: the modules above uphold the preconditions.

use std::ffi::c_void;

use shim::Status;
use tch::Tensor;
use torch_sys::C_tensor;

use crate::error::{Context, Error};

#[repr(C)]
pub(crate) struct AdamOptions {
    pub(crate) beta1: f64,
    pub(crate) beta2: f64,
    pub(crate) epsilon: f64,
    pub(crate) weight_decay: f64,
    pub(crate) decoupled: i32,
}

#[repr(C)]
pub(crate) struct SgdOptions {
    pub(crate) momentum: f64,
    pub(crate) weight_decay: f64,
    pub(crate) nesterov: i32,
}

#[repr(i32)]
pub(crate) enum ArgumentKind {
    None,
    Bool,
    Int,
    Float,
    Text,
    Tensor,
    List,
    Dtype,
    Device,
}

#[repr(C)]
pub(crate) struct OperatorArgument {
    pub(crate) kind: ArgumentKind,
    pub(crate) integer: i64,
    pub(crate) real: f64,
    pub(crate) pointer: *const c_void,
}

#[repr(C)]
pub(crate) struct Backward {
    pub(crate) call: unsafe extern "C" fn(
        *mut c_void,
        *mut C_tensor,
        Tensors,
        *const bool,
        *mut *mut C_tensor,
    ) -> Status,
    pub(crate) release: unsafe extern "C" fn(*mut c_void),
    pub(crate) context: *mut c_void,
}

#[repr(C)]
#[derive(Default)]
pub(crate) struct AutocastState {
    pub(crate) enabled: i32,
    pub(crate) dtype: i32,
}

type Tensors = *const *mut C_tensor;

unsafe extern "C" {
    pub(crate) fn kernels_keep_freed_memory();

    pub(crate) fn kernels_zero_grads(tensors: Tensors, count: usize) -> Status;
    pub(crate) fn kernels_clear_grads(tensors: Tensors, count: usize) -> Status;
    pub(crate) fn kernels_recycle_grads(tensors: Tensors, count: usize) -> Status;
    pub(crate) fn kernels_release_recycled_grads();
    pub(crate) fn kernels_gradient_memory(weight: *mut C_tensor, out: *mut *mut C_tensor)
    -> Status;
    pub(crate) fn kernels_move_grads(tensors: Tensors, places: Tensors, count: usize) -> Status;
    pub(crate) fn kernels_adam_step(
        params: Tensors,
        exp_avgs: Tensors,
        exp_avg_sqs: Tensors,
        steps: Tensors,
        count: usize,
        learning_rate: *mut C_tensor,
        found_inf: *mut C_tensor,
        options: *const AdamOptions,
    ) -> Status;
    pub(crate) fn kernels_unscale_grads(
        tensors: Tensors,
        count: usize,
        inverse: *mut C_tensor,
        found_inf: *mut C_tensor,
    ) -> Status;
    pub(crate) fn kernels_grad_norm(tensors: Tensors, count: usize, norm: *mut C_tensor) -> Status;
    pub(crate) fn kernels_clip_grads(
        tensors: Tensors,
        count: usize,
        norm: *mut C_tensor,
        most: f64,
    ) -> Status;
    pub(crate) fn kernels_lerp(
        tensors: Tensors,
        targets: Tensors,
        count: usize,
        share: f64,
    ) -> Status;
    pub(crate) fn kernels_sgd_step(
        params: Tensors,
        buffers: Tensors,
        count: usize,
        learning_rate: *mut C_tensor,
        found_inf: *mut C_tensor,
        options: *const SgdOptions,
    ) -> Status;

    pub(crate) fn kernels_attach_node(
        output: *mut C_tensor,
        inputs: Tensors,
        input_count: usize,
        saved: Tensors,
        saved_count: usize,
        backward: Backward,
        out: *mut *mut C_tensor,
    ) -> Status;
    pub(crate) fn kernels_is_grad_enabled() -> i32;
    pub(crate) fn kernels_version(tensor: *mut C_tensor) -> i64;

    pub(crate) fn kernels_parallel(
        threads: i32,
        body: unsafe extern "C" fn(*const c_void, i32),
        context: *const c_void,
    );

    pub(crate) fn kernels_call_operator(
        name: *const OperatorArgument,
        arguments: *const OperatorArgument,
        receive: unsafe extern "C" fn(*mut c_void, *mut C_tensor),
        context: *mut c_void,
    ) -> Status;

    pub(crate) fn kernels_count_layer(output: *mut C_tensor) -> Status;
    pub(crate) fn kernels_layers_computed() -> u64;

    pub(crate) fn kernels_autocast(device_type: i32) -> i32;
    pub(crate) fn kernels_autocast_enter(
        device_type: i32,
        half: i32,
        previous: *mut AutocastState,
    ) -> Status;
    pub(crate) fn kernels_autocast_leave(device_type: i32, previous: *const AutocastState);
}

/// Returns a tensor's raw pointer for the C interface. It is valid while `tensor` is borrowed.
pub(crate) fn pointer(tensor: &Tensor) -> *mut C_tensor {
    tensor.as_ptr().cast_mut()
}

/// Returns a tensor's raw pointer, or null for `None`.
pub(crate) fn nullable(tensor: Option<&Tensor>) -> *mut C_tensor {
    tensor.map_or(std::ptr::null_mut(), pointer)
}

/// Returns the tensors' raw pointers for the C interface. They are valid while `tensors` is borrowed.
pub(crate) fn pointers(tensors: &[Tensor]) -> Vec<*mut C_tensor> {
    tensors.iter().map(pointer).collect()
}

/// Runs `call` and returns the tensor that it creates. On success, `call` must store a new heap-allocated
/// `at::Tensor` in its argument.
pub(crate) fn new_tensor(
    operation: &'static str,
    call: impl FnOnce(*mut *mut C_tensor) -> Status,
) -> Result<Tensor, Error> {
    let mut out = std::ptr::null_mut();
    call(&mut out).context(operation)?;
    // SAFETY: without a failure, `out` is a new at::Tensor, which tch takes over and deletes.
    Ok(unsafe { Tensor::from_ptr(out) })
}
