//! Lets the best candidate of the teacher's job that fits the limits compete with the student.

use std::path::{Path, PathBuf};

use common::inference::LatencyRequest;
use coordinator_config::RunConfig;
use export::{Dtype, Ensemble, Interface};
use report::assessment::{Assessment, SetKind};
use rundir::trade_off::{Latency, MeasuredModel};
use rundir::{CANDIDATES, StoredRun};
use scoring::Metric;

use super::{CANDIDATE, Timed, max_bytes};
use crate::exit::Failure;
use crate::export::{best_model, to_onnx};
use crate::inference::candidate::validated_model;
use crate::limits;
use crate::output::{Output, printable_path};
use crate::stored::find;

pub(super) struct Rival {
    pub(super) run: StoredRun,
    /// Its figures. Those of the validation set are from before any refit.
    pub(super) figures: MeasuredModel,
    /// The file with its head from before a refit, if there was one.
    pub(super) validated_head: Option<Vec<u8>>,
}

impl Rival {
    /// Returns the first candidate in the ranking of the `teacher`'s job that fits the limits of `config` in float32.
    pub(super) fn find(
        teacher: &StoredRun,
        config: &RunConfig,
        output: &Output,
    ) -> Result<Option<Self>, Failure> {
        for (location, latency) in ranking(teacher)? {
            match Self::if_fitting(&location, latency, config) {
                Ok(None) => {}
                Err(failure) if !failure.code.is_retryable() => {
                    let name = printable_path(location);
                    output.note(&format!("{name} cannot compete: {}", failure.message));
                }
                found => return found,
            }
        }
        Ok(None)
    }

    fn if_fitting(
        location: &Path,
        latency: Option<Latency>,
        config: &RunConfig,
    ) -> Result<Option<Self>, Failure> {
        let run = find::trained(location)?;
        let (weights, trained) = best_model(&run.path)?;
        let latency = match latency {
            Some(latency) => latency,
            None => limits::measure(config, &[LatencyRequest::Trained(weights.clone())])?.remove(0),
        };
        if config
            .max_latency
            .is_some_and(|limit| 1e3 * latency.seconds > limit)
            || to_onnx(&trained, &weights, Interface::Images, Dtype::F32)?.len() as u64
                > max_bytes(config)
        {
            return Ok(None);
        }
        let validated = validated_model(location)?.filter(|_| run.is_refitted());
        Ok(Timed::single(CANDIDATE, &run)
            .figures(latency)
            .map(|figures| Self {
                figures,
                validated_head: validated.map(|model| Ensemble::from(model).heads()),
                run,
            }))
    }

    /// Returns whether it is better than the `student` on the validation set, which they share. The student wins a tie.
    pub(super) fn beats(&self, student: &StoredRun, metric: Metric) -> bool {
        let cost = |run: &StoredRun| {
            let results = Assessment::read_figures(run);
            Some(metric.cost(results.set(SetKind::Validation)?.evaluation.value(metric)?))
        };
        cost(&self.run)
            .zip(cost(student))
            .is_some_and(|(own, other)| own < other)
    }
}

/// Returns the location of each finished candidate, the winner first, with the latency that the job has measured.
fn ranking(teacher: &StoredRun) -> Result<Vec<(PathBuf, Option<Latency>)>, Failure> {
    let location = bucket::cache::origin(&teacher.path);
    let Some(study) = teacher.study()? else {
        return Ok(vec![(location, None)]);
    };
    let candidates = study.standings().into_iter().filter_map(|standing| {
        let latency = study.candidates[standing.candidate]
            .figures()?
            .latency
            .clone();
        let number = standing.candidate + 1;
        if study.winner == Some(number) {
            Some((location.clone(), latency))
        } else {
            Some((location.join(CANDIDATES).join(number.to_string()), latency))
        }
    });
    Ok(candidates.collect())
}
