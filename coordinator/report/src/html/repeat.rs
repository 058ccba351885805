//! The report's sections on the settings and on how to reproduce the run.

use std::path::Path;

use rundir::record::JournalEntry;
use rundir::{CONFIG, RunState};

use super::markup::{Cell, Html};
use super::{Section, home};
use crate::facts::Report;
use crate::wording::Wording;

pub(super) fn settings(report: &Report) -> Section {
    let row = |(key, value): (&String, &String)| vec![Cell::word(key), Cell::word(value)];
    let settings = report.settings.texts();
    let rows = settings
        .iter()
        .filter(|(key, value)| Wording::of(report.objective).shows_setting(key, value))
        .map(row);
    let mut body = Html::default();
    body.table("Settings of the run", &["Setting", "Value"], rows, false);
    Section::new("settings", "Settings", body)
}

pub(super) fn section(report: &Report) -> Section {
    let path = &report.run.path;
    let mut body = Html::default();
    body.raw("<p>Repeat the run in a new run directory:</p>\n");
    body.push(command(
        "train --config",
        &path.join(report.weights()).with_file_name(CONFIG),
    ));
    if !matches!(report.run.state, RunState::Ended(_)) {
        body.raw("<p>Resume this run from its last checkpoint:</p>\n");
        body.push(command("train --resume", path));
    }
    body.raw("<p>Evaluate the model on other images, or regenerate this report:</p>\n");
    body.push(command("evaluate --data DIR", path));
    body.push(command("report", path));
    body.raw("<dl class=\"facts\">\n");
    for (name, value) in versions(report) {
        body.add("<div><dt>{}</dt><dd>{}</dd></div>\n", &[&name, &value]);
    }
    body.raw("</dl>\n<p class=\"note\">The seed and the data determine the batches, their order and the learning rates. With the same number of workers, precision and kind of CPU, the results are bitwise identical. With another number of workers and <code>--batch-norm frozen</code> or <code>sync</code>, the losses of the first steps agree to six digits, after which rounding differences grow.</p>\n");
    Section::new("repeat", "Versions and reproducibility", body)
}

fn versions(report: &Report) -> Vec<(&'static str, String)> {
    let model = match models::Model::named(&report.model()).filter(|model| model.graph().is_none())
    {
        Some(model) => format!("{}, as timm defines it", model.title()),
        None => report.model(),
    };
    let mut facts = vec![("Model", model)];
    let mut entries = report.run.record.entries().rev();
    facts.extend(entries.find_map(|entry| match entry {
        JournalEntry::Started { version, .. } | JournalEntry::Resumed { version, .. } => {
            (!version.is_empty()).then(|| ("Version of the run's coordinator", version.clone()))
        }
        _ => None,
    }));
    facts.push(("Version of this report", env!("CARGO_PKG_VERSION").into()));
    if let Some(split) = &report.split {
        facts.push(("Fingerprint of the data", split.fingerprint.clone()));
    }
    if let Some(epoch) = report.run.record.best_epoch() {
        facts.push(("Weights", format!("{}, of epoch {epoch}", report.weights())));
    }
    facts
}

/// Renders the command line `coordinator WORDS PATH`, with the path quoted for a shell.
fn command(words: &'static str, path: &Path) -> Html {
    let command = "<pre tabindex=\"0\"><code>coordinator {} {}</code></pre>\n";
    let path = home::shell_word(path, home::directory().as_deref());
    Html::of(command, &[&words, &path])
}
