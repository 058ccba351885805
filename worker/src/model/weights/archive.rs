//! Reads the tensors of a `torch.save` archive as views of its storages.

use std::collections::HashMap;
use std::io::Cursor;

use tch::Tensor;
use weight_files::{Archive, TensorRef, state_dict};

use super::error::Cause;
use super::safetensors::kind_of;

/// Returns the entries of the state dict under `key`. Without a key, the state dict is detected
/// automatically.
pub(super) fn parse(bytes: &[u8], key: Option<&str>) -> Result<Vec<(String, Tensor)>, Cause> {
    let mut archive = Archive::open(Cursor::new(bytes), bytes.len() as u64)?;
    let pickle = archive.pickle()?;
    let mut storages = HashMap::new();
    state_dict(&pickle, key)?
        .into_iter()
        .map(|(name, tensor)| {
            let storage = storage(&mut archive, &mut storages, name, &tensor)?;
            if !tensor.lies_within(storage.numel() as i64) {
                return Err(Cause::Outside(name.to_owned()));
            }
            // A view takes no memory of its own.
            let view = storage.f_as_strided(&tensor.size, &tensor.stride, tensor.offset);
            let view = view.map_err(|error| Cause::Tensor(name.to_owned(), error))?;
            Ok((name.to_owned(), view))
        })
        .collect()
}

fn storage<'a>(
    archive: &mut Archive<Cursor<&[u8]>>,
    storages: &mut HashMap<&'a str, Tensor>,
    name: &str,
    tensor: &TensorRef<'a>,
) -> Result<Tensor, Cause> {
    let key = tensor.storage.key;
    let kind = kind_of(name, tensor.storage.dtype)?;
    if let Some(storage) = storages.get(key) {
        // A storage has one dtype. A tensor that claims another would reinterpret its bytes.
        return if storage.kind() == kind {
            Ok(storage.shallow_clone())
        } else {
            Err(Cause::Outside(name.to_owned()))
        };
    }
    let bytes = archive.storage(key)?;
    let width = kind.elt_size_in_bytes();
    // libtorch trusts the element count, so drop any incomplete element at the end.
    let (whole, count) = (bytes.len() / width * width, bytes.len() / width);
    let storage = Tensor::f_from_data_size(&bytes[..whole], &[count as i64], kind);
    let storage = storage.map_err(|error| Cause::Tensor(name.to_owned(), error))?;
    storages.insert(key, storage.shallow_clone());
    Ok(storage)
}
