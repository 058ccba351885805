//! Loads pretrained weights according to a [`LoadPlan`].

use std::collections::BTreeMap;

use models::Model;
use models::layer::Tokens;
use models::state_dict::{LoadPlan, plan_load};
use tch::{Kind, Tensor};
use weight_files::Unusable;

use super::state::{LoadError, overwrite, shapes};

/// Copies a weight file's `entries` into `state`, the state dict of a `model` with `classes` outputs.
pub(super) fn load(
    model: Model,
    classes: usize,
    state: &[(String, Tensor)],
    entries: Vec<(String, Tensor)>,
) -> Result<LoadPlan, LoadError> {
    let plan = plan_load(model, Some(classes), &shapes(&entries)).map_err(LoadError::Plan)?;
    let mut loaded = BTreeMap::new();
    for (in_file, tensor) in entries {
        let Some(name) = plan.names.get(&in_file) else {
            continue;
        };
        if !bool::try_from(tensor.isfinite().all()).unwrap_or(false) {
            return Err(Unusable::NotFinite { tensor: in_file }.into());
        }
        loaded.insert(name.clone(), tensor);
    }
    let own = state.iter().find(|(name, _)| name == Tokens::POSITIONS);
    let own = own.filter(|_| model.patch_size().is_some());
    if let (Some((_, own)), Some(positions)) = (own, loaded.get_mut(Tokens::POSITIONS)) {
        *positions = resize_positions(positions, own.size()[1]);
    }
    // The plan has checked which entries may be missing.
    overwrite(state, &loaded, |_| true)?;
    Ok(plan)
}

/// Resizes position embeddings `[1, 1 + grid², C]` to the length `tokens`, as timm's `resample_abs_pos_embed` does. The
/// embedding of the class token stays as it is.
fn resize_positions(positions: &Tensor, tokens: i64) -> Tensor {
    let (positions, patches) = (positions.to_kind(Kind::Float), positions.size()[1] - 1);
    if patches == tokens - 1 {
        return positions;
    }
    let grid = positions
        .narrow(1, 1, patches)
        .unflatten(1, [patches.isqrt(); 2]);
    let size = [(tokens - 1).isqrt(); 2];
    let resized =
        (grid.permute([0, 3, 1, 2])).internal_upsample_bicubic2d_aa(size, false, None, None);
    let resized = resized.permute([0, 2, 3, 1]).flatten(1, 2);
    Tensor::cat(&[positions.narrow(1, 0, 1), resized], 1)
}
