//! Checks that the dashboards and rules in `deploy/` use only metrics that the coordinator exports, and that
//! every exported metric is on a dashboard.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use coordinator_server::observe::metrics::{GRPC_PREFIX, Kind, PREFIX, TABLE};

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}

fn files(folder: &Path, into: &mut Vec<(PathBuf, String)>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files(&path, into);
        } else if let Ok(text) = std::fs::read_to_string(&path) {
            into.push((path, text));
        }
    }
}

/// Returns the words in `text` that start with one of this project's metric prefixes. The name of a recording
/// rule, which contains colons, counts as one word.
fn names(text: &str) -> BTreeSet<String> {
    let part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let prefixes = [PREFIX, GRPC_PREFIX].map(|prefix| format!("{prefix}_"));
    let is_metric = |word: &&str| prefixes.iter().any(|prefix| word.starts_with(prefix));
    let words = text.split(|c| !part(c));
    words.filter(is_metric).map(str::to_owned).collect()
}

/// Returns the names of the time series that each of the coordinator's metrics exports.
fn series() -> impl Iterator<Item = Vec<String>> {
    TABLE.iter().map(|spec| {
        let suffixes = match spec.kind {
            Kind::Histogram => &["_bucket", "_sum", "_count"][..],
            Kind::Counter | Kind::Gauge => &[""],
        };
        Vec::from_iter(suffixes.iter().map(|suffix| spec.full_name() + suffix))
    })
}

#[test]
fn every_metric_in_use_exists() {
    let (mut all, known) = (Vec::new(), BTreeSet::from_iter(series().flatten()));
    files(&deploy(), &mut all);
    let mut used = 0;
    for (path, text) in all {
        // `finetune_rs` is the name of the wheel, not of a metric.
        for name in names(&text).iter().filter(|name| *name != "finetune_rs") {
            used += 1;
            assert!(known.contains(name), "{}: {name}", path.display());
        }
    }
    assert!(used > TABLE.len(), "only {used} names were found");
}

#[test]
fn every_metric_is_on_a_dashboard() {
    let mut dashboards = Vec::new();
    files(&deploy().join("grafana/dashboards"), &mut dashboards);
    let shown: String = dashboards.into_iter().map(|(_, text)| text).collect();
    // A metric also counts as shown if a recording rule uses it.
    let recorded =
        std::fs::read_to_string(deploy().join("prometheus/rules/recording.yml")).unwrap();
    let shown = names(&(shown + &recorded));
    for series in series() {
        let is_shown = series.iter().any(|name| shown.contains(name));
        assert!(is_shown, "{series:?} is on no dashboard");
    }
}
