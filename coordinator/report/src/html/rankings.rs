//! The report's section on the precision-recall curves of classes.

use scoring::ClassRanking;

use super::Section;
use super::markup::Html;
use crate::assessment::Assessment;
use crate::words::percent;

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
        body.push(curve(results.names.get(class.class as usize)?, class));
    }
    body.raw("</div>\n");
    Some(Section::new("rankings", "Precision and recall", body))
}

/// Draws the curve as steps, whose area is the average precision, into 300 by 200 units.
fn curve(name: &str, class: &ClassRanking) -> Html {
    let mut path = String::new();
    for [recall, precision] in &class.curve {
        let start = if path.is_empty() { "M0 " } else { "V" };
        path += &format!(
            "{start}{:.0}H{:.0}",
            200.0 * (1.0 - precision),
            300.0 * recall
        );
    }
    Html::of(
        r#"<figure><figcaption><h3><bdi>{}</bdi> <span class="unit">AP {}, AUROC {}</span></h3></figcaption>
<svg viewBox="-70 -12 395 256" role="img" aria-label="Precision against recall of {}">
<path class="grid" d="M0 0h300M0 100h300M150 0v200M300 0v200"/><path class="axis" fill="none" d="M0 0V200H300"/>
<text x="-6" y="4" text-anchor="end">100 %</text><text x="-6" y="104" text-anchor="end">50 %</text><text x="-6" y="217" text-anchor="end">0</text>
<text x="150" y="217" text-anchor="middle">50 %</text><text x="300" y="217" text-anchor="middle">100 %</text>
<text x="150" y="238" text-anchor="middle">recall</text><text transform="translate(-58 100) rotate(-90)" text-anchor="middle">precision</text>
<path class="steps" d="{}"/></svg></figure>
"#,
        &[
            &name,
            &percent(class.average_precision),
            &percent(class.auroc),
            &name,
            &path,
        ],
    )
}
