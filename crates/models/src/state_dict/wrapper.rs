//! State dicts as people save them: with the prefix of a wrapper such as `DistributedDataParallel`, beside tensors of
//! other modules, or with a different head.

use crate::architecture::Architecture;

/// The prefixes under which heads are usually stored.
const HEADS: [&str; 5] = ["head.", "classifier.", "linear.", "fc.", "last_linear."];

/// What surrounds the network in a state dict. The default is nothing.
#[derive(Debug, Default)]
pub(super) struct Wrapper {
    prefix: String,
    /// The tensors without the prefix that are skipped, such as the class weights of a loss.
    skipped: Vec<String>,
}

impl Wrapper {
    /// Finds the prefix that the first tensors of the first two stages have in common.
    pub(super) fn find(architecture: &Architecture, names: &[&str]) -> Self {
        let tensors = architecture.backbone_tensors();
        let first_of = |group| tensors.iter().find(|tensor| tensor.group == group);
        let (Some(stem), Some(block)) = (first_of(0), first_of(1)) else {
            return Self::default();
        };
        let has = |prefix: &str, name: &str| names.contains(&format!("{prefix}{name}").as_str());
        let prefixes = names
            .iter()
            .filter_map(|name| name.strip_suffix(&block.name));
        let prefix = prefixes.filter(|prefix| has(prefix, &stem.name)).min();
        let Some(prefix) = prefix.filter(|prefix| !prefix.is_empty()) else {
            return Self::default();
        };
        let [classifier, _] = architecture.classifier_names();
        let has_head = has(prefix, &classifier);
        let outside = names.iter().filter(|name| !name.starts_with(prefix));
        // A second network is not skipped: nothing tells which of the two is meant, so the error has to name it.
        let is_ambiguous = outside.clone().any(|name| name.ends_with(&block.name));
        let skipped = outside.filter(|name| !is_ambiguous && (has_head || !is_head(name)));
        Self {
            prefix: prefix.to_owned(),
            skipped: skipped.map(|name| (*name).to_owned()).collect(),
        }
    }

    /// The name without the prefix, or `None` for a tensor that is skipped.
    pub(super) fn strip(&self, name: &str) -> Option<String> {
        let is_skipped = self.skipped.iter().any(|other| other == name);
        (!is_skipped).then(|| name.strip_prefix(&self.prefix).unwrap_or(name).to_owned())
    }

    /// A line for the user, if there is a wrapper.
    pub(super) fn note(&self) -> Option<String> {
        let prefix = Some(&self.prefix).filter(|prefix| !prefix.is_empty())?;
        let note = format!("removed the prefix `{prefix}` from the tensor names");
        Some(match &self.skipped[..] {
            [] => note,
            [first, ..] => {
                let count = self.skipped.len();
                format!("{note}, and skipped {count} without it, such as `{first}`")
            }
        })
    }
}

pub(super) fn is_head(name: &str) -> bool {
    HEADS.iter().any(|head| name.starts_with(head))
}
