//! Copies a state dict into existing tensors, after checking all names and shapes.

use std::collections::BTreeMap;

use models::state_dict::{Mismatches, Shapes};
use tch::{TchError, Tensor};
use weight_files::Unusable;

use super::no_grad;

/// An error in loading a state dict.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Tensor names or shapes do not match.
    #[error(transparent)]
    Mismatch(#[from] Mismatches),
    /// The pretrained weights do not fit the model. The message suggests a fix.
    #[error("{0}")]
    Plan(String),
    #[error(transparent)]
    Unusable(#[from] Unusable),
    /// libtorch could not copy the named tensor.
    #[error("cannot copy {0}: {1}")]
    Copy(String, #[source] TchError),
}

pub(super) fn shapes(entries: &[(String, Tensor)]) -> Shapes {
    Shapes::from_iter(
        entries
            .iter()
            .map(|(name, tensor)| (name.clone(), shape(tensor))),
    )
}

pub(super) fn shape(tensor: &Tensor) -> Vec<usize> {
    tensor.size().iter().map(|size| *size as usize).collect()
}

/// Copies every entry into the target with the same name, keeping the target's dtype, device and strides.
/// `optional` says which targets may lack an entry.
pub(crate) fn overwrite(
    targets: &[(String, Tensor)],
    entries: &BTreeMap<String, Tensor>,
    optional: impl Fn(&str) -> bool,
) -> Result<(), LoadError> {
    let required =
        (targets.iter()).filter(|(name, _)| entries.contains_key(name) || !optional(name));
    let expected = required.map(|(name, tensor)| (name.clone(), shape(tensor)));
    let found = entries
        .iter()
        .map(|(name, tensor)| (name.clone(), shape(tensor)));
    Mismatches::between(expected, &found.collect())?;
    no_grad(|| {
        for (name, target) in targets {
            // Skip an entry that shares its memory with the target.
            let other = |entry: &&Tensor| entry.data_ptr() != target.data_ptr();
            if let Some(entry) = entries.get(name).filter(other) {
                let copied = target.shallow_clone().f_copy_(entry);
                copied.map_err(|error| LoadError::Copy(name.clone(), error))?;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zeros(name: &str, size: &[i64]) -> (String, Tensor) {
        (name.to_owned(), Tensor::zeros(size, tch::kind::FLOAT_CPU))
    }

    #[test]
    fn every_difference_stands_in_one_error_and_nothing_changes() {
        let targets = [zeros("a", &[2]), zeros("b", &[3]), zeros("c", &[1])];
        let ones = |(name, tensor): (String, Tensor)| (name, tensor + 1.0);
        let entries = [zeros("a", &[2]), zeros("b", &[3, 1]), zeros("z", &[9])]
            .map(ones)
            .into();
        let error = overwrite(&targets, &entries, |_| false).unwrap_err();
        assert_eq!(
            error.to_string(),
            "entries of another network; missing: c [1]; unexpected: z [9]; \
             of another shape: b [3, 1] instead of [3]"
        );
        assert_eq!(targets[0].1.sum(None).double_value(&[]), 0.0);
    }
}
