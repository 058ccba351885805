//! The verdicts of the GPU checks, their JSON files, and the Markdown table of all rows.

use std::path::PathBuf;

use anyhow::Context;
use serde_json::{Value, json};

use crate::setting::Setting;

/// The named values that a check has measured so far, in order.
#[derive(Debug, Default)]
pub(crate) struct Seen(Vec<(String, Value)>);

impl Seen {
    pub(crate) fn add(&mut self, name: impl Into<String>, value: impl Into<Value>) {
        self.0.push((name.into(), value.into()));
    }

    /// Records a number, rounded to three decimals, or to six if it is below 0.01.
    pub(crate) fn figure(&mut self, name: impl Into<String>, value: f64) {
        let digits = if value.abs() < 0.01 { 6 } else { 3 };
        self.add(name, format!("{value:.digits$}").parse().unwrap_or(value));
    }
}

/// The verdict of a check: passed, failed, or waiting for something that this machine lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckOutcome {
    Passed,
    Failed(String),
    Waits(String),
}

impl CheckOutcome {
    fn text(&self) -> String {
        match self {
            Self::Passed => "passed".to_owned(),
            Self::Failed(why) => format!("failed: {why}"),
            Self::Waits(what) => format!("waits for {what}"),
        }
    }
}

/// The result of running one check.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) number: u32,
    pub(crate) run: &'static str,
    pub(crate) must: &'static str,
    pub(crate) seen: Seen,
    pub(crate) verdict: CheckOutcome,
    pub(crate) seconds: f64,
}

impl Outcome {
    pub(crate) fn line(&self) -> String {
        let (number, run, seconds) = (self.number, self.run, self.seconds);
        format!("{number}: {run}: {} ({seconds:.0} s)", self.verdict.text())
    }

    fn json(&self, dry: bool) -> Value {
        let word = match self.verdict {
            CheckOutcome::Passed => "passed",
            CheckOutcome::Failed(_) => "failed",
            CheckOutcome::Waits(_) => "waits",
        };
        let seen: Vec<Value> = self.seen.0.iter().map(|(n, v)| json!([n, v])).collect();
        json!({
            "row": self.number,
            "dry": dry,
            "run": self.run,
            "must": self.must,
            "seen": seen,
            "verdict": word,
            "says": self.verdict.text(),
            "seconds": (self.seconds * 10.0).round() / 10.0,
        })
    }
}

/// The result files of this invocation and of earlier ones.
#[derive(Debug)]
pub(crate) struct Report {
    folder: PathBuf,
    dry: bool,
    failed: bool,
}

impl Report {
    pub(crate) fn new(setting: &Setting) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&setting.results).context("cannot create the folder RESULTS")?;
        Ok(Self {
            folder: setting.results.clone(),
            dry: setting.dry,
            failed: false,
        })
    }

    /// Writes a row's file. It appears at once, because other invocations may be reading the folder.
    pub(crate) fn add(&mut self, outcome: &Outcome) -> anyhow::Result<()> {
        self.failed |= matches!(outcome.verdict, CheckOutcome::Failed(_));
        let file = self.folder.join(format!("row-{}.json", outcome.number));
        let partial = file.with_added_extension("partial");
        std::fs::write(&partial, format!("{:#}\n", outcome.json(self.dry)))
            .and_then(|()| std::fs::rename(&partial, &file))
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// Whether any check of this invocation failed.
    pub(crate) fn failed(&self) -> bool {
        self.failed
    }

    /// Returns a table of all rows in the results directory, and writes it there as `table.md`.
    pub(crate) fn table(&self) -> anyhow::Result<String> {
        let mut rows = Vec::new();
        for entry in std::fs::read_dir(&self.folder)?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with("row-") && name.ends_with(".json") {
                let row: Value = serde_json::from_slice(&std::fs::read(entry.path())?)
                    .with_context(|| format!("{name} is not JSON"))?;
                rows.push((row["row"].as_u64(), line(&row)));
            }
        }
        rows.sort();
        let mut text =
            String::from("| # | run | must be seen | seen | verdict |\n|---|---|---|---|---|\n");
        text.extend(rows.into_iter().map(|(_, line)| line));
        std::fs::write(self.folder.join("table.md"), &text).context("cannot write table.md")?;
        Ok(text)
    }
}

fn line(row: &Value) -> String {
    let text = |key: &str| row[key].as_str().unwrap_or_default().replace('|', "/");
    let seen = row["seen"].as_array().into_iter().flatten().map(|pair| {
        let value = pair[1]
            .as_str()
            .map_or_else(|| pair[1].to_string(), str::to_owned);
        format!("{} {value}", pair[0].as_str().unwrap_or_default()).replace('|', "/")
    });
    let seen: Vec<String> = seen.collect();
    let over = if row["dry"] == true {
        " (over the fake GPU)"
    } else {
        ""
    };
    format!(
        "| {} | {} | {} | {}{over} | {} |\n",
        row["row"],
        text("run"),
        text("must"),
        seen.join("; "),
        text("says"),
    )
}
