//! Decodes the images assigned to this worker, downloading missing ones from the coordinator first.

use std::sync::mpsc::Receiver;

use worker_control::TrainError;
use worker_data::{Cache, FillResult};

use super::Worker;
use super::failure::{collective, data_failure};
use super::link::{FetchError, MissingImage, Outgoing};
use super::setup::Images;

/// The number of images per download request. The next batch is downloaded while one is decoded.
const BATCH: usize = 256;

impl Worker<'_> {
    /// Decodes `samples` into `cache`, and calls `progress` with the number of images done.
    pub(super) fn decode(
        &self,
        cache: &Cache,
        samples: &[u32],
        progress: impl Fn(usize) + Sync,
    ) -> Result<FillResult, TrainError> {
        let decode = |samples: &[u32], before: usize| {
            let progress = |done| progress(before + done);
            cache
                .fill(&self.manifest, samples, self.compute.threads, progress)
                .map_err(data_failure)
        };
        if !matches!(self.setup.images, Images::Coordinator(_)) {
            return decode(samples, 0);
        }
        let mut all = FillResult {
            bad: Vec::new(),
            checksums: Vec::new(),
        };
        let (mut done, mut coming) = (0, None);
        for batch in samples.chunks(BATCH).map(Some).chain([None]) {
            let next = batch.map(|batch| (batch, self.get(batch)));
            if let Some((batch, answer)) = std::mem::replace(&mut coming, next) {
                arrived(answer)?;
                let FillResult { bad, checksums } = decode(batch, done)?;
                all.bad.extend(bad);
                all.checksums.extend(checksums);
                done += batch.len();
            }
        }
        Ok(all)
    }

    /// Requests the `samples` whose files are missing on this machine. Returns `None` if there are none.
    fn get(&self, samples: &[u32]) -> Option<Receiver<Result<(), FetchError>>> {
        let missing = samples.iter().filter_map(|&sample| {
            let size = self.manifest.files.get(sample as usize)?.size;
            // The coordinator lists empty and missing files with size 0. There is nothing to download.
            if size == 0 {
                return None;
            }
            let path = self.manifest.location(sample)?;
            let here = std::fs::metadata(&path).is_ok_and(|found| found.len() == size);
            (!here).then_some(MissingImage { sample, path, size })
        });
        let wanted: Vec<MissingImage> = missing.collect();
        if wanted.is_empty() {
            return None;
        }
        let (reply, answer) = std::sync::mpsc::channel();
        self.link.send(Outgoing::Images { wanted, reply });
        Some(answer)
    }
}

fn arrived(answer: Option<Receiver<Result<(), FetchError>>>) -> Result<(), TrainError> {
    let Some(answer) = answer else {
        return Ok(());
    };
    match answer.recv() {
        Ok(Ok(())) => Ok(()),
        Ok(Err(FetchError::Refused(message))) => Err(data_failure(message)),
        // This is not a data error: the next session requests the images again.
        Ok(Err(FetchError::Broken(message))) => Err(collective(message)),
        Err(_) => Err(collective("the session broke while images were fetched")),
    }
}
