//! What follows the training of a small model: it is measured beside its teacher, and exported within its limits.

mod rival;

use std::iter::zip;
use std::path::PathBuf;

use common::inference::LatencyRequest;
use coordinator_config::RunConfig;
use export::{Dtype, Interface};
use models::Model;
use report::assessment::{Assessment, SetKind};
use report::trade_off::{self, latency_note, milliseconds};
use rival::Rival;
use rundir::trade_off::{Latency, MeasuredModel, TradeOff};
use rundir::{Delivered, ENSEMBLE, StoredRun, exports};
use scoring::Metric;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::export::{best_model, int8, to_onnx};
use crate::inference::workers::WorkerArgs;
use crate::limits;
use crate::output::{Counter, Output, print, printable_path, table};
use crate::stages::test;
use crate::stored::find;
use crate::stored::identity::{find_reviewed, reviewed};
use crate::stored::run_change::{OwnedRun, update_documents};

/// A smaller excess over `--max-latency` may be noise.
const TOO_SLOW: f64 = 1.1;
/// What the table calls the candidate that a run delivers in place of its student.
const CANDIDATE: &str = "delivered";

/// Measures the run's model, writes its ONNX file if the job has limits, and returns the result. `has_own_teacher`
/// says whether the job has trained the teacher itself, because of a limit.
pub(crate) fn run(
    owned: &OwnedRun,
    config: &RunConfig,
    has_own_teacher: bool,
    output: &Output,
) -> Result<String, Failure> {
    let run = find::trained(&owned.location())?;
    let teacher = run.distillation()?.and_then(|distillation| {
        let teacher = find_reviewed(&distillation.teacher, None)?;
        find::trained(&reviewed(&teacher).location).ok()
    });
    let mut stage = Export {
        owned,
        config,
        output,
        trade_off: run.trade_off(),
    };
    let steps = 1 + usize::from(has_own_teacher) + usize::from(config.has_limits());
    let mut counter = output.counter("steps", steps)?;
    counter.name_step("timing the models");
    let is_measured = !stage.trade_off.models.is_empty();
    // The run is complete without these figures.
    if !is_measured && let Err(failure) = stage.measure(&run, teacher.as_ref()) {
        output.note(&format!("warning: {}", failure.message));
    }
    counter.advance();
    // An ONNX file from before the measurements is the user's own.
    let is_exported = is_measured
        && exports::list(&run.path)
            .iter()
            .any(|name| name.ends_with(".onnx"));
    let mut loser = None;
    if has_own_teacher {
        if !is_exported && run.delivered() == Delivered::BestWeights {
            counter.name_step("trying the teacher's candidates");
            loser = stage.compete(&run, teacher.as_ref())?;
        }
        counter.advance();
    }
    let mut result = if config.has_limits() {
        stage.export(&mut counter)
    } else {
        Ok(stage.describe_student())
    };
    // A student whose int8 file is refused has lost after all.
    if let Some(rival) =
        loser.filter(|_| matches!(&result, Err(failure) if failure.code == ExitCode::Weights))
    {
        stage.deliver(rival)?;
        counter.add(1);
        result = stage.export(&mut counter);
    }
    drop(counter);
    stage.show()?;
    result
}

struct Export<'a> {
    owned: &'a OwnedRun,
    config: &'a RunConfig,
    output: &'a Output,
    trade_off: TradeOff,
}

impl Export<'_> {
    fn metric(&self) -> Metric {
        Metric::headline(self.config.layout.objective())
    }

    fn describe_student(&self) -> String {
        let mut models = self.trade_off.models.iter();
        match models.find(|model| model.name.starts_with("student")) {
            Some(model) => format!(
                "the student has {:.1} MB, and takes {}",
                model.bytes as f64 / 1e6,
                milliseconds(&model.latency)
            ),
            None => "the student has not been measured".to_owned(),
        }
    }

    /// Returns what the table calls the model of `run`.
    fn role(&self, run: &StoredRun) -> &'static str {
        match (run.delivered(), &self.config.teacher) {
            (Delivered::Candidate, _) => CANDIDATE,
            (_, Some(_)) => "student",
            (_, None) => "model",
        }
    }

    /// Stores the figures of the `teacher`, of the run's model, and of the candidates that lost to that.
    fn measure(&mut self, run: &StoredRun, teacher: Option<&StoredRun>) -> Result<(), Failure> {
        let of_teacher = teacher.map(|teacher| {
            let results = Assessment::read_figures(teacher);
            match (results.delivered, results.validated) {
                (_, Delivered::Ensemble(_)) => Timed {
                    role: "teacher's ensemble",
                    file: teacher.path.join(ENSEMBLE),
                    results,
                },
                // An ensemble of folds has no validation figures.
                (Delivered::Ensemble(_), _) => {
                    Timed::single("best of the teacher's ensemble", teacher)
                }
                _ => Timed::single("teacher", teacher),
            }
        });
        let timed = Vec::from_iter(
            of_teacher
                .into_iter()
                .chain([Timed::single(self.role(run), run)]),
        );
        let requests = timed
            .iter()
            .map(|model| LatencyRequest::Trained(model.file.clone()));
        let latencies = limits::measure(self.config, &requests.collect::<Vec<_>>())?;
        let models = zip(&timed, latencies).filter_map(|(model, latency)| model.figures(latency));
        self.trade_off.add(models.chain(losers(run)?));
        self.store(None)
    }

    /// Makes the run deliver the best candidate of the `teacher`'s job that fits, if that beats the `student`. Returns
    /// that candidate if it has lost.
    fn compete(
        &mut self,
        student: &StoredRun,
        teacher: Option<&StoredRun>,
    ) -> Result<Option<Rival>, Failure> {
        let Some(teacher) = teacher else {
            self.output
                .note("the teacher is gone, so none of its candidates competes with the student");
            return Ok(None);
        };
        match Rival::find(teacher, self.config, self.output)? {
            Some(rival) if rival.beats(student, self.config.required_metric()) => {
                self.deliver(rival).map(|()| None)
            }
            loser => Ok(loser),
        }
    }

    fn deliver(&mut self, rival: Rival) -> Result<(), Failure> {
        self.trade_off.add([rival.figures]);
        self.owned.change(|store| {
            store.write_trade_off(&self.trade_off)?;
            Ok(store.deliver_candidate(&rival.run.path, rival.validated_head.as_deref())?)
        })
    }

    /// Writes the ONNX file into the run, in float32 if that is small enough, and otherwise in int8.
    fn export(&mut self, counter: &mut Counter) -> Result<String, Failure> {
        let mut run = find::trained(&self.owned.location())?;
        if run.delivered() == Delivered::Candidate {
            self.output.note("the run delivers a candidate of the teacher's job, which fits, in place of its student");
            // The images of this test are not steps of the stage, so they get a bar of their own.
            counter.hide();
            let output = self.output.beside_the_stage();
            test::run(self.owned, &WorkerArgs::of_job(self.config), &output)?;
            run = find::trained(&self.owned.location())?;
        }
        counter.name_step("converting to ONNX");
        let max_bytes = max_bytes(self.config);
        let (weights, trained) = best_model(&run.path)?;
        let mut file = to_onnx(&trained, &weights, Interface::Images, Dtype::F32)?;
        counter.advance();
        let needs_int8 = file.len() as u64 > max_bytes;
        let name = if needs_int8 {
            "model-int8.onnx"
        } else {
            "model.onnx"
        };
        let result = |bytes: u64| format!("{name}, {:.1} MB", bytes as f64 / 1e6);
        let existing = run.path.join(name).metadata().map(|file| file.len());
        if let Some(bytes) = existing.ok().filter(|bytes| *bytes <= max_bytes) {
            self.store(None)?;
            return Ok(result(bytes));
        }
        let written = if needs_int8 {
            let verdict;
            (file, verdict) = int8::quantize(
                &run.path,
                trained,
                Interface::Images,
                None,
                max_bytes,
                counter,
            )?;
            verdict
                .remarks()
                .lines()
                .for_each(|line| self.output.note(line));
            self.trade_off.add(verdict.measurements());
            if let Some(failure) = self.refusal(verdict.loss(), file.len() as u64) {
                self.store(None)?;
                return Err(failure);
            }
            Some(verdict.measurement())
        } else {
            let role = self.role(&run);
            let own = self
                .trade_off
                .models
                .iter()
                .find(|model| model.name.starts_with(role));
            own.and_then(|own| Timed::single(role, &run).figures(own.latency.clone()))
        };
        if let Some(mut model) = written {
            self.warn_if_slow(&model.latency);
            model.file = Some(name.to_owned());
            self.trade_off.add([model]);
        }
        self.store(Some((name, &file)))?;
        Ok(result(file.len() as u64))
    }

    /// Returns the error for an int8 file that has this `loss` of accuracy, or too many `bytes`.
    fn refusal(&self, loss: Option<String>, bytes: u64) -> Option<Failure> {
        let limit = self.config.max_model_size?;
        let megabytes = bytes as f64 / 1e6;
        let excess =
            format!("the int8 file has {megabytes:.2} MB, beyond --max-model-size {limit}");
        let cause = loss.or((bytes > max_bytes(self.config)).then_some(excess))?;
        let run = printable_path(self.owned.location());
        let line = format!(
            "{cause}, so the trained run has no ONNX file: `coordinator export {run} --int8 --int8-mode weights` writes one anyway"
        );
        Some(Failure::new(ExitCode::Weights, line))
    }

    fn warn_if_slow(&self, latency: &Latency) {
        if let Some(limit) = self.config.max_latency
            && 1e3 * latency.seconds > TOO_SLOW * limit
        {
            self.output.note(&format!(
                "warning: the model takes {} in {}, beyond --max-latency {limit}; a smaller --image-size is faster",
                milliseconds(latency),
                latency.runtime
            ));
        }
    }

    /// Stores the figures, and last the ONNX `file` with its name, because that marks the export as complete.
    fn store(&self, file: Option<(&str, &[u8])>) -> Result<(), Failure> {
        self.owned.change(|store| {
            store.write_trade_off(&self.trade_off)?;
            update_documents(store);
            if let Some((name, bytes)) = file {
                store.write_export(name, bytes)?;
            }
            Ok(())
        })
    }

    fn show(&self) -> Result<(), Failure> {
        let models = &self.trade_off.models;
        if !self.output.is_json() && !models.is_empty() {
            let rows = trade_off::narrow_table(models, self.metric());
            let note = latency_note(models.iter().map(|model| &model.latency));
            print(&format!("\n{}{note}\n", table(&rows, 1)))?;
            if models.iter().any(|model| model.name.starts_with("export")) {
                print("The exports are timed in ONNX Runtime.\n")?;
            }
        }
        if let Some(warning) = trade_off::lag(models, self.metric()) {
            self.output.note(&warning.line());
        }
        Ok(())
    }
}

fn max_bytes(config: &RunConfig) -> u64 {
    config
        .max_model_size
        .map_or(u64::MAX, |limit| (1e6 * limit) as u64)
}

/// Returns the figures of the candidates that have lost in the study of `run`.
fn losers(run: &StoredRun) -> Result<Vec<MeasuredModel>, Failure> {
    let Some(study) = run.study()? else {
        return Ok(Vec::new());
    };
    let numbered = study.candidates.iter().zip(1..);
    let losers = numbered.filter(|(_, number)| Some(*number) != study.winner);
    let models = losers.filter_map(|(candidate, number)| {
        let figures = candidate.figures()?;
        Some(MeasuredModel {
            name: format!("candidate {number}: {}", candidate.name),
            metric: figures.metric,
            interval: figures.interval,
            test: None,
            bytes: figures.bytes,
            latency: figures.latency.clone()?,
            file: None,
        })
    });
    Ok(models.collect())
}

/// A model whose latency is measured, with what the table calls it.
struct Timed<'a> {
    role: &'a str,
    file: PathBuf,
    results: Assessment,
}

impl<'a> Timed<'a> {
    /// Takes the [single model](StoredRun::single_model) of `run`.
    fn single(role: &'a str, run: &StoredRun) -> Self {
        Self {
            role,
            file: run.single_model(),
            results: Assessment::of_single_model(run),
        }
    }

    fn figures(&self, latency: Latency) -> Option<MeasuredModel> {
        let headline = |kind| Some(*self.results.set(kind)?.evaluation.headline()?.1);
        let validation = headline(SetKind::Validation)?;
        let model = match self.results.validated {
            Delivered::Ensemble(size) => format!("{size} models"),
            _ => {
                // The oldest runs name no model.
                let model = weight_files::metadata(&self.file, "model")
                    .unwrap_or(Model::default().name().to_owned());
                format!(
                    "{model}, {} px",
                    weight_files::metadata(&self.file, "image_size")?
                )
            }
        };
        Some(MeasuredModel {
            name: format!("{}: {model}", self.role),
            metric: validation.value,
            interval: validation.interval,
            test: headline(SetKind::Test).map(|test| test.value),
            bytes: self.file.metadata().ok()?.len(),
            latency,
            file: None,
        })
    }
}
