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
use crate::words::{self, Tone};

/// A key figure's name, its value, and the lines below the value.
pub(super) type Figure<Name = &'static str> = (Name, String, String);

pub(super) fn card(report: &Report, sections: &[Section]) -> Html {
    let heading = heading(&report.run.state);
    let mut remarks = report.assessment.as_ref().map_or_else(Vec::new, |of| {
        let unknown = of.unknown_note().map(|note| ("Unknown images", note));
        remarks(&of.never_predicted, of.warning())
            .chain(unknown)
            .collect()
    });
    remarks.extend(report.outputs.iter().flat_map(OutputResults::remarks));
    let mut shown = report.outputs.as_ref().map_or_else(Vec::new, estimates);
    shown.extend(
        figures(report)
            .into_iter()
            .map(|(name, value, aside)| (name.to_owned(), value, aside)),
    );
    card_of(heading, &story(report), shown, &remarks, sections)
}

fn estimates(results: &OutputResults) -> Vec<Figure<String>> {
    let figures = results.key_figures().map(|(set, metric, estimate)| {
        let name = format!("{} {}", words::capitalized(set), metric.title());
        (
            name,
            format_value(metric, estimate.value),
            qualifiers(metric, estimate).join("\n"),
        )
    });
    figures.collect()
}

pub(super) fn evaluated_outputs(
    title: &str,
    results: &OutputResults,
    sections: &[Section],
) -> Html {
    let story = format!("The best weights of the run on {title}.");
    card_of(
        ("Evaluation", Tone::Neutral),
        &story,
        estimates(results),
        &results.remarks(),
        sections,
    )
}

pub(super) fn evaluated(
    title: &str,
    judged: &Evaluation,
    run: Option<&Assessment>,
    sections: &[Section],
) -> Html {
    let figures = &judged.figures;
    let of = format!("of {}", count(figures.samples as usize, judged.images));
    let mut shown = Vec::from_iter(run.and_then(|run| run.test).map(test_accuracy));
    let name = if run.is_some() {
        "Validation accuracy"
    } else {
        "Accuracy"
    };
    shown.push(accuracy(name, &figures.accuracy));
    shown.extend(balance(&figures.accuracy, judged.images));
    shown.extend([("Loss", words::loss(figures.loss), of), mean_f1(judged)]);
    let story = format!("The best weights of the run on {title}.");
    let story = run.and_then(refit).map_or(story, |refit| {
        format!("The results that the run recorded on {title}. {refit}")
    });
    let warning = run.and_then(Assessment::warning);
    let remarks = Vec::from_iter(remarks(&figures.never_predicted, warning));
    card_of(
        ("Evaluation", Tone::Neutral),
        &story,
        shown,
        &remarks,
        sections,
    )
}

pub(super) fn surveyed(story: &str, figures: Vec<Figure>, sections: &[Section]) -> Html {
    card_of(("Images", Tone::Neutral), story, figures, &[], sections)
}

fn remarks(never_predicted: &[String], warning: Option<String>) -> impl Iterator<Item = Remark> {
    let never = (!never_predicted.is_empty()).then(|| ("Never predicted", few(never_predicted)));
    warning
        .map(|text| ("Warning", text))
        .into_iter()
        .chain(never)
}

fn card_of(
    (title, tone): (&'static str, Tone),
    story: &str,
    figures: Vec<Figure<impl Display>>,
    remarks: &[Remark],
    sections: &[Section],
) -> Html {
    let mut html = Html::of(
        r#"<section class="card" id="now" data-tone="{}" aria-labelledby="state">
<h2 id="state">{}</h2>
<p class="story">{}</p>
<dl id="figures">
"#,
        &[&tone.name(), &title, &story],
    );
    for (name, value, aside) in &figures {
        html.add("<div><dt>{}</dt><dd>{}", &[name, value]);
        for line in aside.split('\n') {
            html.add("<span class=\"aside\">{}</span>", &[&line]);
        }
        html.raw("</dd></div>\n");
    }
    html.raw("</dl>\n");
    if !remarks.is_empty() {
        html.raw("<ul class=\"remarks\">\n");
        for (title, text) in remarks {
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
    let name = path
        .ancestors()
        .nth(parts)
        .and_then(|folder| path.strip_prefix(folder).ok());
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
        parts.push(format!(
            "another coordinator resumed it {}",
            count(resumed, "time")
        ));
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

fn mean_f1(judged: &Evaluation) -> Figure {
    let f1 = words::number(judged.figures.macro_average.f1, 3);
    ("Macro F1", f1, "unweighted mean over classes".to_owned())
}

fn accuracy(name: &'static str, of: &Accuracy) -> Figure {
    let images = count(of.total as usize, "image");
    let aside = format!(
        "of {images}; {}",
        of.interval_text().replace(" %", "\u{a0}%")
    );
    (name, words::percent(of.fraction()), aside)
}

fn test_accuracy(of: Accuracy) -> Figure {
    accuracy("Test accuracy", &of)
}

/// Returns the balanced accuracy and the majority baseline, if the classes are unbalanced.
fn balance(of: &Accuracy, image: &str) -> impl Iterator<Item = Figure> {
    let figures = of.unbalanced().map(|of| {
        [
            (
                "Balanced accuracy",
                words::percent(of.balanced_accuracy),
                format!("mean recall on the {image}s"),
            ),
            (
                "Majority baseline",
                words::percent(of.majority_baseline),
                "always predicting the largest class".to_owned(),
            ),
        ]
    });
    figures.into_iter().flatten()
}

fn figures(report: &Report) -> Vec<Figure> {
    let test = report.test.as_ref().and_then(Accuracy::of_test);
    let mut figures = Vec::from_iter(test.map(test_accuracy));
    let best = report.run.record.best();
    if let Some(best) = best {
        let epoch = format!("in epoch {}", best.epoch);
        match &report.assessment {
            Some(of) => {
                figures.push(accuracy("Validation accuracy", &of.validation));
                figures.extend(balance(&of.validation, "validation image"));
            }
            None => figures.extend(
                best.scores
                    .get(Metric::Accuracy)
                    .map(|value| ("Validation accuracy", words::percent(value), epoch.clone())),
            ),
        }
        figures.push((
            "Best validation loss",
            words::loss(best.validation_loss),
            epoch,
        ));
    }
    if let Some(judged) = &report.judged {
        if let Some(top5) = judged.figures.informative_top5() {
            let images = count(judged.figures.samples as usize, "validation image");
            figures.push((
                "Top-5 accuracy",
                words::percent(top5),
                format!("of {images}"),
            ));
        }
        figures.push(mean_f1(judged));
    }
    if let Some(best) = best {
        let speed = words::number(best.images_per_second, 1);
        figures.push(("Throughput", speed, "images/s".to_owned()));
    }
    let epochs = count(report.run.record.epochs.len(), "epoch").to_string();
    let time = words::duration(report.run.record.taken().as_secs_f64());
    figures.push(("Time", time, epochs));
    figures
}
