//! `SyncBatchNorm` tests: three ranks, one of them without samples, must match one rank with all samples.

use std::sync::{Arc, Barrier, Mutex};

use kernels::fused::Activation::Identity;
use kernels::{Ranks, Statistics, SumOverRanks};
use tch::{Kind, Tensor};

use super::reference::{
    FUSED_OPS, FusedOp, GATED_OPS, Layer, distance, draws, everything, leaf, noise,
};

/// An all-reduce between threads, each of which acts as a rank.
struct Threads {
    arrived: Barrier,
    sums: Mutex<Vec<Tensor>>,
}

impl SumOverRanks for Threads {
    fn sum(&self, values: &mut Tensor) -> Result<(), String> {
        assert_eq!(values.kind(), Kind::Double);
        self.sums.lock().unwrap().push(values.copy());
        self.arrived.wait();
        let all = Tensor::stack(&self.sums.lock().unwrap(), 0);
        values.copy_(&all.sum_dim_intlist([0i64].as_slice(), false, Kind::Double));
        self.arrived.wait();
        self.sums.lock().unwrap().clear();
        self.arrived.wait();
        Ok(())
    }
}

/// Each rank's first sample and sample count. The last rank runs a dummy sample that is excluded.
const SLICES: [(i64, i64); 3] = [(0, 3), (3, 2), (0, 0)];

#[test]
fn ranks_together_equal_one_rank_that_has_all_samples() {
    for kind in [Kind::Float, Kind::BFloat16] {
        for then in FUSED_OPS {
            compare(kind, then);
        }
    }
    for &then in GATED_OPS {
        compare(Kind::Float, then);
    }
}

fn compare(kind: Kind, then: FusedOp) {
    let input = noise([5, 32, 6, 6], kind);
    let whole = Layer::new(32);
    let (x, s) = (leaf(&input), leaf(&input));
    let y = whole.fused(&x, &s, Statistics::Batch, then);
    let gradient = draws(y.numel() as i64).view_as(&y).to_kind(kind);
    let expected = everything(&whole, &x, &s, &y, &gradient);

    let threads = Arc::new(Threads {
        arrived: Barrier::new(SLICES.len()),
        sums: Mutex::default(),
    });
    let found: Vec<_> = std::thread::scope(|scope| {
        let rank = |(from, count): (i64, i64)| {
            let (threads, input, gradient) = (threads.clone(), input.copy(), gradient.copy());
            scope.spawn(move || {
                let counts = count > 0;
                let slice = |tensor: &Tensor| tensor.narrow(0, from, count.max(1)).contiguous();
                let (x, s) = (leaf(&slice(&input)), leaf(&slice(&input)));
                let layer = Layer::new(32);
                let ranks = Ranks::new(threads, counts);
                let y = layer.fused(&x, &s, Statistics::AllRanks(&ranks), then);
                let gradient = slice(&gradient) * f64::from(u8::from(counts));
                everything(&layer, &x, &s, &y, &gradient)
            })
        };
        let ranks: Vec<_> = SLICES.into_iter().map(rank).collect();
        ranks.into_iter().map(|rank| rank.join().unwrap()).collect()
    });
    let (name, unused) = &found[2][1];
    assert_eq!(*name, "input's gradient");
    assert_eq!(*unused, unused.zeros_like(), "{kind:?} {then:?}");
    for (at, (name, expected)) in expected.iter().enumerate() {
        let parts = found.iter().map(|rank| &rank[at].1);
        let per_sample = expected.size().first() == Some(&5);
        let joined = if per_sample {
            let of_samples = parts.zip(SLICES).map(|(part, (_, n))| part.narrow(0, 0, n));
            Tensor::cat(&of_samples.collect::<Vec<_>>(), 0)
        } else if name.contains("running") {
            for rank in &found[1..] {
                assert_eq!(rank[at].1, found[0][at].1, "{name} of two ranks");
            }
            found[0][at].1.copy()
        } else {
            parts.fold(expected.zeros_like(), |sum, part| sum + part)
        };
        let off = distance(&joined, expected);
        let tolerance = if expected.kind() == Kind::BFloat16 {
            0.01
        } else {
            1e-5
        };
        assert!(off <= tolerance, "{name} {kind:?} {then:?} is off by {off}");
    }
}

#[test]
fn a_rank_that_cannot_be_reached_fails_the_pass() {
    struct Gone;
    impl SumOverRanks for Gone {
        fn sum(&self, _: &mut Tensor) -> Result<(), String> {
            Err("rank 1 is gone".to_owned())
        }
    }
    let ranks = Ranks::new(Arc::new(Gone), true);
    let layer = Layer::new(32);
    let norm = layer.norm();
    let x = noise([2, 32, 4, 4], Kind::Float);
    let error = norm.forward(&x, None, Statistics::AllRanks(&ranks), Identity);
    assert!(error.unwrap_err().to_string().contains("rank 1 is gone"));
}
