//! Assigns one GPU of this machine to each worker.

use coordinator_config::Device;
use coordinator_core::words::count;
use processes::gpus::detect;

use super::LaunchError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    Cpu,
    /// Each worker has its own GPU. The list is indexed by local rank.
    Cuda(Vec<String>),
}

fn unused(gpus: usize, workers: usize) -> Option<String> {
    let unused = gpus.saturating_sub(workers);
    let visible = count(gpus, "visible GPU");
    (unused > 0)
        .then(|| format!("{unused} of {visible} (--workers {gpus} uses all, if the batch is large enough to keep them busy)"))
}

/// `visible` lists the GPUs. It is called only if they are needed, because it can take seconds.
fn place(
    visible: impl FnOnce() -> Vec<String>,
    device: Device,
    workers: usize,
) -> Result<Placement, LaunchError> {
    if workers == 0 || device == Device::Cpu {
        return Ok(Placement::Cpu);
    }
    let mut gpus = visible();
    gpus.truncate(workers);
    match device {
        _ if !gpus.is_empty() => Ok(Placement::Cuda(gpus)),
        Device::Cuda => Err(LaunchError::NoGpu),
        Device::Auto | Device::Cpu => Ok(Placement::Cpu),
    }
}

impl Placement {
    /// Chooses the devices of `workers` local workers. `auto` means the CPU only if no GPU is visible, so the result may
    /// have [room](Self::room_for) for fewer workers. The settings of a run never ask for more than that. Without local
    /// workers no GPU is needed, and the result is the CPU.
    pub fn choose(device: Device, workers: usize) -> Result<Self, LaunchError> {
        place(detect, device, workers)
    }

    /// Returns how many of the `workers` have a device.
    pub fn room_for(&self, workers: usize) -> usize {
        match self {
            Self::Cpu => workers,
            Self::Cuda(gpus) => workers.min(gpus.len()),
        }
    }

    /// Describes the visible GPUs that [`Self::choose`] leaves unused, unless the user has asked for the CPU.
    pub fn unused_gpus(device: Device, workers: usize) -> Option<String> {
        (workers > 0 && device != Device::Cpu).then(|| unused(detect().len(), workers))?
    }

    /// Returns the devices of the workers with these `indices`, as the local ranks of one candidate.
    pub fn of_workers(&self, indices: &[u32]) -> Self {
        match self {
            Self::Cpu => Self::Cpu,
            Self::Cuda(_) => Self::Cuda(
                indices
                    .iter()
                    .map(|index| self.visible_to(*index).to_owned())
                    .collect(),
            ),
        }
    }

    /// Returns the device type as a value of `--device`.
    pub fn device(&self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Cuda(_) => "cuda",
        }
    }

    /// Returns `CUDA_VISIBLE_DEVICES` for the worker with `local_rank`. An empty value hides all GPUs.
    pub fn visible_to(&self, local_rank: u32) -> &str {
        match self {
            Self::Cpu => "",
            Self::Cuda(names) => names.get(local_rank as usize).map_or("", String::as_str),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_too_few_workers_leave_gpus_unused() {
        assert!(unused(8, 2).unwrap().starts_with("6 of 8 visible GPUs ("));
        assert_eq!(
            [unused(2, 2), unused(1, 2), unused(0, 2)],
            [None, None, None]
        );
    }

    #[test]
    fn workers_get_the_gpus_that_there_are() {
        let two = || vec!["5".to_owned(), "7".to_owned()];
        for device in [Device::Auto, Device::Cuda] {
            for (workers, room, second) in [(1, 1, ""), (2, 2, "7"), (3, 2, "7")] {
                let placement = place(two, device, workers).unwrap();
                assert_eq!(placement.room_for(workers), room);
                assert_eq!([0, 1].map(|rank| placement.visible_to(rank)), ["5", second]);
            }
        }
        assert_eq!(place(Vec::new, Device::Auto, 3).unwrap(), Placement::Cpu);
        assert_eq!(Placement::Cpu.room_for(3), 3);
        let refused = place(Vec::new, Device::Cuda, 1).unwrap_err().to_string();
        assert!(refused.contains("none is visible"), "{refused}");
    }

    #[test]
    fn gpus_are_not_listed_unless_a_worker_may_use_one() {
        for (device, workers) in [(Device::Cpu, 1), (Device::Cuda, 0)] {
            let chosen = place(|| unreachable!(), device, workers).unwrap();
            assert_eq!(chosen, Placement::Cpu);
        }
    }
}
