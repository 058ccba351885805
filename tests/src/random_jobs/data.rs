//! The generated images of the random jobs, and the earlier runs that they start from.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use safetensors::{SafeTensors, serialize_to_file};
use tempfile::TempDir;

use super::job::{Job, Kind, Task};
use crate::{Ended, METRICS, Run, flag, read, tasks, words};

const LABELLED: usize = 56;
const UNLABELLED: usize = 8;

/// The working directory of all jobs.
#[derive(Debug)]
pub struct Data {
    folder: TempDir,
    /// A finished run of each task, once a job has needed it.
    earlier_runs: [OnceLock<Ended>; 3],
}

impl Data {
    /// Writes the images, a list for each task, and the folder `inbox` of images that no list names.
    pub fn generate() -> std::io::Result<Self> {
        let folder = tasks::coloured(LABELLED + UNLABELLED);
        let root = folder.path();
        fs::create_dir(root.join("inbox"))?;
        for image in LABELLED..LABELLED + UNLABELLED {
            let name = format!("{image}.ppm");
            fs::rename(root.join(&name), root.join("inbox").join(name))?;
        }
        for (_, list) in tasks::LISTS {
            let text = read(root.join(list));
            let rows: String = text.split_inclusive('\n').take(1 + LABELLED).collect();
            fs::write(root.join(list), rows)?;
        }
        let mut classes = "path,label\n".to_owned();
        for row in read(root.join("labels.csv")).lines().skip(1) {
            let cells: Vec<_> = row.split(',').collect();
            let class = match cells[1..3] {
                ["1", _] => "red",
                [_, "1"] => "green",
                _ => "dark",
            };
            classes += &format!("{},{class}\n", cells[0]);
        }
        fs::write(root.join("classes.csv"), classes)?;
        Ok(Self {
            folder,
            earlier_runs: Default::default(),
        })
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Copies the folder to `copy`, and applies `change` to the bytes of each of the `images`.
    pub(super) fn copy(
        &self,
        copy: &Path,
        images: Range<usize>,
        change: fn(&mut Vec<u8>),
    ) -> anyhow::Result<()> {
        let mut command = Command::new("cp");
        let status = command.arg("-rT").arg(self.folder()).arg(copy).status()?;
        anyhow::ensure!(status.success(), "cannot copy the images");
        for image in images {
            let path = copy.join(format!("{image}.ppm"));
            let mut bytes = fs::read(&path)?;
            change(&mut bytes);
            fs::write(path, bytes)?;
        }
        Ok(())
    }

    /// Returns the flags that name the images and the initial weights of `job`.
    pub(super) fn flags(&self, job: &Job) -> Vec<String> {
        let weights = || {
            self.earlier_run(Task::SingleLabel);
            flag("pretrained", self.folder().join("weights.safetensors"))
        };
        let earlier_run = |name| flag(name, self.earlier_run(job.task).path());
        let mut flags: Vec<_> = match job.kind {
            Kind::Student => return vec![earlier_run("teacher"), weights()],
            Kind::Continued => vec![earlier_run("pretrained")],
            _ => vec![weights()],
        };
        flags.extend(list(job.task).split(' ').map(str::to_owned));
        flags
    }

    /// The run on classes also leaves the pretrained weights of the other jobs.
    fn earlier_run(&self, task: Task) -> &Ended {
        self.earlier_runs[task as usize].get_or_init(|| {
            let flags = "--model=tiny --pretrained=none --image-size=36 --global-batch=8 --epochs=4 --device=cpu \
                --precision=fp32 --threads-per-worker=1";
            let flags = [&words(flags), &words(list(task)), METRICS].concat();
            let ended = Run::start_in(self.folder(), &flags).finish();
            if task == Task::SingleLabel {
                let copy = self.folder().join("weights.safetensors");
                write_backbone(&ended, &copy).expect("a copy of the weights");
            }
            ended
        })
    }
}

/// Writes the best weights of a run without their classifier, and without the metadata that leads back to the run.
fn write_backbone(ended: &Ended, path: &Path) -> anyhow::Result<()> {
    let bytes = fs::read(ended.path().join("best.safetensors"))?;
    let mut tensors = SafeTensors::deserialize(&bytes)?.tensors();
    tensors.retain(|(name, _)| !name.starts_with("fc."));
    Ok(serialize_to_file(tensors, None, path)?)
}

fn list(task: Task) -> &'static str {
    match task {
        Task::SingleLabel => "--data=classes.csv",
        Task::MultiLabel => "--data=labels.csv --task=multi-label",
        Task::Regression => "--data=numbers.csv --task=regression --label-column=mass,offset",
    }
}
