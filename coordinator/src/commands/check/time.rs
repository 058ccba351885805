//! Estimates the time per epoch from an earlier run with the same speed-related settings, if there is one,
//! and lists the run's timeouts.

use std::path::Path;

use coordinator_config::{Asked, RunConfig};
use coordinator_core::event::{FinishedEpoch, Work};
use coordinator_core::run::Limits;
use rundir::{StoredRun, run_directories};
use serde::Serialize;

use super::data::Found;

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Epoch {
    pub(super) seconds: Option<f64>,
    pub(super) how: String,
}

pub(super) fn of(config: &RunConfig, runs: &Path, found: Option<&Found>) -> Epoch {
    let unknown = |how: String| Epoch { seconds: None, how };
    let Some(found) = found else {
        return unknown("the number of images is not known".to_owned());
    };
    let folder = runs.display();
    let none = format!(
        "no run in the folder {folder} with the same image-size, device, workers and so on has finished an epoch"
    );
    let runs_there = run_directories(runs).unwrap_or_default().into_iter();
    let known = runs_there.filter_map(|path| {
        let run = StoredRun::read(&path).ok()?;
        let epoch = measured(&run, config, found)?;
        Some((run.record.began().unwrap_or_default().to_owned(), epoch))
    });
    let newest = known.max_by(|one, other| one.0.cmp(&other.0));
    newest.map_or_else(|| unknown(none), |(_, epoch)| epoch)
}

fn measured(run: &StoredRun, config: &RunConfig, found: &Found) -> Option<Epoch> {
    let speed = |settings: Asked| settings.only(|setting| setting.affects_speed).texts();
    if speed(Asked::of_run(&run.settings).ok()?) != speed(config.saved()) {
        return None;
    }
    let split = run.split().ok()??;
    let whole = |epoch: &&FinishedEpoch| {
        epoch.world_size as usize == config.workers
            && epoch.ledger.len() == 1
            && epoch.seconds > 0.0
    };
    let scale = |now: usize, then: usize| now as f64 / then.max(1) as f64;
    let train = scale(found.sets.train.len(), split.train.len());
    let validation = scale(found.sets.validation.len(), split.validation.len());
    let mut seconds: Vec<f64> = (run.record.epochs.iter().filter(whole))
        .map(|epoch| {
            let validated = epoch.phases.validation.min(epoch.seconds);
            (epoch.seconds - validated) * train + validated * validation
        })
        .collect();
    seconds.sort_by(f64::total_cmp);
    let median = *seconds.get(seconds.len() / 2)?;
    Some(Epoch {
        seconds: Some(median),
        how: format!(
            "median of {} of {}, with {} training and {} validation images{}",
            coordinator_core::words::count(seconds.len(), "epoch"),
            run.path.display(),
            split.train.len(),
            split.validation.len(),
            if split.fingerprint == found.split.fingerprint {
                ""
            } else {
                ", scaled to the size of this data set"
            }
        ),
    })
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Timeout {
    pub(super) name: String,
    pub(super) seconds: u64,
    pub(super) what: &'static str,
}

pub(super) fn timeouts(config: &RunConfig) -> Vec<Timeout> {
    let one = |name: &str, time: std::time::Duration, what| Timeout {
        name: name.to_owned(),
        seconds: time.as_secs(),
        what,
    };
    let limits = Limits::new(config.stall_timeout, config.grace);
    let [collective, rejoining, hold, grace] = coordinator_config::help::TIMEOUTS;
    let mut chain = vec![one(
        collective,
        config.collective_timeout,
        "a rank aborts a collective operation in which a peer hangs",
    )];
    chain.extend(limits.all().map(|(work, limit)| {
        let what = match work {
            Work::Start => "a worker that has not registered or scanned its files is replaced",
            Work::Decoding => "a worker that makes no progress in decoding is replaced",
            Work::Rendezvous => "a rank that does not join its process group is replaced",
            Work::Step => "a rank that makes no progress in a step is replaced (stall-timeout)",
            Work::Validation => {
                "a rank that makes no progress in validation or testing is replaced"
            }
            Work::Abort => "a rank that does not leave an aborted process group is replaced",
            Work::Upload => {
                "a worker that does not upload a checkpoint or best weights is replaced"
            }
        };
        one(&work.to_string(), limit, what)
    }));
    let (step, rejoin) = (limits.of(Work::Step), config.rejoin_timeout);
    chain.extend([
        one(
            rejoining,
            rejoin,
            "training continues without a replacement",
        ),
        one(
            "step + rejoin",
            step + rejoin,
            "the longest time for which a hung rank can block the others",
        ),
        one(
            hold,
            config.hold_timeout,
            "workers stop waiting for a lost coordinator",
        ),
        one(
            grace,
            config.grace,
            "a silent worker is lost, and a stopping run no longer waits for its last checkpoint",
        ),
    ]);
    chain
}

#[cfg(test)]
mod tests {
    use coordinator_core::event::{Phases, Span};
    use rundir::{CONFIG, RunStore};

    use super::*;
    use crate::commands::check::data::tests::{config, folder, found};

    fn past(runs: &Path, name: &str, settings: &RunConfig, seconds: &[f64]) {
        let mut store = RunStore::create(&runs.join(name)).unwrap();
        let toml = settings.to_toml();
        store.write(CONFIG, toml.as_bytes()).unwrap();
        let paths = |count: usize| (0..count).map(|at| at.to_string()).collect();
        let split = rundir::Split {
            fingerprint: "other".to_owned(),
            train: paths(4),
            validation: paths(1),
            ..rundir::Split::default()
        };
        store.write_split(&split).unwrap();
        for (epoch, seconds) in (1..).zip(seconds) {
            let epoch = FinishedEpoch {
                epoch,
                seconds: *seconds,
                world_size: 1,
                phases: Phases {
                    validation: 1.0,
                    ..Phases::default()
                },
                ledger: vec![Span {
                    generation: 1,
                    world_size: 1,
                    first: 0,
                    end: 1,
                }],
                ..FinishedEpoch::default()
            };
            store.append_epoch(epoch).unwrap();
        }
    }

    #[test]
    fn a_run_of_the_same_settings_tells_and_any_other_does_not() {
        let (root, runs) = (folder(10, 10), tempfile::tempdir().unwrap());
        let found = found(root.path(), "").unwrap();
        let now = config(root.path(), "image-size = 64");
        let time = || of(&now, runs.path(), Some(&found));
        assert!(time().how.starts_with("no run in the folder"));
        for (name, settings) in [
            ("size", "image-size = 65"),
            ("workers", "image-size = 64\nworkers = 2"),
            ("device", "image-size = 64\ndevice = 'cpu'"),
        ] {
            past(runs.path(), name, &config(root.path(), settings), &[9.0]);
            assert_eq!(time().seconds, None, "{name}");
        }
        past(runs.path(), "empty", &now, &[]);
        assert_eq!(time().seconds, None);
        past(runs.path(), "same", &now, &[30.0, 3.0, 2.0]);
        // The median epoch took 2 s for 4 training images and 1 s for 1 validation image; this data has 16
        // and 4.
        let known = time();
        assert_eq!(known.seconds, Some(12.0));
        let how = known.how;
        assert!(how.starts_with("median of 3 epochs of"), "{how}");
        assert!(
            how.ends_with("scaled to the size of this data set"),
            "{how}"
        );
        assert_eq!(of(&now, runs.path(), None).seconds, None);
    }

    #[test]
    fn limits_follow_from_the_settings() {
        let settings = "collective-timeout = 1\nstall-timeout = 2\nrejoin-timeout = 3\nhold-timeout = 4\ngrace = 5";
        let chain = timeouts(&config("demo".as_ref(), settings));
        let seconds: Vec<_> = chain.iter().map(|one| (&*one.name, one.seconds)).collect();
        assert_eq!(
            seconds,
            [
                ("collective-timeout", 1),
                ("start", 20),
                ("decoding", 2),
                ("rendezvous", 2),
                ("step", 2),
                ("validation", 2),
                ("abort", 15),
                ("upload", 20),
                ("rejoin-timeout", 3),
                ("step + rejoin", 5),
                ("hold-timeout", 4),
                ("grace", 5)
            ]
        );
    }
}
