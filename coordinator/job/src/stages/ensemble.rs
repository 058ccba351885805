//! Combines the best candidates of a study into the model with which its run predicts.

use std::path::{Path, PathBuf};

use export::{Ensemble, Trained};
use input::text::printable;
use report::scores::{format_value, loss};
use rundir::study::StudyRecord;
use rundir::{CANDIDATES, Delivered, ENSEMBLE, VALIDATED_HEADS, exports};
use scoring::ensemble::{CONTENDERS_PER_MEMBER, select};
use scoring::{Metric, Truth};

use crate::exit::Failure;
use crate::export::best_model;
use crate::inference::candidate::{Scored, validated_model};
use crate::inference::samples::{CellArgs, Samples};
use crate::inference::weights::Weights;
use crate::inference::workers::WorkerArgs;
use crate::output::{Counter, Output, print};
use crate::stored::find::{self, Needs};
use crate::stored::run_change::{change_run, update_documents};

const REFITTED: &str =
    "head has seen the validation images, and the checkpoint from before is gone";

/// Combines up to `size` candidates of the run that is called `name`, and returns the result.
pub fn run(
    name: &Path,
    size: u32,
    workers: &WorkerArgs,
    output: &Output,
) -> Result<String, Failure> {
    let run = find::existing(name, Needs::Weights)?;
    let location = bucket::cache::origin(&run);
    let (study, order) = contenders(&run, size, output)?;
    if Delivered::of(&run) == Delivered::Candidate {
        return Ok(
            "no ensemble: the run predicts with a candidate of its teacher's job".to_owned(),
        );
    }
    if order.len() < 2 {
        store(&location, None, None, output)?;
        return Ok("no ensemble: the run predicts with its best weights alone".to_owned());
    }
    let samples = Samples::of(&run, None, None, &CellArgs::default())?;
    // The winner may have trained on since the study.
    let location_of = |number: usize| {
        if study.winner == Some(number) {
            location.clone()
        } else {
            location.join(CANDIDATES).join(number.to_string())
        }
    };
    let mut counter = output.counter("candidates", order.len())?;
    let score = |number, model: &Trained| Scored::new(number, model, &samples, workers);
    let Some(scored) = score_usable(&study, &order, location_of, score, &mut counter, output)?
    else {
        return Ok(format!("no new ensemble: the winner's {REFITTED}"));
    };
    counter.name_step("choosing the members");
    // Keep any existing ensemble, because it cannot be rebuilt without its candidates.
    if scored.len() == 1 {
        return Ok("no new ensemble: no other candidate can be used".to_owned());
    }
    let winner = Weights::find(&find::best_weights(&run)?)?;
    let truth = Truth {
        objective: winner.objective,
        labels: &Vec::from_iter(samples.files.iter().map(|(_, label)| *label)),
        targets: &samples.targets,
        stats: &winner.outputs,
    };
    let outputs = Vec::from_iter(scored.iter().map(|candidate| candidate.outputs.clone()));
    let (members, mean) = select(&outputs, size as usize, |outputs| truth.loss(outputs));
    if members.len() == 1 {
        store(&location, None, None, output)?;
        return Ok(
            "no ensemble: no other candidate lowers the winner's validation loss".to_owned(),
        );
    }

    let members = Vec::from_iter(members.iter().map(|index| &scored[*index]));
    let (temperature, stats) = truth.calibrate(&mean);
    let average = |read: &dyn Fn(&Scored) -> Result<Trained, Failure>| {
        let mut models = members
            .iter()
            .map(|member| read(member))
            .collect::<Result<Vec<_>, _>>()?;
        Ensemble::average(models.remove(0), models, temperature, &stats).map_err(Failure::internal)
    };
    let ensemble =
        average(&|member| Ok(best_model(&find::trained(&location_of(member.number))?.path)?.1))?;
    let is_refitted = ensemble.members().any(Trained::is_refitted);
    let validated = is_refitted.then(|| average(&Scored::model)).transpose()?;
    store(&location, Some(&ensemble), validated.as_ref(), output)?;
    drop(counter);
    print(&summary(&study, &members, &mean, temperature, &truth))?;
    if is_refitted {
        print("They are of the heads before the refit. The ensemble has the refitted heads.\n")?;
    }
    Ok(result(members.len(), &mean, &truth))
}

/// Scores the candidates in this `order` that can be used. Returns `None` if the winner's validated head is gone.
fn score_usable(
    study: &StudyRecord,
    order: &[usize],
    location_of: impl Fn(usize) -> PathBuf,
    score: impl Fn(usize, &Trained) -> Result<Scored, Failure>,
    counter: &mut Counter,
    output: &Output,
) -> Result<Option<Vec<Scored>>, Failure> {
    let mut scored = Vec::new();
    for number in order.iter().map(|index| index + 1) {
        let is_winner = study.winner == Some(number);
        match validated_model(&location_of(number)) {
            Ok(Some(model)) => scored.push(score(number, &model)?),
            Ok(None) if is_winner => return Ok(None),
            Ok(None) => output.note(&format!("candidate {number} is left out: its {REFITTED}")),
            Err(failure) if is_winner || failure.code.is_retryable() => return Err(failure),
            Err(failure) => output.note(&format!(
                "candidate {number} is left out: {}",
                failure.message
            )),
        }
        counter.advance();
    }
    Ok(Some(scored))
}

/// Describes an ensemble of so many `members`, whose outputs have this `mean`.
fn result(members: usize, mean: &[f32], truth: &Truth<'_>) -> String {
    let metric = Metric::headline(truth.objective);
    let value = format_value(metric, truth.headline(mean));
    format!(
        "{members} candidates, validation {} {value}",
        metric.title()
    )
}

/// Returns the run's study, and the indices of the candidates that an ensemble of `size` chooses from, the winner first.
fn contenders(
    run: &Path,
    size: u32,
    output: &Output,
) -> Result<(StudyRecord, Vec<usize>), Failure> {
    let study = StudyRecord::read(run)?.unwrap_or(StudyRecord::new(Vec::new(), 1));
    if study.winner.is_none() && !study.candidates.is_empty() {
        return Err(Failure::usage(
            "the run's study has no winner yet; resume it first".to_owned(),
        ));
    }
    if study.folds > 1 {
        return Err(Failure::usage(
            "the folds of a sweep share no validation set on which to choose an ensemble"
                .to_owned(),
        ));
    }
    if study.candidates.is_empty() {
        output.note(
            "the run has trained only one model; --candidates of --recipe auto, or a sweep, trains several"
        );
    }
    let most = if size == 1 {
        1
    } else {
        CONTENDERS_PER_MEMBER * size as usize
    };
    let order = study
        .standings()
        .iter()
        .take(most)
        .map(|standing| standing.candidate)
        .collect();
    Ok((study, order))
}

/// Replaces or removes the `ensemble` of the run at `location`, which may be in a bucket. `validated` is the same one
/// from before any refit.
fn store(
    location: &Path,
    ensemble: Option<&Ensemble>,
    validated: Option<&Ensemble>,
    output: &Output,
) -> Result<(), Failure> {
    change_run(location, |store| {
        let changes = ensemble.is_some() || store.root().join(ENSEMBLE).exists();
        if changes && exports::set_aside_onnx(store.root())? {
            let folder = exports::PREVIOUS;
            output.note(&format!(
                "the ONNX export is outdated, and has moved to {folder}/; export again"
            ));
        }
        // The ensemble goes first and comes last, so that a crash never leaves it with the files of another.
        store.remove_ensemble()?;
        if let Some(validated) = validated {
            store.write(VALIDATED_HEADS, &validated.heads())?;
        }
        if let Some(ensemble) = ensemble {
            store.write(ENSEMBLE, &ensemble.to_bytes())?;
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
    truth: &Truth<'_>,
) -> String {
    let metric = Metric::headline(truth.objective);
    let figures = |outputs: &[f32], temperature: f64, seconds: f64| {
        let (value, milliseconds) = (format_value(metric, truth.headline(outputs)), 1e3 * seconds);
        format!(
            "validation loss {}, {} {value}, {milliseconds:.1} ms per image",
            loss(truth.loss_at(outputs, temperature)),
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
