//! Omits unused optimizer state from checkpoints, and restores it on loading.
//!
//! Adam's moments are zero for a parameter that was never updated. After a linear probe this applies to most
//! of the backbone, or up to two thirds of the checkpoint. Runs without a probe write all entries, as format
//! version 1 does.

use std::collections::HashSet;

use tch::Tensor;

/// The name of the entry with a linear probe's out-of-fold outputs.
pub(crate) const OUT_OF_FOLD: &str = "out_of_fold";

type Entries = Vec<(String, Tensor)>;

/// Returns the parameter name in an optimizer entry's name, `optimizer.KIND.PARAMETER`.
fn parameter(entry: &str) -> Option<&str> {
    let (_, parameter) = entry.strip_prefix("optimizer.")?.split_once('.')?;
    Some(parameter)
}

/// Removes Adam's state for the parameters whose step count is zero.
pub(crate) fn remove_unused_state(entries: &mut Entries) {
    let unused = entries.iter().filter_map(|(name, step)| {
        let parameter = name.strip_prefix("optimizer.step.")?;
        (step.double_value(&[]) == 0.0).then(|| parameter.to_owned())
    });
    let unused: HashSet<String> = unused.collect();
    entries.retain(|(name, _)| {
        !parameter(name).is_some_and(|parameter_name| unused.contains(parameter_name))
    });
}

/// Adds zeroed optimizer state for each parameter that has state in `complete` but none in `entries`, and likewise
/// an empty table of out-of-fold outputs.
pub(crate) fn restore_unused_state(entries: &mut Entries, complete: Entries) {
    let used = entries.iter().filter_map(|(name, _)| parameter(name));
    let used: HashSet<String> = used.map(str::to_owned).collect();
    let has_table = entries.iter().any(|(name, _)| name == OUT_OF_FOLD);
    for (name, tensor) in complete {
        let is_lacking_table = name == OUT_OF_FOLD && !has_table;
        if is_lacking_table
            || parameter(&name).is_some_and(|parameter_name| !used.contains(parameter_name))
        {
            entries.push((name, tensor.zeros_like()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(frozen: f32) -> Entries {
        let entries = [
            ("model.stem.weight", 0.0),
            ("optimizer.exp_avg.head.weight", 0.0),
            ("optimizer.step.head.weight", 3.0),
            ("optimizer.exp_avg.stem.weight", frozen),
            ("optimizer.step.stem.weight", frozen),
        ];
        let entry = |(name, value): (&str, f32)| (name.to_owned(), Tensor::from(value));
        entries.map(entry).into()
    }

    #[test]
    fn the_state_of_a_parameter_that_was_never_updated_comes_back_as_zeros() {
        let mut entries = state(0.0);
        remove_unused_state(&mut entries);
        assert_eq!(entries, state(0.0)[..3]);
        restore_unused_state(&mut entries, state(7.0));
        assert_eq!(entries, state(0.0));
    }
}
