//! Compares a run's best weights with the model of the earlier run that trained its initial weights.

use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::{count, few};
use input::class_name::positions;
use scoring::Metric;

use crate::assessment::{Assessment, SetKind};
use crate::scores::format_value;

/// The headline metric of both models on the same images and outputs.
struct Comparison {
    /// The formatted values of the earlier model and of this run's.
    values: [String; 2],
    is_worse: bool,
    /// The images and outputs, and what favours the earlier model on them.
    scope: String,
}

impl Assessment {
    /// Describes the result of the earlier model, if it was scored.
    pub(crate) fn earlier_model(&self) -> Option<String> {
        let (kind, _) = self.earlier.as_ref()?;
        let (title, name) = (
            Metric::headline(self.objective).title(),
            self.set(*kind)?.kind.name(),
        );
        let [_, outputs] = self.objective.output_nouns();
        Some(match self.comparison() {
            Some(Comparison {
                values: [earlier, own],
                scope,
                ..
            }) => {
                format!("{title} {earlier}, against this model's {own}, on {scope}")
            }
            None => {
                format!("not compared, because it has none of the {outputs} of the {name} images")
            }
        })
    }

    /// Returns a warning if the run's model is worse than the one that it started from.
    pub(crate) fn worse_than_earlier_model(&self) -> Option<Warning> {
        let Comparison {
            values: [earlier, own],
            scope,
            ..
        } = self.comparison().filter(|both| both.is_worse)?;
        let title = Metric::headline(self.objective).title();
        Some(Warning::new(
            WarningKind::WorseThanEarlierModel,
            format!(
                "this model is worse than the earlier one that it started from: the {title} went from {earlier} to {own} on {scope}"
            ),
            "keep the earlier model",
        ))
    }

    /// Names the outputs that only one of the models has, as a clause that qualifies the comparison.
    fn other_outputs(&self) -> Option<String> {
        self.earlier_names.first()?;
        let only = |model: &str, own: &[String], other: &[String]| {
            let names = own.iter().zip(positions(other, own));
            let names: Vec<&str> = names
                .filter(|(_, at)| at.is_none())
                .map(|(name, _)| name.as_str())
                .collect();
            (!names.is_empty()).then(|| format!("only {model} has {}", few(&names)))
        };
        let clauses = [
            only("the earlier model", &self.earlier_names, &self.names),
            only("this model", &self.names, &self.earlier_names),
        ];
        let clauses: Vec<String> = clauses.into_iter().flatten().collect();
        let [_, outputs] = self.objective.output_nouns();
        (!clauses.is_empty()).then(|| {
            format!(
                "; the {outputs} differ ({}), which alone can explain a difference: `coordinator compare --paired` \
                 allows for that",
                clauses.join("; ")
            )
        })
    }

    fn comparison(&self) -> Option<Comparison> {
        let (kind, score) = self.earlier.as_ref()?;
        let (set, metric) = (self.set(*kind)?, Metric::headline(self.objective));
        let (earlier, own) = (score.value?, set.evaluation.headline_of(&score.outputs)?);
        let values = [earlier, own].map(|value| format_value(metric, value));
        let mut scope = format!("the same {}", set.images());
        if score.outputs.len() < self.names.len() {
            let [_, outputs] = self.objective.output_nouns();
            let (shared, all) = (score.outputs.len(), self.names.len());
            scope += &format!(", counting only the {shared} of {all} {outputs} that both have");
        }
        if let trained @ 1.. = self.leaks.trained_before[usize::from(*kind == SetKind::Test)] {
            scope += &format!(
                " (the earlier model was trained on {} of these)",
                count(trained, "image")
            );
        }
        scope += &self.other_outputs().unwrap_or_default();
        Some(Comparison {
            // A difference that rounding hides does not count.
            is_worse: values[0] != values[1] && (own > earlier) == metric.lower_is_better(),
            values,
            scope,
        })
    }
}

#[cfg(test)]
mod tests {
    use rundir::EarlierModel;

    use super::*;
    use crate::remarks::tests::assessed;

    /// Returns the results of a model that is right on 20 of 25 ants and on 6 of 25 bees.
    fn beside(outputs: &[u32], value: Option<f64>) -> Assessment {
        let outputs = outputs.to_vec();
        Assessment {
            earlier: Some((SetKind::Validation, EarlierModel { outputs, value })),
            ..assessed(&[(SetKind::Validation, [(20, 25), (6, 25)])])
        }
    }

    #[test]
    fn only_a_worse_result_is_a_warning() {
        assert_eq!(
            beside(&[0, 1], Some(0.68)).warnings()[0].cause,
            "this model is worse than the earlier one that it started from: the accuracy went from 68.00 % to \
             52.00 % on the same 50 validation images"
        );
        for earlier in [0.52, 0.520_001, 0.4] {
            let results = beside(&[0, 1], Some(earlier));
            assert_eq!(results.worse_than_earlier_model(), None);
            assert!(
                results
                    .earlier_model()
                    .unwrap()
                    .contains("this model's 52.00 %")
            );
        }
    }

    #[test]
    fn classes_that_only_one_model_has_are_named() {
        let mut results = beside(&[0, 1], Some(0.2));
        results.earlier_names.clone_from(&results.names);
        assert!(!results.earlier_model().unwrap().contains("differ"));
        results.earlier_names.push("wasp".to_owned());
        let remark = results.earlier_model().unwrap();
        assert!(
            remark.contains("the classes differ (only the earlier model has wasp)"),
            "{remark}"
        );
        let flies = (1..100).map(|number| format!("fly {number}"));
        results.earlier_names.extend(flies);
        let remark = results.earlier_model().unwrap();
        assert!(remark.contains("fly 4 and 95 more)"), "{remark}");
    }

    #[test]
    fn only_the_classes_of_both_models_count() {
        assert_eq!(beside(&[0], Some(0.68)).worse_than_earlier_model(), None);
        let warning = beside(&[0], Some(0.92))
            .worse_than_earlier_model()
            .unwrap()
            .cause;
        assert!(
            warning.contains("to 80.00 %") && warning.contains("1 of 2 classes"),
            "{warning}"
        );
        let remark = beside(&[], None).earlier_model().unwrap();
        assert!(remark.starts_with("not compared"), "{remark}");
    }
}
