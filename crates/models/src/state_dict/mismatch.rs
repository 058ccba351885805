//! The differences between two state dicts, as one line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The number of tensors that are named for each kind of difference. The rest are counted.
const LISTED: usize = 3;

/// The shape of each tensor of a state dict, by its name.
pub type Shapes = BTreeMap<String, Vec<usize>>;

/// Descriptions of the tensors that differ.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mismatches {
    missing: Vec<String>,
    unexpected: Vec<String>,
    misshapen: Vec<String>,
}

impl Mismatches {
    /// Succeeds if `found` has exactly the `expected` names and shapes.
    pub fn between(
        expected: impl IntoIterator<Item = (String, Vec<usize>)>,
        found: &Shapes,
    ) -> Result<(), Self> {
        let (mut all, mut known) = (Self::default(), BTreeSet::new());
        for (name, shape) in expected {
            match found.get(&name) {
                None => all.missing.push(format!("{name} {shape:?}")),
                Some(other) if *other != shape => {
                    let line = format!("{name} {other:?} instead of {shape:?}");
                    all.misshapen.push(line);
                }
                Some(_) => {}
            }
            known.insert(name);
        }
        let others = found.iter().filter(|(name, _)| !known.contains(*name));
        all.unexpected = (others.map(|(name, shape)| format!("{name} {shape:?}"))).collect();
        if all == Self::default() {
            Ok(())
        } else {
            Err(all)
        }
    }
}

impl fmt::Display for Mismatches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("entries of another network")?;
        for (kind, tensors) in [
            ("missing", &self.missing),
            ("unexpected", &self.unexpected),
            ("of another shape", &self.misshapen),
        ] {
            let (listed, rest) = tensors.split_at(LISTED.min(tensors.len()));
            if !listed.is_empty() {
                write!(f, "; {kind}: {}", listed.join(", "))?;
            }
            if !rest.is_empty() {
                write!(f, " and {} more", rest.len())?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for Mismatches {}
