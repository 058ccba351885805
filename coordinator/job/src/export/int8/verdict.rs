//! Judges quantised models by their metric on the validation images, and by how close they stay to the float model.
//! Their latency is shown, but decides nothing.

use coordinator_core::words::count;
use report::scores::{format_value, percent};
use rundir::trade_off::{Latency, MeasuredModel};
use scoring::difference::Difference;
use scoring::{DecisionRule, ImageGroups, Metric, Objective, Targets, Truth};

use super::agreement::Agreement;
use super::drift::Drift;
use super::{Int8Mode, VALIDATION_IMAGES};
use crate::output::table;

/// The largest accepted loss of accuracy or of mean average precision.
const TOLERANCE: f64 = 0.01;
/// The largest accepted growth of any regression target's error, as a share of it.
const RELATIVE_TOLERANCE: f64 = 0.02;
/// A small validation set lets a damaged model pass the tolerance by chance, but it shows the deviation of its outputs
/// reliably. Above this one, the next mode is tried.
const MAX_DEVIATION: f64 = 0.15;
/// Likewise, the lowest share of all measured images on which a model must agree with the float model.
/// It also applies to the validation images alone, which the training images may far outnumber.
const MIN_AGREEMENT: f64 = 0.9;
/// A smaller ratio of latencies may be noise.
const SLOWER: f64 = 1.1;

pub(super) struct Measured {
    /// A row for each validation image, and then for some training images.
    pub(super) outputs: Vec<f32>,
    /// The number of outputs in a row.
    pub(super) width: usize,
    pub(super) bytes: u64,
    /// The median time of one image.
    pub(super) seconds: f64,
}

struct Row {
    /// The float model has none.
    mode: Option<Int8Mode>,
    value: f64,
    interval: Option<[f64; 2]>,
    excess: Excess,
    drift: Drift,
    agreement: f64,
    agrees_on_validation: bool,
    bytes: u64,
    seconds: f64,
}

/// Whether a model loses more than the tolerance on the validation images.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Excess {
    None,
    /// It does, but the paired 95 % confidence interval of the loss includes zero.
    WithinNoise,
    Clear,
}

/// The figures of the float model and of each mode that was tried. Its methods judge the chosen one.
pub struct Verdict {
    metric: Metric,
    /// How the float model decides between classes.
    rule: DecisionRule,
    /// The number of validation images.
    images: usize,
    /// The groups of the validation images.
    groups: ImageGroups,
    /// The number of validation and training images.
    all_images: usize,
    processor: String,
    float: Row,
    tried: Vec<Row>,
    chosen: Option<Int8Mode>,
    /// The headline metric of the chosen model on the test set.
    test: Option<f64>,
}

impl Excess {
    /// `float` and `own` have a row of finite outputs for each image of `truth`.
    fn new(
        truth: Truth<'_>,
        groups: &ImageGroups,
        float: &[f32],
        own: &[f32],
        rules: [&DecisionRule; 2],
    ) -> Self {
        let width = float.len() / truth.labels.len();
        // Rounding must not reject exactly one image in a hundred.
        let of_fraction =
            |found: Difference| Self::of(&found, found.before - found.after > TOLERANCE + 1e-9);
        match truth.objective {
            Objective::SingleLabel => {
                let (float, own) = (truth.hits(float, rules[0]), truth.hits(own, rules[1]));
                of_fraction(Difference::of_accuracies(&float, &own, groups))
            }
            Objective::MultiLabel => of_fraction(Difference::of_outputs(truth, float, own, groups)),
            Objective::Regression => {
                let of_target = |at: usize| {
                    let target = |row: &Targets| [(0, row.get(at as u32))].into_iter().collect();
                    let truth = Truth {
                        targets: &truth.targets.iter().map(target).collect::<Vec<_>>(),
                        stats: &truth.stats[at..=at],
                        ..truth
                    };
                    let [float, own]: [Vec<f32>; 2] = [float, own]
                        .map(|outputs| outputs.chunks(width).map(|row| row[at]).collect());
                    let found = Difference::of_outputs(truth, &float, &own, groups);
                    Self::of(
                        &found,
                        found.after > (1.0 + RELATIVE_TOLERANCE) * found.before,
                    )
                };
                (0..width).map(of_target).max().unwrap_or(Self::None)
            }
        }
    }

    fn of(difference: &Difference, exceeds_tolerance: bool) -> Self {
        if !exceeds_tolerance {
            Self::None
        } else if difference.interval.is_some() && difference.is_improvement().is_none() {
            Self::WithinNoise
        } else {
            Self::Clear
        }
    }
}

impl Row {
    fn new(
        mode: Option<Int8Mode>,
        truth: Truth<'_>,
        rule: &DecisionRule,
        groups: &ImageGroups,
        float: &Measured,
        own: &Measured,
    ) -> Self {
        let [of_float, outputs] =
            [float, own].map(|model| &model.outputs[..truth.labels.len() * model.width]);
        let is_finite = outputs.iter().all(|output| output.is_finite());
        let drift = Drift::new(truth, of_float, outputs);
        let stats = drift.stats(truth.stats);
        let rules = [rule, &drift.rule(rule)];
        let agreement = Agreement::new(
            truth,
            own.width,
            &float.outputs,
            &own.outputs,
            &stats,
            rules,
        );
        Self {
            mode,
            value: if is_finite {
                truth.headline(outputs, rules[1])
            } else {
                f64::NAN
            },
            interval: is_finite
                .then(|| truth.headline_interval(outputs, rules[1], groups))
                .flatten(),
            excess: if is_finite {
                Excess::new(truth, groups, of_float, outputs, rules)
            } else {
                Excess::Clear
            },
            drift,
            agreement: agreement.share(),
            agrees_on_validation: agreement.holds_on_first(truth.labels.len(), MIN_AGREEMENT),
            bytes: own.bytes,
            seconds: own.seconds,
        }
    }

    fn name(&self) -> String {
        self.mode.map_or("float32".to_owned(), |mode| {
            format!("int8, {}", settings::word(&mode))
        })
    }

    fn is_close(&self) -> bool {
        self.drift.deviation() <= MAX_DEVIATION
            && self.agreement >= MIN_AGREEMENT
            && self.agrees_on_validation
    }

    /// Returns whether no safer mode needs to be tried.
    fn is_faithful(&self) -> bool {
        self.excess == Excess::None && self.is_close()
    }

    /// A small validation set makes any loss look like noise, so that excuses only a model that is close to the float one.
    fn is_accepted(&self) -> bool {
        self.excess == Excess::None || self.excess == Excess::WithinNoise && self.is_close()
    }
}

impl Verdict {
    pub(super) fn new(
        truth: Truth<'_>,
        rule: &DecisionRule,
        groups: ImageGroups,
        float: &Measured,
        processor: String,
    ) -> Result<Self, String> {
        let metric = Metric::headline(truth.objective);
        let all_images = float.outputs.len() / float.width;
        let float = Row::new(None, truth, rule, &groups, float, float);
        if !float.value.is_finite() {
            return Err(format!(
                "--int8 cannot be measured: the model has no {} on its validation images; train with more of them",
                metric.title()
            ));
        }
        Ok(Self {
            metric,
            rule: rule.clone(),
            images: truth.labels.len(),
            groups,
            all_images,
            processor,
            float,
            tried: Vec::new(),
            chosen: None,
            test: None,
        })
    }

    /// Adds a mode, and chooses it.
    pub(super) fn add(
        &mut self,
        mode: Int8Mode,
        truth: Truth<'_>,
        float: &Measured,
        own: &Measured,
    ) {
        self.tried.push(Row::new(
            Some(mode),
            truth,
            &self.rule,
            &self.groups,
            float,
            own,
        ));
        self.choose(mode);
    }

    pub(super) fn choose(&mut self, mode: Int8Mode) {
        self.chosen = Some(mode);
    }

    pub(super) fn set_test(&mut self, value: f64) {
        self.test = Some(value).filter(|value| value.is_finite());
    }

    /// Returns the accepted modes, the best first. If there is none, it returns the one that deviates least.
    pub(super) fn ranking(&self) -> Vec<Int8Mode> {
        let mut rows: Vec<&Row> = self.tried.iter().collect();
        // NaN comes last, whatever its sign.
        let deviation = |row: &Row| row.drift.deviation().abs();
        rows.sort_by(|one, other| deviation(one).total_cmp(&deviation(other)));
        rows.sort_by_key(|row| (!row.is_accepted(), !row.is_faithful(), !row.is_close()));
        let accepted = rows.iter().filter(|row| row.is_accepted()).count();
        rows.iter()
            .take(accepted.max(1))
            .filter_map(|row| row.mode)
            .collect()
    }

    fn chosen(&self) -> &Row {
        self.tried
            .iter()
            .find(|row| row.mode == self.chosen)
            .unwrap_or(&self.float)
    }

    /// Returns the name of the chosen model in the table.
    pub fn name(&self) -> String {
        self.chosen().name()
    }

    pub(super) fn drift(&self) -> &Drift {
        &self.chosen().drift
    }

    pub(super) fn is_faithful(&self) -> bool {
        self.chosen().is_faithful()
    }

    /// Describes the loss of the headline metric, if that exceeds the tolerance and noise does not explain it.
    pub fn loss(&self) -> Option<String> {
        (!self.chosen().is_accepted()).then(|| self.describe_excess())
    }

    fn describe_excess(&self) -> String {
        let excess = if self.metric.lower_is_better() {
            format!(
                "and adds {} to a target's error, beyond the tolerance of {} %",
                percent(self.drift().error_growth()),
                100.0 * RELATIVE_TOLERANCE
            )
        } else {
            format!("beyond the tolerance of {} point", 100.0 * TOLERANCE)
        };
        let [before, after] =
            [&self.float, self.chosen()].map(|row| format_value(self.metric, row.value));
        let metric = self.metric.title();
        let images = count(self.images, "validation image");
        format!("int8 takes the {metric} from {before} to {after} on {images}, {excess}")
    }

    /// Returns the figures of all models for the run's report.
    pub fn measurements(&self) -> Vec<MeasuredModel> {
        let rows = [&self.float].into_iter().chain(&self.tried);
        rows.map(|row| self.measured(row)).collect()
    }

    /// Returns the figures of the chosen model.
    pub fn measurement(&self) -> MeasuredModel {
        self.measured(self.chosen())
    }

    fn measured(&self, row: &Row) -> MeasuredModel {
        let sample =
            (self.images == VALIDATION_IMAGES).then(|| format!(", on {} images", self.images));
        MeasuredModel {
            name: format!(
                "export: {}{}",
                row.name(),
                sample.as_deref().unwrap_or_default()
            ),
            metric: row.value,
            interval: row.interval,
            test: self.test.filter(|_| row.mode == self.chosen),
            file: None,
            bytes: row.bytes,
            latency: Latency {
                seconds: row.seconds,
                processor: self.processor.clone(),
                runtime: "ONNX Runtime".to_owned(),
            },
        }
    }

    /// Returns a table of all models, and the remarks about the chosen one.
    pub fn describe(&self) -> String {
        let heading = [
            "model",
            self.metric.title(),
            "deviation",
            "MB",
            "ms",
            "agreement",
        ]
        .map(str::to_owned);
        let rows = [&self.float].into_iter().chain(&self.tried).map(|row| {
            vec![
                row.name(),
                format_value(self.metric, row.value),
                percent(row.drift.deviation()),
                format!("{:.1}", row.bytes as f64 / 1e6),
                format!("{:.1}", 1e3 * row.seconds),
                percent(row.agreement),
            ]
        });
        let mut text = table(
            &Vec::from_iter([heading.to_vec()].into_iter().chain(rows)),
            1,
        );
        text += &format!(
            "Measured on {} in ONNX Runtime, on one thread of {}.\n\
             The deviation is the error of the outputs, relative to their spread.\n\
             The agreement is the share of predictions that stay the same, on {}.\n",
            count(self.images, "validation image"),
            self.processor,
            count(self.all_images, "image"),
        );
        if let Some(test) = self.test {
            let value = format_value(self.metric, test);
            text += &format!(
                "The test {} of `{}` is {value}.\n",
                self.metric.title(),
                self.name()
            );
        }
        text + &self.remarks()
    }

    /// Returns the lines that qualify the chosen model.
    pub fn remarks(&self) -> String {
        let mut text = String::new();
        if self.drift().deviation() > MAX_DEVIATION {
            text += "The deviation is large, so the model may lose more on other images.\n";
        }
        if !self.chosen().agrees_on_validation {
            text += &format!(
                "On the validation images alone, the agreement is below {} %.\n",
                100.0 * MIN_AGREEMENT
            );
        }
        if self.chosen().excess == Excess::WithinNoise && self.chosen().is_accepted() {
            text += &format!(
                "{}.\nThat is within the noise of so few images, and the predictions agree, so the model is accepted.\n",
                self.describe_excess()
            );
        }
        if self.chosen().seconds > SLOWER * self.float.seconds {
            text += "On this processor, int8 is slower than float32.\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use scoring::moments;

    use super::*;

    /// Judges the modes that have these `outputs`, in their order.
    fn judge_all(
        truth: Truth<'_>,
        float: Vec<f32>,
        outputs: Vec<Vec<f32>>,
        seconds: f64,
    ) -> Verdict {
        let measured = |outputs, seconds| Measured {
            outputs,
            width: 2,
            bytes: 1,
            seconds,
        };
        let float = measured(float, 1.0);
        let groups = ImageGroups::independent(truth.labels.len());
        let mut verdict = Verdict::new(
            truth,
            &DecisionRule::default(),
            groups,
            &float,
            "a CPU".to_owned(),
        )
        .unwrap();
        for (mode, own) in std::iter::zip(
            [Int8Mode::Full, Int8Mode::Partial, Int8Mode::Weights],
            outputs,
        ) {
            verdict.add(mode, truth, &float, &measured(own, seconds));
        }
        verdict
    }

    fn judge(truth: Truth<'_>, float: Vec<f32>, own: Vec<f32>, seconds: f64) -> Verdict {
        judge_all(truth, float, vec![own], seconds)
    }

    fn of_first_class(labels: &[u32]) -> Truth<'_> {
        Truth {
            objective: Objective::SingleLabel,
            labels,
            targets: &[],
            stats: &[],
        }
    }

    /// Returns the logits of 30 validation images and 90 training images. Their margins are `by` larger than 0.5, 1.5 and
    /// so on, except that this many training images are `flipped`.
    fn small_set(by: f32, flipped: u8) -> Vec<f32> {
        let margin = |image: u8| {
            let margin = f32::from(image) + 0.5 + by;
            if (30..30 + flipped).contains(&image) {
                -margin
            } else {
                margin
            }
        };
        (0..120).flat_map(|image| [margin(image), 0.0]).collect()
    }

    #[test]
    fn noise_excuses_one_image_of_thirty_only_if_the_models_agree_on_all_images() {
        let verdict = |by, flipped| {
            judge(
                of_first_class(&[0; 30]),
                small_set(0.0, 0),
                small_set(by, flipped),
                1.0,
            )
        };
        let unlucky = verdict(-0.7, 0);
        assert_eq!((unlucky.loss(), unlucky.is_faithful()), (None, false));
        for words in ["to 96.67 %", "within the noise", "99.17 %", "on 120 images"] {
            assert!(unlucky.describe().contains(words), "{}", unlucky.describe());
        }
        assert!(verdict(-0.7, 20).loss().is_some());
        // Three images are within the noise too, but the outputs deviate far.
        assert!(verdict(-3.0, 0).loss().is_some());
    }

    #[test]
    fn training_images_do_not_hide_changed_validation_predictions() {
        // The first `lost` of 1,000 images are close to the boundary, and cross it.
        let verdict = |validation: usize, lost: u16| {
            let outputs = |near: f32| -> Vec<f32> {
                let margin = |image| {
                    if image < lost {
                        near
                    } else {
                        f32::from(image) + 1.0
                    }
                };
                (0..1000).flat_map(|image| [margin(image), 0.0]).collect()
            };
            let labels = vec![0; validation];
            judge(of_first_class(&labels), outputs(0.01), outputs(-0.01), 1.0)
        };
        for (validation, lost) in [(30, 4), (10, 3), (10, 2)] {
            let damaged = verdict(validation, lost);
            assert_eq!(damaged.chosen().excess, Excess::WithinNoise);
            assert!(damaged.loss().is_some(), "{lost} of {validation}");
            let text = damaged.describe();
            assert!(text.contains("alone, the agreement is below"), "{text}");
            assert!(!text.contains("the predictions agree"), "{text}");
        }
        for (validation, lost) in [(30, 3), (5, 1)] {
            assert_eq!(verdict(validation, lost).loss(), None);
        }
    }

    #[test]
    fn the_best_mode_is_kept_if_a_later_one_loses_more() {
        let ranking = |shifts: [f32; 3]| {
            let outputs = shifts.map(|by| small_set(by, 0)).into();
            judge_all(of_first_class(&[0; 30]), small_set(0.0, 0), outputs, 1.0).ranking()
        };
        assert_eq!(ranking([-9.0, 3.0, -4.0]), [Int8Mode::Partial]);
        assert_eq!(
            ranking([9.0, -9.0, -0.7]),
            [Int8Mode::Weights, Int8Mode::Full]
        );
        assert_eq!(ranking([f32::NAN, -5.0, -9.0]), [Int8Mode::Partial]);
    }

    #[test]
    fn a_mode_must_keep_the_accuracy_and_the_outputs_whatever_its_speed() {
        let truth = Truth {
            objective: Objective::SingleLabel,
            labels: &[0; 100],
            targets: &[],
            stats: &[],
        };
        let shifted = |by: f32| {
            Vec::from_iter((0..100_u8).flat_map(|image| [f32::from(image) + 0.5 + by, 0.0]))
        };
        let verdict = |by, seconds| judge(truth, shifted(0.0), shifted(by), seconds);

        assert!(verdict(-1.0, 2.0).is_faithful());
        assert!(verdict(-1.0, 2.0).describe().contains("slower"));
        assert!(!verdict(-1.0, 0.5).describe().contains("slower"));
        assert!(!verdict(-2.0, 0.5).is_faithful());
        // The outputs are close and 94 % of the predictions agree, but the loss is more than noise.
        let clear = verdict(-6.0, 0.5);
        assert!(clear.chosen().is_close());
        assert!(clear.loss().unwrap().contains("from 100.00 % to 94.00 %"));
        assert!(verdict(f32::NAN, 0.5).loss().is_some());
        let lucky = verdict(20.0, 0.5);
        assert!(lucky.loss().is_none() && !lucky.is_faithful());
        assert!(lucky.describe().contains("is large"));
    }

    #[test]
    fn a_target_in_large_units_does_not_hide_the_loss_of_another() {
        let targets = [0.0, 1.0].map(|value| Targets::from_iter([(0, 1e4 * value), (1, value)]));
        let stats = moments(targets.iter(), 2);
        let truth = Truth {
            objective: Objective::Regression,
            labels: &[0; 2],
            targets: &targets,
            stats: &stats,
        };
        let outputs = |error: f32| vec![1e3, error, 9e3, 1.0 + error];
        let loses = |error| {
            judge(truth, outputs(0.1), outputs(error), 1.0)
                .loss()
                .is_some()
        };
        assert_eq!(
            [0.05, 0.101, 0.103, f32::NAN].map(loses),
            [false, false, true, true]
        );
        // One error grows by a fifth and the other shrinks, which two images do not tell from noise.
        let noisy = judge(truth, outputs(0.1), vec![1e3, 0.12, 9e3, 1.09], 1.0);
        assert_eq!(
            (noisy.chosen().excess, noisy.loss()),
            (Excess::WithinNoise, None)
        );
    }
}
