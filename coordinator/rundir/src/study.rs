//! `study.json`: the candidates of a sweep or of `--recipe auto`, and how each has ended. The file numbers them from 1,
//! like their directories below [`CANDIDATES`](crate::CANDIDATES).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use coordinator_core::budget::ValidatedEpoch;
use coordinator_core::scaling::max_group;
use coordinator_core::study::{Score, Standing, rank};
use coordinator_core::warning::{Warning, WarningKind};
use scoring::paired::is_clearly_lower;
use scoring::{Metric, Objective};
use serde::{Deserialize, Serialize};

use crate::record::number_or_null;
use crate::trade_off::Latency;
use crate::{RunStore, STUDY, Split, StoreError, parse_if_there};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StudyRecord {
    /// The values of `--vary`. There are none for `--recipe auto`.
    pub varied: Vec<String>,
    /// The settings that the user has given to all candidates of a sweep, keyed by flag name. Further ones get them too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fixed: BTreeMap<String, String>,
    /// The number of consecutive candidates that cross-validate one configuration, or 1 without cross-validation.
    pub folds: usize,
    /// The fold of each training and validation image, in the order of their paths. Empty until they are drawn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_folds: Vec<usize>,
    pub workers_per_candidate: usize,
    /// What the remote workers of a sweep compute on. It decides how many of them a batch keeps busy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_devices: Option<RemoteDevices>,
    /// The part of the job's time limit that each candidate gets.
    pub seconds_per_candidate: Option<u64>,
    /// The time that the job has taken of that limit, as of a few seconds ago. The journal may be far behind after a kill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds_taken: Option<u64>,
    /// The value of `--ensemble`.
    pub ensemble: Option<u32>,
    pub candidates: Vec<CandidateRecord>,
    /// Whether an older version has begun to train the first candidate in the study's own directory. Nothing replaces
    /// those results before that candidate has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_migrating: bool,
    /// The number of the candidate that has won. From then on, the directory is an ordinary run.
    pub winner: Option<usize>,
    /// The number of epochs after which the winner has diverged. It trains on only with other settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub winner_epochs: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ensemble_advice: Option<EnsembleAdvice>,
}

/// An ensemble that is clearly better than the winner on the validation set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EnsembleAdvice {
    /// The numbers of its candidates, the winner first.
    pub members: Vec<usize>,
    pub loss: f64,
    pub metric: f64,
    /// Its estimated time per image on a CPU, as a multiple of the winner's.
    pub latency_factor: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemoteDevices {
    /// The workers have not split the data set yet.
    Unknown,
    Cpus,
    Gpus,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CandidateRecord {
    /// What sets the candidate's configuration apart, for people.
    pub name: String,
    /// The settings on which its results depend, keyed by flag name.
    pub settings: BTreeMap<String, String>,
    /// The indices of the local workers on which it last started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_workers: Vec<u32>,
    /// The warnings that follow from its settings in a sweep. Its journal starts with them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// Whether it wins only if its loss is clearly lower than that of the best candidate that is no challenger.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_challenger: bool,
    pub result: Option<CandidateResult>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum CandidateResult {
    Finished(Figures),
    Failed { reason: String, exit_code: u8 },
}

/// The validation results and the costs of a finished candidate. The first three are those of a [`Score`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Figures {
    pub loss: f64,
    #[serde(deserialize_with = "number_or_null")]
    pub metric: f64,
    pub interval: Option<[f64; 2]>,
    /// The metric of `--metric`, which then ranks the candidates, and which `metric` and `interval` describe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ranked_by: Option<Metric>,
    pub seconds: f64,
    /// The size of the candidate's `best.safetensors`, in bytes.
    pub bytes: u64,
    /// It is measured once all candidates have ended, if the coordinator's machine has workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency: Option<Latency>,
    /// The loss in which all classes count equally. A regression has none, nor has a candidate of an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balanced_loss: Option<f64>,
    /// The losses for a [paired test](scoring::paired). There are none if the candidate has stored no outputs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub block_losses: Vec<f64>,
    /// The same for blocks that keep each group of images whole, if some validation images share a group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group_losses: Vec<f64>,
    /// All warnings about these results.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

impl Figures {
    /// Returns whether this result has the validation loss of `epoch`, up to the rounding of parsing it from JSON.
    pub fn are_those_of(&self, epoch: &ValidatedEpoch) -> bool {
        (self.loss - epoch.scaled_loss).abs() <= 1e-12 * self.loss
    }

    /// Applies the paired test to the groups, or else to the images, as for a candidate of an older version.
    fn is_clearly_better_than(&self, other: &Self) -> Option<bool> {
        is_clearly_lower(&self.group_losses, &other.group_losses)
            .or_else(|| is_clearly_lower(&self.block_losses, &other.block_losses))
    }
}

impl CandidateRecord {
    pub fn new(name: String, settings: BTreeMap<String, String>) -> Self {
        Self {
            name,
            settings,
            local_workers: Vec::new(),
            warnings: Vec::new(),
            is_challenger: false,
            result: None,
        }
    }

    pub fn figures(&self) -> Option<&Figures> {
        match &self.result {
            Some(CandidateResult::Finished(figures)) => Some(figures),
            _ => None,
        }
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.result, Some(CandidateResult::Failed { .. }))
    }
}

impl StudyRecord {
    /// Creates the record of a study that has not started, without cross-validation or a time limit.
    pub fn new(candidates: Vec<CandidateRecord>, workers_per_candidate: usize) -> Self {
        Self {
            varied: Vec::new(),
            fixed: BTreeMap::new(),
            folds: 1,
            image_folds: Vec::new(),
            workers_per_candidate,
            remote_devices: None,
            seconds_per_candidate: None,
            seconds_taken: None,
            ensemble: None,
            candidates,
            is_migrating: false,
            winner: None,
            winner_epochs: None,
            ensemble_advice: None,
        }
    }

    /// Reads the study of the run in `root`, if it has one.
    pub fn read(root: &Path) -> Result<Option<Self>, StoreError> {
        parse_if_there(&root.join(STUDY), |text| {
            let record: Self = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
            let count = record.candidates.len();
            let is_whole =
                count > 0 && count.is_multiple_of(record.folds) && record.workers_per_candidate > 0;
            is_whole
                .then_some(record)
                .ok_or_else(|| "its numbers of candidates, folds and workers do not fit".to_owned())
        })
    }

    /// Returns whether `warning` follows from the settings of some candidates, but not from those with this `index`, or
    /// from a divergence that its weights no longer end with.
    pub fn is_foreign(&self, warning: &Warning, index: usize) -> bool {
        if warning.kind == WarningKind::Diverged {
            return self.winner_epochs.is_none();
        }
        let has = |candidate: &CandidateRecord| candidate.warnings.contains(warning);
        self.candidates.iter().any(has) && !self.candidates.get(index).is_some_and(has)
    }

    pub fn is_sweep(&self) -> bool {
        self.folds > 1 || !self.varied.is_empty()
    }

    /// Returns the name of the candidate with this `index`, with its fold if it has one.
    pub fn title(&self, index: usize) -> String {
        let name = &self.candidates[index].name;
        match self.folds {
            1 => name.clone(),
            folds => format!("{name}, fold {} of {folds}", index % folds + 1),
        }
    }

    pub fn lacks_folds(&self) -> bool {
        self.folds > 1 && self.image_folds.is_empty()
    }

    /// Returns whether the study has what it needs from the run that splits the data set.
    pub fn is_prepared(&self) -> bool {
        !self.lacks_folds() && self.remote_devices != Some(RemoteDevices::Unknown)
    }

    /// Returns the most workers that each of the candidates, which have these `batch_sizes`, keeps busy. Local workers on
    /// CPUs count as GPUs, because fewer of them still use all processors.
    pub fn max_group(&self, batch_sizes: impl IntoIterator<Item = usize>) -> usize {
        let smallest = batch_sizes.into_iter().min().unwrap_or(0);
        max_group(smallest, self.remote_devices != Some(RemoteDevices::Cpus))
    }

    /// Divides so many `workers` among the candidates of a sweep, which have these `batch_sizes`.
    pub fn divide_workers(&mut self, workers: usize, batch_sizes: impl IntoIterator<Item = usize>) {
        self.workers_per_candidate =
            (workers / self.candidates.len()).clamp(1, self.max_group(batch_sizes));
    }

    /// Returns the split of the candidate with this `index`, given that of the study or of any other candidate.
    pub fn split_of(&self, index: usize, mut split: Split) -> Split {
        if self.folds > 1 {
            let mut paths = [
                std::mem::take(&mut split.train),
                std::mem::take(&mut split.validation),
            ]
            .concat();
            paths.sort();
            for (path, fold) in std::iter::zip(paths, &self.image_folds) {
                let is_held_out = *fold == index % self.folds;
                if is_held_out {
                    &mut split.validation
                } else {
                    &mut split.train
                }
                .push(path);
            }
        }
        split
    }

    /// Returns the configurations that have finished, the best first.
    pub fn standings(&self) -> Vec<Standing> {
        rank(&self.scores(), self.folds, self.ranked_by(), |index| {
            self.may_win(index)
        })
    }

    /// Returns the metric that ranks the candidates, unless the loss does.
    pub fn ranked_by(&self) -> Option<Metric> {
        self.candidates
            .iter()
            .find_map(|candidate| candidate.figures()?.ranked_by)
    }

    /// Returns the metric of the candidates' figures.
    pub fn metric(&self, objective: Objective) -> Metric {
        self.ranked_by().unwrap_or(Metric::headline(objective))
    }

    pub fn winner_figures(&self) -> Option<&Figures> {
        self.candidates.get(self.winner?.checked_sub(1)?)?.figures()
    }

    fn may_win(&self, index: usize) -> bool {
        let candidate = &self.candidates[index];
        let Some(challenger) = candidate
            .figures()
            .filter(|own| candidate.is_challenger && own.ranked_by.is_none())
        else {
            return true;
        };
        let others = self.candidates.iter().filter(|other| !other.is_challenger);
        others
            .filter_map(CandidateRecord::figures)
            .min_by(|one, other| one.loss.total_cmp(&other.loss))
            .and_then(|best| challenger.is_clearly_better_than(best))
            .unwrap_or(true)
    }

    /// Returns the index of the best finished candidate. A single fold leads only until a configuration is complete.
    pub fn leader(&self) -> Option<usize> {
        let standings = [
            self.standings(),
            rank(&self.scores(), 1, self.ranked_by(), |_| true),
        ]
        .concat();
        Some(standings.first()?.candidate)
    }

    /// Returns whether the balanced loss ranks the candidates. It does if they differ in their class weights, because the
    /// plain loss would favour those without any.
    pub fn ranks_by_balanced_loss(&self) -> bool {
        let all = || self.candidates.iter();
        let weights = all().map(|candidate| candidate.settings.get("class-weights"));
        let mut finished = all().filter_map(CandidateRecord::figures);
        BTreeSet::from_iter(weights).len() > 1
            && finished.all(|figures| figures.balanced_loss.is_some())
    }

    fn scores(&self) -> Vec<Option<Score>> {
        let is_balanced = self.ranks_by_balanced_loss();
        let score = |figures: &Figures| Score {
            loss: (figures.balanced_loss.filter(|_| is_balanced)).unwrap_or(figures.loss),
            metric: figures.metric,
            interval: figures.interval,
        };
        self.candidates
            .iter()
            .map(|candidate| candidate.figures().map(score))
            .collect()
    }
}

impl RunStore {
    pub fn write_study(&self, study: &StudyRecord) -> Result<(), StoreError> {
        self.write_json(STUDY, [study])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenger_wins_only_with_a_clear_lead_or_where_no_test_is_possible() {
        let finished = |is_challenger, loss, block_losses: &[f64]| CandidateRecord {
            is_challenger,
            result: Some(CandidateResult::Finished(Figures {
                loss,
                block_losses: block_losses.to_vec(),
                ..Figures::default()
            })),
            ..CandidateRecord::new(String::new(), [].into())
        };
        let order = |candidates: &[&CandidateRecord]| {
            let study = StudyRecord::new(candidates.iter().copied().cloned().collect(), 1);
            Vec::from_iter(study.standings().iter().map(|standing| standing.candidate))
        };
        let usual = finished(false, 9.0, &[2.0, 3.0, 4.0]);
        let poor = finished(false, 27.0, &[9.0; 3]);
        let lucky = finished(true, 6.0, &[3.0, 3.0, 0.0]);
        let steady = finished(true, 8.0, &[1.7, 2.7, 3.6]);
        assert_eq!(order(&[&poor, &lucky, &usual]), [2, 1, 0]);
        assert_eq!(order(&[&usual, &lucky, &steady]), [2, 1, 0]);
        assert_eq!(order(&[&steady, &lucky]), [1, 0]);
        assert_eq!(order(&[&usual, &finished(true, 6.0, &[])]), [1, 0]);

        let grouped = |candidate: &CandidateRecord, group_losses: &[f64]| CandidateRecord {
            result: Some(CandidateResult::Finished(Figures {
                group_losses: group_losses.to_vec(),
                ..candidate.figures().unwrap().clone()
            })),
            ..candidate.clone()
        };
        let leads_in_one_group = grouped(&steady, &[3.0, 5.0]);
        assert_eq!(
            order(&[&grouped(&usual, &[4.0, 5.0]), &leads_in_one_group]),
            [0, 1]
        );
        assert_eq!(order(&[&usual, &leads_in_one_group]), [1, 0]);
    }

    #[test]
    fn only_candidates_that_differ_in_their_class_weights_rank_by_the_balanced_loss() {
        let leader = |weights: [&str; 2]| {
            let losses = [(0.2, 0.9), (0.3, 0.4)];
            let candidate = |(weights, (loss, balanced)): (&str, _)| CandidateRecord {
                result: Some(CandidateResult::Finished(Figures {
                    loss,
                    balanced_loss: Some(balanced),
                    ..Figures::default()
                })),
                ..CandidateRecord::new(
                    String::new(),
                    [("class-weights".to_owned(), weights.to_owned())].into(),
                )
            };
            let candidates = std::iter::zip(weights, losses).map(candidate);
            StudyRecord::new(candidates.collect(), 1).leader()
        };
        assert_eq!(leader(["none", "balanced"]), Some(1));
        assert_eq!(leader(["none", "none"]), Some(0));
    }

    #[test]
    fn the_folds_follow_from_the_split_of_any_other_fold_and_spare_the_test_set() {
        let paths = |names: &str| Vec::from_iter(names.chars().map(String::from));
        let study = StudyRecord {
            folds: 2,
            image_folds: vec![0, 1, 1, 0],
            ..StudyRecord::new(Vec::new(), 1)
        };
        let split = Split {
            train: paths("dab"),
            validation: paths("c"),
            test: paths("e"),
            ..Split::default()
        };
        let second = study.split_of(3, split.clone());
        assert_eq!(
            [&second.train, &second.validation, &second.test],
            ["ad", "bc", "e"].map(paths).each_ref()
        );
        assert_eq!(study.split_of(0, second), study.split_of(2, split));
    }
}
