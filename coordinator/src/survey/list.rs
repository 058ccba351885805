//! Writes a data set as a CSV list with a `group` column, from which a run draws a split that keeps duplicates
//! together without searching for them.

use std::collections::HashMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf, absolute};

use coordinator_config::{DEFAULT_RUNS, RunConfig};
use coordinator_job::error::unwritable;
use dataset::image_file::ImageFile;
use dataset::manifest::{Manifest, Part};
use rundir::write_output;
use scoring::Objective;

/// Writes the list to `runs/NAME-groups.csv`, and returns its path. `groups` has the group of each file. A run
/// may depend on an earlier list, so a different one gets the next free number instead of replacing it.
pub(super) fn write(
    config: &RunConfig,
    manifest: &Manifest,
    groups: &[u32],
) -> Result<PathBuf, Box<dyn std::error::Error>> {
    let text = csv(manifest, config.layout.objective(), groups)?;
    let folder = Path::new(DEFAULT_RUNS);
    std::fs::create_dir_all(folder).map_err(|source| unwritable(folder, source))?;
    let data = absolute(config.data.describe()).unwrap_or_default();
    let name = data.file_stem().unwrap_or("data".as_ref()).display();
    let mut path = folder.join(format!("{name}-groups.csv"));
    for number in 2_u32.. {
        if !path.exists() {
            write_output(&path, &text, false)?;
            break;
        }
        if std::fs::read(&path).is_ok_and(|earlier| earlier == text) {
            break;
        }
        path = folder.join(format!("{name}-groups-{number}.csv"));
    }
    Ok(path)
}

/// Formats the list, with absolute paths. It has a `split` column if the data set defines a test set.
fn csv(manifest: &Manifest, objective: Objective, groups: &[u32]) -> Result<Vec<u8>, String> {
    let tests = manifest.files.iter().any(|file| file.part == Part::Test);
    let (classes, targets) = (
        objective.classes(&manifest.classes),
        objective.targets(&manifest.classes),
    );
    let names = classes
        .first()
        .map(|_| "label")
        .into_iter()
        .chain(targets.iter().map(String::as_str));
    let names = Vec::from_iter(names.map(|name| field(name.as_bytes()))).join(&b',');
    let last = if tests { ",group,split\n" } else { ",group\n" };
    let mut text = [b"path,", &names[..], last.as_bytes()].concat();
    let mut numbers = HashMap::new();
    for ((file, group), at) in manifest.files.iter().zip(groups).zip(0..) {
        let (Some(ImageFile::Plain(_)), Some(path)) = (manifest.image(at), manifest.location(at))
        else {
            let message =
                "a list cannot name images inside an archive; unpack it, and check the folder";
            return Err(message.to_owned());
        };
        let path = match bucket::is_url(&path) {
            true => path,
            false => absolute(&path).map_err(|error| format!("{}: {error}", path.display()))?,
        };
        let next = numbers.len() + 1;
        let group = numbers.entry(*group).or_insert(next).to_string();
        let value = |at| file.targets.get(at).to_string().replace("NaN", "");
        let class = classes.get(file.label as usize).cloned();
        let cells = Vec::from_iter(
            class
                .into_iter()
                .chain((0..targets.len() as u32).map(value)),
        );
        let mut fields = vec![path.as_os_str().as_bytes()];
        fields.extend(cells.iter().chain([&group]).map(String::as_bytes));
        let is_test = file.part == Part::Test;
        let set = if is_test { "test" } else { "train" };
        fields.extend(tests.then_some(set.as_bytes()));
        text.extend(Vec::from_iter(fields.into_iter().map(field)).join(&b','));
        text.push(b'\n');
    }
    Ok(text)
}

/// Quotes a field as RFC 4180 does, if it needs that.
fn field(text: &[u8]) -> Vec<u8> {
    if !text.iter().any(|byte| b",;\t\"\r\n".contains(byte)) && text.trim_ascii() == text {
        return text.to_vec();
    }
    let parts: Vec<&[u8]> = text.split(|byte| *byte == b'"').collect();
    [b"\"", &parts.join(&b"\"\""[..])[..], b"\""].concat()
}

#[cfg(test)]
mod tests {
    use dataset::manifest::Layout;

    use super::*;

    #[test]
    fn the_list_reads_back_with_the_same_labels_and_test_set() {
        let root = tempfile::tempdir().unwrap();
        for path in [
            "train/a, \"b\"/1.jpg",
            "train/c/2.jpg",
            "train/c/3.jpg",
            "test/c/4.jpg",
        ] {
            let path = root.path().join("data").join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "x").unwrap();
        }
        let source = |name| RunConfig::source_at(&root.path().join(name), Layout::default());
        let folder = source("data").read().unwrap();
        let text = csv(&folder, Objective::SingleLabel, &[0, 1, 0, 3]).unwrap();
        let text = String::from_utf8(text).unwrap();
        let groups = text.lines().filter_map(|line| line.rsplit(',').nth(1));
        assert_eq!(Vec::from_iter(groups), ["group", "1", "2", "1", "3"]);
        std::fs::write(root.path().join("list.csv"), text).unwrap();
        let rows = |manifest: &Manifest| {
            let rows = manifest.files.iter().zip(0..).map(|(file, at)| {
                let class = manifest.classes[file.label as usize].clone();
                (manifest.location(at), class, file.part)
            });
            std::collections::BTreeSet::from_iter(rows)
        };
        assert_eq!(rows(&source("list.csv").read().unwrap()), rows(&folder));
    }
}
