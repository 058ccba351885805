//! What MLflow gets to know of a run, and the requests that bring a server up to date with it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use coordinator_config::{Asked, value_text};
use coordinator_core::event::{FinishedEpoch, StopReason};
use jiff::Timestamp;
use report::assessment::{Assessment, SetKind};
use rundir::record::prefixed;
use rundir::{CURVES, DELIVERED, Delivered, HUB_CONFIG, LABELS, MODEL_CARD, RunState, StoredRun};
use serde_json::{Value, json};

use crate::stored::stages_left::StagesLeft;

/// MLflow's limits: the parameters or tags of a request, its metrics, and the characters of a value.
const MAX_PAIRS: usize = 100;
const MAX_METRICS: usize = 1000;
const MAX_VALUE: usize = 6000;
/// The last metric of each epoch, whose history on the server shows which epochs have arrived.
pub(super) const LAST_OF_EPOCH: &str = "train_loss";
pub(super) const RUNNING: &str = "RUNNING";

/// The start of `MLmodel`. It names no requirements, because MLflow would install them from an index.
const DESCRIPTOR: &str =
    "flavors:\n  python_function:\n    loader_module: finetune_rs.mlflow_model\n";

pub(super) type Pairs = BTreeMap<String, String>;

/// Metrics that share a step and a time in milliseconds. The time follows from the run, so that MLflow recognizes a
/// repeated request.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Point {
    pub(super) at: (u64, i64),
    values: Vec<(String, f64)>,
}

#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) began: i64,
    pub(super) ended: i64,
    pub(super) status: &'static str,
    params: Pairs,
    tags: Pairs,
    epochs: Vec<Point>,
    results: Option<Point>,
    /// The model's files. None of them shows an image of the data.
    pub(super) files: Vec<PathBuf>,
    /// The contents of the file `MLmodel`, by which MLflow loads the model.
    pub(super) descriptor: Option<String>,
}

/// What the server has of a run.
#[derive(Debug, Default)]
pub(super) struct Logged {
    pub(super) params: Pairs,
    pub(super) tags: Pairs,
    pub(super) epochs: BTreeSet<(u64, i64)>,
    pub(super) results: Option<Point>,
}

impl Contents {
    /// A job that `goes_on` may continue its run, which then has no results yet.
    pub(super) fn of(run: &StoredRun, goes_on: bool) -> Self {
        let time = |text: &str| text.parse().map_or(0, Timestamp::as_millisecond);
        let began = run.record.began().map_or(0, time);
        let mut contents = Self {
            began,
            ended: run
                .record
                .events
                .last()
                .map_or(began, |line| time(&line.time)),
            status: match StagesLeft::of(run).state {
                _ if goes_on => RUNNING,
                RunState::Running => RUNNING,
                RunState::Ended(_) if run.record.end() != Some(StopReason::NonFiniteLoss) => {
                    "FINISHED"
                }
                RunState::Interrupted => "KILLED",
                RunState::Ended(_) | RunState::Failed(_) => "FAILED",
            },
            ..Self::default()
        };
        // A parameter cannot change, and until a study has its winner, its directory shows one candidate after another.
        let is_open = run.study().map_or(true, |study| {
            study.is_some_and(|study| study.winner.is_none())
        });
        let settings = Asked::of_run(&run.settings).unwrap_or_default();
        if is_open || settings.has_to_choose() {
            return contents;
        }
        let param = |(setting, value): (&coordinator_config::Declaration, _)| {
            (
                setting.name.replace('-', "_"),
                value_text(&value).chars().take(MAX_VALUE).collect(),
            )
        };
        contents.params = settings.result_settings().map(param).collect();
        contents.epochs = run
            .record
            .epochs
            .iter()
            .map(|epoch| point_of(epoch, began))
            .collect();
        if contents.status == "FINISHED" {
            contents.add_results(run);
        }
        contents
    }

    fn add_results(&mut self, run: &StoredRun) {
        let (results, Some(best)) = (Assessment::of_delivered(run), run.record.best_epoch()) else {
            return;
        };
        // The curves end with the last epoch, so the figures of the model need other names.
        let key = |key: String| {
            if key.starts_with("validation_") {
                format!("best_{key}")
            } else {
                key
            }
        };
        let mut values = Vec::from_iter(
            results
                .keyed_estimates()
                .map(|(name, estimate)| (key(name), estimate.value)),
        );
        values.push(("best_epoch".to_owned(), best.into()));
        for set in results
            .sets
            .iter()
            .filter(|set| matches!(set.kind, SetKind::Test | SetKind::Validation))
        {
            let mut add = |name: &str, value: Option<f64>| {
                values
                    .extend(value.map(|value| (key(format!("{}_{name}", set.kind.name())), value)))
            };
            add("loss", set.loss);
            let points = &set.evaluation.operating_points;
            for point in points {
                // MLflow allows few characters in a key, so the classes have their numbers.
                let class = if points.len() > 1 {
                    format!("/{}", point.class)
                } else {
                    String::new()
                };
                add(&format!("threshold{class}"), Some(point.threshold));
                for (name, both) in [("recall", point.recall), ("precision", point.precision)] {
                    add(
                        &format!("{name}_at_threshold{class}"),
                        both[0].map(|own| own.value),
                    );
                }
            }
        }
        // MLflow shows the newest value, and the model may have changed since the run has ended.
        let model = run.path.join(run.delivered().file());
        let written = model.metadata().and_then(|file| file.modified()).ok();
        let written = written
            .and_then(|time| Timestamp::try_from(time).ok())
            .map_or(0, Timestamp::as_millisecond);
        self.results = Some(Point {
            at: (run.record.epochs.len() as u64, self.ended.max(written)),
            values,
        });
        self.add_tags(run);
        let name = model.file_name().unwrap_or_default().display();
        self.descriptor = Some(format!("{DESCRIPTOR}    data: {name}\n"));
        let (folder, config) = match run.delivered() {
            Delivered::BestWeights => (run.path.clone(), Some(HUB_CONFIG)),
            Delivered::Candidate => (run.path.join(DELIVERED), Some(HUB_CONFIG)),
            Delivered::Ensemble(_) => (run.path.clone(), None),
        };
        self.files = vec![model, run.path.join(MODEL_CARD)];
        self.files.extend(
            [LABELS, CURVES]
                .into_iter()
                .chain(config)
                .map(|name| folder.join(name)),
        );
        self.files.retain(|file| file.is_file());
    }

    fn add_tags(&mut self, run: &StoredRun) {
        let verdict = run
            .verdicts()
            .pop()
            .map_or("none", |verdict| verdict.word());
        self.tags
            .insert("finetune.verdict".to_owned(), verdict.to_owned());
        let warnings = run.warnings().unwrap_or_default().unwrap_or_default();
        let kinds = BTreeSet::from_iter(warnings.iter().map(|warning| warning.kind.to_string()));
        self.tags.insert(
            "finetune.warnings".to_owned(),
            Vec::from_iter(kinds).join(" "),
        );
    }

    /// Returns the bodies of the `log-batch` requests for all that is not `logged` yet, and counts it as logged. A
    /// setting that a resume has changed becomes the tag `changed.NAME`.
    pub(super) fn batches(&self, logged: &mut Logged) -> Vec<Value> {
        let (mut params, mut tags) = (Pairs::new(), self.tags.clone());
        let none = "none".to_owned();
        let is_gone = |key: &&String| !self.params.is_empty() && !self.params.contains_key(*key);
        let gone = logged.params.keys().filter(is_gone).map(|key| (key, &none));
        for (key, value) in self.params.iter().chain(gone) {
            let tag = format!("changed.{key}");
            match logged.params.get(key) {
                None => params.insert(key.clone(), value.clone()),
                Some(first) if first != value || logged.tags.contains_key(&tag) => {
                    tags.insert(tag, value.clone())
                }
                Some(_) => None,
            };
        }
        tags.retain(|key, value| logged.tags.get(key) != Some(value));
        let epochs = self
            .epochs
            .iter()
            .filter(|point| logged.epochs.insert(point.at));
        let results = self
            .results
            .iter()
            .filter(|point| logged.results.as_ref() != Some(point));
        let metrics = Vec::from_iter(epochs.chain(results).flat_map(Point::metrics));
        let mut batches = Vec::new();
        for (kind, entries, most) in [
            ("params", entries(&params), MAX_PAIRS),
            ("tags", entries(&tags), MAX_PAIRS),
            ("metrics", metrics, MAX_METRICS),
        ] {
            batches.extend(entries.chunks(most).map(|chunk| json!({ kind: chunk })));
        }
        logged.params.extend(params);
        logged.tags.extend(tags);
        logged.results.clone_from(&self.results);
        batches
    }
}

pub(super) fn entries(pairs: &Pairs) -> Vec<Value> {
    pairs
        .iter()
        .map(|(key, value)| json!({"key": key, "value": value}))
        .collect()
}

fn point_of(epoch: &FinishedEpoch, began: i64) -> Point {
    let mut values = Vec::from_iter(prefixed("validation_", &epoch.scores));
    // The parameter groups of an exported model may have any names.
    let plain = |letter: char| {
        if letter.is_ascii_alphanumeric() || letter == '.' {
            letter
        } else {
            '_'
        }
    };
    let rates = epoch.lrs.iter().map(|(group, lr)| {
        (
            format!(
                "learning_rates/{}",
                String::from_iter(group.chars().map(plain))
            ),
            lr,
        )
    });
    values.extend(rates);
    let others = [
        ("images_per_second", epoch.images_per_second),
        ("world_size", epoch.world_size.into()),
        ("validation_loss", epoch.validation_loss),
        (LAST_OF_EPOCH, epoch.train_loss),
    ];
    values.extend(others.map(|(key, value)| (key.to_owned(), value)));
    Point {
        at: (epoch.epoch.into(), began + (1e3 * epoch.run_seconds) as i64),
        values,
    }
}

impl Point {
    /// JSON has no numbers that are not finite.
    fn metrics(&self) -> impl Iterator<Item = Value> {
        let finite = self.values.iter().filter(|(_, value)| value.is_finite());
        finite.map(|(key, value)| json!({"key": key, "value": value, "step": self.at.0, "timestamp": self.at.1}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_keep_the_limits_and_repeat_nothing() {
        let epoch = |epoch| {
            point_of(
                &FinishedEpoch {
                    epoch,
                    validation_loss: f64::NAN,
                    ..FinishedEpoch::default()
                },
                0,
            )
        };
        let mut contents = Contents {
            params: (0..130)
                .map(|at| (format!("p{at}"), "1".to_owned()))
                .collect(),
            epochs: (1..=400).map(epoch).collect(),
            ..Contents::default()
        };
        let mut logged = Logged::default();
        let size = |batch: &Value| {
            batch
                .as_object()
                .unwrap()
                .values()
                .next()
                .unwrap()
                .as_array()
                .unwrap()
                .len()
        };
        assert_eq!(
            Vec::from_iter(contents.batches(&mut logged).iter().map(size)),
            [100, 30, 1000, 200]
        );
        assert!(contents.batches(&mut logged).is_empty());
        for value in ["2", "1"] {
            contents.params.insert("p7".to_owned(), value.to_owned());
            assert_eq!(
                contents.batches(&mut logged),
                [json!({"tags": [{"key": "changed.p7", "value": value}]})]
            );
        }
    }
}
