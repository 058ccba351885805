//! Fits the local workers to this machine: at most one for each GPU, and with `--workers auto` or the default recipe only
//! as many as the job keeps busy. On CPUs, `auto` chooses the faster division of the processors.

use std::fmt;
use std::path::PathBuf;

use coordinator_core::scaling::{BATCH_PER_GPU, favours_one_cpu_worker};
use coordinator_core::search::Effort;
use coordinator_core::words::count;
use declaration::Open;

use super::notes::WORKERS;
use super::{
    Asked, Balance, BrokenRule, ConfigError, Device, RunConfig, Sources, Workers, batch, key,
};

/// The most workers on a CPU. Two can train candidates side by side, and a default batch has two ghost groups.
const ON_A_CPU: usize = 2;

/// What has been counted for the local workers.
#[derive(Debug, Clone, Copy)]
pub(super) enum Devices {
    Gpus(Gpus),
    Cores(usize),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Gpus {
    visible: usize,
    /// What the user has asked for, with a number in place of `auto`.
    wanted: Team,
    is_auto: bool,
    /// Whether the workers that the batch does not keep busy become spares. With `--max-workers`, they would join the
    /// process group.
    keeps_spares: bool,
}

/// The local processes of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Team {
    workers: usize,
    spares: usize,
}

impl Team {
    /// Returns the part that gets one of the `gpus` each. The workers come before the spares.
    fn on(self, gpus: usize) -> Self {
        let workers = self.workers.min(gpus);
        let spares = self.spares.min(gpus - workers);
        Self { workers, spares }
    }
}

impl fmt::Display for Team {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.spares {
            0 => write!(f, "{}", self.workers),
            spares => write!(f, "{} with {}", self.workers, count(spares, "spare")),
        }
    }
}

/// The freedom of the default recipe to choose how many GPUs share its batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Leeway {
    /// The fewest workers that it may leave.
    least: usize,
}

impl Leeway {
    /// Returns `None` if the user has said how to divide a batch, or if the workers train the candidates of a sweep.
    ///
    /// The `stored` settings of a run have a value for everything, so only the user's `own` flags and variables count
    /// beside them. Such a run keeps the workers that it has had.
    pub(super) fn of(
        sources: &Sources,
        asked: &Asked,
        own: &Asked,
        stored: Option<&Asked>,
    ) -> Option<Self> {
        let chosen = if stored.is_some() { own } else { asked };
        let is_fixed = chosen.global_batch.is_some()
            || chosen.training.batch_norm.is_some()
            || chosen.min_workers.is_some()
            || chosen.balance.is_some()
            || asked.balance == Some(Balance::Auto);
        let repeated = stored.filter(|_| sources.flags.inherits_from.is_none());
        let least = repeated.and_then(|stored| stored.workers?.settled());
        (!is_fixed && !asked.is_of_sweep).then_some(Self {
            least: least.unwrap_or(1),
        })
    }
}

/// A lower number of workers than the settings have.
#[derive(Debug)]
pub(super) struct Fewer {
    workers: usize,
    /// The number of workers that become spares. The others are not started.
    standing_by: usize,
    pub(super) note: String,
}

impl Fewer {
    /// Lowers the workers of `asked`. Returns the value of [`RunConfig::further_spares`], which includes the spares that
    /// these workers no longer allow as a setting.
    pub(super) fn apply(&self, asked: &mut Asked) -> usize {
        let (spares, most) = (asked.spares, asked.max_workers.unwrap_or(self.workers));
        asked.workers = Some(self.workers.into());
        asked.spares = spares.map(|spares| spares.min(most));
        self.standing_by + spares.unwrap_or(0).saturating_sub(most)
    }
}

impl Devices {
    /// Returns the number of workers that suits `config`, if it is lower than the one that it has. A number that the user
    /// has given changes only within the `leeway`.
    pub(super) fn fewer_workers(self, config: &RunConfig, leeway: Option<Leeway>) -> Option<Fewer> {
        match self {
            Self::Gpus(gpus) => busy(config, gpus, leeway),
            Self::Cores(cores) => suits_one_worker(config, cores).then(|| Fewer {
                workers: 1,
                standing_by: 0,
                note: format!(
                    "{WORKERS}1 with all processors, because two would spend much of each step on exchanging gradients"
                ),
            }),
        }
    }

    /// Returns a note if there are too few GPUs for the workers and spares that the user has asked for.
    pub(super) fn shortage(self) -> Option<String> {
        let Self::Gpus(Gpus {
            visible, wanted, ..
        }) = self
        else {
            return None;
        };
        let started = wanted.on(visible);
        (started != wanted).then(|| too_few_gpus(started, wanted, visible))
    }
}

/// Returns the note of a command that has `started` fewer workers than the user `wanted`, because it has only these `gpus`.
pub fn too_few_gpus(started: impl fmt::Display, wanted: impl fmt::Display, gpus: usize) -> String {
    format!(
        "{WORKERS}{started} in place of {wanted}, because this machine has only {}",
        count(gpus, "visible GPU")
    )
}

impl Sources {
    /// Returns the flags with a worker for every GPU in place of `--workers auto`. The candidates of a study keep all
    /// of them busy, whatever their batch size. On CPUs, a resumed run keeps the number in its `stored` settings.
    pub fn with_all_workers(mut self, stored: Option<PathBuf>) -> Result<Asked, ConfigError> {
        let mut asked = self.merged()?;
        if asked.workers == Some(Workers::Auto) {
            let stored = Self {
                file: stored,
                ..Self::default()
            };
            resolve_here(&self, &mut asked, Some(&stored.merged()?))?;
            self.flags.workers = asked.workers;
        }
        Ok(self.flags)
    }
}

/// Applies [`resolve`] to the machine of `sources`.
pub(super) fn resolve_here(
    sources: &Sources,
    asked: &mut Asked,
    stored: Option<&Asked>,
) -> Result<Option<Devices>, ConfigError> {
    let stored = stored.and_then(|stored| stored.workers?.settled());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let gpus = || sources.count_gpus.map_or(0, |count| count());
    resolve(asked, gpus, cores, stored)
}

/// Replaces `auto` by the most workers that may be of use, and drops the workers and spares for which there is no GPU.
/// `gpus` counts the visible GPUs, which can take seconds. Returns the devices, unless the number is final.
///
/// On CPUs, a run keeps the number that is `stored` in its settings, because another one would change its rounding.
fn resolve(
    asked: &mut Asked,
    gpus: impl FnOnce() -> usize,
    cores: usize,
    stored: Option<usize>,
) -> Result<Option<Devices>, ConfigError> {
    let given = asked.workers.map_or(Some(1), |workers| workers.settled());
    let (spares, least) = (asked.spares.unwrap_or(0), asked.min_workers.unwrap_or(1));
    let is_remote = asked.no_spawn == Some(true);
    if is_remote && given.is_none() {
        let sentence = "workers auto counts the GPUs of this machine: with no-spawn, give the number of workers";
        return Err(BrokenRule::new(&[key::WORKERS, key::NO_SPAWN], sentence.to_owned()).into());
    }
    if is_remote || (given, spares) == (Some(1), 0) {
        return Ok(None);
    }
    let visible = match asked.device {
        Some(Device::Cpu) => 0,
        _ => gpus(),
    };
    if visible == 0 {
        if given.is_some() {
            return Ok(None);
        }
        let fitting = cores / asked.threads_per_worker.unwrap_or(1) as usize;
        let workers = stored.unwrap_or(fitting.max(least)).clamp(1, ON_A_CPU);
        asked.workers = Some(workers.into());
        return Ok(stored.is_none().then_some(Devices::Cores(cores)));
    }
    if least > visible {
        let sentence = format!(
            "min-workers {least} needs {least} GPUs, but this machine has only {}: use --min-workers {visible}, or \
             --device cpu",
            count(visible, "visible GPU")
        );
        return Err(BrokenRule::new(&[key::MIN_WORKERS], sentence).into());
    }
    let workers = given.unwrap_or(visible.saturating_sub(spares).max(least));
    let wanted = Team { workers, spares };
    let started = wanted.on(visible);
    asked.workers = Some(started.workers.into());
    asked.spares = asked.spares.map(|_| started.spares);
    Ok(Some(Devices::Gpus(Gpus {
        visible,
        wanted,
        is_auto: given.is_none(),
        keeps_spares: given.is_some() && asked.max_workers.is_none(),
    })))
}

/// Returns whether one worker with all `cores` should be faster than the two of `config`.
fn suits_one_worker(config: &RunConfig, cores: usize) -> bool {
    if config.workers == 1 || config.min_workers > 1 || config.threads_per_worker.is_some() {
        return false;
    }
    let selection = config.selection.as_ref();
    if let Some(open) = selection.and_then(|selection| selection.constraints) {
        // The recipe fine-tunes on small images, so two workers pay only if each has a candidate of its own.
        let prunes = open.allow_pruning() && config.max_time.is_none();
        return match open.candidates {
            Some(candidates) => candidates <= 2,
            None => prunes || open.effort == Effort::Quick,
        };
    }
    let input = config.preprocessing.input_shape();
    let parameters = config.training.model.architecture(input).parameters(0);
    favours_one_cpu_worker(
        config.global_batch as f64 * config.forward_work(),
        parameters,
        cores,
    )
}

impl RunConfig {
    /// Returns the time of a forward pass on one image on a CPU, relative to that of MobileNetV3 at 224 px.
    pub fn forward_work(&self) -> f64 {
        self.training.model.cost() * self.preprocessing.image_size.area() as f64 / (224.0 * 224.0)
    }
}

/// Returns the number of workers that the batch of `config` keeps busy, if it is lower than the one that it has on the `gpus`.
fn busy(config: &RunConfig, gpus: Gpus, leeway: Option<Leeway>) -> Option<Fewer> {
    let least = if gpus.is_auto { 1 } else { leeway?.least };
    let constraints = config
        .selection
        .as_ref()
        .and_then(|selection| selection.constraints);
    // Where the data set has raised the default batch, the auto recipe doubles it once it knows of the GPUs.
    let doubles =
        constraints.is_some_and(|open| open.tunes_batch) && config.global_batch > batch::SMALLEST;
    let batch = config.global_batch * if doubles { 2 } else { 1 };
    let busy = (batch / BATCH_PER_GPU).max(config.min_workers).max(least);
    let has_candidates = constraints.is_some_and(|open| open.candidates != Some(1));
    if busy >= config.workers || has_candidates {
        return None;
    }
    let standing_by = if gpus.keeps_spares {
        config.workers - busy
    } else {
        0
    };
    let spares = (standing_by > 0)
        .then(|| format!(", with {}", count(config.spares + standing_by, "spare")));
    let note = format!(
        "{WORKERS}{busy} of {}{}, because a batch of {} keeps no more busy (--min-workers {all} trains on {all}, and a \
         larger --batch-size gives them work)",
        count(gpus.visible, "GPU"),
        spares.unwrap_or_default(),
        count(batch, "image"),
        all = config.workers
    );
    Some(Fewer {
        workers: busy,
        standing_by,
        note,
    })
}

#[cfg(test)]
mod tests;
