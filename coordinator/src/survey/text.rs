//! Formats the findings of `--images` for a terminal, in the layout of `coordinator check`.

use coordinator_core::words::count;
use coordinator_job::output::line;
use report::scores::format_estimate;
use report::survey::{Image, Survey};
use report::wording::Wording;
use report::words;
use scoring::{Metric, Objective};

/// The number of findings of each kind that are listed. The rest are only counted.
const NAMED: usize = 10;
/// The number of images that are listed for each group of near-duplicates.
const SHOWN: usize = 3;
/// A class with fewer images than this is reported as too small to learn well.
const FEW: usize = 10;

pub(super) fn subset_advice(objective: Objective) -> &'static str {
    match objective.has_classes() {
        true => "take a subset with --limit-per-class",
        false => "list fewer images",
    }
}

/// The accuracy of the probe below which its own mistakes outnumber the wrong labels of most data sets many times.
const RELIABLE: f64 = 0.7;

pub fn of(survey: &Survey) -> String {
    let advice = subset_advice(survey.objective);
    let (headline, wrong) = (
        Metric::headline(survey.objective),
        Wording::of(survey.objective).suspect,
    );
    let metric = headline.title();
    let distort = if headline.lower_is_better() {
        "lower"
    } else {
        "inflate"
    };
    let mut text = match survey.has_features {
        true => "image analysis with pretrained features\n".to_owned(),
        false => format!("image analysis of duplicates only: for all findings, {advice}\n"),
    };
    let images = count(survey.images, "image");
    let time = words::duration(survey.seconds);
    line(&mut text, "analysed", format!("{images} in {time}"));
    if survey.has_features {
        line(&mut text, "estimate", expected(survey));
    }
    let unreadable = survey.unreadable.iter();
    let unreadable = unreadable.map(|file| format!("{}: {}", file.path, file.error));
    list(&mut text, "unreadable", unreadable);
    if survey.has_features {
        list(&mut text, wrong, wrong_labels(survey));
        if !survey.wrong_labels.is_empty()
            && survey.accuracy.is_some_and(|accuracy| accuracy < RELIABLE)
        {
            line(
                &mut text,
                "",
                "the probe itself is often wrong, so most of these labels may be right",
            );
        }
    }
    let copies = survey.copies.iter().map(|group| {
        let image = |image: &Image| format!("{} ({})", image.path, image.set);
        let mut images: Vec<String> = group.images.iter().take(SHOWN).map(image).collect();
        let more = group.images.len().saturating_sub(SHOWN);
        images.extend((more > 0).then(|| format!("{more} more")));
        images.join(" = ")
    });
    list(&mut text, "duplicates", copies);
    let leaking = survey.leaking();
    if leaking > 0 {
        let both = format!(
            "{leaking} of these in more than one split, one of them training, which can {distort} the validation or test {metric}"
        );
        line(&mut text, "", both);
    }
    if let left_out @ 1.. = survey.left_out() {
        line(
            &mut text,
            "",
            format!(
                "a run does not score {}, shown as unused",
                count(left_out, "held-out duplicate")
            ),
        );
    }
    if !survey.has_features {
        return text;
    }
    let strangers = survey
        .unlike_all
        .iter()
        .map(|stranger| stranger.image.path.clone());
    list(&mut text, "outliers", strangers);
    let few = survey.classes.iter().filter(|class| class.images < FEW);
    let small = few.map(|class| format!("{}: {}", class.name, count(class.images, "image")));
    if !survey.classes.is_empty() {
        list(&mut text, "small class", small);
    }
    text
}

fn wrong_labels(survey: &Survey) -> impl Iterator<Item = String> {
    let wrong = survey.wrong_labels.iter().map(|wrong| {
        let (Image { path, label, .. }, other) = (&wrong.image, &wrong.looks_like);
        format!("{path} is labelled {label}, and looks like {other}")
    });
    let targets = survey.wrong_targets().iter();
    let targets =
        targets.map(|wrong| format!("{}: {}", wrong.image.path, wrong.describe(survey.objective)));
    wrong.chain(targets)
}

fn expected(survey: &Survey) -> String {
    const METHOD: &str = "of a cross-validated linear probe; duplicates share a fold";
    if let Some((metric, estimate)) = survey.headline() {
        let estimate = format_estimate(*metric, estimate);
        return format!("{} {estimate}, {METHOD}", metric.title());
    }
    if survey.accuracy.is_none() && survey.classes.is_empty() {
        return "none: there are too few groups or distinct images to cross-validate with"
            .to_owned();
    }
    let Some((accuracy, error)) = survey.accuracy.zip(survey.accuracy_error) else {
        return "none: no class has two groups or distinct images to cross-validate with"
            .to_owned();
    };
    let [accuracy, error] = [accuracy, error].map(words::percent);
    format!("accuracy {accuracy} ± {error}, {METHOD}")
}

fn list(text: &mut String, name: &str, mut findings: impl Iterator<Item = String>) {
    line(text, name, findings.next().as_deref().unwrap_or("none"));
    for finding in findings.by_ref().take(NAMED - 1) {
        line(text, "", finding);
    }
    let more = findings.count();
    if more > 0 {
        line(text, "", format!("and {more} more: --json has them all"));
    }
}

#[cfg(test)]
mod tests {
    use report::survey::{Class, DuplicateGroup, Outlier, WrongLabel};

    use super::*;

    #[test]
    fn each_finding_is_a_line_and_the_rest_is_counted() {
        let image = |path: &str, set| Image {
            path: path.to_owned(),
            label: "cat".to_owned(),
            set,
            jpeg: None,
        };
        let wrong = |at: usize| WrongLabel {
            image: image(&format!("{at}\n"), "train"),
            looks_like: "dog".to_owned(),
            times: 200.0,
        };
        let survey = Survey {
            images: 900,
            accuracy: Some(0.9),
            has_features: true,
            accuracy_error: Some(0.01),
            wrong_labels: (0..12).map(wrong).collect(),
            copies: vec![DuplicateGroup {
                likeness: Some(0.95),
                images: vec![image("a", "train"), image("b", "validation")],
            }],
            unlike_all: vec![Outlier {
                image: image("c", "test"),
                likeness: 0.4,
            }],
            classes: vec![Class {
                name: "cat".to_owned(),
                images: 9,
                recognized: 9,
            }],
            ..Survey::default()
        };
        let text = of(&survey);
        for line in [
            "  estimate         accuracy 90.00 % ± 1.00 %, of",
            "  unreadable       none\n  wrong label?     0\\n is labelled cat, and looks like dog\n",
            "\n                   and 2 more: --json",
            "\n  duplicates       a (train) = b (validation)\n                   1 of these in more than one split",
            "\n  outliers         c\n  small class      cat: 9 images\n",
        ] {
            let plain = text.replace('\u{a0}', " ");
            assert!(plain.contains(line), "{line:?} is not in\n{text}");
        }
        // Without features, the text claims nothing about what was not examined.
        let text = of(&Survey {
            has_features: false,
            ..survey
        });
        assert!(text.contains("a (train) = b"), "{text}");
        for absent in ["estimate", "wrong label", "outliers"] {
            assert!(!text.contains(absent), "{text}");
        }
    }
}
