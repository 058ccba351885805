//! The HTML report of `coordinator check --images --report`.

use std::slice;

use coordinator_core::words::count;

use super::markup::{Cell, Html};
use super::overview::Card;
use super::{Section, outputs};
use crate::assessment::{Assessment, EvaluatedSet, SetKind};
use crate::scores::{format_value, qualifiers};
use crate::survey::{Class, Image, Survey, TargetFindings};
use crate::words;

/// The maximum number of findings of each kind in the report. `OF_EACH` limits the images per finding.
const MOST: usize = 500;
const OF_EACH: usize = 8;

pub(super) fn sections(survey: &Survey) -> Vec<Section> {
    let wrong = survey.wrong_labels.iter().map(|wrong| {
        let facts = [
            ("labelled", wrong.image.label.clone()),
            ("looks like", wrong.looks_like.clone()),
        ];
        item(slice::from_ref(&wrong.image), &facts)
    });
    let copies = survey.copies.iter().map(|group| {
        let mut facts = Vec::from_iter(
            group
                .likeness
                .map(|similarity| ("similarity", words::percent(similarity))),
        );
        if group.leaks() {
            facts.push(("in", "training and held-out sets".to_owned()));
        }
        item(&group.images, &facts)
    });
    let strangers = survey.unlike_all.iter().map(|stranger| {
        let facts = [("labelled", stranger.image.label.clone())];
        item(slice::from_ref(&stranger.image), &facts)
    });
    let wrong_labels = "Images for which a cross-validated linear probe finds another class at least 100 times as \
                        probable as the label. The most likely label errors come first.";
    let same = "Images with nearly the same content. A duplicate of a training image makes a held-out set too easy.";
    let copies = Section::new("copies", "Near-duplicates", gallery(same, copies));
    if !survey.has_features {
        return vec![copies];
    }
    let far = "Images whose features are far from those of all other images.";
    let strangers = Section::new("strangers", "Outliers", gallery(far, strangers));
    let (first, last) = match &survey.targets {
        Some(findings) => targets(survey, findings),
        None if survey.classes.is_empty() => return vec![copies, strangers],
        None => (
            Section::new("labels", "Wrong labels?", gallery(wrong_labels, wrong)),
            Some(classes(survey)),
        ),
    };
    [first, copies, strangers].into_iter().chain(last).collect()
}

/// Returns the sections with the probe's largest errors, and with its metrics for each label or target.
fn targets(survey: &Survey, findings: &TargetFindings) -> (Section, Option<Section>) {
    let wrong = findings.wrong_targets.iter().map(|wrong| {
        let facts = [("error", wrong.describe(survey.objective))];
        item(slice::from_ref(&wrong.image), &facts)
    });
    let what = "The images on which a cross-validated linear probe has the highest loss. Check their annotations first.";
    let results = Assessment {
        objective: survey.objective,
        names: findings.names.clone(),
        sets: vec![EvaluatedSet::new(
            SetKind::CrossValidated,
            findings.evaluation.clone(),
            None,
        )],
        ..Assessment::default()
    };
    (
        Section::new("labels", "Largest errors", gallery(what, wrong)),
        outputs::section(&results),
    )
}

fn gallery(what: &'static str, findings: impl ExactSizeIterator<Item = Html>) -> Html {
    let (mut html, all) = (Html::default(), findings.len());
    html.note(if all == 0 { "None." } else { what });
    if all > MOST {
        html.note(format!("The first {MOST} of {all}: --json lists them all."));
    }
    html.raw("<ol class=\"worst\">\n");
    for finding in findings.take(MOST) {
        html.push(finding);
    }
    html.raw("</ol>\n");
    html
}

fn item(images: &[Image], facts: &[(&'static str, String)]) -> Html {
    let mut html = Html::default();
    html.raw("<li>");
    for image in images.iter().take(OF_EACH) {
        if let Some(jpeg) = &image.jpeg {
            html.thumbnail(&image.path, jpeg);
        }
    }
    html.raw("<dl>");
    for (name, value) in facts {
        html.add("<div><dt>{}</dt><dd><b>{}</b></dd></div>", &[name, value]);
    }
    html.raw("</dl>");
    for image in images.iter().take(OF_EACH) {
        html.add("<p class=\"file\">{} ({})</p>", &[&image.path, &image.set]);
    }
    if images.len() > OF_EACH {
        let more = images.len() - OF_EACH;
        html.add("<p class=\"file\">and {} more</p>", &[&more]);
    }
    html.raw("</li>\n");
    html
}

fn classes(survey: &Survey) -> Section {
    let share = |value: f64| Cell::number(words::percent(value), value);
    let row = |class: &Class| {
        vec![
            Cell::word(&class.name),
            share(class.share()),
            Cell::number(class.images, class.images as f64),
        ]
    };
    let rows = survey.classes.iter().map(row);
    let mut body = Html::with_note("The per-class recall of the cross-validated linear probe.");
    body.table("Classes", &["Class", "Recall", "Images"], rows, true);
    Section::new("classes", "Classes", body)
}

pub(super) fn card(title: &str, survey: &Survey) -> Card {
    let method = match survey.has_features {
        true => "analysed with pretrained features",
        false => "searched only for duplicates, as they are too many for features",
    };
    let story = format!("{} of {title}, {method}.", count(survey.images, "image"));
    let mut card = Card::new("Images", story);
    if let Some((accuracy, error)) = survey.accuracy.zip(survey.accuracy_error) {
        let error = format!("± {}, with a linear probe", words::percent(error));
        card.figure("Estimated accuracy", words::percent(accuracy), error);
    }
    if let Some((&metric, estimate)) = survey.headline() {
        let qualifiers = qualifiers(metric, estimate).join("; ");
        let detail = format!("with a linear probe; {qualifiers}");
        card.figure(metric.title(), format_value(metric, estimate.value), detail);
    }
    if !survey.classes.is_empty() {
        card.figure("Wrong labels?", survey.wrong_labels.len().to_string(), "");
    }
    let leaking = match (survey.leaking(), survey.left_out()) {
        (0, left_out @ 1..) => format!("{left_out} held out, which a run does not score"),
        (leaking, _) => format!("{leaking} in training and held-out sets"),
    };
    card.figure("Near-duplicates", survey.copies.len().to_string(), leaking);
    if survey.has_features {
        card.figure("Outliers", survey.unlike_all.len().to_string(), "");
    }
    card
}
