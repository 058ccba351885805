//! The report's sections on the curves of classes: precision against recall, and recall against false alarms.

use scoring::{ClassRanking, OperatingPoint};

use super::Section;
use super::markup::Html;
use crate::assessment::Assessment;
use crate::scores::format_number;
use crate::words::{capitalized, percent};

/// Shows the curves on the images of the headline figure, or else on the first set that has any.
pub(super) fn section(results: &Assessment) -> Option<Section> {
    let set = results
        .sets
        .iter()
        .find(|set| !set.evaluation.rankings.is_empty())?;
    let all = &set.evaluation.rankings;
    let drawn = Vec::from_iter(all.iter().filter(|class| !class.curve.is_empty()));
    let mut note = format!(
        "Each curve shows what a threshold on the probability of a class gives on {}.",
        set.images()
    );
    if drawn.len() < all.len() {
        note += &format!(
            " These {} classes have the lowest average precision (AP).",
            drawn.len()
        );
    }
    let mut body = Html::with_note(note);
    body.raw("<div class=\"scatter\">\n");
    for class in drawn {
        let point = set
            .evaluation
            .operating_points
            .iter()
            .find(|point| point.class == class.class);
        body.push(curve(
            results.names.get(class.class as usize)?,
            class,
            point,
        ));
    }
    body.raw("</div>\n");
    Some(Section::new("rankings", "Precision and recall", body))
}

/// Draws the ROC curve on the largest held-out set, for each class that has a decision threshold.
pub(super) fn thresholds(results: &Assessment) -> Option<Section> {
    let has_curves = |points: &[OperatingPoint]| points.iter().any(|point| !point.curve.is_empty());
    let sets = results
        .sets
        .iter()
        .filter(|set| has_curves(&set.evaluation.operating_points));
    let set = sets.max_by_key(|set| set.evaluation.samples)?;
    let mut body = Html::with_note(format!(
        "A lower threshold finds more images of a class, and flags more of the others. The dot is the chosen threshold, on {}.",
        set.images()
    ));
    body.raw("<div class=\"scatter\">\n");
    for point in &set.evaluation.operating_points {
        let mut path = String::new();
        for [false_alarms, recall] in &point.curve {
            let (x, y) = (300.0 * false_alarms, 200.0 * (1.0 - recall));
            path += &match path.is_empty() {
                true => format!("M{x:.0} {y:.0}"),
                false => format!("H{x:.0}V{y:.0}"),
            };
        }
        let chosen = point
            .false_alarm_rate
            .zip(point.recall[0])
            .map(|(x, y)| [x, y.value]);
        let [false_alarms, recall] = chosen.unwrap_or([f64::NAN; 2]).map(percent);
        let caption = format!(
            "from {}: recall {recall}, false alarms {false_alarms}",
            format_number(point.threshold)
        );
        let name = results.names.get(point.class as usize)?;
        body.push(chart(
            name,
            &caption,
            ["false alarms", "recall"],
            &(path + "H300"),
            chosen,
        ));
    }
    body.raw("</div>\n");
    Some(Section::new("thresholds", "Thresholds", body))
}

/// Draws the precision-recall curve of one class as a step function, whose area is the average precision.
fn curve(name: &str, class: &ClassRanking, point: Option<&OperatingPoint>) -> Html {
    let mut path = String::new();
    for [recall, precision] in &class.curve {
        let start = if path.is_empty() { "M0 " } else { "V" };
        path += &format!(
            "{start}{:.0}H{:.0}",
            200.0 * (1.0 - precision),
            300.0 * recall
        );
    }
    let caption = format!(
        "AP {}, AUROC {}",
        percent(class.average_precision),
        percent(class.auroc)
    );
    let chosen = point.and_then(|point| Some([point.recall[0]?.value, point.precision[0]?.value]));
    chart(name, &caption, ["recall", "precision"], &path, chosen)
}

/// Draws a `path` of 300 by 200 units, and a dot at the `chosen` shares of the two axes.
fn chart(
    name: &str,
    caption: &str,
    [x, y]: [&str; 2],
    path: &str,
    chosen: Option<[f64; 2]>,
) -> Html {
    let mut chart = Html::of(
        r#"<figure><figcaption><h3><bdi>{}</bdi> <span class="unit">{}</span></h3></figcaption>
<svg viewBox="-70 -12 395 256" role="img" aria-label="{} against {} of {}">
<path class="grid" d="M0 0h300M0 100h300M150 0v200M300 0v200"/><path class="axis" fill="none" d="M0 0V200H300"/>
<text x="-6" y="4" text-anchor="end">100 %</text><text x="-6" y="104" text-anchor="end">50 %</text><text x="-6" y="217" text-anchor="end">0</text>
<text x="150" y="217" text-anchor="middle">50 %</text><text x="300" y="217" text-anchor="middle">100 %</text>
<text x="150" y="238" text-anchor="middle">{}</text><text transform="translate(-58 100) rotate(-90)" text-anchor="middle">{}</text>
<path class="steps" d="{}"/>"#,
        &[&name, &caption, &capitalized(y), &x, &name, &x, &y, &path],
    );
    if let Some([x, y]) = chosen {
        let [x, y] = [300.0 * x, 200.0 * (1.0 - y)].map(|at| format!("{at:.0}"));
        chart.add(
            r#"<circle class="chosen" cx="{}" cy="{}" r="6"/>"#,
            &[&x, &y],
        );
    }
    chart.raw("</svg></figure>\n");
    chart
}
