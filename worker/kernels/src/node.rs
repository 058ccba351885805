//! Makes the result of a kernel differentiable, like a `torch.autograd.Function`.

use std::ffi::c_void;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};

use shim::Status;
use tch::Tensor;
use torch_sys::C_tensor;

use crate::error::Error;
use crate::ffi::{self, pointer};

/// The arguments of a backward pass.
pub struct Backward<'a> {
    /// The gradient of the output. It has the output's shape, dtype and device.
    pub grad: &'a Tensor,
    /// Autograd has checked that none of these was changed in place.
    pub saved: &'a [ManuallyDrop<Tensor>],
    needed: &'a [bool],
}

impl Backward<'_> {
    /// Returns whether an input needs a gradient. One that was left out does not.
    pub fn needs(&self, input: usize) -> bool {
        self.needed.get(input) == Some(&true)
    }
}

/// The gradient of each input. Entries beyond the inputs are ignored.
pub type Gradients = Result<Vec<Option<Tensor>>, Error>;

/// Computes the gradients.
pub type Function = dyn Fn(&Backward<'_>) -> Gradients + Send + Sync;

struct Node {
    inputs: usize,
    saved: usize,
    backward: Box<Function>,
}

/// Returns whether autograd is enabled in this thread.
pub fn is_grad_enabled() -> bool {
    // SAFETY: the call only reads a flag of this thread.
    unsafe { ffi::kernels_is_grad_enabled() != 0 }
}

/// Returns `output` as a function of `inputs` and an `optional` last input. The output must be a new tensor, and may be among
/// the `saved` ones.
///
/// # Errors
/// [`Error::Failed`] if libtorch reports an error.
pub fn attach(
    output: &Tensor,
    inputs: &[&Tensor],
    optional: Option<&Tensor>,
    saved: &[&Tensor],
    backward: Box<Function>,
) -> Result<Tensor, Error> {
    let inputs = Vec::from_iter(inputs.iter().copied().chain(optional).map(pointer));
    let saved = Vec::from_iter(saved.iter().copied().map(pointer));
    let node = Box::new(Node {
        inputs: inputs.len(),
        saved: saved.len(),
        backward,
    });
    let backward = ffi::Backward {
        call,
        release,
        context: Box::into_raw(node).cast(),
    };
    // SAFETY: all tensors are alive for the call, and `out` is writable. The shim takes over the node.
    ffi::new_tensor("recording a layer", |out| unsafe {
        ffi::kernels_attach_node(
            pointer(output),
            inputs.as_ptr(),
            inputs.len(),
            saved.as_ptr(),
            saved.len(),
            backward,
            out,
        )
    })
}

unsafe extern "C" fn call(
    context: *mut c_void,
    grad: *mut C_tensor,
    saved: *const *mut C_tensor,
    needed: *const bool,
    made: *mut *mut C_tensor,
) -> Status {
    // SAFETY: the context comes from `attach`. The shim lends the tensors for the call, so they are not dropped here.
    let (node, grad, saved) = unsafe {
        let borrow = |tensor| ManuallyDrop::new(Tensor::from_ptr(tensor));
        let node = &*context.cast::<Node>();
        (
            node,
            borrow(grad),
            Vec::from_iter((0..node.saved).map(|index| borrow(*saved.add(index)))),
        )
    };
    let arguments = Backward {
        grad: &grad,
        saved: &saved,
        // SAFETY: the shim lends a 0 or a 1 for each input.
        needed: unsafe { std::slice::from_raw_parts(needed, node.inputs) },
    };
    // tch panics if libtorch runs out of memory, and a panic must not unwind through C++.
    let gradients = match catch_unwind(AssertUnwindSafe(|| (node.backward)(&arguments))) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(panic) => {
            let text = (panic.downcast_ref::<String>().map(String::as_str))
                .or(panic.downcast_ref().copied());
            Err(text.unwrap_or("a backward pass panicked").to_owned())
        }
    };
    Status::of(gradients.map(|gradients| {
        for (index, gradient) in gradients.into_iter().take(node.inputs).enumerate() {
            let gradient = gradient.map(ManuallyDrop::new);
            // SAFETY: `made` has an entry for each input, and the shim takes over the tensor.
            unsafe { *made.add(index) = ffi::nullable(gradient.as_deref()) };
        }
    }))
}

unsafe extern "C" fn release(context: *mut c_void) {
    // SAFETY: the context comes from `attach`, and the shim releases it once.
    drop(unsafe { Box::from_raw(context.cast::<Node>()) });
}
