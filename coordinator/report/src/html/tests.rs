//! Tests of the HTML report with hostile names: its content is correct, names are escaped, and it loads no
//! external resources.

use coordinator_core::calibration::Calibration;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::schedule::GroupLrs;
use coordinator_core::warning::{Warning, WarningKind};
use rundir::record::{JournalEntry, JournalLine};
use rundir::{MistakeImage, StoredRun};
use scoring::{Confusion, Evaluated, Evaluation, Metric, Objective};

use super::*;
use crate::assessment::{EvaluatedSet, Example, SetKind};
use crate::fixture;
use crate::remarks::tests::set;

const HOSTILE: &str = r#"<script>alert("1")</script>"#;
const SETTINGS: &str = "data = \"a & 'b'\"\nseed = 7\n";

/// Returns an evaluation in which 3 `crab` images are predicted as `HOSTILE`, and 1 the other way round.
fn judged() -> Assessment {
    let mut confusion = Confusion::new(2);
    for (truth, predicted) in [(1, 0), (1, 0), (1, 1)] {
        confusion.add(truth, predicted);
    }
    for (truth, predicted) in [(0, 1), (1, 0)] {
        confusion.record(Evaluated {
            sample: truth,
            truth,
            predicted,
            loss: 2.0,
        });
    }
    let example = |thumbnail| Example {
        path: format!("data/{HOSTILE}.jpg"),
        thumbnail,
    };
    let image = MistakeImage {
        image: 0,
        probability: 0.75,
        jpeg: format!("/9j/{HOSTILE}"),
        plain: Some(format!("/9j/plain{HOSTILE}")),
    };
    let set = EvaluatedSet {
        examples: vec![example(Some(image)), example(None)],
        ..EvaluatedSet::new(SetKind::Validation, confusion.into(), Some(0.5))
    };
    Assessment {
        names: vec![HOSTILE.to_owned(), "crab".to_owned()],
        sets: vec![set],
        data_warnings: vec![Warning::new(WarningKind::Other, HOSTILE.to_owned(), "")],
        calibration: Some(Calibration {
            chooses_epoch: false,
            lowest_loss: None,
            temperature: 1.4,
            error_before: 0.0625,
            error: 0.012,
        }),
        ..Assessment::default()
    }
}

fn report(losses: &[f64], assessment: Option<Assessment>) -> Report {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("the run");
    fixture::run(&path, SETTINGS, losses, Some(("max_epochs", true)));
    let report = Report::of(StoredRun::read(&path).unwrap()).unwrap();
    Report {
        lost_by_candidates: Vec::new(),
        assessment,
        ..report
    }
}

fn ids(document: &str) -> Vec<&str> {
    let parts = document.split(" id=\"").skip(1);
    parts.filter_map(|part| part.split('"').next()).collect()
}

#[test]
fn names_become_no_markup_and_nothing_is_asked_from_elsewhere() {
    let document = render(&report(&[0.5, 0.25], Some(judged())));
    assert!(document.contains("&lt;script&gt;alert(&quot;1&quot;)&lt;/script&gt;"));
    assert!(document.contains("a &amp; &#39;b&#39;"));
    let [before, after] = [0.0625, 0.012].map(crate::words::percent);
    let calibrated = format!("calibration error is {before} before and {after} after temperature");
    assert!(document.contains(&calibrated));
    assert_eq!(document.matches("<script").count(), 1, "its own");
    // The SVG namespace is an identifier, which browsers do not fetch.
    let document = document.replace("http://www.w3.org/2000/svg", "");
    for forbidden in [
        "http:", "https:", "src=\"/", "url(", "@import", "<link", "<iframe", "fetch(",
    ] {
        assert!(!document.contains(forbidden), "{forbidden}");
    }
    let mut sources = document.split("src=\"").skip(1).peekable();
    assert!(sources.peek().is_some());
    assert!(sources.all(|source| source.starts_with("data:image/")));
}

#[test]
fn all_parts_are_there_in_order_and_reach_each_other() {
    let document = render(&report(&[0.5, 0.25], Some(judged())));
    let sections = "mistakes confusion outputs curves rates timing journal settings repeat";
    let mut before = 0;
    for id in sections.split(' ') {
        let at = document.find(&format!("<section class=\"card\" id=\"{id}\""));
        let at = at.unwrap_or_else(|| panic!("no section {id}"));
        assert!(at > before, "{id}");
        before = at;
        assert!(document.contains(&format!("<a href=\"#{id}\">")), "{id}");
    }
    let mut unique = ids(&document);
    let all = unique.len();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(unique.len(), all, "each id once");
    for reference in ["aria-labelledby=\"", "aria-describedby=\""] {
        for part in document.split(reference).skip(1) {
            let id = part.split('"').next().unwrap();
            assert!(unique.contains(&id), "{id}");
        }
    }
    let count = |part: &str| document.matches(part).count();
    for tag in ["table", "section", "div", "g", "li"] {
        let opened = count(&format!("<{tag} ")) + count(&format!("<{tag}>"));
        assert_eq!(opened, count(&format!("</{tag}>")), "{tag}");
    }
    assert_eq!(count("<table"), count("<caption"));
    assert_eq!(count("<h1"), 1);
}

#[test]
fn the_mistakes_lead_to_a_review_of_the_run() {
    let document = evaluation(Path::new("the run"), "4 images", &judged());
    assert!(document.contains("<code>coordinator review &#39;the run&#39;</code>"));
}

#[test]
fn only_a_run_that_augments_shows_augmented_images() {
    for (augment, is_shown) in [("none", false), ("flip", true)] {
        let mut report = report(&[0.5], None);
        report.inputs = Some(vec![0]);
        report.settings = coordinator_config::Asked::from_texts([("augment", augment)])
            .unwrap()
            .or(&report.settings);
        let document = render(&report);
        assert!(document.contains("Preprocessed"));
        assert_eq!(document.contains("Augmented"), is_shown);
    }
}

#[test]
fn an_evaluation_begins_with_the_mistakes() {
    let document = evaluation(Path::new("the run"), "4 images of <x>", &judged());
    assert!(document.contains("The best weights of the run on 4 images of &lt;x&gt;."));
    assert!(!document.contains("<script>alert"));
    assert_eq!(
        ids(&document).join(" "),
        "main now state headline figures weakest mistakes mistakes-title heat-maps outputs outputs-title confusion confusion-title"
    );
}

#[test]
fn the_most_frequent_pair_comes_first_and_shares_are_of_the_true_class() {
    let document = render(&report(&[0.5], Some(judged())));
    let confusion = document.split("id=\"confusion\"").nth(1).unwrap();
    let rows = confusion.split("<tr>").skip(2);
    for (row, cells) in rows.zip([[">3<", ">75 %<"], [">1<", ">100 %<"]]) {
        assert!(cells.iter().all(|cell| row.contains(cell)), "{row}");
    }
    assert!(confusion.contains("<title>crab predicted as crab: 1 of 4</title>"));
}

#[test]
fn a_run_says_what_it_was_and_a_mistake_without_an_image_is_named() {
    let document = render(&report(&[0.5, 0.25], Some(judged())));
    for said in [
        "It ended because all epochs are done.",
        "The best epoch is 2, with a validation loss of 0.2500.",
        "the run&#39;</code>",
        "1 to 2",
        "2 of 4 mistakes on 5 validation images, the highest loss first.",
    ] {
        assert!(document.contains(said), "{said}");
    }
    assert_eq!(document.matches("class=\"file\">data/").count(), 2);
    assert_eq!(
        document.matches("src=\"data:image/jpeg").count(),
        2,
        "with and without its heat map"
    );
    let document = render(&report(&[], None));
    assert!(!document.contains("id=\"curves\"") && !document.contains("id=\"outputs\""));
    assert!(!render(&report(&[0.5], None)).contains("id=\"curves\""));
}

#[test]
fn the_weakest_class_and_the_epoch_from_which_losses_count_are_named() {
    let mut report = report(&[0.5, 0.25], Some(judged()));
    report.settings.early_stopping_start = Some(2);
    let document = render(&report);
    for said in [
        "Weakest class on the validation images: <a href=\"#outputs\"><b><bdi>&lt;script",
        "The losses count from epoch 2 on, and epoch 2 is the best of those",
        "The best epoch from 2 on is 2",
    ] {
        assert!(document.contains(said), "{said}");
    }
}

#[test]
fn pictures_without_heat_maps_get_no_explanation_of_them() {
    let mut results = judged();
    let thumbnail = &mut results.sets[0].examples[0].thumbnail;
    thumbnail.as_mut().unwrap().plain = None;
    let mut report = report(&[0.5], Some(results));
    report.predictions = Some(vec![0]);
    assert!(!render(&report).contains("Brighter regions"));
}

#[test]
fn the_test_accuracy_leads_and_the_validation_accuracy_is_qualified() {
    let mut report = report(&[0.5], Some(judged()));
    let weights = "/data/cache/resnet18.safetensors".to_owned();
    report.settings.pretrained = weights.parse().ok();
    let test = Evaluation::from_scores(&[(Metric::Accuracy, 0.73)].into(), 100);
    report.assessment = Some(Assessment {
        names: vec!["crab".to_owned(), HOSTILE.to_owned()],
        sets: vec![
            EvaluatedSet::new(SetKind::Test, test, Some(1.0)),
            set(SetKind::Validation, [(92, 92), (0, 8)]),
        ],
        ..Assessment::default()
    });
    let document = render(&report).replace('\u{a0}', " ");
    let mut rest = document.as_str();
    for said in [
        "<dt>Test accuracy</dt><dd>73.00 %<span class=\"aside\">100 images</span><span class=\"aside\">95 % CI 63.6 to 80.7 %",
        "<dt>Validation accuracy</dt><dd>92.00 %",
        "baseline 92.00 %",
        "<dt>Validation balanced accuracy</dt><dd>50.00 %",
        "no validation image is predicted as &lt;script&gt;",
        "19.0 points above the test accuracy",
        "from the weights in resnet18.safetensors on",
    ] {
        rest = rest.split_once(said).unwrap_or_else(|| panic!("{said}")).1;
    }
    assert!(!document.to_lowercase().contains("top-5"));
}

#[test]
fn slices_that_fit_the_ranks_are_shown() {
    let mut report = report(&[0.5], None);
    let joined = JournalEntry::Joined {
        worker: 0,
        host: "host".to_owned(),
        local_rank: None,
    };
    let rebalanced = JournalEntry::Rebalanced {
        epoch: 3,
        samples: vec![12, 4],
        seconds_per_sample: vec![0.001, 0.003],
        gain: 0.5,
    };
    let events = [joined, rebalanced].map(|entry| JournalLine {
        time: String::new(),
        entry,
    });
    report.run.record.events.extend(events);
    let document = render(&report);
    for said in ["From epoch 3 on", ">75.00 %<", ">25.00 %<", ">3.00<"] {
        assert!(document.contains(said), "{said}");
    }
}

#[test]
fn a_small_matrix_leads_and_frozen_groups_share_a_column() {
    let mut report = report(&[0.5], Some(judged()));
    report.run.record.epochs[0].lrs = GroupLrs::uniform(["stem", "block1", "block2", "head"], 0.0);
    let document = render(&report);
    assert!(document.contains(">stem to block2</th>") && document.contains(">head</th>"));
    assert_eq!(document.matches(">frozen</td>").count(), 2);
    let (_, confusion) = document.split_once("id=\"confusion\"").unwrap();
    assert!(confusion.find("scroll matrix").unwrap() < confusion.find("<details>").unwrap());
    assert!(document.contains("<code>coordinator predict</code>"));
}

#[test]
fn a_hundred_classes_fit() {
    let classes: Vec<String> = (0..102).map(|class| format!("class {class:03}")).collect();
    let mut confusion = Confusion::new(102);
    for sample in 0..1020 {
        let wrong = sample % 7 == 0;
        let predicted = if wrong { sample * 13 } else { sample };
        confusion.add(sample % 102, predicted % 102);
    }
    let evaluation = Evaluation::from(confusion).with_top5(Some(1.0));
    let judged = Assessment {
        names: classes,
        sets: vec![EvaluatedSet::new(
            SetKind::Validation,
            evaluation,
            Some(0.5),
        )],
        ..Assessment::default()
    };
    let document = render(&report(&[0.5], Some(judged)));
    assert!(document.contains("<dt>Validation top-5 accuracy</dt>"));
    assert!(document.contains("The 50 most frequent of "));
    assert!(document.len() < 200_000, "{} bytes", document.len());
}

#[test]
fn losses_that_are_no_numbers_leave_a_gap() {
    let mut report = report(&[0.5], None);
    report.run.record.epochs.push(FinishedEpoch {
        epoch: 2,
        train_loss: f64::NAN,
        validation_loss: f64::INFINITY,
        ..FinishedEpoch::default()
    });
    let document = render(&report);
    // The loss is `null` in the chart's data and a dash in the table.
    assert!(document.contains("&quot;train_loss&quot;:null"));
    assert!(document.contains(">–<"));
}

#[test]
fn only_a_run_with_several_ranks_has_a_scaling_efficiency() {
    let mut report = report(&[0.5], None);
    let mut rendered = |ranks, seconds| {
        report.run.record.epochs = vec![crate::timing::tests::epoch(ranks, seconds)];
        timing::section(&report).unwrap().body.into_string()
    };
    let several = rendered(2, [12.0, 3.0, 1.0]);
    for expected in [
        "Compute</dt><dd>12 s<span>75 %",
        "All-reduce</dt><dd>3.0 s<span>19 %",
        "Data wait</dt><dd>1.0 s<span>6 %",
        "Scaling efficiency</dt><dd>75 %",
        ">75 %</td></tr>",
    ] {
        assert!(several.contains(expected), "{expected} in {several}");
    }
    let alone = rendered(1, [12.0, 0.0, 4.0]);
    assert!(
        alone.contains("Data wait</dt><dd>4.0 s<span>25 %"),
        "{alone}"
    );
    assert!(!alone.to_lowercase().contains("efficiency"), "{alone}");
}

/// Renders a run with two outputs, the second of which is always 0. Returns the markup of the page's content.
fn output_report(objective: Objective, truths: [f32; 4], predicted: [f32; 4]) -> String {
    let targets = truths.map(|truth| scoring::Targets::from_iter([(0, truth)]));
    let predictions = scoring::Predictions {
        objective,
        samples: (0..).zip(&targets).collect(),
        outputs: &predicted.map(|value| [value, -9.0]).concat(),
    };
    let evaluation = predictions.calibrate(&scoring::moments(targets.iter(), 2));
    let mut report = report(&[0.5], None);
    report.objective = objective;
    report.predictions = Some(Vec::new());
    report.run.record.epochs[0].scores = evaluation.scores();
    let set = EvaluatedSet {
        examples: vec![Example {
            path: HOSTILE.to_owned(),
            thumbnail: None,
        }],
        ..EvaluatedSet::new(SetKind::Validation, evaluation.bootstrap(), Some(0.5))
    };
    report.assessment = Some(Assessment {
        objective,
        names: vec![HOSTILE.to_owned(), "rare".to_owned()],
        sets: vec![set],
        ..Assessment::default()
    });
    let document = render(&report);
    let content = &document[document.find("<main").unwrap()..document.find("</main").unwrap()];
    let text = content.to_lowercase().replace("class=", "");
    for absent in ["accura", "class", "<script"] {
        assert!(!text.contains(absent), "{absent} in {content}");
    }
    content.to_owned()
}

#[test]
fn a_multi_label_report_qualifies_its_metrics() {
    let (truths, predicted) = ([1.0, 0.0, 1.0, 0.0], [3.0, 2.0, 1.0, -1.0]);
    let content = output_report(Objective::MultiLabel, truths, predicted);
    for said in [
        "<dt>Validation mAP</dt><dd>83.33 %",
        "baseline 50.00 %",
        "<dt>Validation F1</dt><dd>80.00 %",
        "F1 are optimistic",
        "no validation image has rare",
        "88.08 %</b></dd></div><div><dt>true</dt><dd><b>absent",
    ] {
        assert!(content.contains(said), "{said} in {content}");
    }
    assert!(!content.contains("scatter"));
}

#[test]
fn a_regression_report_plots_its_values_and_admits_a_useless_model() {
    let (truths, predicted) = ([10.0, 20.0, 30.0, 40.0], [40.0, 30.0, 20.0, 10.0]);
    let content = output_report(Objective::Regression, truths, predicted);
    for said in [
        "<dt>Validation MAE</dt><dd>14.50",
        "baseline 5.000",
        "the validation MAE does not beat the baseline",
        ">-3.000<",
        "needs at least 9 validation images",
        r#"<circle cx="21" cy="21""#,
    ] {
        assert!(content.contains(said), "{said} in {content}");
    }
    assert_eq!(content.matches("<circle").count(), 8);
}
