//! What to try next after a run.

use coordinator_config::{DataSource, Effort, Preset};
use models::bands::{Bands, IntensityRange};
use models::preprocessing::Resize;
use scoring::{Accuracy, Doubt};
use settings::training::ClassWeights;

use crate::assessment::{Assessment, SetKind, Training};

/// The factor from which shrinking the images may have erased what the model should see.
const LARGE_SCALE: f64 = 3.0;
/// The aspect ratio from which squashing to a square may have erased it too.
const LARGE_ASPECT_RATIO: f64 = 3.0;
/// The longer side in pixels that the photographs of ordinary cameras stay below.
const LARGEST_PHOTOGRAPH: u32 = 10_000;
/// A fraction from which more training has little to gain.
const NEARLY_PERFECT: f64 = 0.98;

/// A fraction below which another way to train promises more than class weights.
const POOR: f64 = 0.5;

/// A fraction below which a larger backbone is likely to repay its time.
const MEDIOCRE: f64 = 0.8;

const NEW_IMAGES: &str =
    "measure the model on images from another source, with `coordinator evaluate RUN --data DIR`";

impl Assessment {
    /// Whether these are the results of a run with `--teacher`.
    pub fn is_of_student(&self) -> bool {
        self.training
            .as_ref()
            .is_some_and(|training| training.settings.teacher.is_some())
    }

    /// Returns the arguments of `train` that would probably give a better model than the default recipe has.
    pub fn better_arguments(&self) -> Option<String> {
        let settings = &self.training.as_ref()?.settings;
        let (metric, estimate) = self.set(SetKind::Validation)?.evaluation.headline()?;
        let is_first_try = settings.recipe == Some(Preset::Default)
            && settings.weights().is_some()
            && settings.corrections.is_none()
            && settings.teacher.is_none()
            && settings.no_spawn != Some(true)
            && settings.data != Some(DataSource::Demo)
            && self.comparison.is_none();
        (is_first_try && metric.is_fraction() && estimate.value < MEDIOCRE)
            .then(|| format!("{} --recipe auto --workers auto", settings.flags_of_data()))
    }
}

impl Training {
    /// Returns the next thing to try, as a clause that starts in lower case.
    pub(crate) fn next_step(&self, results: &Assessment) -> String {
        let headline = results
            .sets
            .first()
            .and_then(|set| set.evaluation.headline());
        let fraction =
            headline.and_then(|(metric, estimate)| metric.is_fraction().then_some(estimate.value));
        let step = if self.is_interrupted {
            "continue the run with --resume"
        } else if self.has_non_finite_loss {
            "continue with --resume and --precision fp32 if the run computed in fp16, and otherwise with a lower --lr"
        } else if matches!(self.settings.data, None | Some(DataSource::Demo)) {
            "train on your own images with --data"
        } else if let Some(warning) = results.worse_than_earlier_model() {
            return warning.remedy;
        } else if let Some(advice) = self.flip_advice(results) {
            return advice;
        } else {
            return self.usual_step(results, fraction);
        };
        step.to_owned()
    }

    /// Returns the next step that follows from the figures and the data of a complete run, whose headline may be a
    /// `fraction`.
    fn usual_step(&self, results: &Assessment, fraction: Option<f64>) -> String {
        let is_perfect = fraction.is_some_and(|fraction| fraction >= NEARLY_PERFECT);
        let is_poor = fraction.is_some_and(|fraction| fraction < POOR)
            && self.settings.recipe != Some(Preset::Auto);
        let sets = || results.sets.iter();
        let is_weak = sets().any(|set| results.weakness(set).is_some());
        let is_leaking = results.leaks.spoil_held_out_images();
        let draws_split = !results.is_of_student() && self.settings.corrections.is_none();
        let step = if self.settings.training.class_weights == Some(ClassWeights::None)
            && !is_poor
            && self.neglects_small_classes(results)
        {
            "try --class-weights balanced, so that the small classes count as much as the large ones"
        } else if is_weak || !is_perfect && self.squashing().is_some() {
            return self.improvement(true);
        } else if is_poor && !is_leaking {
            return self.improvement(false);
        } else if is_leaking
            || results
                .data_warnings
                .iter()
                .any(|warning| warning.kind.is_about_data() && !warning.is_minor())
        {
            return format!("correct the data as the warnings say, or {NEW_IMAGES}");
        } else if draws_split && sets().all(|set| set.evaluation.has_few_images()) {
            "hold out more images with --validation-fraction, or score all of them with --folds 5"
        } else if is_perfect {
            NEW_IMAGES
        } else {
            return self.improvement(false);
        };
        step.to_owned()
    }

    /// Returns whether the training classes are unbalanced, and the model hardly predicts the small ones.
    fn neglects_small_classes(&self, results: &Assessment) -> bool {
        let mut sizes = self.class_sizes.clone();
        if sizes.is_empty() {
            // The validation images are usually a stratified sample, whereas a test set often has another source.
            let sample = results
                .set(SetKind::CrossValidated)
                .or(results.set(SetKind::Validation));
            let confusion = sample.and_then(|set| set.evaluation.confusion.as_ref());
            let classes = confusion
                .into_iter()
                .flat_map(|confusion| confusion.class_counts());
            sizes.extend(classes.map(|class| class.support));
        }
        let largest = sizes.iter().copied().max().unwrap_or_default();
        let is_small = |size: &u64| {
            let pair = Accuracy::from_classes(&[(0, largest), (0, *size)]);
            pair.unbalanced().is_some()
        };
        let evaluations = results.sets.iter().map(|set| &set.evaluation);
        let mut doubts =
            evaluations.flat_map(|set| [set.optimism(None), set.output_doubts()].concat());
        doubts.any(|doubt| match doubt {
            Doubt::MajorityDoesAsWell => sizes.iter().any(is_small),
            Doubt::NeverPredicted(classes) => classes
                .iter()
                .filter_map(|class| sizes.get(*class))
                .any(is_small),
            _ => false,
        })
    }

    /// Says how the model may get better, without repeating what the run has tried. If it has learned hardly
    /// anything, or its images are far from square, their resizing is the first suspect.
    fn improvement(&self, suspects_resizing: bool) -> String {
        let step = match (self.settings.recipe, self.settings.effort) {
            (Some(Preset::Probe), _) if self.settings.teacher.is_some() => {
                "for a better student, train a new one with more --unlabelled images or another --model"
            }
            _ if self.settings.teacher.is_some() => {
                "for a better student, train a new one with more --unlabelled images, more --epochs or a larger --image-size"
            }
            (Some(Preset::Auto), Some(Effort::Thorough)) => {
                "look for wrong labels with `coordinator review RUN`, or add images, cropped to what decides the label"
            }
            (Some(Preset::Auto), _) => {
                "try --effort thorough, which uses larger images and more backbones"
            }
            _ => "try --recipe auto, which compares several ways to train",
        };
        let resizing = Vec::from_iter(self.shrinkage().into_iter().chain(self.squashing()));
        match (!resizing.is_empty()).then(|| resizing.join("; ")) {
            Some(resizing) if suspects_resizing => format!("{resizing}; otherwise {step}"),
            Some(resizing) => format!("{step}; also, {resizing}"),
            None => step.to_owned(),
        }
    }

    /// Says how far the images were squashed, if that is far.
    fn squashing(&self) -> Option<String> {
        let [width, height] = self
            .original_size
            .filter(|_| self.settings.preprocessing.resize == Some(Resize::Squash))?;
        let size = self.settings.preprocessing.image_size?;
        let stretch = (f64::from(width) * f64::from(size.height))
            / (f64::from(height.max(1)) * f64::from(size.width));
        let ratio = f64::from(width.max(height)) / f64::from(width.min(height).max(1));
        let target = if size.is_square() {
            "a square".to_owned()
        } else {
            format!("{size} px")
        };
        (stretch.max(1.0 / stretch) >= LARGE_ASPECT_RATIO).then(|| {
            format!("images of {ratio:.0}:1 were squashed to {target}: try an --image-size HEIGHTxWIDTH with their proportions, or --resize letterbox")
        })
    }

    /// Returns whether the images seem to be ordinary photographs, whose label is about the whole picture. Scans and
    /// mosaics have bands or an intensity range, or are larger than a camera's pictures.
    fn is_of_photographs(&self) -> bool {
        let reading = &self.settings.preprocessing;
        let is_huge = self
            .original_size
            .is_some_and(|size| size.iter().any(|side| *side > LARGEST_PHOTOGRAPH));
        matches!(reading.bands, None | Some(Bands::Auto | Bands::Rgb))
            && matches!(
                reading.intensity_range,
                None | Some(IntensityRange::Auto | IntensityRange::None)
            )
            && !is_huge
    }

    /// Says how far the images have shrunk, if that is far.
    fn shrinkage(&self) -> Option<String> {
        let [width, height] = self.original_size?;
        let size = self.settings.preprocessing.image_size?;
        let (across, down) = (
            f64::from(width) / f64::from(size.width),
            f64::from(height) / f64::from(size.height),
        );
        let scale = match self.settings.preprocessing.resize {
            Some(Resize::Crop) => across.min(down),
            _ => across.max(down),
        };
        let tiles = if self.is_of_photographs() {
            ""
        } else {
            " or cut the images into tiles"
        };
        (scale >= LARGE_SCALE).then(|| {
            format!(
                "images of {width} × {height} px shrank by a factor of {scale:.0} to --image-size {size}: if details of \
                 less than {:.0} px matter, use a larger size{tiles}",
                2.0 * scale
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use coordinator_core::warning::{Warning, WarningKind};

    use super::*;
    use crate::remarks::tests::assessed;

    fn training(settings: &str, original_size: [u32; 2]) -> Training {
        Training {
            settings: toml::from_str(&format!("data = 'photos'\nimage-size = 64\n{settings}"))
                .unwrap(),
            original_size: Some(original_size),
            ..Training::default()
        }
    }

    fn advice(settings: &str, original_size: [u32; 2], counts: (u64, u64)) -> String {
        training(settings, original_size)
            .next_step(&assessed(&[(SetKind::Validation, [counts; 2])]))
    }

    #[test]
    fn a_model_that_neglects_a_small_class_is_told_of_class_weights() {
        let advice = |weights, small| {
            let training = training(&format!("class-weights = '{weights}'"), [64, 64]);
            training.next_step(&assessed(&[(SetKind::Validation, [(90, 90), small])]))
        };
        assert!(advice("none", (0, 10)).contains("--class-weights balanced"));
        assert!(!advice("none", (9, 10)).contains("--class-weights"));
        assert!(!advice("balanced", (0, 10)).contains("--class-weights"));
    }

    #[test]
    fn a_model_that_is_mostly_wrong_is_told_of_the_auto_recipe_first() {
        let results = assessed(&[(SetKind::Validation, [(40, 90), (0, 10)])]);
        let advice = training("class-weights = 'none'", [64, 64]).next_step(&results);
        assert!(advice.contains("--recipe auto"), "{advice}");
    }

    #[test]
    fn a_mediocre_first_model_gets_a_command_with_the_same_data() {
        let arguments = |settings: &str, counts| {
            let results = Assessment {
                training: Some(training(
                    &format!("pretrained = 'a.pth'\n{settings}"),
                    [64, 64],
                )),
                ..assessed(&[(SetKind::Validation, [counts; 2])])
            };
            results.better_arguments()
        };
        let own = "recipe = 'default'\ngroup-pattern = '^(.)'\ntest-fraction = 0.2\nbands = '2'\nepochs = 3";
        assert_eq!(
            arguments(own, (30, 50)).unwrap(),
            "photos --group-pattern='^(.)' --bands=2 --test-fraction=0.2 --recipe auto --workers auto"
        );
        assert_eq!(arguments(own, (45, 50)), None);
        assert_eq!(arguments("recipe = 'auto'", (30, 50)), None);
    }

    #[test]
    fn class_weights_are_advised_by_the_training_classes_and_not_the_held_out_ones() {
        let is_advised = |class_sizes: &[u64], test| {
            let training = Training {
                class_sizes: class_sizes.to_vec(),
                ..training("class-weights = 'none'", [64, 64])
            };
            let results = assessed(&[(SetKind::Test, test), (SetKind::Validation, [(8, 10); 2])]);
            training.next_step(&results).contains("--class-weights")
        };
        let unbalanced = [(90, 90), (0, 10)];
        let balanced = [(50, 50), (0, 50)];
        assert!(!is_advised(&[3, 3], unbalanced));
        assert!(!is_advised(&[], unbalanced));
        assert!(is_advised(&[90, 10], unbalanced));
        assert!(is_advised(&[90, 10], balanced));
        // Weights would count the class that is never predicted even less.
        assert!(!is_advised(&[10, 90], balanced));
    }

    #[test]
    fn strong_squashing_comes_before_a_warning_about_the_data() {
        let mut results = assessed(&[(SetKind::Validation, [(40, 50); 2])]);
        results
            .data_warnings
            .push(Warning::new(WarningKind::DuplicatesAcrossSets, "", ""));
        let advice =
            |resize, size| training(&format!("resize = '{resize}'"), size).next_step(&results);
        assert!(advice("squash", [176, 8]).starts_with("images of 22:1 were squashed"));
        assert!(advice("squash", [128, 96]).starts_with("correct the data"));
        assert!(advice("letterbox", [176, 8]).starts_with("correct the data"));
    }

    #[test]
    fn the_advice_never_repeats_what_the_run_has_tried() {
        for (settings, counts, expected) in [
            ("recipe = 'transfer'", (25, 50), "try --recipe auto"),
            ("recipe = 'auto'", (25, 50), "try --effort thorough"),
            (
                "recipe = 'auto'\neffort = 'thorough'",
                (25, 50),
                "look for wrong labels",
            ),
            ("", (5, 5), "hold out more images"),
            (
                "",
                (50, 50),
                "measure the model on images from another source",
            ),
        ] {
            let advice = advice(settings, [128, 96], counts);
            assert!(advice.starts_with(expected), "{advice}");
        }
    }

    #[test]
    fn a_non_finite_loss_comes_before_any_improvement() {
        let training = Training {
            has_non_finite_loss: true,
            ..Training::default()
        };
        let advice = training.next_step(&assessed(&[(SetKind::Validation, [(25, 50); 2])]));
        assert!(advice.contains("--precision fp32"), "{advice}");
    }

    #[test]
    fn tiles_are_advised_for_scans_but_not_for_photographs() {
        for (settings, size, is_advised) in [
            (
                "bands = 'auto'\nintensity-range = 'auto'",
                [4000, 3000],
                false,
            ),
            ("bands = 'rgb'", [20_000, 20_000], true),
            ("bands = 'all:12'", [1000, 1000], true),
            ("intensity-range = '0:4095'", [1000, 1000], true),
        ] {
            let advice = advice(settings, size, (25, 50));
            assert_eq!(advice.contains("tiles"), is_advised, "{advice}");
        }
    }

    #[test]
    fn the_advice_names_the_scale_of_images_that_shrank_far() {
        for (settings, factor) in [("", 25), ("resize = 'crop'", 4)] {
            let advice = advice(settings, [1600, 256], (25, 50));
            let expected = format!(
                "images of 1600 × 256 px shrank by a factor of {factor} to --image-size 64"
            );
            assert!(advice.starts_with(&expected), "{advice}");
        }
    }
}
