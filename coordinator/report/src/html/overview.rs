//! The report's first card: the run's state, the key metrics, the remarks on them, a summary and links to the
//! sections.

use std::fmt::Display;
use std::path::Path;

use coordinator_core::words::count;
use rundir::record::JournalEntry;
use rundir::{BEST_WEIGHTS, RunState};
use scoring::Metric;

use super::Section;
use super::markup::Html;
use crate::assessment::{Assessment, EvaluatedSet, SetKind};
use crate::facts::Report;
use crate::remarks::{Remark, WARNING};
use crate::scores::{format_value, qualifiers};
use crate::words::{self, Tone};

/// A key figure's name, its value, and the lines below the value.
type Figure = (String, String, String);

/// The content of the first card of a report.
#[derive(Default)]
pub(super) struct Card {
    title: &'static str,
    tone: Tone,
    story: String,
    figures: Vec<Figure>,
    /// What the first figure means. With it, that figure stands alone, and the others are folded away.
    meaning: Option<String>,
    remarks: Vec<Remark>,
    weakest: Option<Html>,
}

impl Card {
    pub(super) fn new(title: &'static str, story: String) -> Self {
        Self {
            title,
            story,
            ..Self::default()
        }
    }

    pub(super) fn figure(&mut self, name: &str, value: String, aside: impl Display) {
        self.figures.push((name.into(), value, aside.to_string()));
    }

    /// Adds the headline metric of each set, the further metrics of the main one, and the remarks.
    fn results(&mut self, results: &Assessment) {
        let has_warnings = results.warnings().iter().any(|warning| !warning.is_minor());
        self.meaning = results
            .sets
            .iter()
            .find_map(|set| meaning(set, has_warnings));
        let name = |set: &EvaluatedSet, metric: Metric| {
            format!("{} {}", words::capitalized(set.kind.name()), metric.title())
        };
        for set in &results.sets {
            if let Some((metric, estimate)) = set.evaluation.headline() {
                let images = Some(set.evaluation.samples as usize).filter(|images| *images > 0);
                let mut aside =
                    Vec::from_iter(images.map(|images| count(images, "image").to_string()));
                aside.extend(qualifiers(metric, estimate));
                self.figure(
                    &name(set, metric),
                    format_value(metric, estimate.value),
                    aside.join("\n"),
                );
            }
        }
        if let Some(set) = results.main_set().or(results.sets.first()) {
            for (metric, estimate) in set.evaluation.further_metrics() {
                let aside = qualifiers(metric, estimate).join("\n");
                self.figure(
                    &name(set, metric),
                    format_value(metric, estimate.value),
                    aside,
                );
            }
        }
        self.remarks = results.remarks();
        self.weakest = super::outputs::weakest(results);
    }
}

pub(super) fn card(report: &Report) -> Card {
    let (title, tone) = heading(&report.run.state);
    let mut card = Card::new(title, story(report));
    card.tone = tone;
    if let Some(results) = &report.assessment {
        card.results(results);
    }
    let record = &report.run.record;
    let mut effort = count(record.epochs.len(), "epoch").to_string();
    if let Some(best) = record.best() {
        effort += &format!("\n{} images/s", words::number(best.images_per_second, 1));
    }
    card.figure(
        "Time",
        words::duration(record.taken().as_secs_f64()),
        effort,
    );
    card
}

pub(super) fn evaluated(title: &str, results: &Assessment) -> Card {
    let mut card = Card::new(
        "Evaluation",
        format!("The best weights of the run on {title}."),
    );
    card.results(results);
    if let Some((set, loss)) = results
        .set(results.examined)
        .and_then(|set| Some((set, set.loss?)))
    {
        card.figure("Loss", words::loss(loss), set.images());
    }
    card
}

pub(super) fn render(card: &Card, sections: &[Section]) -> Html {
    let mut html = Html::of(
        r#"<section class="card" id="now" data-tone="{}" aria-labelledby="state">
<h2 id="state">{}</h2>
"#,
        &[&card.tone.name(), &card.title],
    );
    match &card.meaning {
        None => html.add("<dl id=\"figures\">\n{}</dl>\n", &[&figures(&card.figures)]),
        Some(meaning) => html.add(
            r#"<div id="headline"><dl>
{}</dl><p>{}</p></div>
<details><summary>Other figures</summary><dl id="figures">
{}</dl></details>
"#,
            &[
                &figures(&card.figures[..1]),
                meaning,
                &figures(&card.figures[1..]),
            ],
        ),
    };
    if let Some(weakest) = &card.weakest {
        html.add("<p id=\"weakest\">{}</p>\n", &[weakest]);
    }
    if !card.remarks.is_empty() {
        html.raw("<ul class=\"remarks\">\n");
        for (title, text) in &card.remarks {
            let item = match *title {
                WARNING => "<li><b class=\"bad\">{}:</b> {}.</li>\n",
                _ => "<li><b>{}:</b> {}.</li>\n",
            };
            html.add(item, &[title, &Html::prose(text)]);
        }
        html.raw("</ul>\n");
    }
    html.add("<p class=\"story\">{}</p>\n", &[&Html::prose(&card.story)]);
    html.raw("<nav aria-label=\"Sections\"><ul>\n");
    for section in sections {
        let link = "<li><a href=\"#{}\">{}</a></li>\n";
        html.add(link, &[&section.id, &section.title]);
    }
    html.raw("</ul></nav>\n</section>\n");
    html
}

fn figures(figures: &[Figure]) -> Html {
    let mut html = Html::default();
    for (name, value, aside) in figures {
        html.add("<div><dt>{}</dt><dd>{}", &[name, value]);
        for line in aside.split('\n') {
            html.add("<span class=\"aside\">{}</span>", &[&line]);
        }
        html.raw("</dd></div>\n");
    }
    html
}

/// Says in plain words what the headline metric of `set` measures, and how far its images can be trusted.
fn meaning(set: &EvaluatedSet, has_warnings: bool) -> Option<String> {
    let (metric, estimate) = set.evaluation.headline()?;
    let measured = match metric {
        Metric::Accuracy if (0.995..1.0).contains(&estimate.value) => {
            "The model names the right class for more than 99 in 100 of these images.".to_owned()
        }
        Metric::Accuracy => format!("The model names the right class for {:.0} in 100 of these images.", 100.0 * estimate.value),
        Metric::Mae => format!("On average, a prediction misses the true value by {}.", format_value(metric, estimate.value)),
        _ => "This says how well the model ranks the images with a label above those without it, and 100 % is perfect.".to_owned(),
    };
    let images = match set.kind {
        _ if has_warnings => " Read the warnings below before you expect this on new images.",
        SetKind::Test => {
            " The test images were held out from training and from the choice of the model, so expect about this on new images like them."
        }
        SetKind::OutOfFold => {
            " Each image was predicted by a fold that was trained without it, so expect about this from one such model on new images from the same source."
        }
        SetKind::CrossValidated => {
            " Each image was predicted by a classifier that was fitted without it, so expect about this on new images from the same source."
        }
        SetKind::Validation => {
            " The validation images have helped to choose the model, so expect a slightly worse result on new images like them."
        }
        SetKind::Other => "",
    };
    Some(measured + images)
}

fn heading(state: &RunState) -> (&'static str, Tone) {
    match state {
        RunState::Running => ("Running", Tone::Neutral),
        RunState::Ended(_) => ("Finished", Tone::Good),
        RunState::Interrupted => ("Stopped", Tone::Neutral),
        RunState::Failed(_) => ("Failed", Tone::Bad),
    }
}

fn story(report: &Report) -> String {
    let sentences = [
        work(report),
        outcome(report),
        incidents(report),
        Some(end(&report.run.state)),
    ];
    let further = sentences.into_iter().flatten();
    further.fold(beginning(report), |story, sentence| story + " " + &sentence)
}

fn beginning(report: &Report) -> String {
    let (settings, name) = (&report.settings, report.model());
    let data = match settings.data.as_ref().and_then(|data| data.path()) {
        None => "the built-in demo set".to_owned(),
        Some(data) => data.display().to_string(),
    };
    let weights = match settings.weights() {
        None => "random weights".to_owned(),
        Some(file) => format!("the weights in {}", weights_name(&file.to_string_lossy())),
    };
    let model = models::Model::title_of(&name);
    let Some(split) = &report.split else {
        return format!("{model} was to be trained from {weights} on {data}.");
    };
    let taught = match [&settings.teacher, &settings.unlabelled]
        .map(|path| path.as_ref().map(|path| path.display()))
    {
        [None, _] => String::new(),
        [Some(teacher), None] => format!(" Its teacher was {teacher}."),
        [Some(teacher), Some(images)] => format!(
            " Its teacher was {teacher}, and the training images include those of {images}, which have no labels."
        ),
    };
    let skipped = match report.skipped {
        0 => String::new(),
        skipped => format!(
            " The run skipped {} that could not be decoded; see bad-files.jsonl.",
            count(skipped, "file")
        ),
    };
    format!(
        "{model} was trained from {weights} on {} with {} from {data}, and validated on {} others.{taught}{skipped}",
        count(split.train.len(), "image"),
        report.objective.format_outputs(split.classes.len()),
        split.validation.len(),
    )
}

/// Returns the name of a weights file without its directory, except that a run's weights keep the run's name.
fn weights_name(file: &str) -> String {
    let path = Path::new(file);
    let parts = if path.ends_with(BEST_WEIGHTS) { 2 } else { 1 };
    let folder = path.ancestors().nth(parts);
    let name = folder.and_then(|folder| path.strip_prefix(folder).ok());
    name.unwrap_or(path).display().to_string()
}

fn work(report: &Report) -> Option<String> {
    let last = report.run.record.epochs.last()?;
    Some(format!(
        "{} trained for {} in {}.",
        count(last.world_size as usize, "worker"),
        count(report.run.record.epochs.len(), "epoch"),
        words::duration(report.run.record.taken().as_secs_f64())
    ))
}

fn outcome(report: &Report) -> Option<String> {
    let best = report.run.record.best()?;
    let loss = words::loss(best.validation_loss);
    let which = match report.start_epoch() {
        start if (2..=best.epoch).contains(&start) => format!("best epoch from {start} on"),
        _ => "best epoch".to_owned(),
    };
    Some(format!(
        "The {which} is {}, with a validation loss of {loss}.",
        best.epoch
    ))
}

/// Summarises the lost workers, recoveries and resumes in one sentence. Returns `None` if there were none.
pub(super) fn incidents(report: &Report) -> Option<String> {
    let record = &report.run.record;
    let lost = record.count(|event| matches!(event, JournalEntry::Lost { .. }));
    let resumed = record.count(|event| matches!(event, JournalEntry::Resumed { .. }));
    let recoveries = record.recoveries();
    let mut parts = Vec::new();
    if lost > 0 {
        let were = if lost == 1 { "was" } else { "were" };
        parts.push(format!("{} {were} lost", count(lost, "worker")));
    }
    if recoveries.count > 0 {
        let repeated = match recoveries.steps_lost {
            0 => "with no step lost".to_owned(),
            steps => format!("with {} to repeat", count(steps as usize, "step")),
        };
        let (times, within) = match recoveries.count {
            1 => ("once".to_owned(), "after"),
            times => (format!("{times} times"), "each within"),
        };
        let longest = words::duration(recoveries.longest);
        parts.push(format!(
            "the run recovered {times}, {within} {longest}, {repeated}"
        ));
    }
    for (number, lost) in &report.lost_by_candidates {
        parts.push(format!(
            "candidate {number} lost {} (see candidates/{number}/events.jsonl)",
            count(*lost, "worker")
        ));
    }
    if resumed > 0 {
        let times = count(resumed, "time");
        parts.push(format!("another coordinator resumed it {times}"));
    }
    (!parts.is_empty()).then(|| words::capitalized(&parts.join("; ")) + ".")
}

fn end(state: &RunState) -> String {
    match state {
        RunState::Running => "The run is in progress.".to_owned(),
        RunState::Ended(reason) => format!("It ended because {}.", words::stopped(reason)),
        RunState::Interrupted => "It was stopped and can be resumed.".to_owned(),
        RunState::Failed(reason) => format!("It failed: {}.", words::stopped(reason)),
    }
}
