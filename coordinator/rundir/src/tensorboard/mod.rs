//! Writes TensorBoard event files to two directories, which TensorBoard shows as separate runs:
//! `tensorboard/` is indexed by epoch, and `tensorboard/steps/` by step. Each directory has a single axis, so
//! that a restart discards exactly the later entries.
//!
//! Each coordinator of a run appends to its own files, whose names sort after the existing ones. A record is
//! appended with one write, so a concurrent reader sees either all of it or an incomplete last record, which
//! it waits for. A record truncated by a crash stays at the end of a file that is never appended to again.

mod record;

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use super::StoreError;
use super::images::{Render, drawn};

pub const TENSORBOARD: &str = "tensorboard";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Axis {
    /// Entries are indexed by epoch, starting at 1.
    Epochs,
    /// Entries are indexed by global step, starting at 1.
    Steps,
}

pub struct Entry {
    pub axis: Axis,
    pub step: u64,
    pub value: EntryValue,
}

impl Axis {
    pub fn entry(self, step: u64, value: EntryValue) -> Entry {
        let axis = self;
        Entry { axis, step, value }
    }
}

pub enum EntryValue {
    Scalar(String, f64),
    /// A PNG image, given as its tag and the function that renders it.
    Drawn(&'static str, Render),
    /// An image, given as its tag and its file name in the run directory. The file is read when the entry is
    /// written.
    Image(&'static str, &'static str),
    /// Tells TensorBoard to discard the entries from this step on, because these steps are repeated.
    Restart,
    Settings(Settings),
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Settings {
    pub values: Vec<(String, Setting)>,
    pub metric_tags: Vec<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Setting {
    Text(String),
    Number(f64),
    Bool(bool),
}

/// Writes the TensorBoard event files. Each file is created when its first entry arrives.
#[derive(Debug, Default)]
pub(super) struct EventFiles {
    epochs: Option<EventFile>,
    steps: Option<EventFile>,
}

impl EventFiles {
    /// Appends `entries` to the event files of the run in `root`, skipping images that cannot be rendered.
    pub(super) fn write(&mut self, root: &Path, entries: Vec<Entry>) -> Result<(), StoreError> {
        for entry in entries {
            let now = unix_seconds();
            let bytes = match entry.value {
                EntryValue::Scalar(tag, value) => record::scalar(now, entry.step, &tag, value),
                EntryValue::Drawn(tag, render) => match drawn(render) {
                    Ok(png) => record::image(now, entry.step, tag, png),
                    Err(error) => {
                        tracing::warn!("cannot render the {tag} image for TensorBoard: {error}");
                        continue;
                    }
                },
                // If the image could not be rendered, the recorder has already reported it.
                EntryValue::Image(tag, file) => match std::fs::read(root.join(file)) {
                    Ok(png) => record::image(now, entry.step, tag, png),
                    Err(_) => continue,
                },
                EntryValue::Restart => record::restart(now, entry.step),
                EntryValue::Settings(settings) => record::settings(now, &settings),
            };
            let folder = root.join(TENSORBOARD);
            let (file, folder) = match entry.axis {
                Axis::Epochs => (&mut self.epochs, folder),
                Axis::Steps => (&mut self.steps, folder.join("steps")),
            };
            append(file, &folder, now, &bytes).map_err(StoreError::write(&folder))?;
        }
        Ok(())
    }
}

fn append(file: &mut Option<EventFile>, folder: &Path, now: f64, bytes: &[u8]) -> io::Result<()> {
    let file = match file {
        Some(file) => file,
        None => file.insert(EventFile::create(folder, now)?),
    };
    file.append(bytes)
}

fn unix_seconds() -> f64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs_f64()
}

#[derive(Debug)]
struct EventFile {
    file: File,
    /// The total length of the complete records, in bytes.
    length: u64,
}

impl EventFile {
    /// Creates an event file in `folder`. TensorBoard reads files in name order, so the new name sorts after
    /// the existing ones even if the clock was set back.
    fn create(folder: &Path, now: f64) -> io::Result<Self> {
        const PREFIX: &str = "events.out.tfevents.";
        std::fs::create_dir_all(folder)?;
        let mut number = now as u64;
        for entry in std::fs::read_dir(folder)? {
            let name = entry?.file_name();
            let former = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
            let former = former.and_then(|rest| rest.split('.').next()?.parse().ok());
            number = number.max(former.map_or(0, |former: u64| former.saturating_add(1)));
        }
        let path = folder.join(format!("{PREFIX}{number:010}.coordinator"));
        let file = File::options().append(true).create_new(true).open(path)?;
        let mut new = Self { file, length: 0 };
        new.append(&record::version(now))?;
        Ok(new)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes).inspect_err(|_| {
            // Remove the partial record, which would hide all later records from readers.
            let _ = self.file.set_len(self.length);
        })?;
        self.length += bytes.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scalar(step: u64) -> Vec<Entry> {
        vec![Axis::Steps.entry(step, EntryValue::Scalar("loss".to_owned(), 0.5))]
    }

    #[test]
    fn each_coordinator_has_a_file_of_its_own_after_those_before() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("tensorboard/steps");
        let mut first = EventFiles::default();
        assert!(!folder.exists());
        first.write(root.path(), scalar(1)).unwrap();
        first.write(root.path(), scalar(2)).unwrap();
        let names = || crate::tests::names(&folder);
        let of_first = names();
        assert_eq!(of_first.len(), 1);
        // A second coordinator starts within the same second.
        EventFiles::default().write(root.path(), scalar(3)).unwrap();
        assert_eq!(names().len(), 2);
        assert_eq!(names()[0], of_first[0]);
        let bytes = |name: &str| std::fs::read(folder.join(name)).unwrap().len();
        assert!(bytes(&names()[0]) > bytes(&names()[1]));
    }
}
