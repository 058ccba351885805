//! The directories in which the programs keep files between runs. Each lookup reads the environment through `variable`.

use std::ffi::OsString;
use std::path::PathBuf;

/// The environment variable that names the cache directory for generated images and downloads.
pub const CACHE_VARIABLE: &str = "FINETUNE_CACHE_DIR";
/// The cache directory if that variable names none.
pub const DEFAULT_CACHE: &str = "data";
/// The folder of the pretrained weights in the user's cache.
pub const WEIGHTS: &str = "weights";
/// The folder of cached features, and the extension of its files.
pub const FEATURES: &str = "features";

/// Reads the environment of this process. Without `HOME`, the system knows the home directory.
pub fn own_variable(name: &str) -> Option<OsString> {
    match name {
        "HOME" => std::env::home_dir().map(Into::into),
        _ => std::env::var_os(name),
    }
}

/// Returns the cache directory that [`CACHE_VARIABLE`] names.
pub fn named(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let folder = variable(CACHE_VARIABLE)?;
    (!folder.is_empty()).then(|| folder.into())
}

/// Returns the cache that all runs of a user share. The XDG Base Directory Specification ignores relative paths.
pub fn of_user<T: Into<PathBuf>>(variable: impl Fn(&str) -> Option<T>) -> Option<PathBuf> {
    let path = |name: &str| -> Option<PathBuf> { variable(name).map(Into::into) };
    let folder = |name: &str| path(name).filter(|path| path.is_absolute());
    Some(cache_home(folder)?.join("finetune"))
}

/// Returns the folder that receives all downloaded weights. A user without a cache has it in the working directory.
pub fn weights<T: Into<PathBuf>>(variable: impl Fn(&str) -> Option<T>) -> PathBuf {
    let cache = of_user(variable).unwrap_or_else(|| DEFAULT_CACHE.into());
    cache.join(WEIGHTS)
}

/// Returns the folder of cached features, which is in the `named` cache directory. The user's cache replaces
/// [`DEFAULT_CACHE`], which often holds the user's own data.
pub fn features(named: Option<PathBuf>) -> PathBuf {
    let named = named.filter(|cache| cache != DEFAULT_CACHE);
    let cache = named.or_else(|| of_user(own_variable));
    cache.unwrap_or_else(|| DEFAULT_CACHE.into()).join(FEATURES)
}

/// Returns the parent of the caches of all programs. They differ in which `folder` they read from a variable.
pub(crate) fn cache_home(folder: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    folder("XDG_CACHE_HOME").or_else(|| Some(folder("HOME")?.join(".cache")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_of_the_user_is_below_the_first_absolute_path() {
        for (named, home, expected) in [
            ("/x", "/u", Some("/x/finetune")),
            ("", "/u", Some("/u/.cache/finetune")),
            ("~/x", "/u", Some("/u/.cache/finetune")),
            ("x", "u", None),
        ] {
            let found = of_user(|name| Some(if name == "HOME" { home } else { named }));
            assert_eq!(found, expected.map(PathBuf::from), "{named} {home}");
        }
    }
}
