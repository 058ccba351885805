//! The `config.toml` of a run directory, as read by `--config` and `--resume`: its header comment, and how
//! that header is used to resolve relative paths.

use std::path::{Component, Path, PathBuf};

use dataset::manifest::exists;
use declaration::Values;
use weight_files::named;

use crate::asked::table_texts;
use crate::{Asked, ClassRecalls, Texts, key, upgrade};

/// The start of the header's first line. The run directory follows, spelled as it was given to the run.
const FIRST: &str = "# The effective settings of the run in ";
/// The start of the header line that names the run's working directory. Older files lack this line.
const FOLDER: &str = "# Relative paths are relative to ";

/// The keywords that settings take in place of a path.
const WORDS: [&str; 3] = ["demo", "auto", "none"];

/// Returns the header comment of a run's `config.toml`. The run directory appears only in this comment,
/// because a repeated run needs a new one.
pub(super) fn heading(run_dir: &Path) -> String {
    let folder = std::env::current_dir().map_or_else(
        |_| String::new(),
        |folder| format!("{FOLDER}{:?}.\n", folder.display().to_string()),
    );
    format!(
        "{FIRST}{:?}.\n{folder}# `coordinator train --config THIS_FILE` repeats it.\n\n",
        run_dir.display().to_string()
    )
}

/// Returns the `stored` values of the configuration `file` with this `text` as they hold today, and in any working directory.
/// Returns `None` for a file that no run has written.
pub(super) fn settings(text: &str, mut stored: Texts, file: &Path) -> Option<Texts> {
    if !text.starts_with(FIRST) {
        return None;
    }
    upgrade::settings(&mut stored);
    for setting in Asked::declarations()
        .iter()
        .filter(|setting| setting.is_path)
    {
        if let Some(path) = stored.get_mut(setting.name) {
            *path = resolve_path(text, file.parent().unwrap_or(Path::new("")), path);
        }
    }
    Some(stored)
}

impl Asked {
    /// Reads the `text` of a run's `config.toml`, for a command that describes or applies that run. Paths stay as they are.
    pub fn of_run(text: &str) -> Result<Self, toml::de::Error> {
        let mut stored = table_texts(&text.parse()?);
        if text.starts_with(FIRST) {
            upgrade::settings(&mut stored);
        }
        Ok(Self::from_valid_texts(&stored))
    }

    /// Returns the `text` of a run's `config.toml` with other demanded `recalls`.
    pub fn with_min_recall(text: &str, recalls: &ClassRecalls) -> String {
        let is_former = |line: &&str| {
            line.split_once('=')
                .is_some_and(|(key, _)| key.trim() == key::MIN_RECALL)
        };
        let kept = text.lines().filter(|line| !is_former(line));
        let demand = Self {
            min_recall: Some(recalls.clone()).filter(|own| !own.0.is_empty()),
            ..Self::default()
        };
        kept.flat_map(|line| [line, "\n"]).collect::<String>() + &demand.to_toml()
    }
}

/// Returns whether the configuration `file` asks for JSON logs. It scans the lines, because the file may not be valid TOML.
pub fn asks_for_json_logs(file: &Path) -> bool {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let mut settings = text.lines().filter_map(|line| line.split_once('='));
    settings.any(|(key, value)| {
        key.trim() == key::LOG_FORMAT && value.trim().trim_matches(['"', '\'']) == "json"
    })
}

/// Resolves `path`, a setting in the `config.toml` `text` of the run directory `run`, against the directory
/// in which the run was started. Returns `path` unchanged if it does not exist there.
pub fn resolve_path(text: &str, run: &Path, path: &str) -> String {
    if Path::new(path).is_absolute() || bucket::is_url(path) || WORDS.contains(&path) {
        return path.to_owned();
    }
    let here = std::env::current_dir().ok();
    let folders = [start_directory(text, run), header_path(text, FOLDER)];
    let mut folders = folders.into_iter().flatten();
    let there = folders.find(|folder| exists(&folder.join(named(path).0)));
    match there {
        Some(folder) if Some(&folder) != here.as_ref() => folder.join(path).display().to_string(),
        _ => path.to_owned(),
    }
}

/// Infers the run's working directory from the relative run directory in the header. This still works after
/// the whole project has been moved.
fn start_directory(text: &str, run: &Path) -> Option<PathBuf> {
    let name = header_path(text, FIRST)?;
    let names = || name.components().filter(|part| *part != Component::CurDir);
    let plain = names().all(|part| matches!(part, Component::Normal(_)));
    let run = std::path::absolute(run).ok()?;
    plain.then(|| run.ancestors().nth(names().count()).map(Path::to_owned))?
}

/// Returns the path in the header line that starts with `beginning`.
fn header_path(text: &str, beginning: &str) -> Option<PathBuf> {
    let mut comments = text.lines().take_while(|line| line.starts_with('#'));
    let quoted = comments.find_map(|line| line.strip_prefix(beginning)?.strip_suffix('.'))?;
    serde_json::from_str(quoted).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_paths_are_found_where_the_run_was_started() {
        let root = tempfile::tempdir().unwrap();
        let (project, archive) = (root.path().join("a b"), root.path().join("archive"));
        for folder in ["a b/pics", "a b/weights", "archive/run"] {
            std::fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        std::fs::write(project.join("weights/old.pth"), "").unwrap();
        std::fs::create_dir_all(project.join("s3:/pets")).unwrap();
        let pics = project.join("pics").display().to_string();
        let old = format!("{FIRST}\"runs/one\".\n\ndata = \"pics\"\n");
        let absolute = old.replace("runs/one", "/one");
        let with_folder = format!("{FIRST}\"/one\".\n{FOLDER}{project:?}.\n");
        for (text, run, expected) in [
            (old.as_str(), project.join("runs/one"), pics.as_str()),
            (&old, project.join("runs/renamed"), &pics),
            // The working directory of a moved run cannot be inferred.
            (&old, archive.join("run"), "pics"),
            (&absolute, project.join("runs/one"), "pics"),
            ("data = \"pics\"\n", project.join("run"), "pics"),
            (&with_folder, archive.join("run"), &pics),
        ] {
            assert_eq!(resolve_path(text, &run, "pics"), expected, "{text} {run:?}");
        }
        let run = project.join("runs/one");
        let key = project.join("weights/old.pth#model").display().to_string();
        for (path, expected) in [
            ("weights/old.pth#model", key.as_str()),
            ("none", "none"),
            ("gone", "gone"),
            ("/pics", "/pics"),
            ("s3://pets", "s3://pets"),
        ] {
            assert_eq!(resolve_path(&old, &run, path), expected);
        }
    }

    #[test]
    fn a_run_that_is_given_an_absolute_directory_notes_its_folder() {
        let here = std::env::current_dir().unwrap();
        let run = Path::new("/runs/a \"b\"");
        let text = heading(run);
        assert_eq!(header_path(&text, FIRST).unwrap(), run);
        assert_eq!(header_path(&text, FOLDER).unwrap(), here);
        // A path relative to the current directory stays as the user wrote it.
        assert_eq!(resolve_path(&text, Path::new("/runs/a"), "src"), "src");
    }
}
