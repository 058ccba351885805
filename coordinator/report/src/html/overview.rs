//! The report's first card: the run's state, a one-paragraph summary, the key metrics and links to the
//! sections.

use std::fmt::Display;
use std::path::Path;

use coordinator_core::words::{count, few};
use rundir::record::JournalEntry;
use rundir::{BEST_WEIGHTS, RunState};
use scoring::Metric;

use super::Section;
use super::markup::Html;
use crate::accuracy::Accuracy;
use crate::assessment::Assessment;
use crate::facts::{Evaluation, Report};
use crate::outputs::{OutputResults, Remark};
use crate::scores::{format_score, format_value, qualifiers};
use crate::words::{self, Tone, percent};

/// A key figure's name, its value, and the lines below the value.
type Figure = (String, String, String);

/// The content of the first card of a report.
#[derive(Default)]
pub(super) struct Card {
    title: &'static str,
    tone: Tone,
    story: String,
    figures: Vec<Figure>,
    remarks: Vec<Remark>,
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

    fn accuracy(&mut self, name: &str, of: &Accuracy) {
        let images = count(of.total as usize, "image");
        let interval = of.interval_text().replace(" %", "\u{a0}%");
        let aside = format!("of {images}; {interval}");
        self.figure(name, percent(of.fraction()), aside);
    }

    /// Adds the balanced accuracy and the majority baseline, if the classes are unbalanced.
    fn balance(&mut self, of: &Accuracy, image: &str) {
        if let Some(of) = of.unbalanced() {
            let aside = format!("mean recall on the {image}s");
            self.figure("Balanced accuracy", percent(of.balanced_accuracy), aside);
            let aside = "always predicting the largest class";
            self.figure("Majority baseline", percent(of.majority_baseline), aside);
        }
    }

    fn mean_f1(&mut self, judged: &Evaluation) {
        let f1 = words::number(judged.figures.macro_average.f1, 3);
        self.figure("Macro F1", f1, "unweighted mean over classes");
    }

    fn outputs(&mut self, results: &OutputResults) {
        for (set, metric, estimate) in results.key_figures() {
            let name = format!("{} {}", words::capitalized(set), metric.title());
            let aside = qualifiers(metric, estimate).join("\n");
            self.figure(&name, format_value(metric, estimate.value), aside);
        }
        self.remarks.extend(results.remarks());
    }

    fn warnings(&mut self, warning: Option<String>, never_predicted: &[String]) {
        self.remarks.extend(warning.map(|text| ("Warning", text)));
        if !never_predicted.is_empty() {
            self.remarks.push(("Never predicted", few(never_predicted)));
        }
    }
}

pub(super) fn card(report: &Report) -> Card {
    let (title, tone) = heading(&report.run.state);
    let mut card = Card::new(title, story(report));
    card.tone = tone;
    if let Some(of) = &report.assessment {
        card.warnings(of.warning(), &of.never_predicted);
        let unknown = of.unknown_note().map(|note| ("Unknown images", note));
        card.remarks.extend(unknown);
    }
    if let Some(results) = &report.outputs {
        card.outputs(results);
    }
    add_figures(&mut card, report);
    card
}

fn evaluation(title: &str) -> Card {
    let story = format!("The best weights of the run on {title}.");
    Card::new("Evaluation", story)
}

pub(super) fn evaluated_outputs(title: &str, results: &OutputResults) -> Card {
    let mut card = evaluation(title);
    card.outputs(results);
    card
}

pub(super) fn evaluated(title: &str, judged: &Evaluation, run: Option<&Assessment>) -> Card {
    let (mut card, figures) = (evaluation(title), &judged.figures);
    if let Some(refit) = run.and_then(refit) {
        card.story = format!("The results that the run recorded on {title}. {refit}");
    }
    if let Some(test) = run.and_then(|run| run.test) {
        card.accuracy("Test accuracy", &test);
    }
    let name = run.map_or("Accuracy", |_| "Validation accuracy");
    card.accuracy(name, &figures.accuracy);
    card.balance(&figures.accuracy, judged.images);
    let images = count(figures.samples as usize, judged.images);
    card.figure("Loss", words::loss(figures.loss), format!("of {images}"));
    card.mean_f1(judged);
    card.warnings(run.and_then(Assessment::warning), &figures.never_predicted);
    card
}

pub(super) fn render(card: &Card, sections: &[Section]) -> Html {
    let mut html = Html::of(
        r#"<section class="card" id="now" data-tone="{}" aria-labelledby="state">
<h2 id="state">{}</h2>
<p class="story">{}</p>
<dl id="figures">
"#,
        &[&card.tone.name(), &card.title, &card.story],
    );
    for (name, value, aside) in &card.figures {
        html.add("<div><dt>{}</dt><dd>{}", &[name, value]);
        for line in aside.split('\n') {
            html.add("<span class=\"aside\">{}</span>", &[&line]);
        }
        html.raw("</dd></div>\n");
    }
    html.raw("</dl>\n");
    if !card.remarks.is_empty() {
        html.raw("<ul class=\"remarks\">\n");
        for (title, text) in &card.remarks {
            html.add("<li><b class=\"bad\">{}:</b> {}.</li>\n", &[title, text]);
        }
        html.raw("</ul>\n");
    }
    html.raw("<nav aria-label=\"Sections\"><ul>\n");
    for section in sections {
        let link = "<li><a href=\"#{}\">{}</a></li>\n";
        html.add(link, &[&section.id, &section.title]);
    }
    html.raw("</ul></nav>\n</section>\n");
    html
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
        test(report),
        outcome(report),
        report.assessment.as_ref().and_then(refit),
        incidents(report),
        Some(end(&report.run.state)),
    ];
    let further = sentences.into_iter().flatten();
    further.fold(beginning(report), |story, sentence| story + " " + &sentence)
}

fn beginning(report: &Report) -> String {
    let data = match report.setting("data") {
        None | Some("demo") => "the built-in demo set".to_owned(),
        Some(data) => data.to_owned(),
    };
    let weights = match report.setting("pretrained") {
        None | Some("none") => "random weights".to_owned(),
        Some(file) => format!("the weights in {}", weights_name(file)),
    };
    let model = models::Model::title_of(report.model());
    let Some(split) = &report.split else {
        return format!("{model} was to be trained from {weights} on {data}.");
    };
    let skipped = match report.skipped {
        0 => String::new(),
        skipped => format!(
            " The run skipped {} that could not be decoded; see bad-files.jsonl.",
            count(skipped, "file")
        ),
    };
    format!(
        "{model} was trained from {weights} on {} {} {} from {data}, and validated on {} others.{skipped}",
        count(split.train.len(), "image"),
        if report.objective.has_classes() {
            "of"
        } else {
            "with"
        },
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
    let metric = Metric::headline(report.objective);
    Some(format!(
        "The best epoch is {}, with a validation loss of {} and an {} of {}.",
        best.epoch,
        words::loss(best.validation_loss),
        metric.title(),
        format_score(metric, &best.scores)
    ))
}

fn refit(assessment: &Assessment) -> Option<String> {
    Some(format!("With --refit, {}.", assessment.refit_note()?))
}

fn test(report: &Report) -> Option<String> {
    let test = report.test.as_ref()?;
    let metric = Metric::headline(report.objective);
    Some(format!(
        "On {}, the {} is {} and the loss {}.",
        count(test.samples as usize, "test image"),
        metric.title(),
        format_score(metric, &test.scores),
        words::loss(test.loss)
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

fn add_figures(card: &mut Card, report: &Report) {
    let record = &report.run.record;
    if let Some(test) = report.test.as_ref().and_then(Accuracy::of_test) {
        card.accuracy("Test accuracy", &test);
    }
    if let Some(best) = record.best() {
        let epoch = format!("in epoch {}", best.epoch);
        if let Some(of) = &report.assessment {
            card.accuracy("Validation accuracy", &of.validation);
            card.balance(&of.validation, "validation image");
        } else if let Some(value) = best.scores.get(Metric::Accuracy) {
            card.figure("Validation accuracy", percent(value), &epoch);
        }
        let loss = words::loss(best.validation_loss);
        card.figure("Best validation loss", loss, epoch);
    }
    if let Some(judged) = &report.judged {
        if let Some(top5) = judged.figures.informative_top5() {
            let images = count(judged.figures.samples as usize, "validation image");
            card.figure("Top-5 accuracy", percent(top5), format!("of {images}"));
        }
        card.mean_f1(judged);
    }
    if let Some(best) = record.best() {
        let speed = words::number(best.images_per_second, 1);
        card.figure("Throughput", speed, "images/s");
    }
    let time = words::duration(record.taken().as_secs_f64());
    card.figure("Time", time, count(record.epochs.len(), "epoch"));
}
