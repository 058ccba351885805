//! Refuses the names that are meant as URLs, but would be taken for local paths.

use std::path::Path;

use super::{Service, Url, is_url};
use crate::{Error, Kind};

/// The schemes under which this program, Hadoop, fsspec and cloudpathlib know each service.
const SCHEMES: [(Service, &[&str]); 3] = [
    (Service::S3, &["s3", "s3a", "s3n"]),
    (Service::Google, &["gs", "gcs"]),
    (
        Service::Azure,
        &["az", "azure", "abfs", "abfss", "wasb", "wasbs"],
    ),
];

/// What a name stands for that is neither a URL of this program nor a local path.
#[derive(Debug, PartialEq, Eq)]
enum Meant {
    /// This URL, or its general form if the name has no valid bucket and key.
    Bucket(String),
    /// A URL with this scheme, which no service has.
    Other(String),
}

/// Checks a name that may be a local path or a URL.
///
/// A name that exists or starts with `./` is always local. No message repeats the name, which may hold a secret.
pub fn check_path_or_url(path: &Path) -> Result<(), Error> {
    check_expanded(path)?;
    let problem = match misspelt(path) {
        None => return Url::of(path).map(drop),
        Some(Meant::Bucket(url)) => {
            format!(
                "the path looks like the URL of a bucket, but would be a local one; write it as {url}"
            )
        }
        Some(Meant::Other(scheme)) => format!(
            "{scheme}:// URLs are not supported; use a local path, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH"
        ),
    };
    Err(Error::new(Kind::Invalid, problem))
}

/// Is like [`check_path_or_url`] for a name that must be a local path.
pub fn check_local_path(path: &Path) -> Result<(), Error> {
    check_expanded(path)?;
    let meant = match is_url(path) {
        true => meant(&path.to_string_lossy()),
        false => misspelt(path),
    };
    let problem = match meant {
        None => return Ok(()),
        Some(Meant::Bucket(url)) => {
            format!(
                "this path cannot be in a bucket; use a local one, and copy it to or from {url} yourself"
            )
        }
        Some(Meant::Other(scheme)) => {
            format!("{scheme}:// URLs are not supported; use a local path")
        }
    };
    Err(Error::new(Kind::Invalid, problem))
}

/// Refuses a path that starts with `~`, `~user/` or `$NAME/`, unless that folder exists. Only a shell expands these.
fn check_expanded(path: &Path) -> Result<(), Error> {
    let text = path.to_string_lossy();
    let first = text.split_once('/').map(|(first, _)| first);
    match first.or((text == "~").then_some("~")) {
        Some(first) if first.starts_with(['~', '$']) && !Path::new(first).exists() => {
            let problem = "only a shell expands ~ and variables; write the folder out, or put ./ before one of that name";
            Err(Error::new(Kind::Invalid, problem.to_owned()))
        }
        _ => Ok(()),
    }
}

fn misspelt(path: &Path) -> Option<Meant> {
    let text = path.to_string_lossy();
    let is_plain = is_url(path) || text.starts_with("./");
    meant(&text).filter(|_| !is_plain && !path.exists())
}

/// Finds a scheme with any number of slashes, as libraries for paths merge them. That of a service also counts behind
/// a folder, where making a path absolute leaves it.
fn meant(text: &str) -> Option<Meant> {
    text.match_indices(":/").find_map(|(at, _)| {
        let (start, rest) = (&text[..at], text[at + 1..].trim_start_matches('/'));
        // fsspec chains file systems as in `simplecache::s3://`.
        let name = start.rsplit('/').next()?.rsplit("::").next()?;
        let scheme = name.trim_start().to_ascii_lowercase();
        let mut services = SCHEMES.iter();
        match services.find(|(_, names)| names.contains(&scheme.as_str())) {
            Some((service, _)) => Some(Meant::Bucket(respelt(*service, rest))),
            None => (is_scheme(&scheme) && !start.contains('/')).then_some(Meant::Other(scheme)),
        }
    })
}

/// Follows RFC 3986, except that a single letter is a drive.
fn is_scheme(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
    name.len() > 1
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.chars().all(is_allowed)
}

/// Returns the URL of `rest`, which follows a scheme of `service`, without credentials or a query.
fn respelt(service: Service, rest: &str) -> String {
    let rest = rest.split('?').next().unwrap_or(rest);
    let (authority, key) = rest.split_once('/').unwrap_or((rest, ""));
    // Hadoop writes CONTAINER@ACCOUNT.dfs.core.windows.net, and KEY:SECRET@BUCKET.
    let bucket = match (authority.rsplit_once('@'), service) {
        (Some((container, _)), Service::Azure) => container,
        (Some((_, bucket)), _) => bucket,
        (None, _) => authority,
    };
    let scheme = service.scheme();
    match Url::of(format!("{scheme}{bucket}/{key}")) {
        Ok(Some(url)) => url.to_string(),
        _ => format!("{scheme}BUCKET/PATH"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusals(name: &str) -> [String; 2] {
        [check_path_or_url, check_local_path].map(|check| {
            let error = check(name.as_ref()).unwrap_err();
            assert_eq!(error.kind, Kind::Invalid);
            error.to_string()
        })
    }

    #[test]
    fn another_spelling_of_a_url_is_answered_with_the_right_one() {
        for (name, url) in [
            ("s3:/pets/a", "s3://pets/a"),
            ("/home/me/s3:/pets/a", "s3://pets/a"),
            ("runs/gs://pets", "gs://pets"),
            ("S3://pets/A", "s3://pets/A"),
            (" s3://pets/a", "s3://pets/a"),
            ("s3a://key:hidden@pets/a?hidden", "s3://pets/a"),
            ("s3n://key:hidden/hidden@pets/a", "s3://BUCKET/PATH"),
            ("simplecache::gcs://pets/a", "gs://pets/a"),
            ("abfss://pets@me.dfs.core.windows.net/a", "az://pets/a"),
            ("https://me:hidden@host/a", "https:// URLs"),
            ("hdfs:/host/a", "hdfs:// URLs"),
            ("file:///a", "file:// URLs"),
        ] {
            for message in refusals(name) {
                let is_right = message.contains(url) && !message.contains("hidden");
                assert!(is_right, "{name}: {message}");
            }
        }
    }

    #[test]
    fn a_url_is_refused_only_where_a_path_must_be_local() {
        let url = Path::new("s3://pets/a.csv");
        check_path_or_url(url).unwrap();
        let message = check_local_path(url).unwrap_err().to_string();
        assert!(message.contains("s3://pets/a.csv"), "{message}");
    }

    #[test]
    fn local_paths_may_have_colons() {
        let folder = tempfile::tempdir().unwrap();
        let stored = folder.path().join("s3:/pets/a");
        std::fs::create_dir_all(&stored).unwrap();
        check_path_or_url(&stored.with_file_name("b")).unwrap_err();
        let names = ["./s3:/a", "runs/note:/a", "12:30:/a", "C:/a", "lr:0.1/a"];
        for path in names.map(Path::new).into_iter().chain([stored.as_path()]) {
            check_path_or_url(path).unwrap();
            check_local_path(path).unwrap();
        }
    }

    #[test]
    fn a_tilde_or_a_variable_that_no_shell_has_expanded_is_refused() {
        for check in [check_path_or_url, check_local_path] {
            let results = [
                "~",
                "~/runs",
                "~ann/runs",
                "$HOME/runs",
                "./~/runs",
                "~old",
                "a/~",
            ]
            .map(|path| check(Path::new(path)).is_ok());
            assert_eq!(results, [false, false, false, false, true, true, true]);
        }
    }
}
