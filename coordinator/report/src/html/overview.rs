//! The report's first card: the run's state, a one-paragraph summary, the key metrics and links to the
//! sections.

use coordinator_core::words::count;
use rundir::RunState;
use rundir::record::JournalEntry;

use super::Section;
use super::markup::Html;
use crate::facts::{Evaluation, Report};
use crate::words::{self, Tone};

pub(super) type Figure = (&'static str, String, String);

pub(super) fn card(report: &Report, sections: &[Section]) -> Html {
    let heading = heading(&report.run.state);
    card_of(heading, &story(report), figures(report), sections)
}

pub(super) fn evaluated(title: &str, judged: &Evaluation, sections: &[Section]) -> Html {
    let figures = &judged.figures;
    let of = || format!("of {}", count(figures.samples as usize, judged.images));
    let shown = vec![
        ("Accuracy", words::percent(figures.top1_accuracy), of()),
        ("Loss", words::loss(figures.loss), of()),
        mean_f1(judged),
    ];
    let story = format!("The best weights of the run on {title}.");
    card_of(("Evaluation", Tone::Neutral), &story, shown, sections)
}

pub(super) fn surveyed(story: &str, figures: Vec<Figure>, sections: &[Section]) -> Html {
    card_of(("Images", Tone::Neutral), story, figures, sections)
}

fn card_of(
    (title, tone): (&'static str, Tone),
    story: &str,
    figures: Vec<Figure>,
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
        html.add(
            "<div><dt>{}</dt><dd>{}<span class=\"aside\">{}</span></dd></div>\n",
            &[name, value, aside],
        );
    }
    html.raw("</dl>\n<nav aria-label=\"Sections\"><ul>\n");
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
        outcome(report),
        test(report),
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
        Some(file) => format!("the weights in {file}"),
    };
    let model = report.model().title();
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
        "{model} was trained from {weights} on {} of {} from {data}, and validated on {} others.{skipped}",
        count(split.train.len(), "image"),
        match split.classes.len() {
            1 => "1 class".to_owned(),
            classes => format!("{classes} classes"),
        },
        split.validation.len(),
    )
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
    Some(format!(
        "The best epoch is {}, with a validation loss of {} and an accuracy of {}.",
        best.epoch,
        words::loss(best.validation_loss),
        words::percent(best.validation_accuracy)
    ))
}

fn test(report: &Report) -> Option<String> {
    let test = report.test?;
    Some(format!(
        "On {}, the loss is {} and the accuracy {}.",
        count(test.samples as usize, "test image"),
        words::loss(test.loss),
        words::percent(test.accuracy)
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
    (!parts.is_empty()).then(|| sentence(&parts.join("; ")))
}

fn end(state: &RunState) -> String {
    match state {
        RunState::Running => "The run is in progress.".to_owned(),
        RunState::Ended(reason) => format!("It ended because {}.", words::stopped(reason)),
        RunState::Interrupted => "It was stopped and can be resumed.".to_owned(),
        RunState::Failed(reason) => format!("It failed: {}.", words::stopped(reason)),
    }
}

fn sentence(text: &str) -> String {
    let mut characters = text.chars();
    let first = characters.next().into_iter().flat_map(char::to_uppercase);
    format!("{}{}.", first.collect::<String>(), characters.as_str())
}

fn mean_f1(judged: &Evaluation) -> Figure {
    let f1 = words::number(judged.figures.macro_average.f1, 3);
    ("Macro F1", f1, "unweighted mean over classes".to_owned())
}

fn figures(report: &Report) -> Vec<Figure> {
    let mut figures = Vec::new();
    if let Some(best) = report.run.record.best() {
        let of = format!("in epoch {}", best.epoch);
        let loss = words::loss(best.validation_loss);
        let accuracy = words::percent(best.validation_accuracy);
        let speed = words::number(best.images_per_second, 1);
        figures.push(("Best validation loss", loss, of.clone()));
        figures.push(("Validation accuracy", accuracy, of));
        figures.push(("Throughput", speed, "images/s".to_owned()));
    }
    if let Some(judged) = &report.judged {
        let samples = judged.figures.samples as usize;
        let of = format!("of {}", count(samples, "validation image"));
        let top5 = words::percent(judged.figures.top5_accuracy);
        figures.push(("Top-5 accuracy", top5, of));
        figures.push(mean_f1(judged));
    }
    if let Some(test) = report.test {
        let of = format!("of {}", count(test.samples as usize, "image"));
        figures.push(("Test accuracy", words::percent(test.accuracy), of));
    }
    let epochs = count(report.run.record.epochs.len(), "epoch").to_string();
    let time = words::duration(report.run.record.taken().as_secs_f64());
    figures.push(("Time", time, epochs));
    figures
}
