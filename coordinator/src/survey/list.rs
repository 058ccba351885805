//! Writes a data set as a CSV list with a `group` column, from which a run draws a split that keeps duplicates
//! together without searching for them.

use std::collections::HashMap;
use std::path::{Path, PathBuf, absolute};

use coordinator_config::{DEFAULT_RUNS, RunConfig};
use coordinator_job::error::unwritable;
use dataset::manifest::{Manifest, Part};
use rundir::write_output;
use scoring::Objective;

use crate::rows::list;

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
    rundir::Destination::at(folder).protect_listed(manifest);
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
    let mut numbers = HashMap::new();
    let groups = groups.iter().map(|group| {
        let next = numbers.len() + 1;
        numbers.entry(*group).or_insert(next).to_string()
    });
    let mut columns = vec![("group", groups.collect())];
    let parts = manifest.files.iter().map(|file| file.part);
    if parts.clone().any(|part| part == Part::Test) {
        let sets = parts.map(|part| if part == Part::Test { "test" } else { "train" });
        columns.push(("split", sets.map(str::to_owned).collect()));
    }
    list::csv(manifest, objective, &columns)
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
