//! What must hold for the run directory of every job that has succeeded.

use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use safetensors::SafeTensors;
use serde_json::Value;

use crate::ended::{epochs, run_directories};
use crate::fault::BREAKS_GROUPS;
use crate::{Ended, coordinator, events, flag, read};

/// The relative difference between two computations of a loss that rounding explains.
const ROUNDING: f64 = 2e-3;

/// Checks that the job has refused no worker. The cluster's verdict checks one that was refused for breaking groups.
pub(super) fn refuses_no_worker(ended: &Ended) -> Result<()> {
    let said = ended.said_with_candidates();
    let mut refusals = said.lines().filter(|line| line.starts_with("refused "));
    let refusal = refusals.find(|line| !line.contains(BREAKS_GROUPS));
    refusal.map_or(Ok(()), |line| Err(anyhow!("{line}")))
}

/// Checks that the job and each of its candidates has run every phase of its settings. Only the time limit may
/// come first, and the run must then say so.
pub(super) fn runs_every_phase(ended: &Ended) -> Result<()> {
    for directory in run_directories(&ended.path()) {
        let trained = epochs(&directory);
        let Some(end) = events(&directory, "ended").pop() else {
            continue;
        };
        let settings = Settings(read(directory.join("config.toml")));
        let is_announced = read(directory.join("warnings.json")).contains("unreached_phase");
        for (flag, first) in settings.phases() {
            let has_no_time = end["reason"] == "max_time" || first > settings.number("epochs");
            // After a linear probe, a warmup shrinks to fit into the time limit. The recipes' single epoch gets no warning.
            let shrinks = flag == "--warmup-epochs"
                && (settings.text("head") == "probe" || settings.number("warmup-epochs") == 1);
            ensure!(
                trained.is_empty()
                    || trained.len() >= first
                    || has_no_time && (is_announced || shrinks),
                "{} ended by {} after {} epochs, before the phase of {flag} in epoch {first}",
                directory.display(),
                end["reason"],
                trained.len()
            );
        }
        let unfrozen = settings.number("unfreeze-epoch").checked_sub(1);
        if let Some(epoch) = unfrozen.and_then(|index| trained.get(index)) {
            let rates = epoch["learning_rates"].as_object().context("no rates")?;
            ensure!(
                rates.values().all(|rate| rate.as_f64() > Some(0.0)),
                "layers are still frozen in --unfreeze-epoch: {rates:?}"
            );
        }
    }
    Ok(())
}

/// The text of a `config.toml`.
struct Settings(String);

impl Settings {
    fn text(&self, key: &str) -> &str {
        let mut lines = self.0.lines();
        let value = lines.find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "));
        value.unwrap_or_default().trim_matches('"')
    }

    fn number(&self, key: &str) -> usize {
        self.text(key).parse().unwrap_or(0)
    }

    /// Returns each flag that schedules a phase, with the first epoch of that phase.
    fn phases(&self) -> Vec<(&'static str, usize)> {
        let probe = usize::from(self.text("head") == "probe");
        let steps_in = self.number("epochs").saturating_sub(probe);
        if steps_in == 0 {
            return Vec::new();
        }
        let warmup = self.number("warmup-epochs").min(steps_in - 1);
        let mut phases = vec![("--unfreeze-epoch", self.number("unfreeze-epoch"))];
        if warmup > 0 {
            phases.push(("--warmup-epochs", probe + warmup + 1));
        }
        if self.text("lr-schedule") == "step" {
            let first = probe + warmup + self.number("lr-step-epochs") + 1;
            phases.push(("--lr-step-epochs", first));
        }
        let last_small = self.text("image-size-schedule").rsplit([':', ',']).nth(1);
        if let Some(Ok(epoch)) = last_small.map(str::parse::<usize>) {
            phases.push(("--image-size-schedule", epoch + 1));
        }
        phases
    }
}

/// Checks that the stored model has the loss that the job reports for it, and that the ONNX file has its classifier.
/// `folder` is the job's working directory.
pub(super) fn exports_what_it_reports(ended: &Ended, folder: &Path) -> Result<()> {
    let run = ended.path();
    let ask = |subcommand: &str, arguments: &[&str]| {
        let mut command = coordinator();
        command.arg(subcommand).arg(&run).args(arguments);
        command.current_dir(folder).env("OMP_NUM_THREADS", "1");
        let output = command.output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{subcommand} has failed: {error}");
        Ok(output.stdout)
    };
    let best = std::fs::read(run.join("best.safetensors"))?;
    let ensemble = std::fs::read(run.join("ensemble.safetensors")).ok();
    let reported = match ensemble {
        Some(_) => loss_of_ensemble(&ended.output).map(|loss| ("validation", loss)),
        None => loss_of_weights(ended, &best)?,
    };
    if let Some((part, reported)) = reported {
        let printed = ask("evaluate", &["--json", "--device=cpu", "--part", part])?;
        let figures: Value = serde_json::from_slice(&printed)?;
        let loss = figures["loss"].as_f64().context("evaluate has no loss")?;
        ensure!(
            (loss - reported).abs() <= ROUNDING * reported.max(1.0),
            "the job reports a {part} loss of {reported}, but its model has {loss}"
        );
    }

    let file = run.with_file_name("exported.onnx");
    ask("export", &[&flag("output", &file)])?;
    let onnx = std::fs::read(file)?;
    let members = match &ensemble {
        Some(bytes) => {
            let members = SafeTensors::deserialize(bytes)?.tensors();
            members.iter().map(|(_, member)| member.data()).collect()
        }
        None => vec![best.as_slice()],
    };
    for member in members {
        let classifier = SafeTensors::deserialize(member)?
            .tensor("fc.weight")?
            .data();
        ensure!(
            onnx.windows(classifier.len())
                .any(|bytes| bytes == classifier),
            "the ONNX file has another classifier than the run"
        );
    }
    Ok(())
}

/// Returns the validation loss that a job has printed for its ensemble. A resume that finds the ensemble prints none.
fn loss_of_ensemble(output: &str) -> Option<f64> {
    let (_, rest) = output.split_once("\nensemble  validation loss ")?;
    rest.split(',').next()?.parse().ok()
}

/// Returns a set, and the loss that the run has recorded on it for the `best` weights. There is none if they were
/// refitted after their validation, and the run has no test set.
fn loss_of_weights(ended: &Ended, best: &[u8]) -> Result<Option<(&'static str, f64)>> {
    if ended.path().join("test.json").exists() {
        let loss = ended.json("test.json")["test_loss"].as_f64();
        return Ok(Some(("test", loss.context("no test loss")?)));
    }
    let (_, header) = SafeTensors::read_metadata(best)?;
    let metadata = header.metadata().as_ref().context("no metadata")?;
    if metadata.contains_key("refit") {
        return Ok(None);
    }
    let epoch: usize = metadata.get("epoch").context("no epoch")?.parse()?;
    let losses = ended.column("validation_loss");
    let loss = losses.get(epoch - 1).context("no record of the epoch")?;
    Ok(Some(("validation", *loss)))
}
