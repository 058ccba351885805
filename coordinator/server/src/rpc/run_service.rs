//! What the gRPC service needs of one run: its sessions, its files and its images.

use std::sync::Arc;

use rundir::Directory;

use super::admission::Admission;
use super::blobs::Blobs;
use super::convert::MessageContext;
use super::dataset::{Dataset, OwnCopy};
use super::limits::UPLOAD_STALL_LIMIT;
use super::session::Sessions;
use crate::runtime::Mailbox;

/// The handlers of one run. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RunService {
    pub(super) admission: Admission,
    pub(super) sessions: Arc<Sessions>,
    pub(super) blobs: Blobs,
    pub(super) dataset: Arc<Dataset>,
}

impl RunService {
    /// Creates a service that forwards worker messages to `mailbox`, sends workers the settings in `wire`,
    /// and serves `dataset` and the checkpoints and best weights in `run_dir`.
    pub fn new(
        mailbox: Mailbox,
        wire: MessageContext,
        dataset: Arc<Dataset>,
        run_dir: Directory,
    ) -> Self {
        let admission = Admission::default();
        let pretrained = wire.offered_weights().to_vec();
        let chunk_timeout = UPLOAD_STALL_LIMIT.max(wire.grace);
        Self {
            sessions: Arc::new(Sessions {
                admission: admission.clone(),
                mailbox: mailbox.clone(),
                wire: Arc::new(wire),
                lists: Arc::default(),
                own_copy: Arc::new(OwnCopy::new(Arc::clone(&dataset))),
            }),
            blobs: Blobs {
                admission: admission.clone(),
                mailbox,
                run_dir,
                pretrained,
                chunk_timeout,
            },
            admission,
            dataset,
        }
    }
}
