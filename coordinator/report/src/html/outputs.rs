//! The report's sections for multi-label and regression models: the metrics of each output, the plots of predicted
//! against true values, and the worst mistakes.

use coordinator_core::words::count;
use plotters::coord::ranged1d::Ranged;
use plotters::coord::types::RangedCoordf64;
use scoring::{Objective, OutputEvaluation};

use super::Section;
use super::markup::{Cell, Html};
use crate::outputs::{OutputResults, notes};
use crate::plots::{grid, range_of};
use crate::scores::{format_number, output_columns};
use crate::words::{capitalized, percent, presence};

pub(super) fn section(results: &OutputResults) -> Section {
    let objective = results.objective;
    let mut body = Html::default();
    for (set, evaluation) in &results.sets {
        let images = count(evaluation.samples as usize, &format!("{set} image")).to_string();
        body.add("<h3>{}</h3>\n", &[&images])
            .note(notes(objective, set, evaluation).join(" "));
        let noun = capitalized(objective.output_nouns()[0]);
        let columns = output_columns(objective, &evaluation.outputs);
        let mut headings = vec![noun.as_str()];
        let mut rows = Vec::from_iter(results.names.iter().map(|name| vec![Cell::word(name)]));
        for (heading, cells) in &columns {
            headings.push(heading);
            for (row, (text, key)) in rows.iter_mut().zip(cells) {
                row.push(Cell::number(text, *key));
            }
        }
        body.table(&format!("Metrics on {images}"), &headings, rows, true);
    }
    let title = match objective {
        Objective::Regression => "Targets",
        _ => "Labels",
    };
    Section::new("outputs", title, body)
}

pub(super) fn plots(results: &OutputResults) -> Option<Section> {
    let mut body = Html::default();
    body.note("Each point is an image. Exact predictions lie on the diagonal, and those in the band are within the 90 % margin.");
    body.raw("<div class=\"scatter\">\n");
    let mut has_points = false;
    for (at, name) in results.names.iter().enumerate() {
        for (set, evaluation) in &results.sets {
            if let Some(output) = evaluation.outputs.get(at)
                && !output.points.is_empty()
            {
                body.push(scatter(name, set, output));
                has_points = true;
            }
        }
    }
    body.raw("</div>\n");
    has_points.then(|| Section::new("scatter", "Predicted against true values", body))
}

/// Draws the points of a target into a square of 300 units. Both axes have the same range.
fn scatter(name: &str, set: &str, output: &OutputEvaluation) -> Html {
    let values = output.points.iter().flatten();
    let range = range_of(values.map(|value| f64::from(*value)), false);
    let place = |value: f64| (300.0 * (value - range.start) / (range.end - range.start)).round();
    let band = place(range.start + output.stats.margin.unwrap_or(0.0)).min(300.0);
    let rest = 300.0 - band;
    let mut images = count(output.known as usize, &format!("{set} image")).to_string();
    if output.points.len() < output.known as usize {
        images = format!("{} of {images}", output.points.len());
    }
    let mut html = Html::of(
        r#"<figure><figcaption><h3>{} <span class="unit">{}</span></h3></figcaption>
<svg viewBox="-70 -8 385 352" role="img" aria-label="Predicted against true values of {}">
<path class="patience" d="M0 300V{}L{} 0H300V{}L{} 300z"/><path class="axis" fill="none" d="M0 0V300H300M0 300L300 0"/>
<text x="150" y="338" text-anchor="middle">true</text><text transform="translate(-58 150) rotate(-90)" text-anchor="middle">predicted</text>
"#,
        &[&name, &images, &name, &rest, &rest, &band, &band],
    );
    for tick in RangedCoordf64::from(range.clone()).key_points(7_usize) {
        let (x, y) = (place(tick), 300.0 - place(tick));
        let label = match tick.abs() {
            0.0 | 1e-4..1e6 => (tick as f32 + 0.0).to_string(),
            _ => format!("{:e}", tick as f32),
        };
        html.add(
            r#"<path class="grid" d="M{} 0v300M0 {}h300"/><text x="{}" y="317" text-anchor="middle">{}</text><text x="-6" y="{}" dy="4" text-anchor="end">{}</text>"#,
            &[&x, &y, &x, &label, &y, &label],
        );
    }
    for point in &output.points {
        let [x, y] = point.map(|value| place(value.into()));
        html.add(r#"<circle cx="{}" cy="{}" r="3"/>"#, &[&x, &(300.0 - y)]);
    }
    html.raw("</svg></figure>\n");
    html
}

pub(super) fn mistakes(results: &OutputResults) -> Option<Section> {
    let (objective, (set, evaluation)) = (results.objective, results.sets.last()?);
    let [noun, _] = objective.output_nouns();
    let mut body = Html::with_note(match evaluation.mistakes.len() {
        0 => format!("No {set} image has a wrongly predicted {noun}."),
        _ => format!(
            "The {set} images with the highest loss on one {noun}, the worst first. {} A large error may be an \
             error in the data, so check these images.",
            grid::heat_map_legend(objective)
        ),
    });
    body.raw("<ol class=\"worst\">\n");
    for (mistake, (file, image)) in evaluation.mistakes.iter().zip(&results.mistakes) {
        let name = results.names.get(mistake.output as usize)?;
        let (predicted, truth) = (mistake.predicted, f64::from(mistake.truth));
        let [predicted, truth] = match objective {
            Objective::Regression => [predicted, truth].map(format_number),
            _ => [percent(predicted), presence(truth != 0.0).to_owned()],
        };
        body.raw("<li>");
        if let Some(image) = image {
            body.thumbnail(&format!("Heat map of {name}"), &image.jpeg);
        }
        body.add(
            "<dl><div><dt>{}</dt><dd><b>{}</b></dd></div><div><dt>predicted</dt><dd><b class=\"bad\">{}</b></dd></div>\
             <div><dt>true</dt><dd><b>{}</b></dd></div></dl><p class=\"file\">{}</p></li>\n",
            &[&noun, name, &predicted, &truth, file],
        );
    }
    body.raw("</ol>\n");
    Some(Section::new("mistakes", "Worst mistakes", body))
}
