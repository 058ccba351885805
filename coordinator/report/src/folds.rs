//! Puts the cross-validation of a sweep into words: where its figures come from, and what still flatters them.

use coordinator_core::words::count;
use rundir::OUT_OF_FOLD;
use rundir::cross_validation::CrossValidation;

/// Describes the pooled figures, as a clause that starts in lower case.
pub(crate) fn remark(CrossValidation { setup, evaluation }: &CrossValidation) -> String {
    let mut text = format!(
        "the out-of-fold figures pool {} folds, each at an epoch that the others have chosen; {OUT_OF_FOLD} has the \
         predictions",
        setup.folds.len()
    );
    let held_out: u64 = setup.folds.iter().map(|fold| fold.images).sum();
    if evaluation.samples < held_out {
        text += &format!(" for a sample of the {held_out} images");
    }
    text += ", and best.safetensors the first fold";
    if (setup.groups as u64) < evaluation.samples {
        text += &format!("; the intervals allow for {}", count(setup.groups, "group"));
    }
    if setup.compared > 1 {
        text += &format!(
            "; the same images have chosen this configuration among {}, which makes the figures optimistic",
            setup.compared
        );
    }
    text
}

/// Says which figures describe an ensemble of `size` folds, as a clause that starts in lower case.
pub(crate) fn ensemble_remark(size: usize, is_tested: bool) -> String {
    let own = if is_tested {
        "only the test figures are its own"
    } else {
        "it has no figures of its own, because only a test set or `coordinator evaluate RUN --data DIR` can score it"
    };
    format!(
        "the run predicts with an ensemble of {size} folds, and {own}; the validation figures are those of the first \
         fold"
    )
}
