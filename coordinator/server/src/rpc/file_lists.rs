//! The lists of images that a run's workers are sending. They all send the same one at about the same time, so equal
//! parts are held once, and the coordinator's memory does not grow with the number of workers.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use proto::v1::FileEntry;

pub(super) type Part = Arc<Vec<FileEntry>>;

#[derive(Debug, Default)]
pub(super) struct FileLists {
    /// The latest part at each position of a list, while a session holds it.
    parts: Mutex<Vec<Weak<Vec<FileEntry>>>>,
    /// A session holds this from joining its parts until the driver's mailbox has taken the whole list.
    pub(super) joining: tokio::sync::Mutex<()>,
}

impl FileLists {
    /// Returns `files` as the part at this `position` of a list, shared with the sessions that have received the same.
    pub(super) fn share(&self, position: usize, files: Vec<FileEntry>) -> Part {
        let mut parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        if parts.len() <= position {
            parts.resize(position + 1, Weak::new());
        }
        let known = parts[position].upgrade().filter(|known| **known == files);
        let part = known.unwrap_or_else(|| Arc::new(files));
        parts[position] = Arc::downgrade(&part);
        part
    }
}
