//! Downloads images from the coordinator, verifying each one and writing it atomically.

use std::fs::DirBuilder;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use common::blob::{Assembly, BlobError};
use proto::v1;
use tonic::{Code, Status};

use crate::agent::connect::{self, Client};
use crate::trainer::activity::ActivityTracker;
use crate::trainer::link::{FetchError, MissingImage};

impl From<Status> for FetchError {
    fn from(status: Status) -> Self {
        let words = status.message().to_owned();
        match status.code() {
            // The session has ended, and only registered workers may download.
            Code::NotFound | Code::Unavailable | Code::Cancelled => Self::Broken(words),
            _ => connect::broken(&status).map_or(Self::Refused(words), Self::Broken),
        }
    }
}

impl From<BlobError> for FetchError {
    fn from(error: BlobError) -> Self {
        Self::Refused(format!("an image from the coordinator: {error}"))
    }
}

/// Downloads the `wanted` images in order and saves them.
pub(super) async fn fetch(
    mut client: Client,
    worker_id: u64,
    wanted: Vec<MissingImage>,
    activity: &ActivityTracker,
) -> Result<(), FetchError> {
    let samples = wanted.iter().map(|wanted| wanted.sample).collect();
    let request = v1::GetImagesRequest { worker_id, samples };
    let mut chunks = client.get_images(request).await?.into_inner();
    for wanted in wanted {
        let mut assembly = Assembly::begin(chunks.message().await?)?;
        while !assembly.is_whole() {
            match chunks.message().await? {
                Some(chunk) => assembly.add(chunk)?,
                None => break,
            }
        }
        let (header, bytes) = assembly.finish()?;
        if header.sample != wanted.sample || bytes.len() as u64 != wanted.size {
            let words = format!(
                "received image {} instead of {}",
                header.sample, wanted.sample
            );
            return Err(FetchError::Refused(words));
        }
        let stored = tokio::task::spawn_blocking(move || put(&wanted.path, &bytes)).await;
        stored
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(FetchError::Refused)?;
        activity.renew();
    }
    Ok(())
}

/// Writes an image atomically, because other workers may read or write it at the same time. Unlike the files of
/// `atomic-file`, it is readable only by its owner, and so are the folders that show its name.
fn put(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let folder = path.parent().unwrap_or(Path::new("."));
    let write = || -> std::io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(bytes)?;
        file.persist(path)?;
        Ok(())
    };
    write().map_err(|error| format!("cannot write `{}`: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn only_its_owner_sees_a_downloaded_image_or_its_name() {
        let cache = tempfile::tempdir().unwrap();
        let image = cache.path().join("images/patient/scan.png");
        super::put(&image, b"pixels").unwrap();
        for path in image.ancestors().take(3) {
            assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{path:?}");
        }
    }
}
