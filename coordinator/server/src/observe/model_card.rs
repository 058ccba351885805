//! Generates a run's model card in the format of the Hugging Face Hub
//! (<https://huggingface.co/docs/hub/model-cards>). It performs no I/O.

use models::preprocessing::{ExifOrientation, Preprocessing, Resize, Transparency};
use models::{Model, Readout};
use report::assessment::{Assessment, EvaluatedSet, SetKind};
use report::scores::{DASH, capitalized, format_value, heading, output_rows};
use report::wording::Wording;
use rundir::{DELIVERED, Delivered};
use scoring::{Evaluation, Metric, Objective};
use serde_json::json;

use super::view::RunView;

mod hub;

/// The template of the model card's usage section, with placeholders in braces.
const USAGE: &str = include_str!("model_card/usage.md");
/// The usage example for architectures that torchvision implements.
const TORCHVISION: &str = include_str!("model_card/torchvision.md");
/// The section on use for a model that takes bands of measurements.
const MEASUREMENTS: &str = include_str!("model_card/measurements.md");
/// The usage example for a model that was exported from PyTorch.
const EXPORTED: &str = include_str!("model_card/exported.md");
/// The usage example for architectures that timm implements and torchvision does not.
const TIMM: &str = include_str!("model_card/timm.md");
/// The usage example for a multilayer head, which runs beside timm's backbone.
const MULTILAYER: &str = include_str!("model_card/multilayer.md");
/// The section on use in the folder of `export --format hf`.
const HUB: &str = include_str!("model_card/hub.md");
/// The end of that folder's `inference.py`, after `load_image`.
const HUB_INFERENCE: &str = include_str!("model_card/hub_inference.py.txt");

#[derive(Debug, Clone, PartialEq, Default)]
pub struct About {
    pub name: String,
    pub objective: Objective,
    pub model: Model,
    pub readout: Readout,
    pub data: String,
    pub is_demo: bool,
    /// The file name of the pretrained weights, or `None` if the model was randomly initialised.
    pub pretrained: Option<String>,
    pub preprocessing: Preprocessing,
    /// Whether the first epoch is a linear probe.
    pub probes_first: bool,
    pub settings: Vec<(String, String)>,
}

/// The extent of a run's training.
#[derive(Debug, Clone, Copy)]
pub struct Course {
    /// The number of training images.
    pub images: usize,
    pub epochs: usize,
    pub best_epoch: u32,
}

impl About {
    /// A Python program that classifies `image.jpg` with `model.onnx`. It reads the run's preprocessing from the
    /// model's metadata, so it is right for every run.
    pub const ONNX_EXAMPLE: &str = include_str!("model_card/onnx_example.py.txt");

    /// Returns the part of the [example](Self::ONNX_EXAMPLE) that defines `load_image`.
    pub fn image_loader() -> &'static str {
        let parts = Self::ONNX_EXAMPLE.split_once("\nmodel = onnxruntime");
        parts.map_or(Self::ONNX_EXAMPLE, |(definition, _)| definition)
    }

    /// Returns the contents of timm's `config.json`, or `None` if there are no best weights or timm lacks the
    /// architecture.
    pub(super) fn config(&self, view: &RunView) -> Option<String> {
        view.record.best()?;
        let outputs = view.best_evaluation().map(Evaluation::output_stats);
        hub::config(self, &view.data.classes, outputs)
    }

    pub fn card(&self, results: &Assessment, course: Course) -> String {
        let text = [
            self.front_matter(results, self.is_in_torchvision()),
            self.summary(results, course),
            self.usage(results.delivered),
            self.training(course.epochs),
        ];
        text.concat()
    }

    /// Returns `config.json`, `README.md` and `inference.py` for a repository of the Hub, or `None` if timm lacks the
    /// architecture.
    pub fn hub_files(&self, results: &Assessment, course: Course) -> Option<[String; 3]> {
        let validation = results.set(SetKind::Validation);
        let config = hub::config(
            self,
            &results.names,
            validation.map(|set| set.evaluation.output_stats()),
        )?;
        let has_threshold =
            validation.is_some_and(|set| !set.evaluation.operating_points.is_empty());
        let libraries = match self.preprocessing.resize == Resize::Squash && !has_threshold {
            true => {
                "For opaque and upright 8-bit images, `transformers.pipeline(\"image-classification\", model=FOLDER)` and \
                 timm's own transform give the same outputs, but apply no thresholds."
            }
            false => {
                "timm and transformers load the model too, but predict other classes by themselves, because they cannot \
                 express its resizing or its threshold."
            }
        };
        let card = [
            self.front_matter(results, false).replace("  - onnx\n", ""),
            self.summary(results, course)
                .replace("`labels.txt`", "`config.json`"),
            HUB.replace("{libraries}", libraries),
            self.training(course.epochs),
        ];
        let load_image = Self::image_loader().replacen(
            "onnxruntime",
            "json, pathlib, safetensors, timm, torch",
            1,
        );
        Some([config, card.concat(), load_image + HUB_INFERENCE])
    }

    fn wording(&self) -> &'static Wording {
        Wording::of(self.objective)
    }

    fn is_in_torchvision(&self) -> bool {
        let weights = self.model.pretrained();
        weights.is_some_and(|weights| weights.torchvision_file.is_some())
    }

    /// Returns the card's YAML front matter. Strings are quoted as JSON, which is a subset of YAML.
    fn front_matter(&self, results: &Assessment, is_for_torchvision: bool) -> String {
        let metric = |kind: &str, name: &str, value: f64| {
            // A non-finite value becomes `null`, which is valid in both JSON and YAML.
            let (name, value) = (json!(name), json!(value));
            format!(
                "          - type: {kind}\n            name: {name}\n            value: {value}\n"
            )
        };
        // Only the splits of the data set have a loss, and a name on the Hub.
        let result = |set: &EvaluatedSet| {
            let scores = set.evaluation.scores();
            let scores = scores.iter().map(|(kind, value)| {
                metric(
                    kind.key().trim_start_matches("top5_"),
                    &heading(kind),
                    value,
                )
            });
            let metrics =
                scores.collect::<String>() + &metric("loss", self.wording().loss_name, set.loss?);
            Some(self.result(set.kind.name(), &metrics))
        };
        let results = String::from_iter(results.sets.iter().rev().filter_map(result));
        let (task, headline) = (
            self.wording().hub_task,
            Metric::headline(self.objective).key(),
        );
        let (library, tag) = match self.model.pretrained() {
            None => ("", ""),
            Some(_) if self.readout == Readout::Multilayer => ("", ""),
            Some(_) if is_for_torchvision => ("library_name: torchvision\n", "  - torchvision\n"),
            Some(_) => ("library_name: timm\n", "  - timm\n"),
        };
        format!(
            "---\n\
             # The licence of the weights is yours to choose, subject to those of the images and the\n\
             # initial weights: https://huggingface.co/docs/hub/repositories-licenses\n\
             license: other\n\
             {library}pipeline_tag: {task}\n\
             tags:\n  - {task}\n  - {}\n{tag}  - onnx\n\
             metrics:\n  - {headline}\n\
             model-index:\n  - name: {}\n    results:\n{results}---\n\n",
            self.model.name(),
            json!(self.name)
        )
    }

    fn result(&self, split: &str, metrics: &str) -> String {
        let (task, data) = (self.wording().hub_task, json!(self.data));
        format!(
            "      - task:\n          type: {task}\n        dataset:\n          \
             name: {data}\n          type: imagefolder\n          split: {split}\n        \
             metrics:\n{metrics}"
        )
    }

    fn summary(&self, results: &Assessment, course: Course) -> String {
        let taught = match results.is_of_student() {
            true => {
                " It was distilled from another model, and any unlabelled images count among those."
            }
            false => "",
        };
        let method = match self.readout {
            Readout::LastLayer => "fine-tuned",
            Readout::Multilayer => "with a multilayer head, trained",
        };
        let text = format!(
            "# {}\n\n{} {method} on {}: {}, {} training images.{taught}\n\n{}",
            escaped(&self.name),
            self.model.title(),
            escaped(&self.data),
            self.objective.format_outputs(results.names.len()),
            course.images,
            figures(results)
        );
        let names: Vec<String> = results.names.iter().map(|name| escaped(name)).collect();
        text + &format!(
            "\nThe weights are from epoch {}, the best epoch according to early stopping.\n\n\
             {}, in the order of the outputs (also in `labels.txt`): {}.\n\n",
            course.best_epoch,
            capitalized(self.objective.output_nouns()[1]),
            names.join(", ")
        )
    }

    fn usage(&self, delivered: Delivered) -> String {
        let preprocessing = &self.preprocessing;
        let [height, width] = preprocessing.image_size.sides();
        let resized = match preprocessing.resize {
            Resize::Squash => format!("resized by `transforms.Resize(({height}, {width}))`"),
            Resize::Crop if height == width => {
                format!("resized by `transforms.Resize({width}), transforms.CenterCrop({width})`")
            }
            Resize::Crop => {
                format!("scaled to cover {height} x {width} pixels, cropped to their middle")
            }
            // torchvision has no letterbox transform.
            Resize::Letterbox => {
                format!(
                    "letterboxed to {height} x {width} pixels with the fill colour (124, 116, 104)"
                )
            }
        };
        let library = match self.model.pretrained() {
            None if self.model.graph().is_some() => EXPORTED,
            None => "",
            Some(_) if self.readout == Readout::Multilayer => &self.multilayer_example(),
            Some(_) if self.is_in_torchvision() && preprocessing.channels() == 3 => TORCHVISION,
            Some(_) => TIMM,
        };
        let ([returns, outputs], [call, rust]) =
            (self.wording().onnx_returns, self.wording().onnx_calls);
        let python =
            Self::ONNX_EXAMPLE.replace(Wording::of(Objective::default()).onnx_calls[0], call);
        let (usage, [mean, std]) = (
            if preprocessing.reads_measurements() || preprocessing.declarations.has_masks() {
                MEASUREMENTS
            } else {
                USAGE
            },
            preprocessing.mean_and_std(),
        );
        let dtype = if preprocessing.intensity_range.is_fixed() {
            "float32"
        } else {
            "uint8"
        };
        usage
            .replace("{bands}", &preprocessing.bands.to_string())
            .replace("{range}", &preprocessing.intensity_range.to_string())
            .replace("{dtype}", dtype)
            .replace("{returns}", returns)
            .replace("{js_outputs}", outputs)
            .replace("{rust_output}", rust)
            .replace("{library}", library)
            .replace("{weights}", delivered.single().file())
            .replace(
                "{folder}",
                if delivered == Delivered::Candidate {
                    DELIVERED
                } else {
                    "."
                },
            )
            .replace("{resized}", &resized)
            .replace("{mean}", &format!("{mean:?}"))
            .replace("{std}", &format!("{std:?}"))
            .replace("{model}", self.model.name())
            .replace("{onnx_example}", &python)
            .replace(
                "{transparency}",
                &self.preprocessing.transparency.to_string(),
            )
            .replace("{browser_limits}", &self.browser_limits())
    }

    fn multilayer_example(&self) -> String {
        let input = self.preprocessing.input_shape();
        let architecture = self
            .model
            .architecture(input)
            .with_readout(self.readout, input);
        let taps = Vec::from_iter(architecture.taps.iter().map(|tap| &tap.module));
        let mut arguments = format!("in_chans={}", input.channels);
        let mut tokens = String::new();
        if let Some(grid) = architecture.patch_grid() {
            arguments += &format!(", img_size={:?}", input.size.sides());
            tokens = format!(
                "        parts.append(x[:, 0])\n        x = x[:, 1:].mT.unflatten(2, {:?})\n",
                grid.sides()
            );
        }
        MULTILAYER
            .replace("{arguments}", &arguments)
            .replace("{classifier}", architecture.classifier)
            .replace("{taps}", &format!("{taps:?}"))
            .replace("{tokens}", &tokens)
    }

    /// Returns sentences on the images that a canvas cannot hold as this run decoded them.
    fn browser_limits(&self) -> String {
        let orientation = match self.preprocessing.exif_orientation {
            ExifOrientation::Ignore => {
                "Browsers apply the EXIF orientation and this run does not, so remove that tag from a photo first."
            }
            ExifOrientation::Apply => "The image must be upright, as browsers draw a JPEG file.",
        };
        let transparency = match self.preprocessing.transparency {
            Transparency::Ignore => {
                " This run uses the colours under transparent pixels, which a canvas discards, so the image must be opaque."
            }
            _ => "",
        };
        if self.model.graph().is_some() || self.readout == Readout::Multilayer {
            return format!("{orientation}{transparency}");
        }
        format!(
            "{orientation}{transparency} The page of `coordinator export --format html` needs no such preparation for JPEG and PNG files."
        )
    }

    fn training(&self, epochs: usize) -> String {
        let start = match &self.pretrained {
            Some(file) => format!("the weights of {}", escaped(file)),
            None => "random weights".to_owned(),
        };
        let epochs = coordinator_core::words::count(epochs, "epoch");
        let mut text = format!(
            "## Training\n\nTraining began with {start}, and ended after {epochs}.\n\n\
             | setting | value |\n|---|---|\n"
        );
        let settings = self.settings.iter();
        for (key, value) in settings.filter(|(key, value)| self.wording().shows_setting(key, value))
        {
            text += &format!("| {} | {} |\n", escaped(key), escaped(value));
        }
        text
    }
}

/// Returns the headline figure with the remarks on it, the table of the sets, and those of the outputs.
fn figures(results: &Assessment) -> String {
    let (objective, names) = (results.objective, &results.names);
    let mut text = String::new();
    if let Some(set) = results.sets.first() {
        text += &format!(
            "**{}: {}.**\n\n",
            heading(Metric::headline(objective)),
            set.headline()
        );
    }
    for (title, remark) in results.public_remarks() {
        text += &format!("**{title}:** {}.\n\n", escaped(&remark));
    }
    let metrics = Metric::all_of(objective).iter();
    let titles = ["set", "images"]
        .into_iter()
        .chain(metrics.clone().map(|metric| metric.title()));
    let mut rows = vec![Vec::from_iter(titles.chain(["loss"]).map(str::to_owned))];
    for EvaluatedSet {
        kind,
        evaluation,
        loss,
        ..
    } in &results.sets
    {
        let cells = metrics.clone().map(|metric| {
            let is_trivial = *metric == Metric::Top5Accuracy && names.len() <= 5;
            Some(format_value(
                *metric,
                evaluation.value(*metric).filter(|_| !is_trivial)?,
            ))
        });
        let images = (evaluation.samples > 0).then(|| evaluation.samples.to_string());
        let row = [Some(kind.name().to_owned()), images]
            .into_iter()
            .chain(cells);
        let row = row.chain([loss.map(|loss| format!("{loss:.4}"))]);
        rows.push(
            row.map(|cell| cell.unwrap_or_else(|| DASH.to_owned()))
                .collect(),
        );
    }
    text += &table(&rows);
    for set in results.detailed_sets() {
        let table = table(&output_rows(objective, names, &set.evaluation, usize::MAX));
        text += &format!(
            "\nOn {}:\n\n{table}\n{}\n",
            set.images(),
            results.notes(set).join(" ")
        );
    }
    text
}

/// Formats a Markdown table whose first row holds the headings.
fn table(rows: &[Vec<String>]) -> String {
    let line = |row: &Vec<String>| {
        row.iter().fold("|".to_owned(), |line, cell| {
            line + " " + &escaped(cell) + " |"
        })
    };
    let mut lines = Vec::from_iter(rows.iter().map(line));
    lines.insert(1, "|---".repeat(rows[0].len()) + "|");
    lines.join("\n") + "\n"
}

/// Escapes `text` so that Markdown renders it literally, in a paragraph or a table cell.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for letter in text.chars() {
        match letter {
            letter if letter.is_control() => escaped.push(' '),
            '<' => escaped.push_str("&lt;"),
            '&' => escaped.push_str("&amp;"),
            letter if "\\`*_{}[]()#+!|~>$".contains(letter) => escaped.extend(['\\', letter]),
            letter => escaped.push(letter),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use coordinator_core::Fact;
    use coordinator_core::event::{FinishedEpoch, TestFigures};
    use coordinator_core::split::Split;
    use rundir::record::RunRecord;
    use scoring::Confusion;

    use super::*;
    use crate::observe::fixture::{epoch_ended, run_without_classes};

    const COURSE: Course = Course {
        images: 3,
        epochs: 1,
        best_epoch: 1,
    };

    fn text(facts: &[Fact]) -> Option<String> {
        let about = About {
            name: "a \"b\": c".to_owned(),
            model: Model::named("resnet34").unwrap(),
            data: "my|data".to_owned(),
            pretrained: Some("resnet18-f37072fd.pth".to_owned()),

            preprocessing: Preprocessing {
                image_size: 64.into(),
                resize: Resize::Crop,
                transparency: Transparency::Black,
                ..Preprocessing::TORCHVISION
            },
            settings: vec![("layer-lr".to_owned(), "fc=1e-3".to_owned())],
            ..About::default()
        };
        let mut view = RunView::new(9, 1, RunRecord::default());
        for fact in facts.iter() {
            view.apply(fact);
        }
        Some(about.card(view.results.as_ref()?, COURSE))
    }

    fn facts() -> Vec<Fact> {
        let epoch = FinishedEpoch {
            epoch: 1,
            validation_loss: 0.25,
            scores: [(Metric::Accuracy, 0.5), (Metric::Top5Accuracy, 1.0)].into(),
            ..FinishedEpoch::default()
        };
        let confusion = Confusion::recorded(2, [(0, 0, 1), (0, 1, 1)], Vec::new()).unwrap();
        vec![
            Fact::SplitReady {
                duplicates: Vec::new(),
                flipped_classes: Vec::new(),
                state: Default::default(),
                fingerprint: String::new(),
                classes: vec!["*<b>|\n".to_owned(), "ä_b".to_owned()],
                files: Vec::new(),
                labels: Vec::new(),
                targets: Vec::new(),
                split: Split {
                    train: vec![0, 1, 2],
                    validation: vec![3, 4],
                    test: vec![5],
                },
            },
            epoch_ended(epoch, 1, confusion.into()),
        ]
    }

    #[test]
    fn a_regression_has_its_errors_and_its_own_examples() {
        let objective = Objective::Regression;
        let about = About {
            objective,
            model: Model::TINY,
            ..About::default()
        };
        let card = about.card(&run_without_classes(objective).results.unwrap(), COURSE);
        let parts = [
            "**MAE: 1.250 on 4 validation images (95 % CI",
            "| rust | 1.250 | 0.5000 | 1.500 |",
            "does not beat the baseline",
            "[values] = model.run([\"values\"]",
        ];
        crate::assert_contains(&card, &parts);
        assert!(!card.contains("accura"), "{card}");
        assert!(!card.contains("class"), "{card}");
    }

    #[test]
    fn a_card_counts_no_validation_image_that_was_skipped() {
        let mut facts = facts();
        if let Fact::SplitReady { split, .. } = &mut facts[0] {
            split.validation.push(6);
        }
        let card = text(&facts).unwrap();
        assert!(card.contains("50.00 % of 2 validation images"), "{card}");
    }

    #[test]
    fn a_card_has_the_figures_and_no_name_breaks_its_form() {
        let mut facts = facts();
        assert_eq!(text(&facts[..1]), None);
        let card = text(&facts).unwrap();
        for line in [
            "  - name: \"a \\\"b\\\": c\"",
            "          name: \"my|data\"",
            "            value: 0.5",
            "| validation | 2 | 50.00 % | – | 0.2500 |",
            "# a \"b\": c",
            "| layer-lr | fc=1e-3 |",
        ] {
            assert!(
                card.lines().any(|written| written == line),
                "{line} in {card}"
            );
        }
        let parts = [
            "ResNet34 fine-tuned",
            "torchvision.models.resnet34(",
            "on my\\|data: 2 classes, 3 training images",
            ": \\*&lt;b\\>\\| , ä\\_b.",
            "`transforms.Resize(64), transforms.CenterCrop(64)`",
            "const transparency = \"black\";",
            "Browsers apply the EXIF orientation and this run does not",
            "began with the weights of resnet18-f37072fd.pth",
        ];
        crate::assert_contains(&card, &parts);
        assert!(!card.contains("split: test"));
        facts.push(Fact::Tested(TestFigures {
            epoch: 1,
            loss: 0.75,
            scores: [(Metric::Accuracy, 1.0)].into(),
            evaluation: None,
            samples: 1,
        }));
        let card = text(&facts).unwrap();
        let lead = "**Accuracy: 100.00 % of 1 test image";
        let parts = [lead, "split: test", "| test | 1 | 100.00 % | – | 0.7500 |"];
        crate::assert_contains(&card, &parts);
    }
}
