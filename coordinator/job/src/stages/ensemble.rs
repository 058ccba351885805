//! Combines the best candidates of a study, or the folds of its winner, into the model with which its run predicts.

use std::path::{Path, PathBuf};

use coordinator_config::MAX_ENSEMBLE;
use coordinator_core::demands;
use coordinator_core::words::count;
use export::{Ensemble, Trained};
use input::text::printable;
use report::assessment::{EvaluatedSet, SetKind};
use report::scores::{format_value, loss};
use rundir::study::StudyRecord;
use rundir::{CANDIDATES, COMPARISON, Delivered, ENSEMBLE, StoredRun, VALIDATED_HEADS, exports};
use scoring::ensemble::{CONTENDERS_PER_MEMBER, DEFAULT_SIZE, select};
use scoring::{MinRecall, OutputStats, Ranking, Truth};

use crate::exit::Failure;
use crate::export::best_model;
use crate::inference::candidate::{Scored, validated_model, write_temporary};
use crate::inference::judge::Evaluator;
use crate::inference::samples::{Samples, SplitChoice};
use crate::inference::weights::Weights;
use crate::inference::workers::WorkerArgs;
use crate::output::{Counter, Output, print};
use crate::stored::find::{self, Needs};
use crate::stored::run_change::{OwnedRun, update_documents};

const REFITTED: &str =
    "head has seen the validation images, and the checkpoint from before is gone";

/// Combines up to `size` candidates of the `owned` run, and returns the result. By default, these are
/// [`DEFAULT_SIZE`] candidates, or all folds of a cross-validated winner.
pub fn run(
    owned: &OwnedRun,
    size: Option<u32>,
    workers: &WorkerArgs,
    output: &Output,
) -> Result<String, Failure> {
    let run = find::existing(&owned.location(), Needs::Weights)?;
    let study = decided_study(&run, output)?;
    if Delivered::of(&run) == Delivered::Candidate {
        return Ok(
            "no ensemble: the run predicts with a candidate of its teacher's job".to_owned(),
        );
    }
    let size = match (size, study.folds) {
        (Some(size), _) => size as usize,
        (None, 1) => DEFAULT_SIZE,
        (None, _) => MAX_ENSEMBLE as usize,
    };
    let builder = Builder {
        owned,
        run,
        study,
        workers,
        output,
    };
    let contenders = contenders(&builder.study, size);
    if contenders.len() < 2 {
        store(owned, None, output)?;
        Ok("no ensemble: the run predicts with its best weights alone".to_owned())
    } else if builder.study.folds > 1 {
        builder.join_folds(&contenders)
    } else {
        builder.choose(&contenders, size)
    }
}

struct Built {
    ensemble: Ensemble,
    /// The same ensemble with the heads that have not seen the validation images, if it has others.
    before_refit: Option<Ensemble>,
    validation: Option<EvaluatedSet>,
}

struct Builder<'a> {
    /// The directory of the run, or of its local copy.
    run: PathBuf,
    owned: &'a OwnedRun,
    study: StudyRecord,
    workers: &'a WorkerArgs,
    output: &'a Output,
}

impl Builder<'_> {
    /// Builds the ensemble of up to `size` of the `contenders` that is best on their shared validation set, by what has
    /// ranked them.
    fn choose(&self, contenders: &[usize], size: usize) -> Result<String, Failure> {
        let mut samples = Samples::of(&self.run, SplitChoice::Validation)?;
        let mut counter = self.output.counter("candidates", contenders.len())?;
        let score = |number, model: &Trained| Scored::new(number, model, &samples, self.workers);
        let mut scored = match self.score_usable(contenders, score, &mut counter)? {
            Ok(scored) => scored,
            Err(reason) => return Ok(reason),
        };
        Scored::leave_out_unreadable(&mut scored, &mut samples, self.output)?;
        counter.name_step("choosing the members");
        let winner = Weights::find(&find::best_weights(&self.run)?)?;
        let truth = Truth {
            objective: winner.objective,
            labels: &Vec::from_iter(samples.files.iter().map(|(_, label)| *label)),
            targets: &samples.targets,
            stats: &winner.outputs,
        };
        let outputs = Vec::from_iter(scored.iter().map(|candidate| candidate.outputs.clone()));
        let ranking = Ranking {
            truth,
            metric: self.study.ranked_by(),
            balances_loss: self.study.ranks_by_balanced_loss(),
            demands: &self.min_recall(&winner)?,
        };
        let (members, mean) = select(&outputs, size, |outputs| ranking.cost(outputs));
        if members.len() == 1 {
            store(self.owned, None, self.output)?;
            return Ok(match ranking.metric {
                Some(metric) => format!(
                    "no ensemble: no other candidate improves the winner's {}",
                    metric.title()
                ),
                None => {
                    "no ensemble: no other candidate lowers the winner's validation loss".to_owned()
                }
            });
        }

        let members = Vec::from_iter(members.iter().map(|index| &scored[*index]));
        let (temperature, stats) = truth.calibrate(&mean, ranking.demands);
        drop(counter);
        let is_refitted = self.store_average(&members, temperature, &stats, &samples)?;
        print(&summary(&self.study, &members, &mean, temperature, ranking))?;
        if is_refitted {
            print(
                "They are of the heads before the refit. The ensemble has the refitted heads.\n",
            )?;
        }
        Ok(result(members.len(), &mean, ranking))
    }

    /// Builds the ensemble of these `folds`. Together they have trained on every image outside the test set, so nothing
    /// else can score it. It is calibrated on the outputs of each fold for the images that this fold has held out.
    fn join_folds(&self, folds: &[usize]) -> Result<String, Failure> {
        let mut counter = self.output.counter("folds", folds.len())?;
        let mut labels = Vec::new();
        let mut targets = Vec::new();
        let score = |number, model: &Trained| {
            let fold = find::existing(&self.location_of(number), Needs::Weights)?;
            let mut held_out = Samples::of(&fold, SplitChoice::Validation)?;
            let mut scored = Scored::new(number, model, &held_out, self.workers)?;
            Scored::leave_out_unreadable(
                std::slice::from_mut(&mut scored),
                &mut held_out,
                self.output,
            )?;
            labels.extend(held_out.files.iter().map(|(_, label)| *label));
            targets.extend_from_slice(&held_out.targets);
            Ok(scored)
        };
        let members = match self.score_usable(folds, score, &mut counter)? {
            Ok(scored) => scored,
            Err(reason) => return Ok(reason),
        };
        let winner = Weights::find(&find::best_weights(&self.run)?)?;
        let truth = Truth {
            objective: winner.objective,
            labels: &labels,
            targets: &targets,
            stats: &winner.outputs,
        };
        let pooled = members.iter().flat_map(|fold| &fold.outputs);
        let (temperature, stats) = truth.calibrate(&pooled.copied().collect::<Vec<_>>(), &[]);
        // Refitted heads have all seen the same images, so they would be copies of one model.
        let ensemble = average(members.iter().map(Scored::model), temperature, &stats)?;
        let built = Built {
            ensemble,
            before_refit: None,
            validation: None,
        };
        store(self.owned, Some(built), self.output)?;
        drop(counter);

        let joined = match (members.len(), self.study.folds) {
            (joined, all) if joined == all => format!("{all} folds"),
            (joined, all) => format!("{joined} of {all} folds"),
        };
        print(&format!(
            "ensemble of {joined}, in {ENSEMBLE}, calibrated on {}\n",
            count(labels.len(), "out-of-fold prediction")
        ))?;
        let split = StoredRun::read(&self.run)?.split()?;
        Ok(if split.is_some_and(|split| !split.test.is_empty()) {
            format!("{joined}, scored only on the test set")
        } else {
            format!(
                "{joined}, not scored: they have trained on all images, and there is no test set"
            )
        })
    }

    /// Returns the recalls for which the `winner` has thresholds, and which the ensemble has to reach too.
    fn min_recall(&self, winner: &Weights) -> Result<Vec<MinRecall>, Failure> {
        let settings = report::facts::settings(&StoredRun::read(&self.run)?)?;
        demands::recalls(&settings.min_recall.unwrap_or_default().0, &winner.names)
            .map_err(crate::error::data)
    }

    fn location_of(&self, number: usize) -> PathBuf {
        // The winner may have trained on since the study.
        if self.study.winner == Some(number) {
            self.owned.location()
        } else {
            self.owned
                .location()
                .join(CANDIDATES)
                .join(number.to_string())
        }
    }

    /// Scores those of the candidates with these `numbers` that can be used. If they make no ensemble, it returns the
    /// result of the stage. Any existing ensemble then stays, because it cannot be rebuilt without its candidates.
    fn score_usable(
        &self,
        numbers: &[usize],
        mut score: impl FnMut(usize, &Trained) -> Result<Scored, Failure>,
        counter: &mut Counter,
    ) -> Result<Result<Vec<Scored>, String>, Failure> {
        let mut scored = Vec::new();
        for &number in numbers {
            let is_winner = self.study.winner == Some(number);
            let leave_out = |reason: &str| {
                let line = format!("candidate {number} is left out: {reason}");
                self.output.note(&line);
            };
            match validated_model(&self.location_of(number)) {
                Ok(Some(model)) => scored.push(score(number, &model)?),
                Ok(None) if is_winner => {
                    return Ok(Err(format!("no new ensemble: the winner's {REFITTED}")));
                }
                Ok(None) => leave_out(&format!("its {REFITTED}")),
                Err(failure) if is_winner || failure.code.is_retryable() => return Err(failure),
                Err(failure) => leave_out(&failure.message),
            }
            counter.advance();
        }
        Ok(match scored.len() {
            1 => Err("no new ensemble: no other candidate can be used".to_owned()),
            _ => Ok(scored),
        })
    }

    /// Makes the average of the `members` the run's ensemble, with this calibration, and scores it on the validation
    /// `samples`. Returns whether any member has been refitted.
    fn store_average(
        &self,
        members: &[&Scored],
        temperature: f64,
        stats: &[OutputStats],
        samples: &Samples,
    ) -> Result<bool, Failure> {
        let best = |member: &&Scored| {
            Ok(best_model(&find::trained(&self.location_of(member.number))?.path)?.1)
        };
        let ensemble = average(members.iter().map(best), temperature, stats)?;
        let is_refitted = ensemble.members().any(Trained::is_refitted);
        let validated = members.iter().map(|member| member.model());
        let validated = average(validated, temperature, stats)?;
        let file = write_temporary(&validated.to_bytes())?;
        let evaluator = Evaluator {
            weights: &Weights::find(file.path())?,
            samples,
            workers: self.workers,
            output: &self.output.beside_the_stage(),
        };
        let (mut validation, _) = evaluator.judge(SetKind::Validation)?;
        // Their numbers count the validation images, whereas those in a run's files count all images.
        validation.evaluation.mistakes.clear();
        let built = Built {
            ensemble,
            before_refit: is_refitted.then_some(validated),
            validation: Some(validation),
        };
        store(self.owned, Some(built), self.output)?;
        Ok(is_refitted)
    }
}

/// Returns the ensemble that averages the `models`, with this calibration.
fn average(
    models: impl Iterator<Item = Result<Trained, Failure>>,
    temperature: f64,
    stats: &[OutputStats],
) -> Result<Ensemble, Failure> {
    let mut models = models.collect::<Result<Vec<_>, _>>()?;
    Ensemble::average(models.remove(0), models, temperature, stats).map_err(Failure::internal)
}

/// Describes an ensemble of so many `members`, whose outputs have this `mean`.
fn result(members: usize, mean: &[f32], ranking: Ranking<'_>) -> String {
    let (metric, value) = ranking.figure(mean);
    let value = format_value(metric, value);
    format!(
        "{members} candidates, validation {} {value}",
        metric.title()
    )
}

/// Returns the run's study, which has no candidates if the run has trained only one model.
fn decided_study(run: &Path, output: &Output) -> Result<StudyRecord, Failure> {
    let study = StudyRecord::read(run)?.unwrap_or(StudyRecord::new(Vec::new(), 1));
    if study.winner.is_none() && !study.candidates.is_empty() {
        return Err(Failure::usage(
            "the run's study has no winner yet; resume it first".to_owned(),
        ));
    }
    if study.candidates.is_empty() {
        output.note(
            "the run has trained only one model; --candidates of --recipe auto, or a sweep, trains several"
        );
    }
    Ok(study)
}

/// Returns the numbers of the candidates that an ensemble of `size` may take, the winner first.
fn contenders(study: &StudyRecord, size: usize) -> Vec<usize> {
    let standings = study.standings().into_iter();
    let ranked = standings.map(|standing| standing.candidate + 1);
    if study.folds > 1 || size == 1 {
        let folds = |first| first..first + study.folds.min(size);
        ranked.take(1).flat_map(folds).collect()
    } else {
        ranked.take(CONTENDERS_PER_MEMBER * size).collect()
    }
}

/// Replaces or removes the ensemble of the `run`, which may be in a bucket.
fn store(run: &OwnedRun, built: Option<Built>, output: &Output) -> Result<(), Failure> {
    run.change(|store| {
        let file = built.as_ref().map(|built| built.ensemble.to_bytes());
        let changes = file != std::fs::read(store.root().join(ENSEMBLE)).ok();
        if changes && exports::set_aside_onnx(store.directory().checked()?)? {
            let folder = exports::PREVIOUS;
            output.note(&format!(
                "the ONNX export is outdated, and has moved to {folder}/; export again"
            ));
        }
        // The ensemble goes first and comes last, so that a crash never leaves it with the files of another.
        if changes {
            store.remove(COMPARISON)?;
        }
        store.remove_ensemble()?;
        if let Some((built, file)) = built.zip(file) {
            if let Some(validated) = built.before_refit {
                store.write(VALIDATED_HEADS, &validated.heads())?;
            }
            if let Some(set) = built.validation {
                store.write_ensemble_validation(&set.evaluation, set.loss)?;
            }
            store.write(ENSEMBLE, &file)?;
        }
        update_documents(store);
        Ok(())
    })
}

fn summary(
    study: &StudyRecord,
    members: &[&Scored],
    mean: &[f32],
    temperature: f64,
    ranking: Ranking<'_>,
) -> String {
    let figures = |outputs: &[f32], temperature: f64, seconds: f64| {
        let (metric, value) = ranking.figure(outputs);
        let (value, milliseconds) = (format_value(metric, value), 1e3 * seconds);
        format!(
            "validation loss {}, {} {value}, {milliseconds:.1} ms per image",
            loss(ranking.truth.loss_at(outputs, temperature)),
            metric.title()
        )
    };
    let mut lines = vec![format!(
        "ensemble of {} candidates, in {ENSEMBLE}:",
        members.len()
    )];
    for member in members {
        lines.push(format!(
            "  {}: {}",
            member.number,
            printable(&study.candidates[member.number - 1].name)
        ));
    }
    let (winner, seconds) = (
        members[0],
        members.iter().map(|member| member.seconds).sum::<f64>(),
    );
    // The winner's outputs are calibrated already.
    lines.push(format!(
        "winner    {}",
        figures(&winner.outputs, 1.0, winner.seconds)
    ));
    lines.push(format!(
        "ensemble  {}, {:.1} times the winner's",
        figures(mean, temperature, seconds),
        seconds / winner.seconds
    ));
    lines.push(
        "The members were chosen on the validation set, so its figures flatter the ensemble.\n"
            .to_owned(),
    );
    lines.join("\n")
}
