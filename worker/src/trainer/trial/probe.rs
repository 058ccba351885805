//! The trial of a linear probe. The ranks share the forward pass and gather all features, and rank 0 fits the probe
//! alone, so that the score does not depend on the number of ranks.

use std::ops::Range;

use models::Readout;
use protocol::{Activity, AspectRatios, ProbePlan, TrialScore};
use tch::{Device, Tensor};
use worker_control::TrainError;
use worker_data::Augmentation;

use super::throughput::Throughput;
use super::{MEASURED_FILES, Trial, rounded};
use crate::probe::logistic::LinearProbe;
use crate::trainer::all_reduce::group::RankHandle;
use crate::trainer::data::feature_cache::FeatureCache;
use crate::trainer::data::frozen;
use crate::trainer::failure::{internal, loading};

/// The number of image files whose proportions are measured.
const PROPORTIONED_FILES: usize = 41;

/// A function that returns the features of a batch, given its samples and its images.
pub(super) type Extract<'a> = &'a mut dyn FnMut(&[u32], &Tensor) -> Result<Tensor, TrainError>;

/// The result of a forward pass that the ranks have shared.
pub(super) struct Gathered {
    /// One row for each sample, float32.
    pub(super) features: Tensor,
    pub(super) images_per_second: f64,
}

impl Trial<'_> {
    /// Takes part in the trial of `plan`. Only rank 0 returns the score.
    pub(in crate::trainer) fn probe(
        mut self,
        rank: &RankHandle,
        plan: &ProbePlan,
    ) -> Result<Option<TrialScore>, TrainError> {
        self.replica.freeze_backbone();
        if plan.symmetries {
            return self.test_symmetries(rank);
        }
        let score = match plan.all_stages {
            true => self.probe_all_stages(rank)?,
            false => self.probe_head(rank, plan.caches)?,
        };
        let Some(score) = score else {
            return Ok(None);
        };
        let first = |count: usize| &self.setup.train[..self.setup.train.len().min(count)];
        let file_size = self
            .images
            .median_file_size(first(MEASURED_FILES))
            .map_err(loading)?;
        // Only the first trial of a search needs the proportions, and it is among those that are timed.
        let proportioned = first(if plan.caches { 0 } else { PROPORTIONED_FILES });
        let sizes = self.images.file_sizes(proportioned).map_err(loading)?;
        let mut ratios = Vec::from_iter(
            sizes
                .iter()
                .map(|size| rounded(f64::from(size.width) / f64::from(size.height))),
        );
        ratios.sort_by(f64::total_cmp);
        let percentile = |percent: usize| ratios[(ratios.len() - 1) * percent / 100];
        Ok(Some(TrialScore {
            file_side: file_size.side(),
            aspect_ratios: (!ratios.is_empty()).then(|| AspectRatios {
                low: percentile(10),
                median: percentile(50),
                high: percentile(90),
            }),
            ..score
        }))
    }

    /// Scores a head that the run could train.
    fn probe_head(
        &self,
        rank: &RankHandle,
        caches: bool,
    ) -> Result<Option<TrialScore>, TrainError> {
        let (context, setup) = (self.context, self.setup);
        let (transform, readout) = (self.settings.transform, self.replica.model.readout());
        // A run can use only the features of images that were decoded at its size. A GPU's cache ends with the trial.
        let is_reusable = (transform == context.settings.transform
            || readout == Readout::Multilayer)
            && !context.policy.has_own_memory;
        let open = |readout, is_wanted: bool| {
            let mut cache = FeatureCache::default();
            if is_wanted && caches && is_reusable {
                cache = FeatureCache::of_model(
                    context,
                    self.settings.training.model,
                    readout,
                    transform,
                )?;
                cache.select(self.replica.cache_key()?);
            }
            Ok::<_, TrainError>(cache)
        };
        let mut cache = open(readout, true)?;
        // The linear probe may beat the multilayer head, and then needs no second forward pass either.
        let mut of_probe = open(Readout::LastLayer, readout == Readout::Multilayer)?;
        // The other trials are timed.
        cache.stored = caches
            .then(|| context.stored_features(&self.replica))
            .flatten();
        let extract = &mut |samples: &[u32], images: &Tensor| {
            let features = frozen::features(&mut cache, &self.replica, samples, images)?;
            of_probe.put(samples, &self.replica.model.last_layer(&features));
            Ok(features)
        };
        let gathered = self.gather(rank, &setup.train, Augmentation::NONE, extract)?;
        if rank.rank > 0 {
            return Ok(None);
        }
        let score = match readout {
            Readout::LastLayer => self.cross_validate(gathered.features, Vec::new())?.0,
            Readout::Multilayer => self.cross_validate_multilayer(gathered.features)?,
        };
        Ok(Some(TrialScore {
            images_per_second: gathered.images_per_second,
            ..score
        }))
    }

    /// Scores a linear probe on the `features` of the training images by its out-of-fold predictions. Also returns
    /// the out-of-fold loss on each of `variants`, which are other features of the same images.
    pub(super) fn cross_validate(
        &self,
        features: Tensor,
        variants: Vec<Tensor>,
    ) -> Result<(TrialScore, Vec<f64>), TrainError> {
        let (sound, samples) = self.labelled(&self.setup.train, features)?;
        let alone = |_: &mut Tensor| self.context.proceed();
        let mut probe = LinearProbe::new(samples, self.replica.classes(), &alone)?;
        let search = probe.cross_validate()?;
        let means = (search.loss, search.accuracy);
        let score = self.score(&probe, &sound, means, || probe.out_of_fold(&search))?;
        let mut losses = Vec::new();
        for variant in variants {
            let (_, variant) = self
                .context
                .data
                .without_skipped(&self.setup.train, variant);
            losses.push(probe.held_out_loss(&search, &variant)?);
        }
        Ok((score, losses))
    }

    /// Returns the score of a model with this mean loss and accuracy on the `samples` of `probe`. An objective without
    /// classes takes its metric from the model's out-of-fold `outputs`.
    pub(super) fn score(
        &self,
        probe: &LinearProbe<'_>,
        samples: &[u32],
        (loss, accuracy): (f64, f64),
        outputs: impl FnOnce() -> Tensor,
    ) -> Result<TrialScore, TrainError> {
        let supervision = &self.context.data.supervision;
        let metric = match supervision.objective.has_classes() {
            true => accuracy,
            false => {
                let rows = probe.scored_rows();
                let outputs = outputs().index_select(0, &rows);
                let rows = Vec::<i64>::try_from(rows.to_device(Device::Cpu)).map_err(internal)?;
                let scored = Vec::from_iter(rows.into_iter().map(|row| samples[row as usize]));
                supervision.headline(&scored, &outputs)
            }
        };
        Ok(TrialScore {
            loss: rounded(loss),
            metric: rounded(metric),
            baseline_loss: rounded(probe.baseline_loss()?),
            ..TrialScore::default()
        })
    }

    /// Returns the features of all `samples` on every rank. In each round, every rank computes one batch into a tensor
    /// that is zero elsewhere, so an all-reduce acts as an exact all-gather.
    pub(super) fn gather(
        &self,
        rank: &RankHandle,
        samples: &[u32],
        augmentation: Augmentation,
        extract: Extract<'_>,
    ) -> Result<Gathered, TrainError> {
        let device = self.replica.device();
        let batch = self.replica.policy.trial_batch;
        let own = |round: &[u32]| -> Range<usize> {
            let start = |rank: u32| round.len().min(rank as usize * batch);
            start(rank.rank)..start(rank.rank + 1)
        };
        let rounds = samples.chunks(batch * rank.world_size as usize);
        let mut lists = Vec::from_iter(rounds.clone().map(|round| round[own(round)].to_vec()));
        lists.retain(|list| !list.is_empty());
        // A first batch that does not count loads the kernels, and shows every rank the number of features.
        let warm_up = &samples[..samples.len().min(self.replica.policy.padded_batch)];
        lists.insert(0, warm_up.to_vec());
        let mut batches = self.load(lists.clone(), augmentation)?.zip(&lists);
        let mut next = || -> Result<Option<Tensor>, TrainError> {
            self.context.proceed()?;
            let features = batches
                .next()
                .map(|(batch, samples)| extract(samples, &batch.map_err(loading)?.images));
            features.transpose()
        };
        let mut throughput = Throughput::start();
        let first = next()?.ok_or_else(|| internal("a trial without images"))?;
        let all_reduce = rank.all_reduce();
        all_reduce(&mut first.zeros_like())?;
        drop(first.to_device(Device::Cpu));
        throughput.add(warm_up.len());
        let mut gathered = Vec::new();
        for round in rounds {
            let rows = own(round);
            let mut all = first.new_zeros(
                [round.len() as i64, first.size()[1]],
                (first.kind(), device),
            );
            if let Some(features) = next()? {
                all.narrow(0, rows.start as i64, rows.len() as i64)
                    .copy_(&features);
            }
            self.context.activity.enter(Activity::Backward);
            all_reduce(&mut all)?;
            gathered.push(all);
            throughput.add(round.len());
        }
        let features = Tensor::f_cat(&gathered, 0).map_err(internal)?;
        // The copy waits for a GPU, so the throughput is that of the device.
        drop(features.get(0).to_device(Device::Cpu));
        let images_per_second = throughput.images_per_second();
        self.share_bad_images(rank, samples)?;
        Ok(Gathered {
            features,
            images_per_second,
        })
    }

    /// Tells every rank which of `samples` any rank has failed to decode, so that rank 0 leaves out their features.
    fn share_bad_images(&self, rank: &RankHandle, samples: &[u32]) -> Result<(), TrainError> {
        let cache = &self.context.data.cache;
        let own = Vec::from_iter(
            samples
                .iter()
                .map(|sample| f32::from(cache.is_bad(*sample) || self.images.is_bad(*sample))),
        );
        let mut counts = Tensor::from_slice(&own).to_device(self.replica.device());
        rank.all_reduce()(&mut counts)?;
        let counts = Vec::<f32>::try_from(counts.to_device(Device::Cpu)).map_err(internal)?;
        for (sample, count) in samples.iter().zip(counts) {
            if count > 0.0 {
                cache.mark_bad(*sample);
            }
        }
        Ok(())
    }
}
