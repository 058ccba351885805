//! The file of an ensemble. It is a safetensors file whose tensor `N` holds the bytes of member N's own weight file, from
//! 0 on. Its outputs are the weighted sum of the members' outputs, and the first member's metadata says what they mean.

use std::collections::BTreeMap;
use std::path::Path;

use safetensors::{Dtype, SafeTensors};

use crate::{lay_out_safetensors, metadata, metadata_in};

/// The entry of the metadata that lists the weight of each member.
const KEY: &str = "ensemble";

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Member<'a> {
    pub weight: f64,
    pub file: &'a [u8],
}

/// Returns the file of an ensemble, which repeats the `metadata` of the first of its `members`.
pub fn pack(members: &[Member<'_>], mut metadata: BTreeMap<String, String>) -> Vec<u8> {
    let weights = Vec::from_iter(members.iter().map(|member| member.weight));
    metadata.insert(KEY.to_owned(), serde_json::json!(weights).to_string());
    let names = Vec::from_iter((0..members.len()).map(|index| index.to_string()));
    let entries = names
        .iter()
        .zip(members)
        .map(|(name, member)| (name, Dtype::U8, vec![member.file.len()]));
    let (mut file, ranges) = lay_out_safetensors(entries, &metadata);
    for (member, range) in members.iter().zip(ranges) {
        file[range].copy_from_slice(member.file);
    }
    file
}

/// Returns the number of members of the ensemble at `path`, for which it reads only the header.
pub fn size(path: &Path) -> Option<usize> {
    let weights: Vec<f64> = serde_json::from_str(&metadata(path, KEY)?).ok()?;
    Some(weights.len())
}

/// Returns the members of an ensemble's `file`. The weights of a single model are the only member of their own.
pub fn members(file: &[u8]) -> Result<Vec<Member<'_>>, String> {
    let Some(weights) = metadata_in(file, KEY) else {
        return Ok(vec![Member { weight: 1.0, file }]);
    };
    let weights: Vec<f64> = serde_json::from_str(&weights).unwrap_or_default();
    let tensors = SafeTensors::deserialize(file).map_err(|error| error.to_string())?;
    let member = |(index, weight): (usize, &f64)| {
        let file = tensors.tensor(&index.to_string()).ok()?.data();
        Some(Member {
            weight: *weight,
            file,
        })
    };
    let members: Option<Vec<_>> = weights.iter().enumerate().map(member).collect();
    members
        .filter(|members| !members.is_empty())
        .ok_or_else(|| "lacks a member of its ensemble".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_come_back_in_their_order_and_a_cut_file_is_refused() {
        let files = Vec::from_iter((0..12).map(|index| vec![index; 3]));
        let packed = Vec::from_iter(files.iter().map(|file| Member {
            weight: f64::from(file[0]) / 7.0,
            file,
        }));
        let file = pack(&packed, BTreeMap::new());
        assert_eq!(members(&file).unwrap(), packed);
        assert!(members(&file[..file.len() - 1]).is_err());
    }
}
