//! Describes the trials and the decision of `--recipe auto`, for the console and the report.

use coordinator_core::search::{
    Choice, Decision, FineTuning, Overview, Reason, Reversals, Trial, TrialKind, TrialResult,
};
use coordinator_core::words::count;
use scoring::Metric;

use crate::scores::{DASH, duration, format_value, heading, loss};

/// A row of the table of trials, in the order of [`columns`].
pub type Row = [String; 7];

/// Returns the headings of the table of trials. The first two columns and the last hold text, and the others numbers.
pub fn columns(metric: Metric) -> Row {
    let metric = heading(metric);
    [
        "Model", "Method", "Size", "Images", &metric, "Loss", "Result",
    ]
    .map(str::to_owned)
}

/// What the figures in the table of trials describe.
pub const NOTE: &str = "A trial is scored by cross-validation, unless its row names validation images. \
    No trial saw a test image.";

/// Describes a trial that is running.
pub fn trial(trial: &Trial) -> String {
    let (model, size) = (name(&trial.choice), input(&trial.choice));
    let images = count(trial.images.iter().sum(), "image");
    match trial.kind {
        TrialKind::Pilot => format!("trial: measuring the speed of {model}"),
        TrialKind::AllStages => {
            format!("trial: probing all stages of {model} at {size} on {images}")
        }
        TrialKind::Symmetries => format!("trial: testing flips and rotations on {images}"),
        _ if trial.choice.is_multilayer => {
            format!("trial: fitting a multilayer head to {model} at {size} on {images}")
        }
        _ => format!("trial: probing {model} at {size} on {images}"),
    }
}

/// Describes how far each transform turns a class into another, or changes a target.
pub(crate) fn reversals(of: Reversals) -> String {
    let shares = [
        ("hflip", of.hflip),
        ("vflip", of.vflip),
        ("both flips", of.both_flips),
        ("rotation", of.rotation),
    ];
    let shares = shares.map(|(name, share)| format!("{name} {:.0} %", 100.0 * share));
    format!(
        "the worst reversal of a class or target: {}",
        shares.join(", ")
    )
}

/// Describes what the search is going to compare, and how long that takes.
pub fn overview(overview: &Overview) -> String {
    let candidates = Vec::from_iter(overview.candidates.iter().map(method));
    let task = match &candidates[..] {
        [one, other] => format!("compare {one} with {other}"),
        [one, other, further @ ..] => {
            format!(
                "compare {one} with {other} and {}",
                count(further.len(), "further candidate")
            )
        }
        only => only.concat(),
    };
    format!("plan: {task}; about {}", duration(overview.seconds.round()))
}

/// Describes a choice, such as `a linear probe of convnext_tiny at 224 px`.
pub fn choice(choice: &Choice) -> String {
    let Some(tuning) = choice.fine_tuning else {
        return method(choice);
    };
    let flips = match (tuning.augmentations.hflip, tuning.augmentations.vflip) {
        (true, true) => ", with horizontal and vertical flips",
        (true, false) => ", with horizontal flips",
        (false, true) => ", with vertical flips",
        (false, false) => "",
    };
    let epochs = count(tuning.epochs as usize, "epoch");
    let head = if tuning.has_random_head {
        ", from a random head"
    } else {
        ""
    };
    let crops = if tuning.has_whole_images {
        ", without crops"
    } else {
        ""
    };
    let batch =
        (tuning.batch_size).map_or_else(String::new, |size| format!(" in batches of {size}"));
    let paper = if tuning.follows_paper {
        ", with a paper's hyperparameters"
    } else {
        ""
    };
    format!(
        "{} for {epochs}{batch}, at a learning rate of {:e}{paper}{head}{crops}{flips}",
        method(choice),
        tuning.lr
    )
}

/// Describes a choice for a leaderboard, such as `resnet18, 64 px, 20 epochs, lr 1e-3, no crops`.
pub fn candidate(choice: &Choice) -> String {
    let mut parts = vec![name(choice).to_owned(), input(choice)];
    match choice.fine_tuning {
        None => parts.push(probe_kind(choice).to_owned()),
        Some(tuning) => {
            parts.push(format!(
                "{}, lr {:e}",
                count(tuning.epochs as usize, "epoch"),
                tuning.lr
            ));
            parts.extend(tuning.follows_paper.then(|| "paper's recipe".to_owned()));
            parts.extend(tuning.has_random_head.then(|| "random head".to_owned()));
            parts.extend(tuning.has_whole_images.then(|| "no crops".to_owned()));
        }
    }
    parts.join(", ")
}

/// Describes the model of a trial that has a score to compare, such as `resnet18, 64 px, all stages`.
pub fn scored_model(trial: &Trial) -> Option<String> {
    let stages = match trial.kind {
        TrialKind::Pilot | TrialKind::Symmetries => return None,
        TrialKind::AllStages => ", all stages",
        _ if trial.choice.is_multilayer => ", multilayer head",
        _ => "",
    };
    let choice = &trial.choice;
    Some(format!("{}, {}{stages}", name(choice), input(choice)))
}

/// Describes a trial that has ended, with the model and the figures of its row on the console.
pub fn outcome(TrialResult { trial, score }: &TrialResult, metric: Metric) -> String {
    match (scored_model(trial), score.reversals) {
        (Some(model), _) => format!(
            "{model}: {} {} and loss {} on {}",
            metric.title(),
            format_value(metric, score.metric),
            loss(score.loss),
            count(trial.images.iter().sum(), "image")
        ),
        (None, Some(found)) => format!("tested flips and rotations; {}", reversals(found)),
        (None, None) => format!("measured the speed of {}", name(&trial.choice)),
    }
}

/// Says why the search chose a linear probe or fine-tuning, as a sentence.
pub fn reason(decision: &Decision) -> String {
    let (chosen, other) = match decision.choice.fine_tuning {
        Some(_) => ("fine-tuning", "a linear probe"),
        None if decision.choice.is_multilayer => ("a multilayer head", "fine-tuning"),
        None => ("a linear probe", "fine-tuning"),
    };
    match decision.reason {
        Reason::Settings => format!("Your settings rule out {other}."),
        Reason::Time => "--max-time is too short for fine-tuning.".to_owned(),
        Reason::Trials => {
            format!("The trials favour {chosen}, so {other} is not among the candidates.")
        }
        Reason::Provisional => format!(
            "It competes with {} on the validation set.",
            count(decision.rivals.len(), "other candidate")
        ),
        Reason::FinishedModels => {
            "No other candidate that finished has a clearly lower validation loss.".to_owned()
        }
    }
}

/// Returns the rows of the table of trials, with the chosen one marked. The pilot has none, as it decides nothing, and
/// the test of symmetries has no loss.
pub fn rows(decision: &Decision, metric: Metric) -> Vec<Row> {
    let results = decision.trials.iter();
    let has_row = |kind| !matches!(kind, TrialKind::Pilot | TrialKind::Symmetries);
    let mut results = Vec::from_iter(results.filter(|result| has_row(result.trial.kind)));
    results.sort_by_key(|result| result.trial.kind);
    let winner = results
        .iter()
        .rposition(|result| is_trial_of(&result.trial, &decision.choice));
    let mut rows = Vec::new();
    for (index, TrialResult { trial, score }) in results.into_iter().enumerate() {
        let images = match (trial.kind, trial.images) {
            (TrialKind::Short | TrialKind::Finished, [train, validation]) => {
                format!("{train} training + {validation} validation")
            }
            (_, [train, validation]) => (train + validation).to_string(),
        };
        let method = match (trial.kind, trial.choice.fine_tuning) {
            (_, Some(FineTuning { epochs, lr, .. })) => {
                format!("{}, lr {lr:e}", count(epochs as usize, "epoch"))
            }
            (TrialKind::AllStages, None) => "probe on all stages".to_owned(),
            (_, None) => probe_kind(&trial.choice).to_owned(),
        };
        let (model, size) = (
            name(&trial.choice).to_owned(),
            input(&trial.choice).replace(" px", ""),
        );
        let result = if winner == Some(index) { "chosen" } else { "" };
        rows.push([
            model,
            method,
            size,
            images,
            format_value(metric, score.metric),
            loss(score.loss),
            result.to_owned(),
        ]);
        let variants = score.ablation.into_iter().flat_map(|losses| {
            [
                ("on the last stage", losses.last_stage),
                ("after hflip", losses.hflip),
                ("after vflip", losses.vflip),
                ("after affine", losses.affine),
            ]
        });
        // The trial of a multilayer head has only the variant of the last stage, which the search may prefer.
        let last_stage = Choice {
            is_multilayer: false,
            ..trial.choice.clone()
        };
        let is_chosen = trial.choice.is_multilayer && decision.choice == last_stage;
        for (variant, value) in variants.filter(|(_, value)| !value.is_nan()) {
            rows.push(
                [
                    "",
                    &format!("probe {variant}"),
                    "",
                    "",
                    DASH,
                    &loss(value),
                    if is_chosen { "chosen" } else { "" },
                ]
                .map(str::to_owned),
            );
        }
    }
    rows
}

/// Returns whether `trial` has scored `choice`, if only for fewer epochs.
fn is_trial_of(trial: &Trial, choice: &Choice) -> bool {
    let key = |choice: &Choice| {
        (
            choice.image_size,
            choice.is_letterboxed,
            choice.is_multilayer,
            choice.fine_tuning.map(|tuning| tuning.lr),
        )
    };
    trial.kind != TrialKind::AllStages
        && trial.choice.model == choice.model
        && key(&trial.choice) == key(choice)
}

fn method(choice: &Choice) -> String {
    let method = match choice.fine_tuning {
        Some(_) => "fine-tuning",
        None if choice.is_multilayer => "a multilayer head on",
        None => "a linear probe of",
    };
    format!("{method} {} at {}", name(choice), input(choice))
}

fn probe_kind(choice: &Choice) -> &'static str {
    match choice.is_multilayer {
        true => "multilayer head",
        false => "linear probe",
    }
}

/// Describes the input of a choice, such as `64x768 px` or `64 px letterboxed`.
fn input(choice: &Choice) -> String {
    let resize = if choice.is_letterboxed {
        " letterboxed"
    } else {
        ""
    };
    format!("{} px{resize}", choice.image_size)
}

/// Returns the model's name without the hash that identifies an exported model.
fn name(choice: &Choice) -> &str {
    choice.model.split('@').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use coordinator_core::search::{Augmentations, TrialScore};

    use super::*;

    #[test]
    fn the_table_of_an_older_version_marks_the_finished_model_that_has_won() {
        let choice = |fine_tuning| Choice {
            model: "net".to_owned(),
            image_size: 64.into(),
            is_letterboxed: false,
            is_multilayer: false,
            fine_tuning,
        };
        let score = |loss| TrialScore {
            loss,
            ..TrialScore::default()
        };
        let probe = |kind| TrialResult {
            trial: Trial {
                choice: choice(None),
                kind,
                images: [80, 20],
            },
            score: score(0.5),
        };
        let provisional = Decision {
            choice: choice(Some(FineTuning {
                epochs: 3,
                lr: 1e-4,
                augmentations: Augmentations::ALL,
                has_random_head: false,
                has_whole_images: false,
                follows_paper: false,
                exchange: Default::default(),
                batch_size: None,
            })),
            reason: Reason::Provisional,
            rivals: vec![choice(None)],
            workers_per_candidate: 1,
            seconds_per_candidate: None,
            trials: [
                TrialKind::Pilot,
                TrialKind::CrossValidated,
                TrialKind::Finished,
            ]
            .map(probe)
            .into(),
        };
        let marks = |decision: &Decision| {
            Vec::from_iter(
                rows(decision, Metric::Accuracy)
                    .into_iter()
                    .map(|[.., mark]| mark),
            )
        };
        assert_eq!(marks(&provisional), ["", ""]);
        assert!(reason(&provisional).contains("1 other candidate"));
        assert_eq!(marks(&provisional.conclude(1).unwrap()), ["", "chosen"]);
    }
}
