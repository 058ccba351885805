//! Brings the MLflow runs of a job up to date with its directories. The server finds each run by a tag, so nothing
//! about it is stored here, and a resume on any machine continues it.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use coordinator_config::RunConfig;
use dataset::content_id::ContentId;
use rundir::{CANDIDATES, Checksum, StoredRun};
use serde_json::{Value, json};
use ureq::AsSendBody;

use super::client::{Client, Error};
use super::contents::{Contents, LAST_OF_EPOCH, Logged, Pairs, RUNNING, entries};
use crate::stored::identity::lasting;

const ID_TAG: &str = "finetune.id";
const SOURCE_TAG: &str = "mlflow.source.name";
/// The tags that hold the checksum of each uploaded file.
const FILE_TAG: &str = "finetune.file.";
/// MLflow's experiment `Default`.
const DEFAULT_EXPERIMENT: &str = "0";

/// Returns where a candidate's files are. In a bucket, it is a run of its own, with its own working copy.
fn candidate_directory(root: &Path, index: usize) -> PathBuf {
    let name = format!("{CANDIDATES}/{}", index + 1);
    match crate::stored::remote::url(bucket::cache::origin(root)) {
        Ok(Some(url)) => {
            mirror::WorkingCopy::new(&RunConfig::cache_dir(), &url.join(&name)).directory()
        }
        _ => root.join(name),
    }
}

pub(super) enum Experiment {
    Named(String),
    Id(String),
    /// A new run goes to the default experiment, and a resume finds its run in any.
    Unset,
}

pub(super) struct Uploader {
    pub(super) client: Client,
    experiment: Experiment,
    runs: HashMap<PathBuf, Remote>,
    /// The page of the job's last run, and whether its model could not be uploaded.
    pub(super) page: Option<(String, bool)>,
}

/// A run on the server.
struct Remote {
    id: String,
    /// The value of its [`ID_TAG`].
    tag: String,
    experiment: String,
    artifacts: String,
    status: String,
    logged: Logged,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

impl Uploader {
    pub(super) fn new(client: Client, experiment: Experiment) -> Self {
        Self {
            client,
            experiment,
            runs: HashMap::new(),
            page: None,
        }
    }

    /// Sends what is new in the run in `root` and in its candidates. A run that cannot be read has to wait.
    pub(super) fn send(&mut self, root: &Path, goes_on: bool) -> Result<(), Error> {
        let Ok(run) = StoredRun::read(root) else {
            return Ok(());
        };
        let Some(id) = run.record.run_id() else {
            return Ok(());
        };
        let (contents, location) = (Contents::of(&run, goes_on), bucket::cache::origin(root));
        let tags = |id: &str, name: String, (key, value): (&str, String)| {
            Pairs::from(
                [
                    (ID_TAG, id.to_owned()),
                    ("mlflow.runName", name),
                    (key, value),
                ]
                .map(|(key, value)| (key.to_owned(), value)),
            )
        };
        // After an error, the server is asked again what it has.
        let mut parent = match self.runs.remove(root) {
            Some(known) => known,
            None => {
                let name = location
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned();
                let (experiments, place) = (self.experiments()?, lasting(&location));
                let id = self.id_of(&experiments, id, &place)?;
                let source = (SOURCE_TAG, place.display().to_string());
                self.open(experiments, &tags(&id, name, source), &contents)?
            }
        };
        self.log(&mut parent, &contents)?;
        let study = run.study().unwrap_or_default();
        for (index, record) in study
            .iter()
            .flat_map(|study| study.candidates.iter().enumerate())
        {
            let directory = candidate_directory(root, index);
            let is_over = |known: &Remote| record.result.is_some() && known.status == "FINISHED";
            if self.runs.get(&directory).is_some_and(is_over) {
                continue;
            }
            let (Ok(candidate), Some(study)) = (StoredRun::read(&directory), &study) else {
                continue;
            };
            let own = Contents::of(&candidate, false);
            let tags = tags(
                &format!("{}/{}", parent.tag, index + 1),
                study.title(index),
                ("mlflow.parentRunId", parent.id.clone()),
            );
            let known = self.runs.remove(&directory);
            let mut child = known.map_or_else(
                || self.open(vec![parent.experiment.clone()], &tags, &own),
                Ok,
            )?;
            self.log(&mut child, &own)?;
            self.set_status(&mut child, &own)?;
            self.runs.insert(directory, child);
        }
        // The status does not wait for the files, which a proxy may refuse for their size.
        self.set_status(&mut parent, &contents)?;
        let has_files = self.upload(&mut parent, &contents)?;
        let page = format!(
            "{}/#/experiments/{}/runs/{}",
            self.client.server, parent.experiment, parent.id
        );
        self.page = Some((page, !has_files));
        self.runs.insert(root.to_owned(), parent);
        Ok(())
    }

    /// Returns the experiments in which to look for a run. A new one goes to the first.
    fn experiments(&self) -> Result<Vec<String>, Error> {
        Ok(match &self.experiment {
            Experiment::Id(id) => vec![id.clone()],
            Experiment::Named(name) => match self
                .client
                .get("experiments/get-by-name", &[("experiment_name", name)])
            {
                Ok(found) => vec![text(&found["experiment"]["experiment_id"])],
                Err(Error::Refused { code, .. }) if code == "RESOURCE_DOES_NOT_EXIST" => {
                    // If another job creates it first, the next attempt finds it.
                    let created = self
                        .client
                        .post("experiments/create", &json!({ "name": name }));
                    vec![text(
                        &created.map_err(|error| Error::Unavailable(error.to_string()))?["experiment_id"],
                    )]
                }
                Err(error) => return Err(error),
            },
            Experiment::Unset => {
                let all = self
                    .client
                    .post("experiments/search", &json!({"max_results": 900}))?;
                let ids = list(&all["experiments"]).map(|found| text(&found["experiment_id"]));
                [DEFAULT_EXPERIMENT.to_owned()]
                    .into_iter()
                    .chain(ids)
                    .collect()
            }
        })
    }

    /// Returns the run with this `id`, or null.
    fn search(&self, experiments: &[String], id: &str) -> Result<Value, Error> {
        let filter = format!("tags.`{ID_TAG}` = '{id}'");
        let search = json!({"experiment_ids": experiments, "filter": filter, "max_results": 1});
        Ok(self.client.post("runs/search", &search)?["runs"][0].clone())
    }

    /// Returns the id under which the server knows the run with this `id` at `place`. A run that has moved keeps its
    /// own, but a copy gets another, so that it does not replace the model of its original.
    fn id_of(&self, experiments: &[String], id: &str, place: &Path) -> Result<String, Error> {
        let original = self.search(experiments, id)?;
        let source = list(&original["data"]["tags"]).find(|tag| tag["key"] == SOURCE_TAG);
        let real = |path: &Path| path.canonicalize().unwrap_or(path.to_owned());
        let Some(source) = source
            .map(|tag| PathBuf::from(text(&tag["value"])))
            .filter(|source| real(source) != real(place))
        else {
            return Ok(id.to_owned());
        };
        let of_copy = format!(
            "{id}-{:016x}",
            ContentId::of(real(place).as_os_str().as_encoded_bytes()).checksum
        );
        let is_there = StoredRun::read(&source).is_ok_and(|run| run.record.run_id() == Some(id));
        let is_copy = is_there || !self.search(experiments, &of_copy)?.is_null();
        Ok(if is_copy { of_copy } else { id.to_owned() })
    }

    /// Finds the run with these `tags` in the `experiments`, or creates it.
    fn open(
        &self,
        experiments: Vec<String>,
        tags: &Pairs,
        contents: &Contents,
    ) -> Result<Remote, Error> {
        let mut run = self.search(&experiments, &tags[ID_TAG])?;
        if run.is_null() {
            let new = json!({"experiment_id": experiments[0], "start_time": contents.began, "tags": entries(tags)});
            run = self.client.post("runs/create", &new)?["run"].clone();
        }
        let id = text(&run["info"]["run_id"]);
        let history = self.client.get(
            "metrics/get-history",
            &[("run_id", &id), ("metric_key", LAST_OF_EPOCH)],
        )?;
        let at = |metric: &Value| Some((metric["step"].as_u64()?, metric["timestamp"].as_i64()?));
        let pairs = |kind: &str| {
            list(&run["data"][kind])
                .map(|pair| (text(&pair["key"]), text(&pair["value"])))
                .collect()
        };
        Ok(Remote {
            tag: tags[ID_TAG].clone(),
            experiment: text(&run["info"]["experiment_id"]),
            artifacts: text(&run["info"]["artifact_uri"]),
            status: text(&run["info"]["status"]),
            logged: Logged {
                params: pairs("params"),
                tags: pairs("tags"),
                epochs: list(&history["metrics"]).filter_map(at).collect(),
                results: None,
            },
            id,
        })
    }

    fn log(&self, run: &mut Remote, contents: &Contents) -> Result<(), Error> {
        for mut batch in contents.batches(&mut run.logged) {
            batch["run_id"] = json!(run.id);
            self.client.post("runs/log-batch", &batch)?;
        }
        Ok(())
    }

    fn set_status(&self, run: &mut Remote, contents: &Contents) -> Result<(), Error> {
        if run.status != contents.status {
            let mut update = json!({"run_id": run.id, "status": contents.status});
            if contents.status != RUNNING {
                update["end_time"] = json!(contents.ended);
            }
            self.client.post("runs/update", &update)?;
            contents.status.clone_into(&mut run.status);
        }
        Ok(())
    }

    /// Uploads the model's files. Returns `false` if the server leaves artifacts to its clients.
    fn upload(&self, run: &mut Remote, contents: &Contents) -> Result<bool, Error> {
        let Some(folder) = served_folder(&run.artifacts).map(str::to_owned) else {
            return Ok(contents.files.is_empty());
        };
        let mut upload_all = || {
            for file in &contents.files {
                let unreadable = |error| Error::Unavailable(format!("{}: {error}", file.display()));
                let checksum = Checksum::of_file(file, u64::MAX).map_err(unreadable)?;
                let name = file.file_name().unwrap_or_default().to_string_lossy();
                self.upload_if_new(
                    run,
                    &folder,
                    &name,
                    checksum,
                    File::open(file).map_err(unreadable)?,
                )?;
            }
            // It comes last, because it makes the folder a model.
            contents.descriptor.iter().try_for_each(|text| {
                self.upload_if_new(
                    run,
                    &folder,
                    "MLmodel",
                    Checksum::of(text.as_bytes()),
                    text.as_str(),
                )
            })
        };
        match upload_all() {
            // A server with --artifacts-presigned-only takes runs, but no files.
            Err(Error::Refused { code, .. }) if code == "PERMISSION_DENIED" => Ok(false),
            uploaded => uploaded.map(|()| true),
        }
    }

    fn upload_if_new(
        &self,
        run: &mut Remote,
        folder: &str,
        name: &str,
        checksum: Checksum,
        contents: impl AsSendBody,
    ) -> Result<(), Error> {
        let (key, value) = (format!("{FILE_TAG}{name}"), checksum.xxh3);
        if run.logged.tags.get(&key) != Some(&value) {
            self.client
                .upload(&format!("{folder}/model/{name}"), contents)?;
            self.client.post(
                "runs/set-tag",
                &json!({"run_id": run.id, "key": key, "value": value}),
            )?;
            run.logged.tags.insert(key, value);
        }
        Ok(())
    }
}

/// Returns the path of an artifact `uri` in the tracking server's own store. A host that it names is not contacted.
fn served_folder(uri: &str) -> Option<&str> {
    let path = uri.strip_prefix("mlflow-artifacts:")?;
    let path = match path.strip_prefix("//") {
        Some(with_host) => with_host.split_once('/')?.1,
        None => path,
    };
    Some(path.trim_matches('/'))
}
