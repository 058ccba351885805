//! What the candidates of a study train, and where each keeps its files and its cached images.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bucket::Url;
use coordinator_config::RunConfig;
use coordinator_core::search::OVERHEAD;
use coordinator_core::study::Deadline;
use coordinator_server::launcher::Placement;
use coordinator_server::rpc::convert::CacheRegion;
use rundir::study::StudyRecord;
use rundir::{CANDIDATES, Split};

use crate::exit::Failure;
use crate::resources::job::Job;
use crate::stored::remote;

pub(crate) struct Lineup {
    pub(crate) job: Arc<Job>,
    /// The settings of the job.
    pub(crate) config: RunConfig,
    pub(crate) id: String,
    /// The study's place in a bucket.
    url: Option<Url>,
    /// The devices of all local workers.
    pub(crate) placement: Placement,
    /// The most workers of a candidate. Only in an elastic job does that exceed its group, because the number of workers
    /// affects the rounding.
    pub(crate) max_group: usize,
    pub(crate) candidates: Vec<Candidate>,
}

#[derive(Debug)]
pub(crate) struct Candidate {
    /// Its settings, with the study's run directory.
    pub(crate) config: RunConfig,
    pub(crate) region: CacheRegion,
}

impl Lineup {
    /// Parses the stored settings of each candidate. All later steps use these typed settings.
    pub(crate) fn new(
        job: Arc<Job>,
        config: &RunConfig,
        id: String,
        study: &StudyRecord,
        split: &Split,
    ) -> Result<Self, Failure> {
        let group = study.workers_per_candidate.min(if config.no_spawn {
            config.max_workers
        } else {
            config.workers
        });
        let configs = study
            .candidates
            .iter()
            .map(|candidate| config.with_candidate(&candidate.settings, Some(group)));
        let configs = configs.collect::<Result<Vec<_>, _>>()?;
        let streams =
            split.train.len() + split.validation.len() + split.test.len() >= config.streams_from();
        let regions = regions(&configs, study.is_sweep(), streams);
        let origin = job
            .uploads
            .as_ref()
            .map(|_| remote::url(bucket::cache::origin(&config.run_dir)));
        let max_group = match config.max_workers > config.workers {
            true => group.max(study.max_group(configs.iter().map(|config| config.global_batch))),
            false => group,
        };
        Ok(Self {
            max_group,
            job,
            config: config.clone(),
            placement: Placement::choose(config.device, config.local_workers())?,
            id,
            url: origin.transpose()?.flatten(),
            candidates: configs
                .into_iter()
                .zip(regions)
                .map(|(config, region)| Candidate { config, region })
                .collect(),
        })
    }

    /// Returns the number of workers of each candidate.
    pub(crate) fn group(&self) -> usize {
        self.candidates[0].config.workers
    }

    /// Returns the deadline of an automatic study that begins after the job has `taken` this time. It leaves the job the
    /// time to publish its winner.
    pub(crate) fn deadline(&self, taken: Duration) -> Option<Deadline> {
        let reserve = Duration::from_secs_f64(OVERHEAD);
        let fine_tunings = self
            .candidates
            .iter()
            .take_while(|candidate| !is_linear_probe(&candidate.config));
        Some(Deadline {
            at: self.config.max_time?.saturating_sub(taken + reserve),
            fine_tunings: fine_tunings.count(),
        })
    }

    /// Returns the most local workers that train at the same time.
    pub(crate) fn busy_local_workers(&self) -> usize {
        self.config
            .local_workers()
            .min(self.candidates.len() * self.group())
    }

    pub(crate) fn run_id(&self, index: usize) -> String {
        format!("{}-{}", self.id, index + 1)
    }

    pub(crate) fn index_of(&self, run_id: &str) -> Option<usize> {
        (0..self.candidates.len()).find(|index| self.run_id(*index) == run_id)
    }

    /// Returns the working copy of a candidate in a bucket, where it is a run of its own.
    pub(crate) fn working_copy(&self, index: usize) -> Option<mirror::WorkingCopy> {
        let url = self
            .url
            .as_ref()?
            .join(&format!("{CANDIDATES}/{}", index + 1));
        Some(mirror::WorkingCopy::new(&RunConfig::cache_dir(), &url))
    }

    pub(crate) fn directory(&self, index: usize) -> PathBuf {
        match self.working_copy(index) {
            Some(copy) => copy.directory(),
            None => self
                .config
                .run_dir
                .join(CANDIDATES)
                .join((index + 1).to_string()),
        }
    }
}

fn is_linear_probe(config: &RunConfig) -> bool {
    config.epochs == 1 && config.training.head.is_probe()
}

/// Divides the workers' caches. Candidates that decode the images in the same way share a region, and so do those that
/// compute the same features.
///
/// The trials of `--recipe auto` have left the images and the features of its linear probe in the first regions. Of a
/// data set that `streams`, they have decoded only a sample, and the space serves fine-tuning better.
fn regions(configs: &[RunConfig], is_sweep: bool, streams: bool) -> Vec<CacheRegion> {
    let is_probe = |config: &RunConfig| !is_sweep && is_linear_probe(config);
    let decoding = |config: &RunConfig| (config.copy_bytes(), config.preprocessing);
    let features = |config: &RunConfig| {
        let training = &config.training;
        let network = (
            training.model,
            config.pretrained.clone(),
            training.freeze.clone(),
        );
        (
            decoding(config),
            network,
            config.precision,
            training.convolution,
        )
    };
    let mut in_order = Vec::from_iter(configs);
    in_order.sort_by_key(|config| is_probe(config) == streams);
    let mut decodings = Vec::new();
    for next in in_order.into_iter().map(decoding) {
        if !decodings.contains(&next) {
            decodings.push(next);
        }
    }
    let all_features = Vec::from_iter(configs.iter().map(features));
    let region = |(config, own_features): (&RunConfig, &_)| {
        let own = decoding(config);
        let earlier = decodings.iter().take_while(|other| **other != own);
        let first_alike = all_features
            .iter()
            .take_while(|other| *other != own_features)
            .count();
        CacheRegion {
            earlier_copies: earlier.flat_map(|(copies, _)| copies.clone()).collect(),
            features: if is_probe(config) {
                0
            } else {
                first_alike as u32 + 1
            },
        }
    };
    configs.iter().zip(&all_features).map(region).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_share_a_region_only_if_they_would_fill_it_alike() {
        let config = |flags: &str| {
            RunConfig::with(&format!("data = 'demo'\naugment = 'flip'\n{flags}"))
                .unwrap()
                .config
        };
        let configs = [
            "image-size = 40",
            "image-size = 40\nepochs = 5",
            "image-size = 40\nmodel = 'resnet34'",
            "image-size = 48",
            "image-size = 64\nepochs = 1\nhead = 'probe'",
        ]
        .map(config);
        let found = |is_sweep, streams| {
            let regions = regions(&configs, is_sweep, streams).into_iter();
            Vec::from_iter(regions.map(|region| (region.earlier_copies, region.features)))
        };
        let [small, medium, large] = [40, 48, 64].map(|side| 3 * side * side);
        let in_order = [
            (vec![], 1),
            (vec![], 1),
            (vec![], 3),
            (vec![small], 4),
            (vec![small, medium], 5),
        ];
        assert_eq!(found(true, false), in_order);
        assert_eq!(
            found(false, false)[3..],
            [(vec![large, small], 4), (vec![], 0)]
        );
        assert_eq!(
            found(false, true)[3..],
            [(vec![small], 4), (vec![small, medium], 0)]
        );
    }
}
