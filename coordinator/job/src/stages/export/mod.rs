//! What follows the training of a small model: it is measured beside its teacher, and exported within its limits.

use std::path::Path;

use common::inference::LatencyRequest;
use coordinator_config::RunConfig;
use export::{Dtype, Interface};
use models::Model;
use report::assessment::{Assessment, SetKind};
use report::trade_off::{self, latency_note, milliseconds};
use rundir::trade_off::{Latency, MeasuredModel};
use rundir::{BEST_WEIGHTS, StoredRun, write_output};
use scoring::Metric;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::export::{best_model, int8, to_onnx};
use crate::limits;
use crate::output::{Output, print, printable_path, table};
use crate::request::corrections::{find_reviewed, reviewed};
use crate::stored::find::{self, Needs};
use crate::stored::run_change::{change_run, record_measurements};

/// A smaller excess over `--max-latency` may be noise.
const TOO_SLOW: f64 = 1.1;

pub(crate) fn run(location: &Path, config: &RunConfig) -> Result<(), Failure> {
    let result = deliver(location, config, false, &Output::new(config.log_format))?;
    print(&format!("{result}\n"))
}

/// Measures the run's model, writes its ONNX file if the job has limits, and returns the result. `has_own_teacher`
/// says whether the job has trained the teacher itself, because of a limit.
pub(crate) fn deliver(
    location: &Path,
    config: &RunConfig,
    _has_own_teacher: bool,
    output: &Output,
) -> Result<String, Failure> {
    let run = open(location)?;
    let mut models = run.trade_off().models;
    if models.is_empty() {
        // The run is complete without these figures.
        match measure(&run, config) {
            Ok(measured) => {
                record_measurements(location, &measured);
                models = measured;
            }
            Err(failure) => output.note(&format!("warning: {}", failure.message)),
        }
    }
    if !output.is_json() && !models.is_empty() {
        let rows = trade_off::table(&models, Metric::headline(config.layout.objective()));
        print(&format!(
            "\n{}{}\n",
            table(&rows, 2),
            latency_note(models.iter().map(|model| &model.latency))
        ))?;
    }
    match config.has_limits() {
        true => export(
            location,
            &run,
            config,
            models
                .iter()
                .find(|model| model.name.starts_with(role(config))),
        ),
        false => Ok(format!("{} models measured", models.len())),
    }
}

fn role(config: &RunConfig) -> &'static str {
    config.teacher.as_ref().map_or("model", |_| "student")
}

fn warn_if_slow(model: Option<&MeasuredModel>, config: &RunConfig) {
    if let Some((MeasuredModel { latency, .. }, limit)) = model.zip(config.max_latency)
        && 1e3 * latency.seconds > TOO_SLOW * limit
    {
        let line = format!(
            "warning: the model takes {} in {}, beyond --max-latency {limit}; a smaller --image-size is faster",
            milliseconds(latency),
            latency.runtime
        );
        Output::new(config.log_format).note(&line);
    }
}

fn open(location: &Path) -> Result<StoredRun, Failure> {
    Ok(StoredRun::read(&find::existing(location, Needs::Weights)?)?)
}

/// Returns the figures of the teacher if it is still there, of the run's model, and of the candidates that lost to that.
fn measure(run: &StoredRun, config: &RunConfig) -> Result<Vec<MeasuredModel>, Failure> {
    let teacher = run
        .distillation()?
        .and_then(|distillation| find_reviewed(&distillation.teacher, None));
    let teacher = teacher.and_then(|teacher| open(&reviewed(&teacher).location).ok());

    let mut runs = Vec::from_iter(teacher.iter().map(|teacher| match teacher.ensemble_size() {
        Some(_) => ("best of the teacher's ensemble", teacher),
        None => ("teacher", teacher),
    }));
    runs.push((role(config), run));
    let requests = Vec::from_iter(
        runs.iter()
            .map(|(_, run)| LatencyRequest::Trained(run.path.join(BEST_WEIGHTS))),
    );
    let timed = runs.into_iter().zip(limits::measure(config, &requests)?);
    let mut models =
        Vec::from_iter(timed.filter_map(|((role, run), latency)| figures(role, run, latency)));
    if let Some(study) = run.study()? {
        let others = study
            .candidates
            .iter()
            .zip(1..)
            .filter(|(_, number)| Some(*number) != study.winner);
        models.extend(others.filter_map(|(candidate, number)| {
            let figures = candidate.figures()?;
            Some(MeasuredModel {
                name: format!("candidate {number}: {}", candidate.name),
                metric: figures.metric,
                interval: figures.interval,
                test: None,
                bytes: figures.bytes,
                latency: figures.latency.clone()?,
            })
        }));
    }
    Ok(models)
}

fn figures(role: &str, run: &StoredRun, latency: Latency) -> Option<MeasuredModel> {
    let assessment = Assessment::read_figures(run);
    let headline = |kind| Some(assessment.set(kind)?.evaluation.headline()?.1);
    let validation = headline(SetKind::Validation)?;
    let weights = run.path.join(BEST_WEIGHTS);
    // The oldest runs name no model.
    let model =
        weight_files::metadata(&weights, "model").unwrap_or(Model::default().name().to_owned());
    let size = weight_files::metadata(&weights, "image_size")?;
    Some(MeasuredModel {
        name: format!("{role}: {model}, {size} px"),
        metric: validation.value,
        interval: validation.interval,
        test: headline(SetKind::Test).map(|estimate| estimate.value),
        bytes: weights.metadata().ok()?.len(),
        latency,
    })
}

/// Writes the ONNX file into the run, in float32 if that is small enough, and otherwise in int8. `own` are the
/// figures of the run's model.
fn export(
    location: &Path,
    run: &StoredRun,
    config: &RunConfig,
    own: Option<&MeasuredModel>,
) -> Result<String, Failure> {
    let limit = config.max_model_size.unwrap_or(f64::INFINITY);
    let max_bytes = (1e6 * limit) as u64;
    let (weights, trained) = best_model(&run.path)?;
    let mut file = to_onnx(&trained, &weights, Interface::Images, Dtype::F32)?;
    let needs_int8 = file.len() as u64 > max_bytes;
    let name = if needs_int8 {
        "model-int8.onnx"
    } else {
        "model.onnx"
    };
    let output = printable_path(location.join(name));
    if run
        .path
        .join(name)
        .metadata()
        .is_ok_and(|file| file.len() <= max_bytes)
    {
        return Ok(format!("{output} exists already"));
    }
    if needs_int8 {
        let verdict;
        (file, verdict) = int8::quantize(&run.path, trained, Interface::Images, None, max_bytes)?;
        print(&verdict.describe())?;
        record_measurements(location, &verdict.measurements());
        let excess = format!(
            "the int8 file has {:.2} MB, beyond --max-model-size {limit}",
            file.len() as f64 / 1e6
        );
        if let Some(cause) = verdict
            .loss()
            .or((file.len() as u64 > max_bytes).then_some(excess))
        {
            let run = printable_path(location);
            let line = format!(
                "{cause}, so the trained run has no ONNX file: `coordinator export {run} --int8 --int8-mode weights` writes one anyway"
            );
            return Err(Failure::new(ExitCode::Weights, line));
        }
        warn_if_slow(Some(&verdict.measurement()), config);
    } else {
        warn_if_slow(own, config);
    }
    change_run(location, |store| {
        Ok(write_output(&store.root().join(name), &file, true)?)
    })?;
    Ok(format!("{output}: {:.1} MB", file.len() as f64 / 1e6))
}
