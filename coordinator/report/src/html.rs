//! Renders a report as one HTML document, with the live page's style sheet, chart code and wording. Its
//! content security policy forbids loading external resources. Scripts only draw the curves and sort the
//! tables; without JavaScript, the table of epochs and the run's PNG of the curves take the place of the
//! charts.

mod confusion;
mod curves;
mod events;
mod folds;
mod home;
mod inputs;
mod leaderboard;
mod markup;
mod mistakes;
mod outputs;
mod overview;
mod rankings;
mod repeat;
mod survey;
mod timing;
mod trade_off;
mod trials;
mod workers;

use std::path::Path;
use std::time::SystemTime;

use markup::Html;
use overview::Card;
use rundir::record::rfc3339;

use super::facts::{Report, name};
use crate::assessment::Assessment;
use crate::survey::Survey;

/// The style sheet that the reports share with the live page and the HTML export.
pub const STYLE: &str = include_str!("html/page.css");
/// The script that draws the curves of the reports and of the live page.
pub const CHART: &str = include_str!("html/chart.js");
const LOOK: &str = include_str!("html/report.css");
const SCRIPT: &str = include_str!("html/report.js");
pub(crate) const HEAD: &str = r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; img-src data:; style-src 'unsafe-inline'; script-src 'unsafe-inline'">
<title>"#;

struct Section {
    id: &'static str,
    title: String,
    body: Html,
}

impl Section {
    fn new(id: &'static str, title: &str, body: Html) -> Self {
        let title = title.to_owned();
        Self { id, title, body }
    }
}

pub fn render(report: &Report) -> String {
    let results = report.assessment.as_ref();
    let augmented = report.settings.training.augment > Some(settings::augment::Augment::None);
    let sections = [
        trade_off::section(report),
        results.and_then(folds::section),
        results
            .and_then(|results| mistakes::section(results, results.pictured(), &report.run.path)),
        report
            .inputs
            .as_deref()
            .map(|jpeg| inputs::section(jpeg, augmented)),
        results.and_then(confusion::section),
        results.and_then(outputs::plots),
        results.and_then(rankings::thresholds),
        results.and_then(rankings::section),
        leaderboard::section(report),
        results.and_then(outputs::section),
        trials::section(report),
        curves::section(report),
        curves::rates(report),
        mistakes::predictions(report),
        timing::section(report),
        workers::section(report),
        Some(events::section(report)),
        Some(repeat::settings(report)),
        Some(repeat::section(report)),
    ];
    let sections = sections.into_iter().flatten();
    let (card, foot) = (overview::card(report), directory(&report.run.path));
    document([&report.name, "report"], &card, sections, &foot)
}

/// Renders the report of `coordinator evaluate` for the run directory `run`. `title` describes the images.
pub fn evaluation(run: &Path, title: &str, results: &Assessment) -> String {
    let sections = [
        mistakes::section(results, results.set(results.examined), run),
        outputs::section(results),
        confusion::section(results),
        outputs::plots(results),
        rankings::thresholds(results),
        rankings::section(results),
    ];
    let sections = sections.into_iter().flatten();
    let card = overview::evaluated(title, results);
    document([&name(run), "evaluation"], &card, sections, &directory(run))
}

/// Renders the report of `coordinator check --images`. `title` names the data set.
pub fn survey(title: &str, found: &Survey) -> String {
    let sections = found
        .inputs
        .as_deref()
        .map(|jpeg| inputs::section(jpeg, found.is_augmented))
        .into_iter()
        .chain(survey::sections(found));
    let card = survey::card(title, found);
    let foot = "coordinator check --images";
    document([title, "check"], &card, sections, foot)
}

fn directory(run: &Path) -> String {
    format!("Run directory {}", run.display())
}

fn document(
    [name, kind]: [&str; 2],
    card: &Card,
    sections: impl IntoIterator<Item = Section>,
    foot: &str,
) -> String {
    let sections = Vec::from_iter(sections);
    let written = events::time(&rfc3339(SystemTime::now()));
    let mut html = Html::default();
    html.raw(HEAD)
        .add("{} · {}</title>\n<style>\n", &[&name, &kind]);
    html.raw(STYLE).raw(LOOK).add(
        r##"</style>
</head>
<body>
<a class="skip" href="#main">Skip to the run</a>
<header>
<h1><span class="brand">finetune</span> {}</h1>
<p class="note">{} of {}</p>
</header>
<main id="main" tabindex="-1">
{}"##,
        &[&name, &kind, &written, &overview::render(card, &sections)],
    );
    for Section { id, title, body } in &sections {
        html.add(
            r#"<section class="card" id="{}" aria-labelledby="{}-title">
<h2 id="{}-title">{}</h2>
{}</section>
"#,
            &[id, id, id, title, body],
        );
    }
    html.add(
        "</main>\n<footer><p>{}</p></footer>\n<script type=\"module\">\n",
        &[&foot],
    );
    html.raw(CHART).raw(SCRIPT);
    html.raw("</script>\n</body>\n</html>\n");
    home::abbreviate(html.into_string(), home::directory().as_deref())
}

#[cfg(test)]
mod tests;
