//! Chooses the thresholds of `--min-recall` for a run that has trained, and makes them those of its model.
//!
//! A run stores the outputs of its best epoch, so a choice needs no images. Workers compute them for an ensemble, and for
//! a run that lacks them.

use std::collections::HashMap;
use std::iter::zip;
use std::path::Path;

use coordinator_config::{Asked, ClassRecalls};
use coordinator_core::demands;
use coordinator_core::event::TestFigures;
use export::Ensemble;
use report::assessment::{Assessment, EvaluatedSet, Example, SetKind};
use rundir::thresholds::Retuned;
use rundir::{Delivered, StoredRun, exports};
use scoring::{
    Breakdown, Calibrated, Evaluation, ImageGroups, MinRecall, Objective, OutputStats,
    ValidationOutputs,
};

use crate::error;
use crate::exit::Failure;
use crate::export::{read, unusable};
use crate::inference::candidate::{before_refit, validated_model, write_temporary};
use crate::inference::judge::Evaluator;
use crate::inference::samples::{Samples, SplitChoice};
use crate::inference::weights::Weights;
use crate::inference::workers::WorkerArgs;
use crate::output::Output;
use crate::stored::find;
use crate::stored::run_change::{OwnedRun, update_documents};
use crate::stored::stages_left::StagesLeft;

/// The thresholds that one model of a run needs for the demanded recalls, and its validation under them.
pub struct Choice {
    model: Delivered,
    weights: Weights,
    stats: Vec<OutputStats>,
    validation: Breakdown,
    validation_loss: f64,
    /// Whether the run has cross-validated figures that cannot be computed again.
    drops_cross_validation: bool,
}

#[derive(Clone, Copy)]
pub struct Chooser<'a> {
    pub run: &'a StoredRun,
    pub recalls: &'a ClassRecalls,
    pub workers: &'a WorkerArgs,
    pub output: &'a Output,
}

impl Chooser<'_> {
    /// Chooses the thresholds of the model with which the run predicts.
    pub fn choose(self) -> Result<Choice, Failure> {
        find::model(&self.run.path)?;
        if self.run.study()?.is_some_and(|study| study.folds > 1) {
            let line = "--min-recall takes its thresholds from one validation set, but the run has --folds";
            return Err(Failure::usage(line.to_owned()));
        }
        self.choose_for(self.run.delivered())
    }

    fn choose_for(self, model: Delivered) -> Result<Choice, Failure> {
        let weights = Weights::find(&self.run.path.join(model.file()))?;
        if weights.objective == Objective::Regression {
            return Err(Failure::usage(
                "--min-recall does not apply to a model whose targets are numbers".to_owned(),
            ));
        }
        let demands = demands::recalls(&self.recalls.0, &weights.names).map_err(error::data)?;
        let candidate = self.run.delivered_candidate()?;
        let trained = candidate.as_ref().unwrap_or(self.run);
        let epoch = trained
            .record
            .best_epoch()
            .filter(|_| model == model.single());
        let stored = epoch
            .map(|epoch| trained.breakdown(epoch))
            .transpose()?
            .flatten()
            .unwrap_or_default();
        let with_groups = |outputs: Option<ValidationOutputs>| {
            let outputs = outputs.filter(|own| own.sampled_from.is_none())?;
            trained.groups_of(&outputs).map(|groups| (outputs, groups))
        };
        let validation = match with_groups(stored.outputs.clone()) {
            Some(found) => found,
            None => self.validate(model, &weights)?,
        };
        let pooled = with_groups(stored.cross_validated_outputs.clone());
        let unseen = pooled
            .iter()
            .chain([&validation])
            .find(|(outputs, _)| outputs.are_unseen);
        let (tuning, _) = unseen.ok_or_else(|| {
            error::data("an earlier run has trained the weights on validation images, so these cannot promise a recall")
        })?;
        for demand in &demands {
            let positives = [tuning, &validation.0].map(|outputs| positives(outputs, *demand));
            let is_pooled = tuning.samples.len() > validation.0.samples.len();
            let counts = [positives[0] - positives[1], positives[1]];
            demands::check_images(*demand, &weights.names, counts, is_pooled)
                .map_err(error::data)?;
        }
        let former = weights.calibrated();
        let stats = tuning
            .truth(former)
            .tune(&tuning.outputs, former.temperature, &demands);
        let evaluate = |(outputs, groups): &(ValidationOutputs, ImageGroups)| {
            outputs.evaluate(
                Calibrated {
                    stats: &stats,
                    ..former
                },
                groups,
                true,
            )
        };
        let (validation_loss, evaluation) = evaluate(&validation);
        let choice = Choice {
            drops_cross_validation: stored.cross_validated.is_some() && pooled.is_none(),
            validation: Breakdown {
                validation: evaluation,
                cross_validated: pooled.as_ref().map(|pooled| evaluate(pooled).1),
                ..stored
            },
            model,
            weights,
            stats,
            validation_loss,
        };
        choice.check(&demands).map(|()| choice)
    }

    /// Has workers compute the validation outputs of a `model`, with its heads from before any refit.
    fn validate(
        self,
        model: Delivered,
        weights: &Weights,
    ) -> Result<(ValidationOutputs, ImageGroups), Failure> {
        let validated = match model == self.run.delivered() {
            true => before_refit(&self.run.path)?,
            false => {
                let winner = validated_model(&bucket::cache::origin(&self.run.path))?;
                let winner = winner.ok_or_else(|| {
                    error::data("the winner's checkpoint from before its refit is gone")
                })?;
                Some(write_temporary(&winner.to_bytes())?)
            }
        };
        let path = validated
            .as_ref()
            .map_or(weights.path.as_path(), |file| file.path());
        let (mut outputs, groups) = self.apply(
            &Weights {
                path: path.to_owned(),
                ..weights.clone()
            },
            SplitChoice::Validation,
        )?;
        outputs.are_unseen =
            Assessment::read(self.run)?.is_some_and(|own| own.leaks.trained_before[0] == 0);
        Ok((outputs, groups))
    }

    /// Returns the outputs for a `set` of the run, whose images have the numbers of their lines in `files.jsonl`.
    fn apply(
        self,
        weights: &Weights,
        set: SplitChoice,
    ) -> Result<(ValidationOutputs, ImageGroups), Failure> {
        let flag = if set == SplitChoice::Test {
            "--save"
        } else {
            "--min-recall"
        };
        let samples = &Samples::needed_by(flag, &self.run.path, set)?;
        let evaluator = Evaluator {
            weights,
            samples,
            workers: self.workers,
            output: self.output,
        };
        let (mut outputs, problems) = evaluator.outputs()?;
        for line in problems.unreadable {
            self.output.note(&format!("left out: {line}"));
        }
        let groups = evaluator.groups(outputs.samples.iter().copied());
        let lines: HashMap<String, u32> =
            zip(self.run.files()?.into_iter().map(|file| file.path), 0..).collect();
        for sample in &mut outputs.samples {
            *sample = lines
                .get(&samples.paths[*sample as usize])
                .copied()
                .unwrap_or(u32::MAX);
        }
        Ok((outputs, groups))
    }

    /// Writes the chosen thresholds into the run's model. For an ensemble, it also tunes thresholds for the best single
    /// model, because some exports contain only that.
    pub fn save(self, owned: &OwnedRun, choice: &Choice) -> Result<(), Failure> {
        let is_undecided = self
            .run
            .study()?
            .is_some_and(|study| study.winner.is_none());
        if is_undecided || StagesLeft::of(self.run).line().is_some() {
            let line = "the job has not finished, and may yet replace its model: resume it before you --save thresholds";
            return Err(Failure::usage(line.to_owned()));
        }
        let single = choice.model.single();
        let winner = (single != choice.model)
            .then(|| self.choose_for(single))
            .transpose()?;
        let choices = Vec::from_iter([choice].into_iter().chain(&winner));
        let models = choices
            .iter()
            .map(|choice| self.retuned(choice))
            .collect::<Result<Vec<_>, _>>()?;
        owned.change(|store| {
            if store.replace_thresholds(&models, |settings| Asked::with_min_recall(settings, self.recalls))? {
                let folder = exports::PREVIOUS;
                self.output.note(&format!("the exports have the former thresholds, and have moved to {folder}/; export again"));
            }
            update_documents(store);
            Ok(())
        })?;
        if choices.iter().any(|choice| choice.drops_cross_validation) {
            self.output.note("the run has no outputs behind its cross-validated figures, so only those of validation remain");
        }
        Ok(())
    }

    /// Returns the file of a model with the thresholds of the `choice`, and its test figures.
    fn retuned(self, choice: &Choice) -> Result<Retuned, Failure> {
        let (Choice { weights, stats, .. }, path) = (choice, choice.weights.path.as_path());
        let stored = match choice.model == self.run.tested() {
            true => self.run.test()?,
            false if choice.model == Delivered::BestWeights => self.run.test_of_best_weights()?,
            false => None,
        };
        let test = |stored: TestFigures| {
            let (outputs, groups) = self.apply(weights, SplitChoice::Test)?;
            let (loss, evaluation) = outputs.evaluate(
                Calibrated {
                    stats,
                    ..weights.calibrated()
                },
                &groups,
                false,
            );
            Ok::<_, Failure>(TestFigures {
                loss,
                scores: evaluation.scores(),
                samples: evaluation.samples,
                evaluation: Some(evaluation),
                ..stored
            })
        };
        Ok(Retuned {
            model: choice.model,
            test: stored.map(test).transpose()?,
            file: with_thresholds(path, choice.model, self.recalls, stats)?,
            validation: choice.validation.clone(),
            validation_loss: Some(choice.validation_loss),
        })
    }
}

impl Choice {
    /// Fails unless the thresholds meet the `demands` together.
    fn check(&self, demands: &[MinRecall]) -> Result<(), Failure> {
        match demands
            .iter()
            .find(|demand| !self.fullest().1.promises(**demand))
        {
            Some(demand) => Err(error::data(format!(
                "the other classes of --min-recall take too many images of {} for a recall of {}; demand lower recalls, \
                 or those of fewer classes",
                self.weights.names[demand.output as usize], demand.recall
            ))),
            None => Ok(()),
        }
    }

    /// Returns the evaluation with the most images.
    fn fullest(&self) -> (SetKind, &Evaluation) {
        match &self.validation.cross_validated {
            Some(pooled) => (SetKind::CrossValidated, pooled),
            None => (SetKind::Validation, &self.validation.validation),
        }
    }

    /// Returns the metrics under the new thresholds: the cross-validated ones if there are any, or else those of validation.
    pub fn results(&self, run: &StoredRun) -> Result<Assessment, Failure> {
        let ((kind, evaluation), files) = (self.fullest(), run.files()?);
        let examples = evaluation.mistakes.iter().map(|mistake| Example {
            path: files
                .get(mistake.sample as usize)
                .map(|file| file.path.clone())
                .unwrap_or_default(),
            thumbnail: None,
        });
        let loss = (kind == SetKind::Validation).then_some(self.validation_loss);
        Ok(Assessment {
            objective: self.weights.objective,
            names: self.weights.names.clone(),
            sets: vec![EvaluatedSet {
                examples: examples.collect(),
                ..EvaluatedSet::new(kind, evaluation.clone(), loss)
            }],
            examined: kind,
            ..Assessment::default()
        })
    }
}

/// Counts the images that have the class or label of the `demand`.
fn positives(outputs: &ValidationOutputs, demand: MinRecall) -> usize {
    let of_class = outputs
        .labels
        .iter()
        .filter(|label| **label == demand.output);
    of_class.count()
        + outputs
            .targets
            .iter()
            .filter(|all| all.get(demand.output) > 0.0)
            .count()
}

fn with_thresholds(
    path: &Path,
    model: Delivered,
    recalls: &ClassRecalls,
    stats: &[OutputStats],
) -> Result<Vec<u8>, Failure> {
    let demand = if recalls.0.is_empty() {
        "none".to_owned()
    } else {
        recalls.to_string()
    };
    let mut members = Ensemble::read(&read(path.to_owned())?).map_err(unusable(path))?;
    members
        .set_thresholds(demand, stats)
        .map_err(unusable(path))?;
    Ok(match model {
        Delivered::Ensemble(_) => members.to_bytes(),
        _ => members.first().to_bytes(),
    })
}
