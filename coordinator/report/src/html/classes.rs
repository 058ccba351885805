//! The report's sections on per-class metrics, the worst mistakes and the sample predictions.

use coordinator_core::words::count;
use data_encoding::BASE64;

use super::Section;
use super::markup::{Cell, Html};
use crate::facts::{Evaluation, Misclassified, Report};
use crate::figures::{ClassMetrics, Scores};
use crate::plots::grid::heat_map_legend;
use crate::words;

pub(super) fn section(judged: &Evaluation) -> Section {
    let figures = &judged.figures;
    let top5 = figures.informative_top5().map(words::percent);
    let mut body = Html::with_note(format!(
        "The best weights on {}: loss {}, accuracy {}{}. Precision, recall and F1 are defined as in scikit-learn.",
        count(figures.samples as usize, judged.images),
        words::loss(figures.loss),
        words::percent(figures.top1_accuracy),
        top5.map_or_else(String::new, |top5| format!(", top-5 {top5}")),
    ));
    let row = |of: &ClassMetrics| {
        let share = |value: f64| Cell::number(format!("{value:.3}"), value);
        vec![
            Cell::word(&of.class),
            share(of.figures.precision),
            share(of.figures.recall),
            share(of.figures.f1),
            Cell::number(of.support, of.support as f64),
        ]
    };
    let caption = "Precision, recall and F1 of each class";
    let columns = ["Class", "Precision", "Recall", "F1", "Images"];
    body.table(caption, &columns, figures.classes.iter().map(row), true);
    let mean = |of: Scores| format!("{:.3}, {:.3} and {:.3}", of.precision, of.recall, of.f1);
    body.note(format!(
        "Precision, recall and F1: macro average {}; weighted average {}.",
        mean(figures.macro_average),
        mean(figures.weighted_average)
    ));
    if let Some(of) = judged.calibration {
        body.add(
            "<p class=\"note\">Calibration: the expected calibration error is {} before and {} after temperature \
             scaling, which divides the logits by {}. <code>coordinator predict</code> and exported models apply \
             this scaling.</p>\n",
&[&words::percent(of.error_before), &words::percent(of.error), &words::number(of.temperature, 2)]);
    }
    Section::new("classes", "Classes", body)
}

pub(super) fn mistakes(judged: &Evaluation) -> Section {
    let pairs = judged.figures.mistakes();
    let wrong = pairs.iter().map(|pair| pair.count).sum::<u64>() as usize;
    let mut body = Html::with_note(match wrong {
        0 => format!("No {} is misclassified.", judged.images),
        wrong => format!(
            "{}, the highest loss first. Brighter regions support the predicted class. A \
             confident mistake may be a label error, so check these labels.",
            match judged.worst.len() {
                all if all == wrong => format!("All {}", count(wrong, "mistake")),
                shown => format!("{shown} of {}", count(wrong, "mistake")),
            }
        ),
    });
    if !judged.worst.is_empty() {
        body.raw("<ol class=\"worst\">\n");
        for mistake in &judged.worst {
            body.push(image(mistake));
        }
        body.raw("</ol>\n");
    }
    Section::new("mistakes", "Worst mistakes", body)
}

fn image(mistake: &Misclassified) -> Html {
    let (truth, predicted) = (&mistake.truth, &mistake.predicted);
    let share = |value: f64| format!("{:.1}\u{a0}%", 100.0 * value);
    let mut html = Html::default();
    html.raw("<li>");
    let mut confidence = String::new();
    if let Some(image) = &mistake.image {
        confidence = share(image.probability.into());
        html.thumbnail(&format!("{truth}, predicted as {predicted}"), &image.jpeg);
    }
    html.add(
        "<dl><div><dt>predicted</dt><dd><b class=\"bad\">{}</b> {}</dd></div>\
         <div><dt>labelled</dt><dd><b>{}</b> {}</dd></div>\
         <div><dt>loss</dt><dd>{}</dd></div></dl><p class=\"file\">{}</p></li>\n",
        &[
            predicted,
            &confidence,
            truth,
            &share((-mistake.loss).exp()),
            &words::loss(mistake.loss),
            &mistake.file,
        ],
    );
    html
}

pub(super) fn predictions(report: &Report) -> Option<Section> {
    let what = words::predictions(report.objective);
    let legend = heat_map_legend(report.objective).trim_end_matches('.');
    let kind = if report.objective.has_classes() {
        "a class"
    } else {
        "an"
    };
    let drawn = BASE64.encode(report.predictions.as_ref()?);
    let body = Html::of(
        r#"<p class="note">{}. {} ({} activation map, which needs images of more than 64 pixels).</p>
<div class="scroll drawing" tabindex="0" role="region" aria-label="Predictions"><img alt="{}" src="data:image/png;base64,{}"></div>
"#,
        &[&what, &legend, &kind, &what, &drawn],
    );
    Some(Section::new("predictions", "Predictions", body))
}
