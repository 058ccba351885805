//! The journal, `events.jsonl`: one JSON line per event of the run, read by users and by a resuming
//! coordinator. The file is append-only, and lines are durable when an append returns. The caller must hold
//! the directory's [`super::RunStore`], because two writers would truncate each other's lines.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use super::{StoreError, atomic, json_lines, read_if_there};
use crate::record::{JournalEntry, JournalLine};

pub const EVENTS: &str = "events.jsonl";

#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    file: File,
    /// The total length of the complete lines, in bytes.
    length: u64,
}

impl Journal {
    /// Opens or creates the journal in `run_dir`. Removes an incomplete last line left by a crash.
    pub fn open(run_dir: &Path) -> Result<Self, StoreError> {
        let path = run_dir.join(EVENTS);
        let open = || -> std::io::Result<(File, u64)> {
            let file = File::options().create(true).append(true).open(&path)?;
            let text = std::fs::read(&path)?;
            let length = whole_lines(&text).len() as u64;
            if length < text.len() as u64 {
                file.set_len(length)?;
            }
            file.sync_all()?;
            atomic::sync(run_dir)?;
            Ok((file, length))
        };
        let (file, length) = open().map_err(StoreError::write(&path))?;
        Ok(Self { path, file, length })
    }

    pub fn append(&mut self, entry: JournalEntry) -> Result<(), StoreError> {
        self.append_all(&[JournalLine::now(entry)])
    }

    /// Appends `lines` with a single sync. On error, the journal is unchanged.
    pub fn append_all(&mut self, lines: &[JournalLine]) -> Result<(), StoreError> {
        let written = self.write(lines).inspect_err(|_| {
            // If truncating fails too, the next append or open retries it.
            let _ = self.file.set_len(self.length);
        });
        self.length += written.map_err(StoreError::write(&self.path))?;
        Ok(())
    }

    fn write(&mut self, lines: &[JournalLine]) -> std::io::Result<u64> {
        let text = json_lines(lines)?;
        // A failed append may have left a partial line that could not be removed at the time.
        if self.file.metadata()?.len() != self.length {
            self.file.set_len(self.length)?;
        }
        self.file.write_all(&text)?;
        self.file.sync_data()?;
        Ok(text.len() as u64)
    }

    pub fn lines(&self) -> Result<Vec<JournalLine>, StoreError> {
        lines_of(&self.path)
    }
}

/// Reads the complete lines of the journal at `path`. A missing file counts as empty.
pub(super) fn lines_of(path: &Path) -> Result<Vec<JournalLine>, StoreError> {
    let text = read_if_there(path)?.unwrap_or_default();
    let lines = whole_lines(&text).split_inclusive(|byte| *byte == b'\n');
    let read = |(line, text)| {
        serde_json::from_slice(text).map_err(|error| StoreError::damaged_line(path, line, error))
    };
    (1..).zip(lines).map(read).collect()
}

/// Returns `text` up to and including its last newline.
fn whole_lines(text: &[u8]) -> &[u8] {
    let end = text.iter().rposition(|byte| *byte == b'\n');
    &text[..end.map_or(0, |at| at + 1)]
}

#[cfg(test)]
mod tests;
