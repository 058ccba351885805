//! A run whose coordinator has exited, and access to its run directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::process::EXIT;
use crate::run::Location;
use crate::{LostWorkers, Run, assert_contains, events, journal, json_lines, read, within};

/// The exit code, output and run directory of a coordinator that has exited.
#[derive(Debug)]
pub struct Ended {
    /// The exit code of the coordinator; -1 if a signal ended it.
    pub code: i32,
    /// The coordinator's stdout and stderr.
    pub output: String,
    pub(crate) location: Location,
}

impl Ended {
    /// Starts a coordinator that resumes this run.
    pub fn resume(self, arguments: &[&str]) -> Run {
        self.resume_with(arguments, |_| {})
    }

    /// Like [`Self::resume`], in the working directory `folder`.
    pub fn resume_in(self, folder: impl AsRef<Path>, arguments: &[&str]) -> Run {
        self.resume_with(arguments, |command| {
            command.current_dir(folder);
        })
    }

    /// Like [`Self::resume`], but lets `prepare` modify the command first.
    pub fn resume_with(self, arguments: &[&str], prepare: impl FnOnce(&mut Command)) -> Run {
        let mut command = self.location.resume();
        command.args(arguments);
        prepare(&mut command);
        self.location.spawn(command)
    }

    /// Returns the `--epochs` flag that ends the resumed run after two further epochs. A run that starts as
    /// [`ENDLESS`](crate::ENDLESS) thus outlasts its faults on any machine, and trains no longer than necessary.
    /// The result equals that of an uninterrupted run only if the learning rate schedule ignores `--epochs`, unlike cosine.
    pub fn two_more_epochs(&self) -> String {
        format!("--epochs={}", self.epochs().len() + 2)
    }

    pub fn path(&self) -> PathBuf {
        self.location.run_dir()
    }

    /// Returns the coordinator's output, followed by the current contents of the workers' logs.
    pub fn said(&self) -> String {
        format!("{}{}", self.output, logs_of(&self.path()))
    }

    /// Returns the coordinator's output and the workers' logs, including those of each candidate run of a sweep or
    /// of the auto recipe.
    pub fn said_with_candidates(&self) -> String {
        let logs = run_directories(&self.path())
            .into_iter()
            .map(|run| logs_of(&run));
        format!("{}{}", self.output, String::from_iter(logs))
    }

    /// Checks that the run succeeded.
    pub fn succeeded(self) -> Self {
        assert_eq!(self.code, 0, "{}", self.output);
        self
    }

    /// Checks the exit code, and that the output contains all of these strings.
    pub fn assert_said(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, code, "{}", self.output);
        assert_contains(&self.output, words);
    }

    /// Whether the run completed, even if its coordinator was killed just afterwards.
    pub fn has_finished(&self) -> bool {
        let last = || journal(&self.path()).pop();
        let completed = |entry: Value| entry["event"] == "ended" && entry["ok"] == true;
        self.code == 0 || (self.code == -1 && last().is_some_and(completed))
    }

    /// Checks that the workers exit.
    pub fn left_no_process(self) -> Self {
        let exited = within(EXIT, || self.location.workers().is_empty());
        let left = self.location.workers();
        assert!(exited, "still running: {left:?}\n{}", self.output);
        self
    }

    pub fn events(&self, kind: &str) -> Vec<Value> {
        events(&self.path(), kind)
    }

    pub fn lost_workers(&self) -> LostWorkers {
        LostWorkers::of(&self.path())
    }

    /// Returns the records of one kind from the journal of the study's candidate with this `number`.
    pub fn events_of(&self, number: usize, kind: &str) -> Vec<Value> {
        events(&self.path().join(format!("candidates/{number}")), kind)
    }

    /// Returns the record of each candidate in `study.json`.
    pub fn candidates(&self) -> Vec<Value> {
        serde_json::from_value(self.json("study.json")["candidates"].take()).expect("a list")
    }

    /// Returns the validation loss of each candidate, or `None` if it has not finished.
    pub fn candidate_losses(&self) -> Vec<Option<f64>> {
        Vec::from_iter(
            self.candidates()
                .iter()
                .map(|candidate| candidate["result"]["loss"].as_f64()),
        )
    }

    /// Returns the records of `metrics.jsonl`, one per epoch.
    pub fn epochs(&self) -> Vec<Value> {
        epochs(&self.path())
    }

    /// Returns an epoch's file in `epochs/`, which holds its confusion matrix. Epochs count from 1.
    pub fn confusion(&self, epoch: usize) -> Value {
        self.json(&format!("epochs/{epoch:03}.json"))
    }

    /// Returns the text of a file in the run directory.
    pub fn text(&self, file: &str) -> String {
        std::fs::read_to_string(self.path().join(file)).expect(file)
    }

    /// Parses a JSON file in the run directory.
    pub fn json(&self, file: &str) -> Value {
        serde_json::from_str(&self.text(file)).expect(file)
    }

    /// Runs a subcommand on the run directory, checks its exit code, and returns its standard output and error.
    #[track_caller]
    pub fn ask(&self, subcommand: &str, arguments: &[&str], code: i32) -> [String; 2] {
        let mut command = crate::coordinator();
        command.arg(subcommand).arg(self.path()).args(arguments);
        crate::printed(&mut command, code)
    }

    /// Returns the metric `key` of every epoch.
    pub fn column(&self, key: &str) -> Vec<f64> {
        self.epochs()
            .iter()
            .map(|epoch| epoch[key].as_f64().expect("a number"))
            .collect()
    }

    /// Returns the `f32` tensors of `best.safetensors`, sorted by name.
    pub fn weights(&self) -> Vec<(String, Vec<f32>)> {
        weights(&self.path())
    }

    /// Returns the `f32` tensors of the last checkpoint, sorted by name: the weights and the optimizer's state.
    pub fn last_state(&self) -> Vec<(String, Vec<f32>)> {
        let folder = self.path().join("checkpoints");
        let latest = folder.join(read(folder.join("latest")).trim());
        tensors(&latest.join("state.safetensors"))
    }

    /// Returns the largest absolute difference between the [last states](Self::last_state) of two runs.
    pub fn state_distance(&self, other: &Self) -> f64 {
        let ours = self.last_state();
        let theirs = other.last_state();
        assert!(!ours.is_empty() && ours.len() == theirs.len());
        let mut largest: f64 = 0.0;
        for ((name, a), (other_name, b)) in ours.iter().zip(&theirs) {
            assert_eq!((name, a.len()), (other_name, b.len()));
            for (a, b) in a.iter().zip(b) {
                assert!(a.is_finite() && b.is_finite(), "{name} has {a} and {b}");
                largest = largest.max(f64::from((a - b).abs()));
            }
        }
        largest
    }

    /// Returns one of the [`weights`](Self::weights).
    pub fn tensor(&self, name: &str) -> Vec<f32> {
        let found = self.weights().into_iter().find(|(key, _)| key == name);
        found.expect(name).1
    }

    /// Returns the paths of the images in a set of `split.json`.
    pub fn images(&self, set: &str) -> Vec<String> {
        let paths: Option<_> =
            serde_json::from_value(self.json("split.json")[set].take()).expect(set);
        paths.unwrap_or_default()
    }
}

/// Returns the directory of a job, and those of its candidates.
pub(crate) fn run_directories(job: &Path) -> Vec<PathBuf> {
    let candidates = std::fs::read_dir(job.join("candidates"));
    let candidates = candidates.into_iter().flatten().flatten();
    let candidates = candidates.map(|entry| entry.path());
    std::iter::once(job.to_owned()).chain(candidates).collect()
}

/// Returns the records of a run directory's `metrics.jsonl`, one per epoch.
pub(crate) fn epochs(run_dir: &Path) -> Vec<Value> {
    json_lines(&read(run_dir.join("metrics.jsonl")))
}

/// Returns the `f32` tensors of a run directory's `best.safetensors`, sorted by name.
pub(crate) fn weights(run_dir: &Path) -> Vec<(String, Vec<f32>)> {
    tensors(&run_dir.join("best.safetensors"))
}

/// Returns the `f32` tensors of a safetensors file, sorted by name.
fn tensors(path: &Path) -> Vec<(String, Vec<f32>)> {
    let bytes = std::fs::read(path).expect("a file of tensors");
    let file = safetensors::SafeTensors::deserialize(&bytes).expect("a valid file");
    let mut tensors = file.tensors();
    tensors.retain(|(_, tensor)| tensor.dtype() == safetensors::Dtype::F32);
    tensors.sort_by(|a, b| a.0.cmp(&b.0));
    let tensors = tensors.into_iter();
    Vec::from_iter(tensors.map(|(name, tensor)| (name, floats(tensor.data()))))
}

/// Converts the bytes of a float32 tensor to its values, like `torch.frombuffer`.
pub fn floats(bytes: &[u8]) -> Vec<f32> {
    bytemuck::pod_collect_to_vec(bytes)
}

/// Returns the contents of all logs in a run directory.
fn logs_of(run: &Path) -> String {
    let logs = std::fs::read_dir(run.join("logs"));
    let logs = logs.into_iter().flatten().flatten();
    logs.map(|log| read(log.path())).collect()
}
