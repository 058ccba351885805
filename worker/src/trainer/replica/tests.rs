//! Tests of the checksum and the snapshot of a replica.

use models::Model;

use super::*;
use crate::trainer::reduction::tests::settings;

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

fn sum(tensor: &Tensor) -> i64 {
    words(tensor).unwrap().int64_value(&[])
}

#[test]
fn one_bit_of_any_float_changes_the_sum_of_words() {
    for shape in [&[1_i64][..], &[7], &[8], &[4, 3, 3, 3], &[5, 2, 3, 3]] {
        let plain = Tensor::randn(shape, (Kind::Float, Device::Cpu));
        let mut layouts = vec![plain.copy()];
        if shape.len() == 4 {
            // Also test the channels_last format.
            let rows = plain.permute([0, 2, 3, 1]).contiguous();
            layouts.push(rows.permute([0, 3, 1, 2]));
        }
        for tensor in layouts {
            let length = tensor.numel() as i64;
            for at in [0, length / 2, length - 1] {
                for bit in [0, 15, 31] {
                    let flipped = tensor.copy();
                    let memory = flipped.as_strided([length], [1], None);
                    let mut word = memory.view_dtype(Kind::Int).narrow(0, at, 1);
                    let _ = word.bitwise_xor_tensor_(&Tensor::from(1_i32.wrapping_shl(bit)));
                    assert_ne!(sum(&flipped), sum(&tensor), "{shape:?} {at} {bit}");
                }
            }
        }
    }
}
