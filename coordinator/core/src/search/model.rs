//! The strategy of `--model auto`: each backbone is scored in turn by a cross-validated linear probe, and the lowest
//! loss wins. Without a time limit, none of this depends on measured times.

use super::{Backbone, Job, Step, Trial, TrialKind, TrialResult};

/// The `backbones` are probed in order, so the fastest should come first.
pub(super) fn next(
    backbones: &[Backbone],
    image_size: protocol::ImageSize,
    job: &Job,
    results: &[TrialResult],
) -> Step {
    // The shortest possible run is a linear probe, which needs one pass over these images.
    let images = job.train + job.validation + job.test;
    let fits = |images: usize, images_per_second: f64| {
        (job.time).is_none_or(|time| images as f64 / images_per_second <= time.left.as_secs_f64())
    };
    let mut scored: Vec<(&Backbone, &TrialResult)> = Vec::new();
    for backbone in backbones {
        let trial = Trial {
            choice: backbone.probe(image_size),
            kind: TrialKind::CrossValidated,
            images: job.sample,
        };
        if let Some(result) = results.iter().find(|result| result.trial == trial) {
            scored.push((backbone, result));
            continue;
        }
        let is_affordable = scored.last().is_none_or(|(last, result)| {
            // The costs do not hold on GPUs. A probe is cheap there, and its measured speed decides below.
            let slowdown = if job.on_gpu {
                1.0
            } else {
                backbone.cost / last.cost
            };
            fits(
                job.sample[0] + images,
                result.score.images_per_second / slowdown,
            )
        });
        if is_affordable {
            return Step::Run(trial);
        }
        break;
    }
    scored.retain(|(_, result)| {
        result.score.loss.is_finite() && fits(images, result.score.images_per_second)
    });
    let best = scored
        .iter()
        .min_by(|(_, one), (_, other)| one.score.loss.total_cmp(&other.score.loss));
    Step::Select(
        best.map_or(&backbones[0], |(backbone, _)| backbone)
            .model
            .clone(),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::search::tests::backbone;
    use crate::search::{TimeLimit, TrialScore};

    /// Returns the next step among three backbones with costs 1, 2 and 8, which were scored with `losses` as far as
    /// those go. The first processes 100 images per second, and a run has 900 images.
    fn step(losses: &[f64], seconds_left: Option<u64>, on_gpu: bool) -> String {
        let backbones = [("small", 1.0), ("medium", 2.0), ("large", 8.0)]
            .map(|(model, cost)| backbone(model, cost));
        let time = seconds_left
            .map(Duration::from_secs)
            .map(|left| TimeLimit { total: left, left });
        let job = Job {
            train: 700,
            validation: 100,
            test: 100,
            sample: [100, 0],
            balanced_sample: 0,
            workers: 1,
            ranks: 1,
            on_gpu,
            network: None,

            time,
        };
        let result = |(loss, backbone): (&f64, &Backbone)| TrialResult {
            trial: Trial {
                choice: backbone.probe(224.into()),
                kind: TrialKind::CrossValidated,
                images: job.sample,
            },
            score: TrialScore {
                loss: *loss,
                images_per_second: 100.0 / backbone.cost,
                ..TrialScore::default()
            },
        };
        let results = Vec::from_iter(losses.iter().zip(&backbones).map(result));
        match next(&backbones, 224.into(), &job, &results) {
            Step::Run(trial) => format!("probe {}", trial.choice.model),
            Step::Select(model) => model,
            Step::Choose(decision) => panic!("{decision:?}"),
        }
    }

    #[test]
    fn the_lowest_loss_wins_among_the_candidates_that_fit_into_the_time() {
        assert_eq!(step(&[0.9, 0.7, 0.5], None, false), "large");
        assert_eq!(step(&[0.9, 0.7, -f64::NAN], None, false), "medium");
        assert_eq!(step(&[0.5, 0.5, 0.5], None, false), "small");
        assert_eq!(step(&[0.9, 0.7, 0.5], Some(71), false), "medium");
        assert_eq!(step(&[0.9, 0.7, 0.5], Some(1), false), "small");
    }

    #[test]
    fn a_candidate_is_probed_only_if_there_is_time_to_train_it_too() {
        assert_eq!(step(&[], Some(0), false), "probe small");
        assert_eq!(step(&[0.9, 0.7], None, false), "probe large");
        assert_eq!(step(&[0.9, 0.7], Some(80), false), "probe large");
        assert_eq!(step(&[0.9, 0.7], Some(79), false), "medium");
    }

    #[test]
    fn a_gpu_measures_a_candidate_that_the_cpu_costs_would_rule_out() {
        assert_eq!(step(&[0.9, 0.7], Some(20), true), "probe large");
        assert_eq!(step(&[0.9, 0.7], Some(19), true), "medium");
        assert_eq!(step(&[0.9, 0.7, 0.5], Some(20), true), "medium");
    }
}
