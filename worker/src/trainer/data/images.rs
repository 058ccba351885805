//! Connects the image cache to the coordinator: downloads the files that this machine lacks, and reports the
//! images that are decoded on demand.

use std::sync::Arc;

use protocol::{Decoded, Report};
use worker_data::{DataError, Manifest, OnDemand};

use crate::trainer::link::{FetchError, Link, MissingImage, Outgoing};

#[derive(Debug, Clone)]
pub(crate) struct ImageLink {
    pub(crate) link: Link,
    /// The manifest, if its files are downloaded from the coordinator.
    pub(crate) downloaded: Option<Arc<Manifest>>,
}

impl OnDemand for ImageLink {
    /// Downloads the `samples` whose files are missing on this machine.
    fn fetch(&self, samples: &[u32]) -> Result<(), DataError> {
        let Some(manifest) = &self.downloaded else {
            return Ok(());
        };
        let missing = samples.iter().filter_map(|&sample| {
            let size = manifest.files.get(sample as usize)?.size;
            // The coordinator lists empty and missing files with size 0. There is nothing to download.
            if size == 0 {
                return None;
            }
            let path = manifest.location(sample)?;
            let here = std::fs::metadata(&path).is_ok_and(|found| found.len() == size);
            (!here).then_some(MissingImage { sample, path, size })
        });
        let wanted: Vec<MissingImage> = missing.collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let (reply, answer) = std::sync::mpsc::channel();
        self.link.send(Outgoing::Images { wanted, reply });
        let broke = "the session broke while images were fetched";
        match answer.recv() {
            Ok(Ok(())) => Ok(()),
            Ok(Err(FetchError::Refused(message))) => Err(DataError::Download(message)),
            Ok(Err(FetchError::Broken(message))) => Err(DataError::Interrupted(message)),
            Err(_) => Err(DataError::Interrupted(broke.to_owned())),
        }
    }

    fn decoded(&self, decoded: Decoded) {
        self.link.send(Outgoing::Report(Report::Decoded(decoded)));
    }
}
