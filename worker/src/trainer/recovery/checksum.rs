//! The checksum with which ranks compare their states, and by which the feature cache knows its weights.

use tch::{Device, Kind, TchError, Tensor};
use worker_control::TrainError;

use crate::model::no_grad;
use crate::trainer::failure::device;

/// Returns the wrapping sum of a tensor's bits as 64-bit words, int64 `[]`. Two floats form one word, because
/// libtorch sums int64 without a cast and seven times faster: 18 ms for the whole state on one thread.
fn words(tensor: &Tensor) -> Result<Tensor, TchError> {
    let length = tensor.numel() as i64;
    if tensor.kind() != Kind::Float {
        return tensor.f_to_kind(Kind::Int64)?.f_sum(Kind::Int64);
    }
    // All state tensors are dense, so read them in memory order whatever their memory format.
    let floats = tensor.f_as_strided([length], [1], None)?;
    let pairs = floats.f_narrow(0, 0, length - length % 2)?;
    let last = floats.f_narrow(0, length - length % 2, length % 2)?;
    let sum = pairs.f_view_dtype(Kind::Int64)?.f_sum(Kind::Int64)?;
    sum.f_add(&last.f_view_dtype(Kind::Int)?.f_sum(Kind::Int64)?)
}

/// The constants of FNV-1a for 64 bits (<http://www.isthe.com/chongo/tech/comp/fnv/>).
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Returns the checksum of `tensors`, which it computes on the device `on`.
pub(crate) fn hash(
    tensors: impl Iterator<Item = (String, Tensor)>,
    on: Device,
) -> Result<u64, TrainError> {
    // An optimizer's step counter may be on the CPU while the model is on a GPU.
    let sum = |(_, tensor): (String, Tensor)| words(&tensor)?.f_to_device(on);
    let sums: Result<Vec<Tensor>, TchError> = no_grad(|| tensors.map(sum).collect());
    let sums = sums
        .and_then(|sums| Tensor::f_stack(&sums, 0))
        .map_err(device)?;
    let sums: Vec<i64> = sums.try_into().map_err(device)?;
    // FNV-1a over 64-bit words instead of bytes.
    Ok(sums.iter().fold(FNV_OFFSET, |hash, sum| {
        (hash ^ *sum as u64).wrapping_mul(FNV_PRIME)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
