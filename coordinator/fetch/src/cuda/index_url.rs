//! Reads which package index the user has configured for pip or uv.

use std::path::{Path, PathBuf};

/// The default index of both tools.
const PYPI: &str = "https://pypi.org/simple";

/// Returns the URL of the index, and the variable or file that names it. As in both tools, a variable overrides the
/// files, and a user's file overrides the system's.
pub(super) fn configured(
    variable: impl Fn(&str) -> Option<String>,
    read: impl Fn(&Path) -> Option<String>,
) -> (String, String) {
    let variable = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
    for name in ["PIP_INDEX_URL", "UV_DEFAULT_INDEX", "UV_INDEX_URL"] {
        if let Some(value) = variable(name) {
            return (without_name(value.trim()).to_owned(), name.to_owned());
        }
    }
    let named_in = |file: &PathBuf| {
        let text = read(file)?;
        let url = of_pip(&text).or_else(|| of_uv(&text))?;
        Some((url, file.display().to_string()))
    };
    let found = files(variable).iter().find_map(named_in);
    found.unwrap_or_else(|| (PYPI.to_owned(), "pip's default".to_owned()))
}

/// Returns the configuration files of pip and then those of uv, in the order of their precedence.
fn files(variable: impl Fn(&str) -> Option<String>) -> Vec<PathBuf> {
    let named = |name| variable(name).map(PathBuf::from);
    let below = |name, path| Some(named(name)?.join(path));
    let user = named("XDG_CONFIG_HOME").or_else(|| below("HOME", ".config"));
    let of_user = |path| Some(user.as_ref()?.join(path));
    let of_pip = [
        named("PIP_CONFIG_FILE"),
        below("VIRTUAL_ENV", "pip.conf").or_else(|| below("CONDA_PREFIX", "pip.conf")),
        of_user("pip/pip.conf"),
        below("HOME", ".pip/pip.conf"),
        Some("/etc/pip.conf".into()),
        Some("/etc/xdg/pip/pip.conf".into()),
    ];
    let of_uv = [
        named("UV_CONFIG_FILE"),
        of_user("uv/uv.toml"),
        Some("/etc/uv/uv.toml".into()),
    ];
    // This value tells pip to read no file at all.
    let pip_reads_files = named("PIP_CONFIG_FILE") != Some("/dev/null".into());
    let of_pip = of_pip.into_iter().filter(|_| pip_reads_files);
    of_pip.chain(of_uv).flatten().collect()
}

/// Removes the name from uv's notation `NAME=URL`.
fn without_name(value: &str) -> &str {
    match value.split_once('=') {
        Some((name, url)) if !name.contains("://") => url,
        _ => value,
    }
}

/// Returns `index-url` of a `pip.conf`, in which the section of `pip install` overrides the global one.
fn of_pip(text: &str) -> Option<String> {
    let in_section = |section: &str| {
        let lines = text.lines().map(str::trim);
        let lines = lines.skip_while(|line| *line != section).skip(1);
        let mut lines = lines.take_while(|line| !line.starts_with('['));
        let value = lines.find_map(|line| {
            let (key, value) = line.split_once(['=', ':'])?;
            (key.trim().replace('_', "-") == "index-url").then_some(value.trim())
        })?;
        // A value may begin on the next line.
        match value {
            "" => lines.next(),
            value => Some(value),
        }
    };
    let url = in_section("[install]").or_else(|| in_section("[global]"));
    url.map(str::to_owned)
}

/// Returns the default index of a `uv.toml`.
fn of_uv(text: &str) -> Option<String> {
    let file: toml::Table = toml::from_str(text).ok()?;
    let indexes = file.get("index").and_then(toml::Value::as_array);
    let is_default = |index: &&toml::Value| index.get("default") == Some(&true.into());
    let default = indexes.into_iter().flatten().find(is_default);
    let url = (default.and_then(|index| index.get("url")))
        .or_else(|| file.get("pip")?.get("index-url"))
        .or_else(|| file.get("index-url"));
    url?.as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::environment;

    #[test]
    fn each_source_overrides_those_before_it() {
        let (mut variables, mut files) = (vec![("HOME", "/u"), ("VIRTUAL_ENV", "/v")], vec![]);
        let found = |variables: &[_], files: &[_]| {
            let read = |path: &Path| environment(files)(path.to_str()?);
            configured(environment(variables), read)
        };
        assert_eq!(found(&variables, &files).0, PYPI);
        for (origin, text) in [
            ("/etc/uv/uv.toml", "index-url = 'http://m/?a=b'"),
            (
                "/u/.config/uv/uv.toml",
                "[[index]]\nurl = 'http://extra'\n[[index]]\nurl = 'http://m/?a=b'\ndefault = true",
            ),
            (
                "/etc/pip.conf",
                "[global]\n# index-url = no\nextra-index-url = no\nindex_url: http://m/?a=b",
            ),
            (
                "/u/.config/pip/pip.conf",
                "[global]\nindex-url = no\n[install]\nindex-url = http://m/?a=b",
            ),
            ("/v/pip.conf", "[global]\nindex-url =\n    http://m/?a=b"),
            ("UV_DEFAULT_INDEX", "corp=http://m/?a=b"),
            ("PIP_INDEX_URL", "http://m/?a=b"),
        ] {
            match origin.starts_with('/') {
                true => files.push((origin, text)),
                false => variables.push((origin, text)),
            }
            let expected = ("http://m/?a=b".to_owned(), origin.to_owned());
            assert_eq!(found(&variables, &files), expected);
        }
        let without_files = [("PIP_CONFIG_FILE", "/dev/null")];
        assert_eq!(found(&without_files, &files).1, "/etc/uv/uv.toml");
    }
}
