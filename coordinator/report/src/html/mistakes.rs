//! The report's sections on the worst mistakes and on the sample predictions.

use std::path::Path;

use scoring::Mistake;

use super::markup::{Base64, Html};
use super::{Section, home};
use crate::assessment::{Assessment, EvaluatedSet, Example, SetKind};
use crate::facts::Report;
use crate::wording::Wording;
use crate::words::{self, percent};

impl Assessment {
    /// Returns the set whose mistakes a run's report shows. That is the test set, which gives the headline figure, if it has
    /// pictures of any.
    pub fn pictured(&self) -> Option<&EvaluatedSet> {
        let has_pictures = |set: &&EvaluatedSet| {
            set.examples
                .iter()
                .any(|example| example.thumbnail.is_some())
        };
        let test = self.set(SetKind::Test).filter(has_pictures);
        test.or_else(|| self.set(self.examined))
    }
}

pub(super) fn section(
    results: &Assessment,
    set: Option<&EvaluatedSet>,
    run: &Path,
) -> Option<Section> {
    let set = set?;
    let (evaluation, images) = (&set.evaluation, set.images());
    evaluation.outputs.first()?;
    let mistakes = evaluation.mistakes.iter().zip(&set.examples);
    let wrong =
        (evaluation.confusion.as_ref()).map(|confusion| confusion.samples() - confusion.correct());
    let which = match (mistakes.len(), wrong) {
        (0, None | Some(0)) => {
            let body = Html::with_note(format!("There is no mistake on {images}."));
            return Some(Section::new("mistakes", "Worst mistakes", body));
        }
        (shown, Some(wrong)) if shown as u64 != wrong => format!("{shown} of {wrong} mistakes"),
        (_, Some(_)) => "All mistakes".to_owned(),
        (_, None) => "The worst mistakes".to_owned(),
    };
    let origin = match set.kind {
        SetKind::CrossValidated => {
            " The heat maps are those of the saved weights, which have seen the training images."
        }
        SetKind::Test if results.is_refitted => {
            " The heat maps are those of the probe before its refit."
        }
        _ => "",
    };
    // A student has its teacher's labels.
    let reviewed = if results.is_of_student() {
        "TEACHER".to_owned()
    } else {
        home::shell_word(run, home::directory().as_deref())
    };
    let mut body = Html::with_note(format!(
        "{which} on {images}, the highest loss first. A large error may be an error in the data, so check these images. \
         To find and correct wrong labels in the run's data, use `coordinator review {reviewed}`."
    ));
    let heat_map = format!("{}{origin}", Wording::of(results.objective).heat_map);
    let mut thumbnails = set
        .examples
        .iter()
        .filter_map(|example| example.thumbnail.as_ref());
    // Only an image with a heat map is also stored without it.
    if thumbnails.any(|thumbnail| thumbnail.plain.is_some()) {
        body.add(
            "<input type=\"checkbox\" id=\"heat-maps\"> <label class=\"note\" for=\"heat-maps\">Show heat maps. {}</label>\n",
            &[&heat_map],
        );
    }
    body.raw("<ol class=\"worst\">\n");
    for (mistake, example) in mistakes {
        body.push(item(results, mistake, example, origin.is_empty()));
    }
    body.raw("</ol>\n");
    Some(Section::new("mistakes", "Worst mistakes", body))
}

/// `has_own_pictures` says whether the weights that made the `mistake` have drawn the `example`.
fn item(
    results: &Assessment,
    mistake: &Mistake,
    example: &Example,
    has_own_pictures: bool,
) -> Html {
    let wording = Wording::of(results.objective);
    let name = |output: u32| {
        results
            .names
            .get(output as usize)
            .cloned()
            .unwrap_or_default()
    };
    let [noun, _] = results.objective.output_nouns();
    let mut html = Html::default();
    html.raw("<li>");
    if let Some(thumbnail) = &example.thumbnail {
        for jpeg in thumbnail.plain.iter().chain([&thumbnail.jpeg]) {
            html.thumbnail(&wording.mistake(mistake, &results.names), jpeg);
        }
    }
    let (value, truth, _) = (wording.caption)(mistake.predicted, mistake.truth.into(), None);
    let value = if wording.has_probabilities {
        percent(mistake.predicted)
    } else {
        value
    };
    let (predicted, facts) = match mistake.confused_with {
        Some(other) => {
            // The loss is not calibrated, so only the picture knows the probability that `predict` gives.
            let shown = example.thumbnail.as_ref().filter(|_| has_own_pictures);
            let probability =
                shown.map(|own| ("with probability", percent(own.probability.into())));
            let facts = probability
                .into_iter()
                .chain([("labelled", name(mistake.output))]);
            (name(other), facts.collect())
        }
        None => (value, vec![("true", truth), (noun, name(mistake.output))]),
    };
    html.add(
        "<dl><div><dt>predicted</dt><dd><b class=\"bad\">{}</b></dd></div>",
        &[&predicted],
    );
    for (term, text) in facts {
        html.add("<div><dt>{}</dt><dd><b>{}</b></dd></div>", &[&term, &text]);
    }
    html.add(
        "<div><dt>loss</dt><dd>{}</dd></div></dl><p class=\"file\">{}</p></li>\n",
        &[&words::loss(mistake.loss), &example.path],
    );
    html
}

pub(super) fn predictions(report: &Report) -> Option<Section> {
    let predictions = Wording::of(report.objective).predictions;
    let drawn = Base64(report.predictions.as_ref()?);
    let body = Html::of(
        r#"<p class="note">{}.</p>
<div class="scroll drawing" tabindex="0" role="region" aria-label="The predicted images"><img alt="{}" src="data:image/png;base64,{}"></div>
"#,
        &[&predictions, &predictions, &drawn],
    );
    Some(Section::new("predictions", "Predictions", body))
}
