//! Dropout, stochastic depth and the other random operators of an exported model.
//!
//! A random value is a hash of the sample's key, the node and the element's position. It therefore does not depend on
//! the rank or micro-batch that computes the sample, and a checkpoint needs no generator state. The keys are a tensor,
//! so a replayed CUDA graph draws new values too.

use std::error::Error;

use kernels::operators::{self, Value};
use models::graph::ATTENTION;
use protocol::SplitMix64;
use tch::{Device, Kind, TchError, Tensor};

/// Separates these draws from others with the same seed, such as those of augmentation.
const STREAM: u64 = u64::from_be_bytes(*b"dropout ");
/// The increment of [`SplitMix64`], and the shift and factor of each of its rounds.
const INCREMENT: u64 = 0x9E37_79B9_7F4A_7C15;
const ROUNDS: [(i64, u64); 2] = [(30, 0xBF58_476D_1CE4_E5B9), (27, 0x94D0_49BB_1331_11EB)];

/// Returns the key of each of `samples` in `epoch`, as int64 on `device`.
pub fn sample_keys(seed: u64, epoch: u32, samples: &[u32], device: Device) -> Tensor {
    let key = |sample: &u32| {
        SplitMix64::keyed(&[STREAM, seed, epoch.into(), (*sample).into()]).next_u64() as i64
    };
    Tensor::from_slice(&Vec::from_iter(samples.iter().map(key))).to_device(device)
}

/// The random numbers of one node for one batch.
pub(in crate::model) struct Draws {
    /// The seed of each sample, int64 `[B, 1]`.
    seeds: Tensor,
    batch_dim: usize,
}

impl Draws {
    /// `place` is the node's stage and slot.
    pub(in crate::model) fn new(keys: &Tensor, place: [usize; 2], batch_dim: u8) -> Self {
        let salt = SplitMix64::keyed(&place.map(|index| index as u64)).next_u64();
        Self {
            seeds: keys.unsqueeze(1).bitwise_xor(salt as i64),
            batch_dim: batch_dim.into(),
        }
    }

    pub(super) fn apply(&self, op: &str, args: &[Value<'_>]) -> Result<Tensor, Box<dyn Error>> {
        let number = |at: usize| {
            args.get(at)
                .and_then(Value::number)
                .ok_or("an argument must be a number")
        };
        let like = args.first().and_then(Value::tensor);
        let shape = like.map(Tensor::size).or_else(|| args.first()?.integers());
        let mut shape = shape
            .filter(|shape| self.batch_dim < shape.len())
            .ok_or("it has no batch dimension")?;
        Ok(match (op, like) {
            ("dropout.default", Some(x)) => self.dropout(x, shape, number(1)?)?,
            ("feature_dropout.default", Some(x)) => {
                shape.iter_mut().skip(2).for_each(|size| *size = 1);
                self.dropout(x, shape, number(1)?)?
            }
            ("bernoulli.p", Some(x)) => self.uniform(shape)?.lt(number(1)?).to_kind(x.kind()),
            ("bernoulli.default", Some(p)) => self.uniform(shape)?.lt_tensor(p).to_kind(p.kind()),
            ("uniform.default", _) => self.uniform(shape)? * (number(2)? - number(1)?) + number(1)?,
            ("rand.default" | "rand_like.default", _) => self.uniform(shape)?,
            ("randn.default" | "randn_like.default", _) => self.uniform(shape)?.special_ndtri(),
            (ATTENTION, _) => self.attention(args.to_vec(), number(4)?)?,
            _ => return Err("its first argument must be a tensor".into()),
        })
    }

    fn dropout(&self, x: &Tensor, shape: Vec<i64>, p: f64) -> Result<Tensor, TchError> {
        let scale = if p < 1.0 { 1.0 / (1.0 - p) } else { 0.0 };
        x.f_mul(&self.uniform(shape)?.ge(p))?.f_mul_scalar(scale)
    }

    /// Applies attention with dropout. With an identity matrix as the values, libtorch returns the attention weights.
    fn attention(&self, args: Vec<Value<'_>>, p: f64) -> Result<Tensor, Box<dyn Error>> {
        let values = args[2].tensor().ok_or("its values must be a tensor")?;
        let identity = values
            .f_select(-1, 0)?
            .ones_like()
            .f_diag_embed(0, -2, -1)?;
        let mut args = args;
        (args[2], args[4]) = (Value::Tensor(&identity), Value::Float(0.0));
        let weights = operators::call(ATTENTION, &args)?.remove(0);
        Ok(self
            .dropout(&weights, weights.size(), p)?
            .f_matmul(values)?)
    }

    /// Returns float32 values strictly between 0 and 1.
    pub(in crate::model) fn uniform(&self, mut shape: Vec<i64>) -> Result<Tensor, TchError> {
        shape.swap(0, self.batch_dim);
        let each = shape
            .iter()
            .fold(1_i64, |all, size| all.saturating_mul(*size))
            / self.seeds.size()[0];
        let positions = Tensor::f_arange(each, (Kind::Int64, self.seeds.device()))?;
        let mut bits = self.seeds.f_add(&(positions * INCREMENT as i64))?;
        for (shift, factor) in ROUNDS {
            let shifted = bits.f_bitwise_right_shift_tensor_scalar(shift)?;
            bits = bits
                .f_bitwise_xor_tensor_(&shifted)?
                .f_mul_scalar_(factor as i64)?;
        }
        // The upper 23 bits are a signed integer, which is mapped to the middle of its interval without rounding.
        let mut unit = bits
            .f_bitwise_right_shift_tensor_scalar_(41)?
            .f_to_kind(Kind::Float)?;
        let unit = unit
            .f_mul_scalar_(0.5_f64.powi(23))?
            .f_add_scalar_(0.5 + 0.5_f64.powi(24))?;
        unit.f_view(shape.as_slice())?
            .f_transpose(0, self.batch_dim as i64)
    }
}

#[cfg(test)]
mod tests {
    use tch::kind::FLOAT_CPU;

    use super::*;

    fn draws(epoch: u32, samples: &[u32], slot: usize, batch_dim: u8) -> Draws {
        let keys = sample_keys(7, epoch, samples, Device::Cpu);
        Draws::new(&keys, [0, slot], batch_dim)
    }

    fn mean(values: Tensor) -> f64 {
        values.mean(Kind::Double).double_value(&[])
    }

    #[test]
    fn a_mask_depends_on_sample_epoch_and_node_and_not_on_the_batch() {
        let mask = |epoch, samples: &[u32], slot| {
            let x = Tensor::ones([200, samples.len() as i64, 200], FLOAT_CPU);
            let args = [Value::Tensor(&x), Value::Float(0.2)];
            let dropped = draws(epoch, samples, slot, 1).apply("dropout.default", &args);
            dropped.unwrap().select(1, -1)
        };
        let alone = mask(1, &[5], 1);
        assert!(alone.equal(&mask(1, &[9, 3, 5], 1)));
        assert!((mean(alone.eq(0)) - 0.2).abs() < 0.01);
        assert!((mean(alone.eq(1.25)) - 0.8).abs() < 0.01);
        for other in [
            mask(2, &[5], 1),
            mask(1, &[6], 1),
            mask(1, &[5], 2),
            alone.roll([1], [1]),
        ] {
            // Independent masks agree with the probability 0.2² + 0.8².
            assert!((mean(alone.eq_tensor(&other)) - 0.68).abs() < 0.01);
        }
    }

    #[test]
    fn each_operator_has_the_mean_and_variance_of_its_distribution() {
        let draws = draws(1, &Vec::from_iter(0..20_000), 1, 0);
        let x = Tensor::full([20_000, 1, 2, 1], 0.25, FLOAT_CPU);
        let check = |op, args: &[Value<'_>], expected: f64, variance: f64| {
            let errors = draws.apply(op, args).unwrap() - expected;
            let ratio = mean(errors.square()) / variance;
            assert!((ratio - 1.0).abs() < 0.06, "{op}");
            assert!(mean(errors).abs() < 0.02, "{op}");
        };
        let (x, number) = (|| Value::Tensor(&x), Value::Float);
        check("feature_dropout.default", &[x(), number(0.8)], 0.25, 0.25);
        check("bernoulli.p", &[x(), number(0.9)], 0.9, 0.09);
        check("bernoulli.default", &[x()], 0.25, 0.1875);
        let uniform = [x(), number(1.0), number(4.0)];
        check("uniform.default", &uniform, 2.5, 0.75);
        let shape = Value::List(vec![Value::Int(20_000)]);
        check("rand.default", &[shape], 0.5, 1.0 / 12.0);
        check("randn_like.default", &[x()], 0.0, 1.0);
        let attention = [x(), x(), x(), Value::None, number(0.8)];
        check(ATTENTION, &attention, 0.25, 0.125);
    }
}
