//! Selects pretrained weights according to a [`LoadPlan`], and adapts them to the size and the bands of a model's input.

use std::collections::BTreeMap;

use models::layer::Tokens;
use models::state_dict::{LoadPlan, plan_load};
use models::{Architecture, ImageSize, Model};
use tch::{Kind, Tensor};
use weight_files::Unusable;

use super::state::{LoadError, shapes};

type Tensors = BTreeMap<String, Tensor>;

/// Returns those of a weight file's `entries` that a `model` with `classes` outputs loads, under the model's names.
pub(super) fn select(
    model: Model,
    classes: Option<usize>,
    entries: Vec<(String, Tensor)>,
) -> Result<(LoadPlan, Tensors), LoadError> {
    let plan = plan_load(model, classes, &shapes(&entries)).map_err(LoadError::Plan)?;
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
    Ok((plan, loaded))
}

/// Fits the `loaded` tensors to the input of `architecture`. `trained_at` is the image size that their file states.
pub(super) fn adapt(
    loaded: &mut Tensors,
    model: Model,
    architecture: &Architecture,
    trained_at: Option<ImageSize>,
) -> Result<(), LoadError> {
    if let Some(conv) = architecture.first_conv()
        && let Some(weight) = loaded.get_mut(&format!("{}.weight", conv.name))
    {
        match (weight.size()[1], conv.input as i64) {
            (found, wanted) if found == wanted => {}
            (3, wanted) => *weight = spread_colours(weight, wanted),
            (found, wanted) => {
                let line = format!(
                    "these weights take {found} bands, and the images give {wanted}; select {found} with --bands"
                );
                return Err(LoadError::Plan(line));
            }
        }
    }
    if let (Some(grid), Some(patch), Some(positions)) = (
        architecture.patch_grid(),
        model.patch_size(),
        loaded.get_mut(Tokens::POSITIONS),
    ) {
        let patches = positions.size()[1] as usize - 1;
        let stated = trained_at.map(|size| size.map(|side| side / patch));
        let mut grids = stated
            .into_iter()
            .chain([ImageSize::square(patches.isqrt() as u32), grid]);
        let unknown = || {
            LoadError::Plan(format!(
                "the {patches} position embeddings are for a rectangle; pass its --image-size"
            ))
        };
        *positions = resize_positions(
            positions,
            grids
                .find(|grid| grid.area() == patches)
                .ok_or_else(unknown)?,
            grid,
        );
    }
    Ok(())
}

/// Turns filters for RGB into filters for `bands`. As in timm's `adapt_input_conv`, the bands take the colours' filters
/// in turn. Those with the same colour share its weight, so equal bands give exactly the output for a grey image.
fn spread_colours(weight: &Tensor, bands: i64) -> Tensor {
    let share = |band: i64, colour: i64| match (colour..bands).step_by(3).count() {
        0 => 1.0 / bands as f32,
        users => f32::from(band % 3 == colour) / users as f32,
    };
    let shares =
        Vec::from_iter((0..bands).flat_map(|band| (0..3).map(move |colour| share(band, colour))));
    let shares = Tensor::from_slice(&shares).view([1, bands, 3, 1, 1]);
    (weight.to_kind(Kind::Float).unsqueeze(1) * shares).sum_dim_intlist(2, false, Kind::Float)
}

/// Resizes position embeddings `[1, 1 + patches, C]` from one grid to another, as timm's `resample_abs_pos_embed` does.
/// The embedding of the class token stays as it is.
fn resize_positions(positions: &Tensor, from: ImageSize, to: ImageSize) -> Tensor {
    let positions = positions.to_kind(Kind::Float);
    if from == to {
        return positions;
    }
    let grid = positions
        .narrow(1, 1, from.area() as i64)
        .unflatten(1, from.sides().map(i64::from));
    let resized = (grid.permute([0, 3, 1, 2])).internal_upsample_bicubic2d_aa(
        to.sides().map(i64::from),
        false,
        None,
        None,
    );
    let resized = resized.permute([0, 2, 3, 1]).flatten(1, 2);
    Tensor::cat(&[positions.narrow(1, 0, 1), resized], 1)
}

#[cfg(test)]
mod tests {
    use tch::Device;

    use super::*;

    #[test]
    fn equal_bands_give_the_output_for_a_grey_image() {
        let weight = Tensor::arange(24, (Kind::Float, Device::Cpu)).view([2, 3, 2, 2]);
        let over_bands = |weight: &Tensor| weight.sum_dim_intlist(1, false, Kind::Float);
        for bands in [2, 4, 13] {
            let spread = spread_colours(&weight, bands);
            assert_eq!(spread.size(), [2, bands, 2, 2]);
            assert!(
                over_bands(&spread).allclose(&over_bands(&weight), 1e-5, 1e-5, false),
                "{bands}"
            );
        }
        assert_eq!(spread_colours(&weight, 4).select(1, 1), weight.select(1, 1));
    }

    #[test]
    fn positions_follow_the_grid_and_not_only_the_number_of_patches() {
        let rows = Tensor::from_slice(&[9.0_f32, 0.0, 0.0, 1.0, 1.0]).view([1, 5, 1]);
        let resized = resize_positions(&rows, ImageSize::square(2), ImageSize::new(1, 4));
        assert!(resized.flatten(0, -1).allclose(
            &Tensor::from_slice(&[9.0_f32, 0.5, 0.5, 0.5, 0.5]),
            1e-5,
            1e-5,
            false
        ));
    }
}
