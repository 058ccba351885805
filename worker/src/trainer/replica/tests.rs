//! Tests of the snapshot of a replica.

use models::Model;

use super::*;
use crate::trainer::all_reduce::reduction::tests::settings;

/// Saves and loads the model's and the optimizer's state dicts. ResNet and MobileNet need no such test, because the
/// integration tests resume their runs from a checkpoint.
#[test]
fn a_snapshot_restores_every_tensor_of_the_families_with_layer_norm() {
    for name in ["convnext_tiny", "vit_small_patch14_dinov2"] {
        let mut settings = settings();
        settings.training.model = Model::named(name).unwrap();
        settings.transform.preprocessing.image_size = 42.into();
        let mut replica = Replica::new(&settings, 3, Device::Cpu);
        let state = [replica.model.state(), replica.optimizer.state()].map(Vec::into_iter);
        let state = Vec::from_iter(state.into_iter().flatten().zip(1_i64..));
        let fill = |factor: i64| {
            for ((_, tensor), number) in &state {
                let _ = tensor.detach().fill_(factor * number);
            }
        };
        fill(1);
        let saved = replica.snapshot().unwrap().tensors().unwrap();
        fill(0);
        replica.load(saved).unwrap();
        for ((name, tensor), number) in &state {
            let ends = [tensor.min(), tensor.max()].map(|end| end.int64_value(&[]));
            assert_eq!(ends, [*number; 2], "{name}");
        }
    }
}
