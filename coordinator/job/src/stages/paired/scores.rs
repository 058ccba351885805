//! Scores two models on what their classes, labels or targets have in common, so that a change of those is no gain.

use coordinator_core::correspondence::{Match, class_of};
use scoring::difference::Difference;
use scoring::{DecisionRule, ImageGroups, Metric, Objective, OutputStats, Targets, Truth};

/// An image that both runs have held out.
pub(super) struct Image<'a> {
    /// The logits or regression values of the earlier and of the later model.
    pub(super) outputs: [&'a [f32]; 2],
    /// Its targets in the later run, by which both models are judged.
    pub(super) targets: &'a Targets,
    /// Its targets in the earlier run, if they are known.
    pub(super) earlier: Option<&'a Targets>,
    pub(super) group: usize,
}

/// How a model turns its outputs into decisions.
#[derive(Clone, Default)]
pub(super) struct Decider<'a> {
    pub(super) rule: DecisionRule,
    /// The statistics of each label or target.
    pub(super) stats: &'a [OutputStats],
}

/// Returns the groups of the `images` that count, and the difference of the `metric` on them.
pub(super) fn difference(
    objective: Objective,
    metric: Metric,
    models: [Decider<'_>; 2],
    matches: &[Match],
    images: &[Image<'_>],
) -> Option<(ImageGroups, Difference)> {
    let compared: Vec<&Match> = matches.iter().filter(|found| found.is_compared).collect();
    let (groups, difference) = if objective.has_classes() {
        of_classes(metric, models.map(|model| model.rule), &compared, images)?
    } else {
        of_targets(
            objective,
            metric,
            models.map(|model| model.stats),
            &compared,
            images,
        )?
    };
    difference.is_defined().then_some((groups, difference))
}

/// Each model chooses among the `compared` matches, by the sum of its probabilities for their classes, unless one of
/// them reaches its threshold.
fn of_classes(
    metric: Metric,
    rules: [DecisionRule; 2],
    compared: &[&Match],
    images: &[Image<'_>],
) -> Option<(ImageGroups, Difference)> {
    // With a single choice, both models would always be right.
    compared.get(1)?;
    let match_with = |run: usize, class: usize| {
        compared
            .iter()
            .position(|found| found.outputs[run].contains(&class))
    };
    let match_of = |run: usize, targets: &Targets| match_with(run, class_of(targets)?);
    let scores = |run: usize, logits: &[f32]| {
        let score =
            |found: &&Match| log_sum_exp(found.outputs[run].iter().map(|class| logits[*class]));
        Vec::from_iter(compared.iter().map(score))
    };
    let predicted = |run: usize, logits: &[f32]| {
        let flagged = rules[run]
            .flagged(logits)
            .and_then(|class| match_with(run, class as usize));
        flagged.unwrap_or_else(|| DecisionRule::default().class(&scores(run, logits)) as usize)
    };
    let (mut counted, mut labels) = (Vec::new(), Vec::new());
    for image in images {
        let Some(truth) = match_of(1, image.targets) else {
            continue;
        };
        // An image that a removed or merged class has left to a third one would count against the earlier model.
        let is_plain = |at: usize| {
            compared[at]
                .outputs
                .iter()
                .all(|classes| classes.len() == 1)
        };
        let is_fair = |earlier| match_of(0, earlier).is_some_and(|at| at == truth || is_plain(at));
        if image.earlier.is_none_or(is_fair) {
            counted.push(image);
            labels.push(truth as u32);
        }
    }
    counted.first()?;
    let groups = ImageGroups::new(counted.iter().map(|image| image.group));
    let rows = |run: usize| counted.iter().map(move |image| image.outputs[run]);
    let difference = if metric == Metric::Accuracy {
        let [before, after] = [0, 1].map(|run| {
            let is_right = |(row, label): (_, &u32)| predicted(run, row) == *label as usize;
            Vec::from_iter(rows(run).zip(&labels).map(is_right))
        });
        Difference::of_accuracies(&before, &after, &groups)
    } else {
        // AUROC takes the scores, and the other metrics only the decision.
        let outputs = |run: usize, logits: &[f32]| match metric {
            Metric::Auroc => scores(run, logits),
            _ => {
                let class = predicted(run, logits);
                Vec::from_iter((0..compared.len()).map(|at| f32::from(at == class)))
            }
        };
        let [before, after] =
            [0, 1].map(|run| Vec::from_iter(rows(run).flat_map(|row| outputs(run, row))));
        let truth = Truth {
            objective: Objective::SingleLabel,
            labels: &labels,
            targets: &[],
            stats: &[],
        };
        Difference::of_metric(metric, [(truth, &before), (truth, &after)], &groups)
    };
    Some((groups, difference))
}

fn log_sum_exp(logits: impl Iterator<Item = f32> + Clone) -> f32 {
    let highest = logits.clone().fold(f32::MIN, f32::max);
    highest
        + logits
            .map(|logit| (logit - highest).exp())
            .sum::<f32>()
            .ln()
}

fn of_targets(
    objective: Objective,
    metric: Metric,
    stats: [&[OutputStats]; 2],
    compared: &[&Match],
    images: &[Image<'_>],
) -> Option<(ImageGroups, Difference)> {
    compared.first().and(images.first())?;
    let columns = |run: usize| compared.iter().map(move |found| found.outputs[run][0]);
    let targets = |image: &Image<'_>| {
        (0..)
            .zip(columns(1).map(|column| image.targets.get(column as u32)))
            .collect()
    };
    let [before, after]: [Vec<f32>; 2] = [0, 1].map(|run| {
        let rows = images.iter().map(|image| image.outputs[run]);
        rows.flat_map(|row| columns(run).map(|column| row[column]))
            .collect()
    });
    let targets = images.iter().map(targets).collect::<Vec<Targets>>();
    let stats = [0, 1].map(|run| Vec::from_iter(columns(run).map(|column| stats[run][column])));
    let truth = |run: usize| Truth {
        objective,
        labels: &[],
        targets: &targets,
        stats: &stats[run],
    };
    let groups = ImageGroups::new(images.iter().map(|image| image.group));
    let difference =
        Difference::of_metric(metric, [(truth(0), &before), (truth(1), &after)], &groups);
    Some((groups, difference))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stages::paired::correspondence::Correspondence;
    use crate::stages::paired::correspondence::tests::{names, targets};

    /// Returns the number of images that count, and both accuracies. Each of the `kinds` stands for ten images, and has
    /// their class in each run, and the classes as each model ranks them.
    fn accuracies(classes: [&str; 2], kinds: &[[&str; 4]]) -> Option<(usize, f64, f64)> {
        values(Metric::Accuracy, Default::default(), classes, kinds)
    }

    fn values(
        metric: Metric,
        models: [Decider<'_>; 2],
        classes: [&str; 2],
        kinds: &[[&str; 4]],
    ) -> Option<(usize, f64, f64)> {
        let labels: Vec<[Targets; 2]> = kinds
            .iter()
            .map(|kind| [0, 1].map(|run| targets(classes[run], kind[run])))
            .collect();
        let logits = |kind: &[&str; 4]| {
            [0, 1].map(|run| {
                let logit = |class| -9.0 * kind[2 + run].find(class).unwrap() as f32;
                classes[run].chars().map(logit).collect()
            })
        };
        let logits: Vec<[Vec<f32>; 2]> = kinds.iter().map(logits).collect();
        let image = |at: usize| Image {
            outputs: logits[at / 10].each_ref().map(Vec::as_slice),
            targets: &labels[at / 10][1],
            earlier: Some(&labels[at / 10][0]),
            group: at,
        };
        let images: Vec<Image<'_>> = (0..10 * kinds.len()).map(image).collect();
        let shared: Vec<[&Targets; 2]> = labels.iter().map(|row| row.each_ref()).collect();
        let objective = Objective::SingleLabel;
        let found =
            Correspondence::new(objective, [&names(classes[0]), &names(classes[1])], &shared);
        let (groups, difference) = difference(objective, metric, models, &found.matches, &images)?;
        Some((groups.count(), difference.before, difference.after))
    }

    #[test]
    fn a_change_of_the_classes_alone_changes_no_accuracy() {
        let renamed = [["a", "x", "ab", "xb"], ["b", "b", "ab", "xb"]];
        assert_eq!(accuracies(["ab", "bx"], &renamed), Some((20, 0.5, 0.5)));
        let merged = [
            ["a", "b", "abc", "bc"],
            ["b", "b", "abc", "bc"],
            ["c", "c", "cab", "cb"],
        ];
        assert_eq!(accuracies(["abc", "bc"], &merged), Some((30, 1.0, 1.0)));
        let split = [
            ["a", "a", "ab", "xab"],
            ["a", "x", "ab", "xab"],
            ["b", "b", "ba", "bax"],
        ];
        assert_eq!(accuracies(["ab", "abx"], &split), Some((30, 1.0, 1.0)));
        // The first model confuses `b` with a class that the second one lacks, and the second one `c` with a new one.
        let exchanged = [["b", "b", "abc", "bcx"], ["c", "c", "cab", "xcb"]];
        assert_eq!(accuracies(["abc", "bcx"], &exchanged), Some((20, 1.0, 1.0)));
        let dissolved = [
            ["a", "b", "acb", "bc"],
            ["a", "c", "abc", "cb"],
            ["b", "b", "bac", "bc"],
            ["c", "c", "cab", "cb"],
        ];
        assert_eq!(accuracies(["abc", "bc"], &dissolved), Some((20, 1.0, 1.0)));
        assert_eq!(
            accuracies(["ab", "b"], &[["a", "b", "ab", "b"], ["b", "b", "ab", "b"]]),
            None
        );
    }

    #[test]
    fn each_model_decides_with_its_own_threshold_and_is_judged_by_the_metric() {
        let thresholds = vec![scoring::Threshold {
            class: 1,
            probability: 1e-5,
        }];
        let eager = Decider {
            rule: DecisionRule {
                thresholds,
                temperature: 1.0,
            },
            stats: &[],
        };
        let common = ["a", "a", "ab", "ab"];
        let kinds = [common, common, common, ["b", "b", "ba", "ba"]];
        let of = |metric| {
            values(
                metric,
                [Decider::default(), eager.clone()],
                ["ab", "ab"],
                &kinds,
            )
        };
        assert_eq!(of(Metric::Accuracy), Some((40, 1.0, 0.25)));
        assert_eq!(of(Metric::BalancedAccuracy), Some((40, 1.0, 0.5)));
        assert_eq!(of(Metric::Auroc), Some((40, 1.0, 1.0)));
    }

    #[test]
    fn a_real_gain_shows_despite_a_renaming() {
        let kinds = [["a", "x", "ba", "xb"], ["b", "b", "ba", "bx"]];
        assert_eq!(accuracies(["ab", "bx"], &kinds), Some((20, 0.5, 1.0)));
    }
}
