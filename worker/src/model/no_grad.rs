//! A panic-safe `torch.no_grad`.

/// Runs `f` with autograd disabled. Unlike `tch::no_grad`, it re-enables autograd if `f` panics, as
/// operations do when a GPU is out of memory.
pub(crate) fn no_grad<T>(f: impl FnOnce() -> T) -> T {
    let _guard = tch::no_grad_guard();
    f()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_does_not_end_all_records() {
        let panicked = std::panic::catch_unwind(|| no_grad(|| panic!("out of memory")));
        assert!(panicked.is_err());
        let weight = tch::Tensor::from(2.0_f32).set_requires_grad(true);
        assert!((&weight * 3.0).requires_grad());
        assert!(!no_grad(|| &weight * 3.0).requires_grad());
    }
}
