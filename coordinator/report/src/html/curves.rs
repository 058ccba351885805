//! The report's sections on the curves of the loss and the run's metric, and on the learning rates.

use coordinator_core::event::FinishedEpoch;
use scoring::Metric;
use serde_json::json;

use super::Section;
use super::markup::{Base64, Cell, Html};
use crate::facts::Report;
use crate::scores::{curve_metrics, descriptor, format_score, heading};
use crate::wording::Wording;
use crate::words;

const FIGURES: &str = r#"<div class="pair drawn">
<figure><figcaption><h3 id="loss-title">Loss <span class="unit">{}</span></h3>
<span class="keys"><span class="key training">training</span> <span class="key validation">validation</span></span></figcaption>
<svg id="loss" role="img" aria-labelledby="loss-title" aria-describedby="curves-words"></svg></figure>
<figure><figcaption><h3 id="score-title">{} <span class="unit">{}</span></h3></figcaption>
<svg id="score" role="img" aria-labelledby="score-title" aria-describedby="curves-words"></svg></figure>
</div>
"#;

pub(super) fn section(report: &Report) -> Option<Section> {
    let epochs = &report.run.record.epochs;
    if epochs.len() < 2 {
        return None;
    }
    let best = report.run.record.best();
    let metrics = curve_metrics(report.objective, epochs);
    let (objective, metric) = (report.objective, *metrics.first()?);
    let said = words::curves(objective, epochs, best, report.start_epoch());
    let data = data(metric, epochs, best, report.start_epoch());
    let mut body = Html::of("<div id=\"curves-data\" data-run=\"{}\"></div>\n", &[&data]);
    let [loss, unit] = Wording::of(objective).chart_units;
    body.add(FIGURES, &[&loss, &heading(metric), &unit]);
    if let Some(drawn) = &report.curves {
        body.add(
            r#"<noscript><img class="whole" alt="Loss and {} over the epochs" src="data:image/png;base64,{}"></noscript>
"#,
            &[&Metric::headline(objective).title(), &Base64(drawn)],
        );
    }
    body.add("<p id=\"curves-words\" class=\"note\">{}</p>\n", &[&said]);
    let row = |epoch: &FinishedEpoch| {
        let is_best = best.is_some_and(|best| best.epoch == epoch.epoch);
        let mut cells = vec![
            Cell::number(epoch.epoch, epoch.epoch.into()),
            Cell::number(words::loss(epoch.train_loss), epoch.train_loss),
            Cell::number(words::loss(epoch.validation_loss), epoch.validation_loss),
        ];
        cells.extend(metrics.iter().copied().map(|metric| {
            let value = epoch.scores.get(metric).unwrap_or(f64::NAN);
            Cell::number(format_score(metric, &epoch.scores), value)
        }));
        cells.push(Cell::word(if is_best { "best" } else { "" }));
        cells
    };
    let mut columns = ["Epoch", "Training loss", "Validation loss", "Mark"]
        .map(str::to_owned)
        .to_vec();
    columns.splice(3..3, metrics.iter().copied().map(heading));
    let caption = format!("Losses and {} of each epoch", metric.title());
    body.table(&caption, &columns, epochs.iter().map(row), true);
    Some(Section::new("curves", "Curves", body))
}

/// Returns the JSON input of the chart code that the report shares with the live page.
fn data(
    metric: Metric,
    epochs: &[FinishedEpoch],
    best: Option<&FinishedEpoch>,
    start: u32,
) -> String {
    let field = &format!("validation_{}", metric.key());
    let history = Vec::from_iter(epochs.iter().map(|epoch| {
        json!({
            "epoch": epoch.epoch,
            "train_loss": epoch.train_loss,
            "validation_loss": epoch.validation_loss,
            field: epoch.scores.get(metric),
        })
    }));
    let best = best.map(|best| {
        json!({
            "epoch": best.epoch,
            "validation_loss": best.validation_loss,
            field: best.scores.get(metric),
            "loss": format!("best {}", words::loss(best.validation_loss)),
            "score": format_score(metric, &best.scores),
        })
    });
    json!({ "history": history, "best": best, "start": start, "metric": descriptor(metric) })
        .to_string()
}

/// Renders the table of learning rates. Consecutive epochs with equal rates share a row, and consecutive
/// groups that are always frozen share a column.
pub(super) fn rates(report: &Report) -> Option<Section> {
    let epochs = &report.run.record.epochs;
    let groups = Vec::from_iter(epochs.first()?.lrs.groups().enumerate());
    let head = groups.len().saturating_sub(1);
    let is_frozen = |group| {
        let mut lrs = epochs.iter().map(|epoch| epoch.lrs.values().nth(group));
        group != head && lrs.all(|lr| lr == Some(0.0))
    };
    let columns =
        Vec::from_iter(groups.chunk_by(|one, next| is_frozen(one.0) && is_frozen(next.0)));
    let mut heading = vec!["Epochs".to_owned()];
    heading.extend(columns.iter().map(|groups| match groups {
        [(_, first), .., (_, last)] => format!("{first} to {last}"),
        _ => groups[0].1.to_owned(),
    }));
    let row = |span: &[FinishedEpoch]| {
        let first = span[0].epoch;
        let epochs = match span {
            [_, .., last] => format!("{first} to {}", last.epoch),
            _ => first.to_string(),
        };
        let probes = first == 1 && report.settings.probes_first();
        let lrs = span[0].lrs.values().enumerate();
        let lrs = lrs.filter(|(group, _)| columns.iter().any(|groups| groups[0].0 == *group));
        let lrs = lrs.map(|(group, lr)| match lr {
            0.0 if probes && group == head => Cell::number("linear probe", lr),
            _ => Cell::number(words::lr(lr), lr),
        });
        let epochs = [Cell::number(epochs, first.into())];
        epochs.into_iter().chain(lrs).collect()
    };
    let mut body = Html::default();
    body.note("The learning rate of each parameter group, from the first layers to the head.");
    let caption = "Learning rates of each parameter group by epoch";
    let spans = epochs.chunk_by(|one, next| one.lrs == next.lrs);
    body.table(caption, &heading, spans.map(row), false);
    Some(Section::new("rates", "Learning rates", body))
}
