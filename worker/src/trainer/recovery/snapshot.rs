//! Host copies of named tensors, which later training steps do not change. A GPU copies asynchronously while
//! training continues.

use cuda::HostCopy;
use tch::{Device, Kind, Tensor};
use worker_control::TrainError;

use crate::trainer::failure::{device, internal};

/// The most elements that are concatenated for one transfer, which needs as much free GPU memory. They take 256 MiB:
/// libtorch rounds pinned memory up to a power of two.
const MAX_JOINED: usize = 1 << 26;

#[derive(Debug)]
pub(crate) struct Snapshot {
    entries: Vec<(String, Part)>,
    /// The float32 GPU tensors, concatenated to a few of shape `[n]` so that they need only a few transfers.
    joined: Vec<HostCopy>,
}

#[derive(Debug)]
enum Part {
    Whole(HostCopy),
    /// A range of one of the concatenated tensors.
    Range {
        index: usize,
        offset: usize,
        size: Vec<i64>,
    },
}

impl Snapshot {
    /// Starts copying the current values of `entries` to the host. Those on the device `in_bulk` share their transfers.
    pub(crate) fn take(
        entries: Vec<(String, Tensor)>,
        in_bulk: Option<Device>,
    ) -> Result<Self, TrainError> {
        let joins =
            |tensor: &Tensor| Some(tensor.device()) == in_bulk && tensor.kind() == Kind::Float;
        Self::take_joining(entries, joins, MAX_JOINED)
    }

    fn take_joining(
        entries: Vec<(String, Tensor)>,
        joins: impl Fn(&Tensor) -> bool,
        max_joined: usize,
    ) -> Result<Self, TrainError> {
        let join = |flat: Vec<Tensor>| {
            let joined = Tensor::f_cat(&flat, 0).map_err(internal)?;
            HostCopy::begin(&joined).map_err(device)
        };
        let (mut flat, mut elements) = (Vec::new(), 0);
        let (mut parts, mut joined) = (Vec::with_capacity(entries.len()), Vec::new());
        for (name, tensor) in entries {
            let tensor = tensor.detach();
            if !joins(&tensor) || tensor.numel() > max_joined {
                parts.push((name, Part::Whole(HostCopy::begin(&tensor).map_err(device)?)));
                continue;
            }
            if elements + tensor.numel() > max_joined {
                joined.push(join(std::mem::take(&mut flat))?);
                elements = 0;
            }
            let range = Part::Range {
                index: joined.len(),
                offset: elements,
                size: tensor.size(),
            };
            parts.push((name, range));
            elements += tensor.numel();
            flat.push(tensor.f_reshape([-1]).map_err(internal)?);
        }
        if !flat.is_empty() {
            joined.push(join(flat)?);
        }
        Ok(Self {
            entries: parts,
            joined,
        })
    }

    /// Waits for the copies to complete and returns them.
    pub(crate) fn tensors(&self) -> Result<Vec<(String, Tensor)>, TrainError> {
        let joined: Result<Vec<_>, _> = self.joined.iter().map(HostCopy::wait).collect();
        let joined = joined.map_err(device)?;
        let tensor = |part: &Part| match part {
            Part::Whole(copy) => Ok(copy.wait().map_err(device)?.shallow_clone()),
            Part::Range {
                index,
                offset,
                size,
            } => {
                let range = joined[*index].f_narrow(0, *offset as i64, size.iter().product());
                range
                    .and_then(|range| range.f_view(size.as_slice()))
                    .map_err(internal)
            }
        };
        let entries = self.entries.iter();
        entries
            .map(|(name, part)| Ok((name.clone(), tensor(part)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_equal_whole_or_joined_and_stay_as_they_were() {
        let values = || Tensor::arange(24, tch::kind::FLOAT_CPU).view([2, 3, 2, 2]);
        let shuffled = values().permute([0, 2, 3, 1]);
        for (max_joined, transfers) in [(0, 0), (12, 1), (24, 2), (36, 1)] {
            let mut source = values();
            let entries = [
                ("a", source.permute([0, 2, 3, 1])),
                ("b", source.get(0)),
                ("c", Tensor::from(7i64)),
            ];
            let entries = entries.map(|(name, tensor)| (name.to_owned(), tensor));
            let joins = |tensor: &Tensor| tensor.kind() == Kind::Float;
            let snapshot = Snapshot::take_joining(entries.into(), joins, max_joined).unwrap();
            assert_eq!(snapshot.joined.len(), transfers);
            let _ = source.fill_(0.0);
            let copies = snapshot.tensors().unwrap();
            let names: Vec<_> = copies.iter().map(|(name, _)| name.as_str()).collect();
            assert_eq!(names, ["a", "b", "c"]);
            assert_eq!(copies[0].1, shuffled);
            assert_eq!(copies[1].1, values().get(0));
            assert_eq!(copies[2].1.int64_value(&[]), 7);
        }
    }
}
