//! Lists the files of the run's data set, wherever this worker finds them.

use std::time::{Duration, Instant};

use dataset::manifest::Source;
use worker_control::TrainError;
use worker_data::{Manifest, demo};

use crate::trainer::failure::data_failure;
use crate::trainer::setup::{Images, Setup};

/// Lists the data if it is in a bucket. The coordinator has reached the store, so an outage is worth waiting for.
fn mount(source: &Source, download_limit: Option<u64>) -> Result<(), TrainError> {
    let paths = Vec::from_iter(source.paths().chain(source.collections()));
    let give_up = Instant::now() + bucket::data::PATIENCE;
    loop {
        let Err(error) = bucket::data::mount(&paths, &source.cache_dir, download_limit) else {
            return Ok(());
        };
        if error.kind != bucket::Kind::Unavailable || Instant::now() >= give_up {
            let advice = "a worker without access to the bucket needs --data coordinator";
            return Err(data_failure(format!("{error}; {advice}")));
        }
        tracing::warn!("{error}; the listing is retried");
        std::thread::sleep(Duration::from_secs(5));
    }
}

pub(super) fn scan(setup: &Setup) -> Result<Manifest, TrainError> {
    let scanned = match &setup.images {
        Images::Coordinator(listed) => return Ok(listed.clone()),
        Images::Demo {
            folder,
            limit_per_class,
        } => {
            let folder = demo::ensure(folder).map_err(data_failure)?;
            Manifest::scan(&folder, *limit_per_class)
        }
        Images::Own {
            source,
            download_limit,
        } => {
            mount(source, *download_limit)?;
            source.read_known(&setup.settings.known_files)
        }
    };
    scanned.map_err(data_failure)
}
