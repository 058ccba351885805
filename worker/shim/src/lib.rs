//! Code shared by the C++ shims of the crates `c10d`, `cuda` and `kernels`: the status that their functions return
//! (see also `include/status.h`), and helpers for their build scripts. It is independent of libtorch's types
//! and of what the shims do.

use std::ffi::{CStr, CString, c_char, c_void};

#[cfg(feature = "build")]
pub mod build;

/// The status kind for a failure in libtorch, Gloo or NCCL. Each shim defines its own kinds from 2 up.
pub const FAILED: i32 = 1;
const OK: i32 = 0;

/// The return value of every fallible shim function.
#[repr(C)]
#[derive(Debug)]
#[must_use]
pub struct Status {
    kind: i32,
    message: *mut c_char,
}

/// The kind and message of a failed shim call.
#[derive(Debug)]
pub struct Failure {
    /// [`FAILED`], or a kind that the shim defines.
    pub kind: i32,
    /// The library's error message.
    pub message: String,
}

unsafe extern "C" {
    fn free(pointer: *mut c_void);
    fn strdup(text: *const c_char) -> *mut c_char;
}

impl Status {
    /// Converts the result of a Rust callback into a status for the shim that called it.
    pub fn of(result: Result<(), String>) -> Self {
        let Err(message) = result else {
            return Self {
                kind: OK,
                message: std::ptr::null_mut(),
            };
        };
        let message = CString::new(message.replace('\0', " ")).unwrap_or_default();
        Self {
            kind: FAILED,
            // SAFETY: the string ends in NUL; the receiver frees the copy.
            message: unsafe { strdup(message.as_ptr()) },
        }
    }

    /// Converts the status into a `Result`, and frees its C string.
    ///
    /// # Errors
    /// Returns the [`Failure`] if the call failed.
    pub fn check(self) -> Result<(), Failure> {
        if self.kind == OK {
            return Ok(());
        }
        let message = if self.message.is_null() {
            // strdup ran out of memory.
            String::from("no message")
        } else {
            // SAFETY: only a shim makes a Status, with a NUL-terminated string from strdup that
            // belongs to its receiver; it is read once and then freed once, here.
            unsafe {
                let text = CStr::from_ptr(self.message).to_string_lossy().into_owned();
                free(self.message.cast());
                text
            }
        };
        Err(Failure {
            kind: self.kind,
            message: message.trim_end().to_owned(),
        })
    }
}
