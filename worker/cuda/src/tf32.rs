//! Whether float32 operations run on tensor cores, which round their inputs to TF32's 10 bits of mantissa. libtorch holds
//! these settings for the whole process. They need no GPU, and do not affect a CPU.

use crate::ffi::{shim_cuda_use_tf32, shim_cuda_uses_tf32};

const CONVOLUTIONS: bool = false;
const PRODUCTS: bool = true;

/// Allows or forbids TF32 in convolutions, and in the products of a [`Tf32Products`] scope. It is allowed at first.
pub fn allow_tf32(allowed: bool) {
    shim_cuda_use_tf32(CONVOLUTIONS, allowed);
    // With TORCH_ALLOW_TF32_CUBLAS_OVERRIDE, libtorch starts with TF32 in all products.
    shim_cuda_use_tf32(PRODUCTS, false);
}

/// A scope in which matrix products round as convolutions do. Outside it they keep all bits, which solvers need.
#[derive(Debug)]
pub struct Tf32Products {
    before: bool,
}

impl Tf32Products {
    /// The scope ends when the result is dropped.
    pub fn enter() -> Self {
        let before = shim_cuda_uses_tf32(PRODUCTS);
        shim_cuda_use_tf32(PRODUCTS, shim_cuda_uses_tf32(CONVOLUTIONS));
        Self { before }
    }
}

impl Drop for Tf32Products {
    fn drop(&mut self) {
        shim_cuda_use_tf32(PRODUCTS, self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn products_follow_the_convolutions_only_within_a_scope() {
        assert!(shim_cuda_uses_tf32(CONVOLUTIONS));
        for allowed in [false, true] {
            shim_cuda_use_tf32(PRODUCTS, true);
            allow_tf32(allowed);
            let outer = Tf32Products::enter();
            drop(Tf32Products::enter());
            assert_eq!(shim_cuda_uses_tf32(PRODUCTS), allowed);
            drop(outer);
            assert!(!shim_cuda_uses_tf32(PRODUCTS));
        }
    }
}
