//! What each file means to a run, which decides how its loss or an edit is treated.

use crate::checkpoint_files::CHECKPOINTS;
use crate::tensorboard::TENSORBOARD;
use crate::{
    ADDRESS, ANNOTATIONS, ARCHITECTURE, BAD_FILES, BEST_TEST, BEST_WEIGHTS, CHECKSUMS, COMPARISON,
    CONFIG, CROSS_VALIDATION, CURVES, DELIVERED, EARLIER_MODEL, ENSEMBLE, ENSEMBLE_VALIDATION,
    EPOCHS, EVENTS, FALLBACK, FILES, HUB_CONFIG, INHERITED, INPUTS, LABELS, LOGS, LR_FINDER,
    METRICS, MISTAKES, MODEL_CARD, ORIGINAL_SIZE, OUT_OF_FOLD, PLAN, PREDICTIONS, REPORT, SPLIT,
    STUDENT, STUDY, TEST, TRADE_OFF, VALIDATED_HEADS, VERDICTS, WARNINGS,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A resume gives another result without it.
    Essential,
    /// A part of a checkpoint. The run can fall back to an older one.
    Checkpoint,
    /// The run continues without it.
    Optional,
    /// An optional file that users may edit.
    Document,
    /// An optional file that grows all the time.
    Log,
    /// The run does not write it: an export, or a file of the user.
    Foreign,
}

impl Role {
    /// Returns the role of the file with this path below the run directory.
    pub fn of(name: &str) -> Self {
        match name.split_once('/') {
            Some((CHECKPOINTS, _)) => Self::Checkpoint,
            Some((EPOCHS | DELIVERED, _)) => Self::Optional,
            Some((LOGS | TENSORBOARD, _)) => Self::Log,
            Some(_) => Self::Foreign,
            None => match name {
                CONFIG | EVENTS | METRICS | SPLIT | BEST_WEIGHTS => Self::Essential,
                ARCHITECTURE | ANNOTATIONS | INHERITED | STUDENT | STUDY | FALLBACK => {
                    Self::Essential
                }
                CHECKSUMS | PLAN | ADDRESS | FILES | BAD_FILES | ORIGINAL_SIZE => Self::Optional,
                TEST | WARNINGS | MISTAKES | CURVES | PREDICTIONS | LR_FINDER => Self::Optional,
                COMPARISON | ENSEMBLE | ENSEMBLE_VALIDATION | INPUTS | TRADE_OFF => Self::Optional,
                BEST_TEST | VALIDATED_HEADS | CROSS_VALIDATION | EARLIER_MODEL => Self::Optional,
                VERDICTS => Self::Optional,
                MODEL_CARD | HUB_CONFIG | LABELS | REPORT | OUT_OF_FOLD => Self::Document,
                _ => Self::Foreign,
            },
        }
    }

    /// Returns whether other contents are somebody's work rather than damage.
    pub fn is_editable(self) -> bool {
        matches!(self, Self::Document | Self::Foreign)
    }
}

/// Returns whether a file exists only once the run has trained.
pub fn is_result(name: &str) -> bool {
    [METRICS, BEST_WEIGHTS].contains(&name) || Role::of(name) == Role::Checkpoint
}
