//! `--workers auto`: one worker for each GPU of this machine that the job keeps busy.

use coordinator_core::scaling::BATCH_PER_GPU;
use coordinator_core::words::count;

use super::{BrokenRule, ConfigError, Given, RunConfig, Sources};

/// The number of workers on a CPU. Two can train candidates side by side, and a default batch has two ghost groups.
const ON_A_CPU: usize = 2;

impl Sources {
    /// Returns the flags with a worker for every GPU in place of `--workers auto`. The candidates of a study keep all
    /// of them busy, whatever their batch size.
    pub fn with_all_workers(mut self) -> Result<Given, ConfigError> {
        let mut given = self.merged()?;
        if given.is("workers", "auto") {
            resolve_here(&mut given)?;
            self.flags
                .set("workers", &given.text("workers").unwrap_or_default());
        }
        Ok(self.flags)
    }
}

/// Applies [`resolve`] to this machine.
pub(super) fn resolve_here(given: &mut Given) -> Result<Option<usize>, ConfigError> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    resolve(given, || processes::gpus::detect().len(), cores)
}

/// Replaces `auto` by a number. `gpus` counts the visible GPUs, which can take seconds. Returns that count, if it
/// has decided the number.
fn resolve(
    given: &mut Given,
    gpus: impl FnOnce() -> usize,
    cores: usize,
) -> Result<Option<usize>, ConfigError> {
    if !given.is("workers", "auto") {
        return Ok(None);
    }
    if given.is("no-spawn", "true") {
        let sentence = "workers auto counts the GPUs of this machine: with no-spawn, give the number of workers";
        return Err(BrokenRule::new(&["workers", "no-spawn"], sentence.to_owned()).into());
    }
    let spares = given.text("spares").and_then(|text| text.parse().ok());
    let gpus = if given.is("device", "cpu") { 0 } else { gpus() };
    let workers = match gpus {
        0 => ON_A_CPU.min(cores),
        gpus => gpus.saturating_sub(spares.unwrap_or(0)).max(1),
    };
    given.set("workers", &workers.to_string());
    Ok((gpus > 0).then_some(gpus))
}

/// Returns the number of workers that the batch of `config` keeps busy, with a note, if it is lower than the number
/// that `auto` has derived from the `gpus`.
pub(super) fn busy(config: &RunConfig, gpus: usize) -> Option<(usize, String)> {
    let busy = (config.global_batch / BATCH_PER_GPU).max(config.min_workers);
    let constraints = config
        .selection
        .as_ref()
        .and_then(|selection| selection.constraints);
    let has_candidates = constraints.is_some_and(|open| open.candidates != Some(1));
    (busy < config.workers && !has_candidates).then(|| {
        let note = format!(
            "workers: {busy} of {}, because a batch of {} keeps no more busy (--workers {} uses all, and a larger \
             --batch-size gives them work)",
            count(gpus, "GPU"),
            count(config.global_batch, "image"),
            config.workers
        );
        (busy, note)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_gpu_gets_a_worker_or_a_spare() {
        let workers = |further: &str, gpus, cores| {
            let mut given = toml::from_str(&format!("workers = 'auto'\n{further}")).unwrap();
            resolve(&mut given, || gpus, cores).ok()?;
            given.text("workers")?.parse::<usize>().ok()
        };
        assert_eq!(workers("", 1, 16), Some(1));
        assert_eq!(workers("spares = 1", 8, 16), Some(7));
        assert_eq!(workers("device = 'cpu'", 8, 16), Some(2));
        assert_eq!(workers("", 0, 1), Some(1));
        assert_eq!(workers("no-spawn = true", 8, 16), None);
    }

    #[test]
    fn only_the_gpus_that_get_enough_images_of_a_batch_are_used() {
        let busy = |settings: &str| {
            busy(
                &crate::tests::config(&format!("workers = 8\n{settings}")),
                8,
            )
        };
        let (workers, note) = busy("global-batch = 64").unwrap();
        assert_eq!(workers, 2);
        assert!(
            note.starts_with("workers: 2 of 8 GPUs, because a batch of 64 images"),
            "{note}"
        );
        assert_eq!(busy("global-batch = 16").unwrap().0, 1);
        assert_eq!(busy("global-batch = 32\nmin-workers = 4").unwrap().0, 4);
        assert_eq!(busy("global-batch = 256"), None);
    }
}
