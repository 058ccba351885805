//! Finds the newest checkpoint that a run can resume from, and reports why newer ones are unusable.

use std::fmt;

use super::{CheckpointError, Checkpoints, LATEST, Position, folder_name, manifest, parse};
use crate::{StoreError, atomic};

/// A checkpoint that cannot be used. It displays as a one-line message for the user.
#[derive(Debug)]
pub struct CorruptCheckpoint {
    /// The checkpoint's name, or the contents of `latest` if they name no checkpoint.
    pub name: String,
    pub reason: CheckpointError,
    /// The checkpoint that is used instead, if any.
    pub used: Option<Position>,
}

#[derive(Debug, Default)]
pub struct Newest {
    pub checkpoint: Option<Position>,
    /// The unusable checkpoints, newest first.
    pub corrupt: Vec<CorruptCheckpoint>,
}

impl fmt::Display for CorruptCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, reason, used } = self;
        match reason {
            CheckpointError::Missing | CheckpointError::NoName => {
                write!(f, "the file {LATEST} names {name:?}: {reason}")?
            }
            CheckpointError::Ahead { .. } | CheckpointError::NotFinite { .. } => {
                write!(f, "checkpoint {name} cannot be used: {reason}")?
            }
            _ => write!(f, "checkpoint {name} is corrupt: {reason}")?,
        }
        match used {
            Some(used) => write!(f, "; {} is used instead", folder_name(*used)),
            None => write!(f, "; there is no valid checkpoint"),
        }
    }
}

impl Checkpoints {
    /// Finds the newest valid checkpoint, verifying its whole state, and cleans up after an interrupted
    /// commit. Must not run concurrently with a write.
    ///
    /// A valid checkpoint that is newer than `latest` is accepted: it was durable, and a crash only prevented
    /// the update of `latest`. A checkpoint more than one epoch ahead of the `epochs` recorded epochs is
    /// rejected, because the results of the epoch in between are missing.
    ///
    /// # Errors
    /// [`StoreError::Read`] or [`StoreError::Write`] if the checkpoint directory itself is inaccessible. An
    /// unreadable checkpoint is not an error, and is listed in [`Newest::corrupt`].
    pub fn newest(&self, epochs: u32) -> Result<Newest, StoreError> {
        let there = self.folder.try_exists();
        if !there.map_err(StoreError::read(&self.folder))? {
            return Ok(Newest::default());
        }
        atomic::sweep(&self.folder).map_err(StoreError::write(&self.folder))?;
        self.put_back()?;
        let positions = self.positions()?;
        let mut corrupt = Vec::new();
        let mut refuse = |name: String, reason| {
            corrupt.push(CorruptCheckpoint {
                name,
                reason,
                used: None,
            });
        };
        if let Some(name) = self.latest()? {
            match parse(&name) {
                None => refuse(name, CheckpointError::NoName),
                Some(position) if !positions.contains(&position) => {
                    refuse(name, CheckpointError::Missing)
                }
                Some(_) => {}
            }
        }
        let mut checkpoint = None;
        for position in positions {
            let verified = if position.epoch > epochs + 1 {
                Err(CheckpointError::Ahead { epochs })
            } else {
                manifest::verify(&self.path(position), position)
            };
            match verified {
                Ok(()) => {
                    checkpoint = Some(position);
                    break;
                }
                Err(reason) => refuse(folder_name(position), reason),
            }
        }
        for corrupt in &mut corrupt {
            corrupt.used = checkpoint;
        }
        Ok(Newest {
            checkpoint,
            corrupt,
        })
    }
}
