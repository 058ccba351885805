//! The inference pass in float32 on a CPU: of frozen stages, linear probes, validation and prediction. It runs the
//! layers as [fused operations](operation), a few images at a time, so that activations stay in the cache.

mod operation;

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use kernels::Error;
use models::Layer;
use tch::Tensor;

use super::pass::Forward;
use operation::Operation;

/// The number of feature map positions (images × height × width) that each thread processes in one call of an operation.
/// One feature map of 56 × 56 fills a core's L2 cache, so larger calls would be slower. Smaller feature maps are collected
/// from several images up to this number, because each call reads all weights of the operation.
const POSITIONS: i64 = 56 * 56;

/// The operations of each stage that has run, with copies of its weights.
#[derive(Debug, Default)]
pub(super) struct FusedStages(RefCell<HashMap<usize, FusedStage>>);

#[derive(Debug)]
struct FusedStage {
    /// The sum of the versions of the stage's tensors when they were copied.
    version: i64,
    operations: Rc<[Operation]>,
}

impl FusedStages {
    /// Returns the operations of stage `index`, prepared anew if its `version` has changed.
    pub(super) fn get(
        &self,
        index: usize,
        version: i64,
        layers: &[Layer],
        pass: Forward<'_>,
    ) -> Result<Rc<[Operation]>, Error> {
        let mut stages = self.0.borrow_mut();
        if stages.get(&index).map(|stage| stage.version) != Some(version) {
            let operations = operation::fuse(layers, pass)?.into();
            let stage = FusedStage {
                version,
                operations,
            };
            stages.insert(index, stage);
        }
        Ok(Rc::clone(&stages[&index].operations))
    }

    /// Drops a stage that is being trained. BatchNorm updates its running statistics without changing their version.
    pub(super) fn forget(&self, index: usize) {
        self.0.borrow_mut().remove(&index);
    }
}

/// Passes `images` through the operations of `stages`, depth first. Each operation runs as soon as enough positions wait
/// for it.
pub(super) fn run(
    stages: &[Rc<[Operation]>],
    pass: Forward<'_>,
    images: &Tensor,
) -> Result<Tensor, Error> {
    let operations: Vec<&Operation> = stages.iter().flat_map(|stage| stage.iter()).collect();
    if operations.is_empty() {
        return Ok(images.shallow_clone());
    }
    let threads = i64::from(tch::get_num_threads());
    let enough = |x: &Tensor| threads * (POSITIONS / (x.size()[2] * x.size()[3])).max(1);
    let mut waiting = Vec::from_iter((0..=operations.len()).map(|_| Vec::<Tensor>::new()));
    let pieces = images.split(enough(images), 0);
    for (index, piece) in pieces.iter().enumerate() {
        let is_last = index + 1 == pieces.len();
        let mut x = Some(piece.shallow_clone());
        for (operation, queue) in operations.iter().zip(&mut waiting) {
            queue.extend(x.take());
            let count: i64 = queue.iter().map(|part| part.size()[0]).sum();
            if !is_last && count < enough(&queue[0]) {
                break;
            }
            let output = operation.run(&joined(std::mem::take(queue)), pass)?;
            kernels::count_layer(&output)?;
            x = Some(output);
        }
        waiting[operations.len()].extend(x);
    }
    Ok(joined(waiting.swap_remove(operations.len())))
}

/// Concatenates batches in the channels_last format.
fn joined(parts: Vec<Tensor>) -> Tensor {
    if let [only] = &parts[..] {
        return only.shallow_clone();
    }
    let rows = parts.iter().map(|part| part.permute([0, 2, 3, 1]));
    Tensor::cat(&Vec::from_iter(rows), 0).permute([0, 3, 1, 2])
}
