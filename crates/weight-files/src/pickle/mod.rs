//! Parses the subset of Python's pickle format that `torch.save` uses for state dicts. Nothing that the file
//! names is ever imported or executed: an allowlist of globals builds the tensors, and all other objects are
//! skipped. The opcodes are described in CPython's `Lib/pickletools.py`, and torch's output in
//! `torch/serialization.py`.

mod machine;
mod torch;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use machine::{Heap, Machine, Object, Value};
pub use torch::{StorageRef, TensorRef};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{problem}, at byte {offset} of its data.pkl")]
pub struct PickleError {
    /// The byte offset of the failing opcode.
    pub offset: usize,
    pub problem: Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("cut off")]
    CutOff,
    #[error("opcode 0x{0:02x}, which state dicts do not need")]
    Opcode(u8),
    #[error(
        "it refers to {0}, which is not read: save a plain state dict, \
         torch.save(model.state_dict(), ...)"
    )]
    Global(String),
    #[error("malformed ({0})")]
    Malformed(&'static str),
}

/// The maximum nesting depth searched for state dicts, which is deeper than any real checkpoint.
const MAX_DEPTH: usize = 8;

/// The path of keys that leads to a nested dict. The keys are borrowed, as a small file may repeat a long key
/// many times.
pub(super) type Keys<'a> = Vec<&'a str>;

pub type StateDict<'a> = Vec<(&'a str, TensorRef<'a>)>;

/// Returns every dict of tensors in a pickle with its path of keys, which is empty for the top-level dict.
/// Training checkpoints nest their state dicts in this way. Other entries, such as the epoch number, and
/// dicts without tensors are skipped.
pub(super) fn state_dicts(program: &[u8]) -> Result<Vec<(Keys<'_>, StateDict<'_>)>, PickleError> {
    let (mut heap, root) = Machine::run(program)?;
    let mut dicts = Vec::new();
    let mut open = VecDeque::from([(Keys::new(), root)]);
    while let Some((keys, dict)) = open.pop_front() {
        // Taking the items leaves the dict empty, so a cycle that leads back to it ends there.
        let items = heap.take_dict(dict).unwrap_or_default();
        open.extend(items.iter().filter_map(|(key, value)| match key {
            Value::Text(key) if heap.is_dict(*value) && keys.len() < MAX_DEPTH => {
                Some(([&keys[..], &[*key]].concat(), *value))
            }
            _ => None,
        }));
        dicts.push((keys, tensors(&heap, &items)));
    }
    dicts.retain(|(_, tensors)| !tensors.is_empty());
    match heap.foreign {
        Some(foreign) if dicts.is_empty() => Err(foreign),
        _ => Ok(dicts),
    }
}

fn tensors<'a>(heap: &Heap<'a>, items: &[(Value<'a>, Value<'a>)]) -> StateDict<'a> {
    let tensor = |(key, value): &(Value<'a>, Value<'a>)| match (key, heap.get(*value)) {
        (Value::Text(name), Some(Object::Tensor(tensor))) => Some((*name, tensor.clone())),
        _ => None,
    };
    items.iter().filter_map(tensor).collect()
}
