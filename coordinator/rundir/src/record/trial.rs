//! The journal's records of the trials and the choice of `--recipe auto`.

use coordinator_core::search::{Choice, FineTuning, Trial, TrialResult, TrialScore};
use serde::{Deserialize, Serialize};

/// A choice, which a trial scores or a run trains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChoiceRecord {
    model: String,
    image_size: u32,
    /// `null` stands for a linear probe.
    fine_tuning: Option<FineTuningRecord>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct FineTuningRecord(#[serde(with = "FineTuningFields")] FineTuning);

#[derive(Serialize, Deserialize)]
#[serde(remote = "FineTuning")]
struct FineTuningFields {
    epochs: u32,
    lr: f64,
    hflip: bool,
    vflip: bool,
}

/// A trial with its score. JSON has no NaN, so the loss of a trial that diverged is `null`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrialRecord {
    choice: ChoiceRecord,
    train_images: usize,
    validation_images: usize,
    loss: Option<f64>,
    /// The objective's headline metric.
    #[serde(rename = "accuracy")]
    metric: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    flipped_losses: Option<[Option<f64>; 2]>,
    images_per_second: f64,
}

impl From<&Choice> for ChoiceRecord {
    fn from(choice: &Choice) -> Self {
        Self {
            model: choice.model.clone(),
            image_size: choice.image_size,
            fine_tuning: choice.fine_tuning.map(FineTuningRecord),
        }
    }
}

impl From<&ChoiceRecord> for Choice {
    fn from(record: &ChoiceRecord) -> Self {
        Self {
            model: record.model.clone(),
            image_size: record.image_size,
            fine_tuning: record.fine_tuning.map(|tuning| tuning.0),
        }
    }
}

impl From<&TrialResult> for TrialRecord {
    fn from(TrialResult { trial, score }: &TrialResult) -> Self {
        let finite = |number: f64| number.is_finite().then_some(number);
        Self {
            choice: (&trial.choice).into(),
            train_images: trial.images[0],
            validation_images: trial.images[1],
            loss: finite(score.loss),
            metric: finite(score.metric),
            flipped_losses: score.flipped_losses.map(|losses| losses.map(finite)),
            images_per_second: score.images_per_second,
        }
    }
}

impl From<&TrialRecord> for TrialResult {
    fn from(record: &TrialRecord) -> Self {
        let number = |finite: Option<f64>| finite.unwrap_or(f64::NAN);
        Self {
            trial: Trial {
                choice: (&record.choice).into(),
                images: [record.train_images, record.validation_images],
                tests_flips: record.flipped_losses.is_some(),
            },
            score: TrialScore {
                loss: number(record.loss),
                metric: number(record.metric),
                flipped_losses: record.flipped_losses.map(|losses| losses.map(number)),
                images_per_second: record.images_per_second,
            },
        }
    }
}
