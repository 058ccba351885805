//! Generates a run's model card in the format of the Hugging Face Hub
//! (<https://huggingface.co/docs/hub/model-cards>). It performs no I/O.

use std::fmt::Write;

use coordinator_core::event::FinishedEpoch;
use models::Model;
use models::preprocessing::{Preprocessing, Resize};
use report::accuracy::Accuracy;
use report::assessment::REFITTED;
use report::words::percent;
use serde_json::json;

use super::view::{RunView, Test};

mod hub;

/// The template of the model card's usage section, with placeholders in braces.
const USAGE: &str = include_str!("model_card/usage.md");
/// The usage example for architectures that torchvision implements.
const TORCHVISION: &str = include_str!("model_card/torchvision.md");
/// The usage example for a model that was exported from PyTorch.
const EXPORTED: &str = include_str!("model_card/exported.md");
/// The usage example for architectures that timm implements and torchvision does not.
const TIMM: &str = include_str!("model_card/timm.md");

#[derive(Debug, Clone, PartialEq, Default)]
pub struct About {
    pub name: String,
    pub model: Model,
    pub data: String,
    pub is_demo: bool,
    /// The file name of the pretrained weights, or `None` if the model was randomly initialised.
    pub pretrained: Option<String>,
    /// How to get pretrained weights, if their absence caused a random initialisation.
    pub weights_advice: Option<String>,
    pub image_size: u32,
    pub preprocessing: Preprocessing,
    pub settings: Vec<(String, String)>,
}

impl About {
    /// A Python program that classifies `image.jpg` with `model.onnx`. It reads the run's preprocessing from the
    /// model's metadata, so it is right for every run.
    pub const ONNX_EXAMPLE: &str = include_str!("model_card/onnx_example.py.txt");

    /// Returns the contents of timm's `config.json`, or `None` if there are no best weights or timm lacks the
    /// architecture.
    pub(super) fn config(&self, view: &RunView) -> Option<String> {
        view.record.best()?;
        hub::config(self, &view.data.classes)
    }

    pub(super) fn card(&self, view: &RunView) -> Option<String> {
        let best = view.record.best()?;
        let text = [
            self.front_matter(best, view.test),
            self.summary(best, view),
            self.usage(),
            self.training(view.record.epochs.len()),
        ];
        Some(text.concat())
    }

    fn is_in_torchvision(&self) -> bool {
        let weights = self.model.pretrained();
        weights.is_some_and(|weights| weights.torchvision_file.is_some())
    }

    /// Returns the card's YAML front matter. Strings are quoted as JSON, which is a subset of YAML.
    fn front_matter(&self, best: &FinishedEpoch, test: Test) -> String {
        let metric = |kind: &str, name: &str, value: f64| {
            // A non-finite value becomes `null`, which is valid in both JSON and YAML.
            let (name, value) = (json!(name), json!(value));
            format!(
                "          - type: {kind}\n            name: {name}\n            value: {value}\n"
            )
        };
        let top5 = best.validation_top5_accuracy;
        let validation = [
            Some(metric("accuracy", "Accuracy", best.validation_accuracy)),
            top5.map(|top5| metric("accuracy", "Top-5 accuracy", top5)),
            Some(metric("loss", "Cross entropy", best.validation_loss)),
        ];
        let mut results = self.result(
            "validation",
            &validation.into_iter().flatten().collect::<String>(),
        );
        if let Test::Made(figures) = test {
            let of_test = [
                metric("accuracy", "Accuracy", figures.accuracy),
                metric("loss", "Cross entropy", figures.loss),
            ];
            results += &self.result("test", &of_test.concat());
        }
        let (library, tag) = match self.model.pretrained() {
            None => ("", ""),
            Some(_) if self.is_in_torchvision() => {
                ("library_name: torchvision\n", "  - torchvision\n")
            }
            Some(_) => ("library_name: timm\n", "  - timm\n"),
        };
        format!(
            "---\n\
             # The licence of the weights is yours to choose, subject to those of the images and the\n\
             # initial weights: https://huggingface.co/docs/hub/repositories-licenses\n\
             license: other\n\
             {library}pipeline_tag: image-classification\n\
             tags:\n  - image-classification\n  - {}\n{tag}  - onnx\n\
             metrics:\n  - accuracy\n\
             model-index:\n  - name: {}\n    results:\n{results}---\n\n",
            self.model.name(),
            json!(self.name)
        )
    }

    fn result(&self, split: &str, metrics: &str) -> String {
        let data = json!(self.data);
        format!(
            "      - task:\n          type: image-classification\n        dataset:\n          \
             name: {data}\n          type: imagefolder\n          split: {split}\n        \
             metrics:\n{metrics}"
        )
    }

    fn summary(&self, best: &FinishedEpoch, view: &RunView) -> String {
        let [train, validation, _] = view.data.images;
        let validation = view.data.validated.unwrap_or(validation as u64);
        let About {
            name, model, data, ..
        } = self;
        let (fraction, total, image) = match view.test {
            Test::Made(test) => (test.accuracy, test.samples, "test image"),
            _ => (best.validation_accuracy, validation, "validation image"),
        };
        let counted = Accuracy::from_fraction(fraction, total);
        // After a resume, the size of the split may include corrupt images, which the accuracy leaves out.
        let accuracy = match (counted.fraction() - fraction).abs() < 1e-9 {
            true => report::words::measured(&counted, image),
            false => format!("{} of the {image}s", percent(fraction)),
        };
        let mut text = format!(
            "# {}\n\n\
             {} fine-tuned on {}: {} classes, {train} training images.\n\n\
             **Accuracy: {accuracy}.**\n\n\
             | set | images | accuracy | top-5 accuracy | loss |\n|---|---|---|---|---|\n\
             | validation | {validation} | {} | {} | {:.4} |\n",
            escaped(name),
            model.title(),
            escaped(data),
            view.data.classes.len(),
            percent(best.validation_accuracy),
            best.validation_top5_accuracy
                .filter(|_| view.data.classes.len() > 5)
                .map_or("–".to_owned(), percent),
            best.validation_loss
        );
        if let Test::Made(figures) = view.test {
            let (accuracy, loss) = (percent(figures.accuracy), figures.loss);
            text += &format!("| test | {total} | {accuracy} | – | {loss:.4} |\n");
        }
        let names: Vec<String> = view.data.classes.iter().map(|name| escaped(name)).collect();
        if self.setting("refit") == "true" && self.setting("head") == "probe" && best.epoch == 1 {
            text += &format!("\nWith `--refit`, {REFITTED}.\n");
        }
        text + &format!(
            "\nThe weights are from epoch {}, the best epoch according to early stopping.\n\n\
             Classes, in the order of the outputs (also in `labels.txt`): {}.\n\n",
            best.epoch,
            names.join(", ")
        )
    }

    fn usage(&self) -> String {
        let About {
            image_size: size,
            preprocessing,
            ..
        } = self;
        let resized = match preprocessing.resize {
            Resize::Squash => format!("resized by `transforms.Resize(({size}, {size}))`"),
            Resize::Crop => {
                format!("resized by `transforms.Resize({size}), transforms.CenterCrop({size})`")
            }
            // torchvision has no letterbox transform.
            Resize::Letterbox => {
                format!(
                    "letterboxed to {size} x {size} pixels with the fill colour (124, 116, 104)"
                )
            }
        };
        let library = match self.model.pretrained() {
            None if self.model.graph().is_some() => EXPORTED,
            None => "",
            Some(_) if self.is_in_torchvision() => TORCHVISION,
            Some(_) => TIMM,
        };
        USAGE
            .replace("{library}", library)
            .replace("{resized}", &resized)
            .replace("{mean}", &format!("{:?}", preprocessing.mean.0))
            .replace("{std}", &format!("{:?}", preprocessing.std.0))
            .replace("{model}", self.model.name())
            .replace("{onnx_example}", Self::ONNX_EXAMPLE)
            .replace("{transparency}", self.setting("transparency"))
            .replace("{browser_limits}", &self.browser_limits())
    }

    pub(super) fn setting(&self, name: &str) -> &str {
        let found = self.settings.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value)
    }

    /// Returns sentences on the images that a canvas cannot hold as this run decoded them.
    fn browser_limits(&self) -> String {
        let orientation = match self.setting("exif-orientation") {
            "ignore" => {
                "Browsers apply the EXIF orientation and this run does not, so remove that tag from a photo first."
            }
            _ => "The image must be upright, as browsers draw a JPEG file.",
        };
        let transparency = match self.setting("transparency") {
            "ignore" => {
                " This run uses the colours under transparent pixels, which a canvas discards, so the image must be opaque."
            }
            _ => "",
        };
        if self.model.graph().is_some() {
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
        for (key, value) in &self.settings {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "| {} | {} |", escaped(key), escaped(value));
        }
        text
    }
}

/// Escapes `text` so that Markdown renders it literally, in a paragraph or a table cell.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for letter in text.chars() {
        match letter {
            letter if letter.is_control() => escaped.push(' '),
            '<' => escaped.push_str("&lt;"),
            '&' => escaped.push_str("&amp;"),
            letter => {
                if "\\`*_{}[]()#+!|~>$".contains(letter) {
                    escaped.push('\\');
                }
                escaped.push(letter);
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use coordinator_core::Fact;
    use coordinator_core::early_stopping::Best;
    use coordinator_core::event::TestFigures;
    use coordinator_core::split::Split;
    use rundir::record::RunRecord;

    use super::*;
    use crate::observe::fixture::epoch_ended;

    fn text(facts: &[Fact]) -> Option<String> {
        let about = About {
            name: "a \"b\": c".to_owned(),
            model: Model::named("resnet34").unwrap(),
            data: "my|data".to_owned(),
            pretrained: Some("resnet18-f37072fd.pth".to_owned()),
            image_size: 64,
            preprocessing: Preprocessing {
                resize: Resize::Crop,
                ..Preprocessing::TORCHVISION
            },
            settings: [
                ("layer-lr", "fc=1e-3"),
                ("exif-orientation", "ignore"),
                ("transparency", "black"),
            ]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
            ..About::default()
        };
        let mut view = RunView::new(9, 1, RunRecord::default());
        for fact in facts.iter() {
            view.apply(fact);
        }
        about.card(&view)
    }

    fn facts() -> Vec<Fact> {
        let mut facts = vec![
            Fact::SplitReady {
                fingerprint: String::new(),
                classes: vec!["*<b>|\n".to_owned(), "ä_b".to_owned()],
                files: Vec::new(),
                labels: Vec::new(),
                split: Split {
                    train: vec![0, 1, 2],
                    validation: vec![3, 4],
                    test: vec![5],
                },
            },
            epoch_ended(
                FinishedEpoch {
                    epoch: 1,
                    validation_loss: 0.25,
                    validation_accuracy: 0.5,
                    validation_top5_accuracy: Some(1.0),
                    ..FinishedEpoch::default()
                },
                Best {
                    epoch: 1,
                    loss: 0.25,
                },
            ),
        ];
        if let Fact::EpochEnded { confusion, .. } = &mut facts[1] {
            confusion.add(0, 0);
            confusion.add(0, 1);
        }
        facts
    }

    #[test]
    fn a_card_counts_no_validation_image_that_was_skipped() {
        let mut facts = facts();
        if let Fact::SplitReady { split, .. } = &mut facts[0] {
            split.validation.push(6);
        }
        let card = text(&facts).unwrap();
        assert!(card.contains("50.00 % of 2 validation images"), "{card}");
        // A resumed run knows only the size of the validation set, and not how many of its images are corrupt.
        facts.reverse();
        let card = text(&facts).unwrap();
        assert!(card.contains("50.00 % of the validation images"), "{card}");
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
            assert!(card.lines().any(|of| of == line), "{line} in {card}");
        }
        for part in [
            "ResNet34 fine-tuned",
            "torchvision.models.resnet34(",
            "on my\\|data: 2 classes, 3 training images",
            ": \\*&lt;b\\>\\| , ä\\_b.",
            "`transforms.Resize(64), transforms.CenterCrop(64)`",
            "const transparency = \"black\";",
            "Browsers apply the EXIF orientation and this run does not",
            "began with the weights of resnet18-f37072fd.pth",
        ] {
            assert!(card.contains(part), "{part} in {card}");
        }
        assert!(!card.contains("split: test"));
        facts.push(Fact::Tested(TestFigures {
            epoch: 1,
            loss: 0.75,
            accuracy: 1.0,
            samples: 1,
        }));
        let card = text(&facts).unwrap();
        let lead = "**Accuracy: 100.00 % of 1 test image";
        for part in [lead, "split: test", "| test | 1 | 100.00 % | – | 0.7500 |"] {
            assert!(card.contains(part), "{part} in {card}");
        }
    }
}
