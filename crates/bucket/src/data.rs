//! Data sets in a bucket. They are copied to the cache directory, where the readers of local files take over, so a
//! network error can never look like a corrupt image.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::cache::{LocalCopy, Wanted};
use crate::{Bucket, Error, Kind, Object, Url, block_on};

const LISTS: [&str; 6] = ["csv", "tsv", "txt", "lst", "jsonl", "json"];
/// The extensions of the files that need no others.
const FILES: [&str; 11] = [
    "zip", "tar", "parquet", "jpg", "jpeg", "png", "webp", "tif", "tiff", "bmp", "gif",
];
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const MIB: u64 = 1 << 20;

/// The objects that a URL stands for.
#[derive(Debug, PartialEq, Eq)]
struct Selection {
    folder: Url,
    objects: Objects,
    /// The rest of the URL below `folder`.
    rest: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Objects {
    /// A folder, or a list with the images beside it.
    All,
    One(String),
    /// Shards in brace notation, by the start and the end of their names.
    Between(String, String),
}

impl Selection {
    /// Judges by the URL alone, so that the local path is known without a request.
    fn of(url: &Url) -> Self {
        let has = |name: &str, extensions: &[&str]| {
            let extension = name
                .rsplit_once('.')
                .map(|(_, extension)| extension.to_lowercase());
            extension.is_some_and(|extension| extensions.contains(&extension.as_str()))
        };
        let is_pattern = |name: &str| name.contains('{') && name.contains("..");
        let parts = Vec::from_iter(url.key.split('/'));
        let file = parts
            .iter()
            .position(|part| is_pattern(part) || has(part, &FILES));
        let at = file.unwrap_or(parts.len() - usize::from(has(&url.key, &LISTS)));
        let rest = parts[at..].join("/");
        let objects = match (file, rest.split_once('{'), rest.rsplit_once('}')) {
            (None, ..) => Objects::All,
            (_, Some((start, _)), Some((_, end))) if is_pattern(parts[at]) => {
                Objects::Between(start.to_owned(), end.to_owned())
            }
            _ => Objects::One(parts[at].to_owned()),
        };
        let folder = Url {
            key: parts[..at].join("/"),
            ..url.clone()
        };
        Self {
            folder,
            objects,
            rest,
        }
    }

    fn copy(&self, cache_dir: &Path) -> LocalCopy {
        let hash = |text: &str| {
            format!(
                "data-{:016x}",
                twox_hash::XxHash3_64::oneshot(text.as_bytes())
            )
        };
        let purpose = match &self.objects {
            Objects::All => "data".to_owned(),
            Objects::One(name) => hash(name),
            Objects::Between(..) => hash(&self.rest),
        };
        LocalCopy::new(cache_dir, &self.folder, &purpose)
    }

    async fn list(&self, bucket: &Bucket) -> Result<Vec<Object>, Error> {
        let (start, end) = match &self.objects {
            Objects::All => ("", ""),
            Objects::Between(start, end) => (start.as_str(), end.as_str()),
            Objects::One(name) => {
                return match bucket.find(name).await? {
                    Some(object) => Ok(vec![object]),
                    // Spark and pandas write folders whose names end in `.parquet`.
                    None => bucket.list(name).await,
                };
            }
        };
        let mut objects = bucket.list("").await?;
        objects.retain(|object| object.name.starts_with(start) && object.name.ends_with(end));
        Ok(objects)
    }
}

/// Returns the path at which [`download`] puts `data`. A local path is returned as it is.
pub fn local_path(data: &Path, cache_dir: &Path) -> PathBuf {
    let Ok(Some(url)) = Url::of(data) else {
        return data.to_owned();
    };
    let selection = Selection::of(&url);
    let mut path = selection.copy(cache_dir).directory();
    path.extend(Path::new(&selection.rest));
    path
}

/// Brings the copy of `data` up to date if that is a URL, and returns its [`local_path`]. A data set of more than
/// `limit` MiB is refused. `say` receives lines of progress.
pub fn download(
    data: &Path,
    cache_dir: &Path,
    limit: Option<u64>,
    say: &(dyn Fn(&str) + Sync),
) -> Result<PathBuf, Error> {
    let Some(url) = Url::of(data)? else {
        return Ok(data.to_owned());
    };
    let selection = Selection::of(&url);
    let copy = selection.copy(cache_dir);
    block_on(async || {
        let bucket = Bucket::open(&selection.folder).await?;
        let objects = selection.list(&bucket).await?;
        if objects.is_empty() {
            return Err(Error::new(
                Kind::NotFound,
                format!("there are no objects at {url}"),
            ));
        }
        let all = objects
            .iter()
            .map(|object| object.bytes)
            .sum::<u64>()
            .div_ceil(MIB);
        if let Some(limit) = limit.filter(|limit| all > *limit) {
            let message = format!("{url} has {all} MiB, more than --download-limit {limit}");
            return Err(Error::new(Kind::Local, message));
        }
        let lock = copy.create()?;
        lock.lock().map_err(Error::local(cache_dir))?;
        let missing = copy.prune(objects.into_iter().map(Wanted::from).collect())?;
        let (files, bytes) = (
            missing.len(),
            missing.iter().map(|file| file.bytes).sum::<u64>(),
        );
        if files == 0 {
            return Ok(());
        }
        check_space(&url, cache_dir, bytes)?;
        let size = bytes.div_ceil(MIB);
        say(&format!(
            "data: downloading {url} ({size} MiB) to {}",
            copy.directory().display()
        ));
        let (mut done, mut said) = (0, Instant::now());
        let progress = |bytes| {
            done += bytes;
            if said.elapsed() >= PROGRESS_INTERVAL {
                said = Instant::now();
                say(&format!("data: {} of {size} MiB", done / MIB));
            }
        };
        match copy.download(&bucket, missing, progress).await?.first() {
            Some(file) => {
                let changed = bucket.url().join(&file.name);
                let message =
                    format!("{changed} has changed during the download; repeat the command");
                Err(Error::new(Kind::Unavailable, message))
            }
            None => Ok(()),
        }
    })?;
    Ok(local_path(data, cache_dir))
}

fn check_space(url: &Url, cache_dir: &Path, bytes: u64) -> Result<(), Error> {
    let free =
        rustix::fs::statvfs(cache_dir).map_or(u64::MAX, |disk| disk.f_bavail * disk.f_frsize);
    if bytes <= free {
        return Ok(());
    }
    let (needed, free, cache_dir) = (bytes.div_ceil(MIB), free / MIB, cache_dir.display());
    let message = format!(
        "{url} needs {needed} MiB, and {cache_dir} has {free} MiB free; set FINETUNE_CACHE_DIR to a larger disk"
    );
    Err(Error::new(Kind::Local, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_url_selects_the_objects_that_its_reader_needs() {
        let bucket = Bucket::in_memory("s3://b");
        let names = [
            "set/a.zip",
            "set/cat/1.jpg",
            "set/t-0.tar",
            "set/v-0.tar",
            "set/x.parquet/0",
            "settings",
        ];
        for name in names {
            bucket.write(name, vec![0]).await.unwrap();
        }
        let all = "a.zip cat/1.jpg t-0.tar v-0.tar x.parquet/0";
        for (key, expected, path) in [
            ("set", all, "set"),
            ("set/list.CSV", all, "set/list.CSV"),
            (
                "set/a.zip/train/list.csv",
                "a.zip",
                "set/a.zip/train/list.csv",
            ),
            ("set/t-{0..3}.tar", "t-0.tar", "set/t-{0..3}.tar"),
            ("set/x.parquet", "x.parquet/0", "set/x.parquet"),
        ] {
            let url = bucket.url().join(key);
            let selection = Selection::of(&url);
            let objects = selection
                .list(&bucket.at(selection.folder.clone()))
                .await
                .unwrap();
            let names = Vec::from_iter(objects.into_iter().map(|object| object.name));
            assert_eq!(names.join(" "), expected, "{key}");
            let local = local_path(url.to_string().as_ref(), "cache".as_ref());
            assert!(
                local.starts_with("cache") && local.ends_with(path),
                "{}",
                local.display()
            );
        }
    }
}
