//! Judges the model of a complete job by `--required-score`.

use coordinator_config::RunConfig;
use report::assessment::{Assessment, SetKind};
use report::scores::format_value;
use rundir::StoredRun;
use scoring::Metric;

use crate::exit::Failure;
use crate::exit_code::ExitCode;

/// Fails if the model of the run with this `config` is worse than required.
pub(crate) fn check(config: &RunConfig) -> Result<(), Failure> {
    let Some(required) = config.required_score else {
        return Ok(());
    };
    let results = Assessment::of_delivered(&StoredRun::read(&config.run_dir)?);
    shortfall(&results, config.required_metric(), required).map_or(Ok(()), |cause| {
        let run = bucket::cache::origin(&config.run_dir);
        Err(Failure::new(
            ExitCode::ScoreMissed,
            format!("{cause}; the run is kept in {}", run.display()),
        ))
    })
}

/// Says how the `results` miss the `required` value on the images of their headline figure, if they do.
fn shortfall(results: &Assessment, metric: Metric, required: f64) -> Option<String> {
    let (title, bound) = (metric.title(), format_value(metric, required));
    // Pooled folds of classes have no AUROC.
    let pooled = results
        .set(SetKind::OutOfFold)
        .filter(|set| set.evaluation.value(metric).is_some());
    let set = results
        .set(SetKind::Test)
        .or(pooled)
        .or(results.set(SetKind::Validation));
    let Some((set, value)) = set.and_then(|set| Some((set, set.evaluation.value(metric)?))) else {
        return Some(format!(
            "the {title} is not defined on the held-out images, so --required-score {bound} is not met"
        ));
    };
    (metric.cost(value) > metric.cost(required)).then(|| {
        format!(
            "the {title} on {} is {}, which misses --required-score {bound}",
            set.images(),
            format_value(metric, value)
        )
    })
}

#[cfg(test)]
mod tests {
    use report::assessment::EvaluatedSet;
    use scoring::Evaluation;

    use super::*;

    #[test]
    fn the_test_set_decides_in_the_direction_of_the_metric() {
        for (metric, bad, good) in [(Metric::Accuracy, 0.7, 0.9), (Metric::Mae, 0.9, 0.7)] {
            let set = |kind, value| {
                EvaluatedSet::new(
                    kind,
                    Evaluation::from_scores(&[(metric, value)].into(), 10),
                    None,
                )
            };
            let results = |test, validation| Assessment {
                sets: vec![
                    set(SetKind::Test, test),
                    set(SetKind::Validation, validation),
                ],
                ..Assessment::default()
            };
            assert_eq!(shortfall(&results(good, bad), metric, 0.8), None);
            assert_eq!(shortfall(&results(0.8, bad), metric, 0.8), None);
            assert!(
                shortfall(&results(bad, good), metric, 0.8)
                    .unwrap()
                    .contains("on 10 test images")
            );
            assert!(
                shortfall(&results(f64::NAN, good), metric, 0.8)
                    .unwrap()
                    .contains("not defined")
            );
        }
    }
}
