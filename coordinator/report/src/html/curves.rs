//! The report's sections on the loss and accuracy curves and on the learning rates.

use coordinator_core::event::FinishedEpoch;
use coordinator_core::schedule::GroupLrs;
use data_encoding::BASE64;
use serde_json::json;

use super::Section;
use super::markup::{Cell, Html, table};
use crate::facts::Report;
use crate::words;

const FIGURES: &str = r#"<div class="pair drawn">
<figure><figcaption><h3 id="loss-title">Loss <span class="unit">mean cross entropy</span></h3>
<span class="keys"><span class="key training">training</span> <span class="key validation">validation</span></span></figcaption>
<svg id="loss" role="img" aria-labelledby="loss-title" aria-describedby="curves-words"></svg></figure>
<figure><figcaption><h3 id="accuracy-title">Accuracy <span class="unit">% of the validation images</span></h3></figcaption>
<svg id="accuracy" role="img" aria-labelledby="accuracy-title" aria-describedby="curves-words"></svg></figure>
</div>
"#;

pub(super) fn section(report: &Report) -> Option<Section> {
    let epochs = &report.run.record.epochs;
    if epochs.is_empty() {
        return None;
    }
    let best = report.run.record.best();
    let said = words::curves(epochs, best.map(|best| (best.epoch, best.validation_loss)));
    let data = data(epochs, best);
    let mut body = Html::of("<div id=\"curves-data\" data-run=\"{}\"></div>\n", &[&data]);
    body.raw(FIGURES);
    if let Some(drawn) = &report.curves {
        body.add(
            r#"<noscript><img class="whole" alt="Loss and accuracy over the epochs" src="data:image/png;base64,{}"></noscript>
"#,
            &[&BASE64.encode(drawn)],
        );
    }
    body.add("<p id=\"curves-words\" class=\"note\">{}</p>\n", &[&said]);
    let row = |epoch: &FinishedEpoch| {
        let is_best = best.is_some_and(|best| best.epoch == epoch.epoch);
        let accuracy = epoch.validation_accuracy;
        vec![
            Cell::number(epoch.epoch, epoch.epoch.into()),
            Cell::number(words::loss(epoch.train_loss), epoch.train_loss),
            Cell::number(words::loss(epoch.validation_loss), epoch.validation_loss),
            Cell::number(words::percent(accuracy), accuracy),
            Cell::word(if is_best { "best" } else { "" }),
        ]
    };
    body.push(table(
        "Losses and accuracy of each epoch",
        &[
            "Epoch",
            "Training loss",
            "Validation loss",
            "Accuracy",
            "Mark",
        ],
        &epochs.iter().map(row).collect::<Vec<_>>(),
        true,
    ));
    Some(Section::new("curves", "Curves", body))
}

/// Returns the JSON input of the chart code that the report shares with the live page.
fn data(epochs: &[FinishedEpoch], best: Option<&FinishedEpoch>) -> String {
    let history: Vec<_> = epochs
        .iter()
        .map(|epoch| {
            json!({
                "epoch": epoch.epoch,
                "train_loss": epoch.train_loss,
                "validation_loss": epoch.validation_loss,
                "validation_accuracy": epoch.validation_accuracy,
            })
        })
        .collect();
    let best = best.map(|best| {
        json!({
            "epoch": best.epoch,
            "validation_loss": best.validation_loss,
            "validation_accuracy": best.validation_accuracy,
            "loss": format!("best {}", words::loss(best.validation_loss)),
            "accuracy": words::percent(best.validation_accuracy),
        })
    });
    json!({ "history": history, "best": best }).to_string()
}

/// Renders the table of learning rates. Consecutive epochs with equal rates share a row.
pub(super) fn rates(report: &Report) -> Option<Section> {
    let spans = report.learning_rates();
    let (.., lrs) = spans.first()?;
    let heading: Vec<&str> = ["Epochs"].into_iter().chain(lrs.groups()).collect();
    let row = |(first, last, lrs): &(u32, u32, GroupLrs)| {
        let epochs = if first == last {
            first.to_string()
        } else {
            format!("{first} to {last}")
        };
        let head = lrs.groups().count().saturating_sub(1);
        let probes = *first == 1 && report.setting("head") == Some("probe");
        let lrs = lrs.values().enumerate().map(|(group, lr)| match lr {
            0.0 if probes && group == head => Cell::number("linear probe", lr),
            _ => Cell::number(words::lr(lr), lr),
        });
        let epochs = [Cell::number(epochs, (*first).into())];
        epochs.into_iter().chain(lrs).collect()
    };
    let mut body = Html::default();
    body.note("The learning rate of each parameter group, from the first layers to the head.");
    body.push(table(
        "Learning rates of each parameter group by epoch",
        &heading,
        &spans.iter().map(row).collect::<Vec<_>>(),
        false,
    ));
    Some(Section::new("rates", "Learning rates", body))
}
