//! Adds the pictures and the heat maps to the queues.

use common::inference::Bytes;
use common::review::{Entry, Queues};
use dataset::storage::read_each;
use models::ImageSize;
use tch::Tensor;
use worker_data::pictures::whole;

use crate::inference::extract::Image;
use crate::inference::model::Trained;
use crate::inference::pass::{Pass, readable};
use crate::inference::{Result, values};
use crate::objective::activation_maps;
use crate::trainer::cam_overlay::brightness;

/// The frames of an image that is decided on and of an example. They are wide for lines of text and spectrograms.
const LARGE: ImageSize = ImageSize::new(768, 1024);
const SMALL: ImageSize = ImageSize::new(128, 256);
/// The bytes of all pictures of each size. Base64 adds a third, and the page stays below 30 MB.
const LARGE_BYTES: usize = 15_000_000;
const SMALL_BYTES: usize = 3_000_000;
/// The most cells of a heat map along each axis.
const HEAT_MAP_SIDE: i64 = 16;

pub(super) fn add_pictures(queues: &mut Queues, pass: Pass<'_>, images: &[Image]) {
    let preprocessing = pass.readers[0].transform.preprocessing;
    let add = |entries: Vec<&mut Entry>, frame, bytes: usize| {
        let picture = |entry: &&mut Entry| {
            whole(
                &images[entry.image].file.read().ok()?,
                preprocessing,
                frame,
                bytes / entries.len(),
            )
        };
        // A decoded raster can take a GiB, so no more are decoded at once than there are threads.
        let parts = entries.chunks(pass.threads.max(1) as usize);
        let pictures = Vec::from_iter(parts.flat_map(|part| read_each(part, picture)));
        for (entry, jpeg) in entries.into_iter().zip(pictures) {
            entry.jpeg = jpeg.map(Bytes);
        }
    };
    let decided = [
        &mut queues.suspects,
        &mut queues.held_out,
        &mut queues.unlabelled,
    ];
    add(decided.into_iter().flatten().collect(), LARGE, LARGE_BYTES);
    add(queues.examples.iter_mut().collect(), SMALL, SMALL_BYTES);
}

pub(super) fn add_heat_maps(
    entries: &mut [Entry],
    pass: Pass<'_>,
    trained: &Trained,
    images: &[Image],
) -> Result<()> {
    let files: Vec<_> = entries
        .iter()
        .map(|entry| &images[entry.image].file)
        .enumerate()
        .collect();
    pass.run(&files, |mut batch| {
        batch.retain(|(at, _)| !entries[*at].predictions.is_empty());
        let Some(inputs) = pass.tensors(&batch)?.pop() else {
            return Ok(());
        };
        let outputs: Vec<i64> = readable(&batch)
            .map(|(at, _)| entries[at].predictions[0].0.into())
            .collect();
        let explained = trained
            .model
            .explain_outputs(&inputs, |_| Tensor::from_slice(&outputs))?;
        let maps = activation_maps(trained.objective, explained.cam);
        let (_, height, width) = maps.size3()?;
        let maps = maps.adaptive_avg_pool2d([height, width].map(|side| side.min(HEAT_MAP_SIDE)));
        for ((at, _), map) in readable(&batch).zip(maps.unbind(0)) {
            let levels = |row: Tensor| {
                values(&row)
                    .into_iter()
                    .map(|light| (255.0 * light) as u8)
                    .collect()
            };
            entries[at].heat_map = brightness(&map)?
                .into_iter()
                .flat_map(|map| map.unbind(0))
                .map(levels)
                .collect();
        }
        Ok(())
    })
}
