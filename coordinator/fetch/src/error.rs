//! The errors whose remedy depends on the command that downloads, because each has its own flags.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use anyhow::{Error, anyhow};

#[derive(Debug)]
pub(super) enum DownloadError {
    /// The server does not have the file, or refuses it for good.
    Refused {
        url: String,
        reason: String,
    },
    /// The server has sent another file. `difference` is worded to follow the URL.
    WrongChecksum {
        url: String,
        difference: String,
    },
    Unwritable {
        path: PathBuf,
        error: io::Error,
    },
}

/// What the user can change, for each kind of [`DownloadError`].
#[derive(Clone, Copy)]
pub(super) struct Remedies<'a> {
    pub(super) address: &'a str,
    pub(super) checksum: &'a str,
    pub(super) folder: &'a str,
}

impl Remedies<'_> {
    /// Those of `coordinator fetch weights` and `caltech101`, with which an error is displayed.
    pub(super) const FLAGS: Self = Self {
        address: "check the address, or give another with --url",
        checksum: "pass --sha256 if the file is right",
        folder: "choose another folder with --data-dir",
    };

    /// Those of a run that downloads its weights, and has none of these flags.
    pub(super) const RUN: Self = Self {
        address: "check the address, or name a mirror in HF_ENDPOINT",
        checksum: "name another mirror in HF_ENDPOINT",
        folder: "choose another folder with XDG_CACHE_HOME",
    };

    /// Gives these remedies to a [`DownloadError`], and returns any other error as it is.
    pub(super) fn apply(self, error: Error) -> Error {
        match error.downcast_ref() {
            Some(known) => anyhow!(self.line(known)),
            None => error,
        }
    }

    fn line(self, error: &DownloadError) -> String {
        match error {
            DownloadError::Refused { url, reason } => {
                format!("cannot fetch {url}: {reason}; {}", self.address)
            }
            DownloadError::WrongChecksum { url, difference } => {
                format!("{url} {difference}; fetch again, or {}", self.checksum)
            }
            DownloadError::Unwritable { path, error } => {
                let advice = match error.kind() {
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some space",
                    _ => "check its permissions",
                };
                let (path, folder) = (path.display(), self.folder);
                format!("cannot write {path}: {error}; {advice}, or {folder}")
            }
        }
    }
}

impl fmt::Display for DownloadError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&Remedies::FLAGS.line(self))
    }
}

impl std::error::Error for DownloadError {}
