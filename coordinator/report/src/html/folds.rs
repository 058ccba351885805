//! The report's section on the folds of a sweep's winner.

use rundir::OUT_OF_FOLD;
use rundir::cross_validation::{Fold, ScoredEpoch};
use scoring::Metric;

use super::Section;
use super::markup::{Cell, Html};
use crate::assessment::{Assessment, EvaluatedSet, SetKind};
use crate::scores::{DASH, format_value, heading};

pub(super) fn section(results: &Assessment) -> Option<Section> {
    let pooled = results.cross_validation.as_ref()?;
    let metric = Metric::headline(results.objective);
    let title = metric.title();
    let set = EvaluatedSet::new(SetKind::OutOfFold, pooled.evaluation.clone(), None);
    let mut body = Html::of(
        "<p>The pooled {} of {} is <b>{}</b>.</p>\n",
        &[&title, &pooled.setup.configuration, &set.headline()],
    );
    if results.set(SetKind::OutOfFold).is_none() {
        body.note(
            "The run has trained the first fold further since, which these figures do not include.",
        );
    }
    let columns = [
        "Fold",
        "Candidate",
        "Held-out images",
        "Epochs",
        "Pooled epoch",
        &heading(metric),
        "Best epoch",
        &format!("Best epoch's {title}"),
    ];
    let rows = (1..).zip(&pooled.setup.folds);
    let rows = rows.map(|(number, fold)| row(number, fold, metric));
    body.table("Folds", &columns, rows, false);
    body.note(format!(
        "A fold keeps the weights of its best epoch, whose {title} is optimistic, because the held-out images have chosen \
         it. The pooled epoch is therefore the median of the other folds' best epochs, or the fold's last if it has \
         stopped sooner. The interval keeps groups and duplicates together. It does not include the variation between \
         training runs. {OUT_OF_FOLD} has the prediction for each image."
    ));
    Some(Section::new("folds", "Cross-validation", body))
}

fn row(number: usize, fold: &Fold, metric: Metric) -> Vec<Cell> {
    let value = |scored: ScoredEpoch| {
        let value = scored.metric.map(|value| format_value(metric, value));
        value.unwrap_or_else(|| DASH.to_owned())
    };
    let numbers = [
        fold.candidate.to_string(),
        fold.images.to_string(),
        fold.epochs.to_string(),
        fold.pooled.epoch.to_string(),
        value(fold.pooled),
        fold.best.epoch.to_string(),
        value(fold.best),
    ];
    // The table cannot be sorted, so the numbers need no keys.
    let numbers = numbers.map(|text| Cell::number(text, 0.0));
    [Cell::word(number)].into_iter().chain(numbers).collect()
}
