//! Estimates what a new job costs before it starts: the weights that it downloads, and the time of `--recipe auto`.

use std::path::Path;

use coordinator_config::{Asked, AutoWeights, Device, RunConfig, Settings};
use coordinator_core::search::{
    self, Job, Outputs, Space, Step, TimeLimit, Trial, TrialResult, TrialScore,
};
use coordinator_core::words::count;
use rundir::{StoredRun, run_directories};
use serde::Serialize;

/// The forward passes of MobileNetV3 at 224 px that one core of an AMD Zen 3 does in a second, in fp32. The first trials
/// of `make recipes` measure that.
const CORE_SPEED: f64 = 60.0;

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Download {
    pub(super) model: &'static str,
    /// The size of the file, if this version knows it.
    pub(super) bytes: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct JobTime {
    pub(super) seconds: Option<f64>,
    /// Where the speed comes from, or why there is no estimate.
    pub(super) how: String,
}

/// What the workers will compute on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hardware {
    Cores(usize),
    Gpus,
    OtherMachines,
}

impl Hardware {
    pub(super) fn of(config: &RunConfig) -> Self {
        let has_gpus = || !processes::gpus::detect().is_empty();
        if config.no_spawn {
            return Self::OtherMachines;
        }
        if config.device == Device::Cuda || config.device == Device::Auto && has_gpus() {
            return Self::Gpus;
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = config.threads_per_worker;
        Self::Cores(threads.map_or(cores, |threads| {
            cores.min(threads as usize * config.workers)
        }))
    }
}

/// Returns the pretrained weights that the job needs, and that are not on this machine yet.
pub(super) fn downloads(config: &RunConfig) -> Vec<Download> {
    let candidates = config.selection.iter().flat_map(|open| &open.candidates);
    candidates
        .chain([config])
        .filter(|config| config.auto_weights == AutoWeights::Download)
        .map(|config| config.training.model)
        .map(|model| Download {
            model: model.name(),
            bytes: model.pretrained().and_then(|weights| weights.bytes),
        })
        .collect()
}

/// Returns the time that the search itself would expect after its first trial, for the `images` of the training, the
/// validation and the test set, and their outputs. The speed is that of an earlier job in `runs`, or else an assumed one.
pub(super) fn time(
    config: &RunConfig,
    space: &Space,
    images: Option<([usize; 3], Outputs)>,
    hardware: Hardware,
    runs: &Path,
) -> JobTime {
    let unknown = |how: &str| JobTime {
        seconds: None,
        how: how.to_owned(),
    };
    let Some(([train, validation, test], outputs)) = images else {
        return unknown("the number of images is not known");
    };
    let Some(preferred) = space.backbones.first() else {
        return unknown("no candidate has pretrained weights");
    };
    let job = Job {
        train,
        validation,
        test,
        outputs,
        sample: [search::sample_size(train + validation), 0],
        balanced_sample: train,
        workers: config.workers,
        ranks: config.workers,
        on_gpu: hardware == Hardware::Gpus,
        network: None,
        time: config
            .max_time
            .map(|total| TimeLimit { total, left: total }),
    };
    let Step::Run(trial) = search::next(space, &job, &[]) else {
        return unknown("the search has no trial that measures the speed");
    };
    let (images_per_second, how) = match (measured(config, &trial, runs), hardware) {
        (_, Hardware::OtherMachines) => {
            return unknown("the workers' speed is not known before they join");
        }
        (Some(measured), _) => measured,
        (None, Hardware::Gpus) => {
            return unknown("no earlier job has measured the GPUs; the first trial will");
        }
        (None, Hardware::Cores(cores)) => (
            CORE_SPEED * cores as f64 / preferred.forward(trial.choice.image_size.side()),
            format!(
                "an assumed speed, that of {} of an AMD Zen 3 in fp32",
                count(cores, "idle core")
            ),
        ),
    };
    let score = TrialScore {
        images_per_second,
        ..TrialScore::default()
    };
    match search::overview(space, &job, &TrialResult { trial, score }) {
        Some(overview) => JobTime {
            seconds: Some(overview.seconds),
            how: match overview.may_take_longer {
                true => format!("longer if it has to fine-tune; {how}"),
                false => how,
            },
        },
        None => unknown("the search has no plan before its trials"),
    }
}

/// Returns the images per second of the newest run that had the same first `trial` on the same hardware, and names it.
fn measured(config: &RunConfig, trial: &Trial, runs: &Path) -> Option<(f64, String)> {
    let paths = run_directories(runs).unwrap_or_default();
    let hardware = |of: &RunConfig| (of.device, of.workers, of.threads_per_worker, of.no_spawn);
    let measured = paths.iter().filter_map(|path| {
        let run = StoredRun::read(path).ok()?;
        let then = RunConfig::with_defaults(&Asked::of_run(&run.settings).ok()?);
        let first = run.record.search_state().results.into_iter().next()?;
        let is_alike = hardware(&then) == hardware(config)
            && first.trial.kind == trial.kind
            && first.trial.choice == trial.choice;
        let speed = first.score.images_per_second;
        (is_alike && speed > 0.0).then_some((run.record.began()?.to_owned(), speed, path))
    });
    let (_, speed, path) = measured.max_by(|one, other| one.0.cmp(&other.0))?;
    Some((
        speed,
        format!("the speed of the first trial of {}", path.display()),
    ))
}

#[cfg(test)]
mod tests {
    use coordinator_config::Sources;
    use coordinator_job::run::spec::run_spec;
    use serde_json::json;

    use super::*;
    use crate::fixture;

    /// Loads `settings` on a machine whose only weights are in `root/shared`.
    fn config(root: &Path, settings: &str) -> RunConfig {
        let sources = Sources {
            flags: toml::from_str(&format!("data = 'photos'\n{settings}")).unwrap(),
            root: root.to_owned(),
            shared_weights: Some(root.join("shared")),
            ..Sources::default()
        };
        RunConfig::load(&sources).unwrap().config
    }

    fn estimate(root: &Path, settings: &str, train: usize, hardware: Hardware) -> JobTime {
        let config = config(root, &format!("recipe = 'auto'\n{settings}"));
        let space = run_spec(&config).search.unwrap();
        let outputs = Outputs {
            count: 10,
            with_gaps: 0,
        };
        time(
            &config,
            &space,
            Some(([train, 72, 280], outputs)),
            hardware,
            root,
        )
    }

    #[test]
    fn only_the_missing_weights_are_downloads() {
        let root = tempfile::tempdir().unwrap();
        let missing = |settings| downloads(&config(root.path(), settings));
        let resnet = Download {
            model: "resnet18",
            bytes: Some(46_807_446),
        };
        assert_eq!(missing(""), [resnet]);
        assert_eq!(missing("pretrained = 'none'"), []);
        let all = missing("recipe = 'auto'");
        assert_eq!((all.len(), all[0].model), (4, "convnext_tiny"));
        assert!(all.iter().all(|download| download.bytes.is_some()));
        let shared = root.path().join("shared");
        std::fs::create_dir(&shared).unwrap();
        std::fs::write(shared.join("convnext_tiny.fb_in22k.safetensors"), "").unwrap();
        assert_eq!(missing("recipe = 'auto'"), all[1..]);
    }

    #[test]
    fn the_time_follows_the_images_the_effort_the_cores_and_a_limit() {
        let root = tempfile::tempdir().unwrap();
        let seconds = |settings, train, cores| {
            let time = estimate(root.path(), settings, train, Hardware::Cores(cores));
            assert!(time.how.contains("an assumed speed"), "{time:?}");
            time.seconds.unwrap()
        };
        // The benchmark's job on bird species has these numbers of images, and took 173 s on one such core.
        let usual = seconds("", 288, 1);
        assert!((173.0 / 2.0..173.0 * 2.0).contains(&usual), "{usual}");
        // The test set and the sample of the second trial do not grow with the training set.
        let growth = seconds("", 2880, 1) / usual;
        assert!((3.8..4.1).contains(&growth), "{growth}");
        assert!(seconds("", 5760, 1) > 5.0 * usual);
        assert!(seconds("effort = 'thorough'", 288, 1) > 2.0 * usual);
        assert!(seconds("", 288, 4) < usual / 2.0);
        assert!(seconds("max-time = '60s'", 2880, 1) <= 60.0);
        for hardware in [Hardware::Gpus, Hardware::OtherMachines] {
            assert_eq!(estimate(root.path(), "", 288, hardware).seconds, None);
        }
    }

    #[test]
    fn an_earlier_job_with_the_same_workers_gives_the_speed() {
        let root = tempfile::tempdir().unwrap();
        let earlier = |name: &str, workers: usize| {
            let path = root.path().join(name);
            let settings = config(root.path(), &format!("workers = {workers}")).to_toml();
            fixture::run(&path, &settings, &[], None);
            let pilot = json!({
                "time": "2026-01-01T00:00:01.000Z", "event": "trial", "kind": "pilot",
                "choice": {"model": "convnext_tiny", "image_size": 64, "fine_tuning": null},
                "train_images": 96, "validation_images": 0, "loss": 1, "accuracy": 0.5, "images_per_second": 10,
            });
            let events = std::fs::read_to_string(path.join("events.jsonl")).unwrap();
            std::fs::write(path.join("events.jsonl"), format!("{events}{pilot}\n")).unwrap();
        };
        let time = || estimate(root.path(), "", 288, Hardware::Cores(1));
        let assumed = time();
        earlier("other", 2);
        assert_eq!(time(), assumed);
        earlier("slow", 1);
        assert!(time().how.ends_with("slow"), "{:?}", time());
        assert!(time().seconds.unwrap() > 5.0 * assumed.seconds.unwrap());
    }
}
