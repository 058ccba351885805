mod mixed;
mod pixels;

use std::sync::Arc;

use coordinator_core::shard::{Shares, epoch_order, shard};
use proptest::prelude::*;
use settings::augment::Augment;
use tch::{Device, Kind, Tensor};

use super::*;
use crate::{Batch, Cache, Images, Loader, Transform};

const CLASSES: u32 = 5;
/// The global batch size.
const STEP: usize = 9;
const PLAIN: Augmentation = Augmentation {
    crop_scale: 0.08,
    hflip: 0.5,
    seed: 42,
    ..Augmentation::NONE
};

/// Returns a cache of noise images, with larger copies for cropping.
fn noise(images: usize) -> Cache {
    let transform = Transform {
        larger: Some(9),
        ..Transform::squash(8)
    };
    crate::cache::tests::noise(images, 0, transform)
}

/// Returns an epoch's global batches after `completed` steps, joined from ranks with these `shares`.
fn steps(
    cache: &Cache,
    augmentation: Augmentation,
    order: &[u32],
    shares: &Shares,
    (completed, threads): (usize, usize),
) -> Vec<Batch> {
    let left = order.get(completed * STEP..).unwrap_or_default();
    let labels: Arc<[u32]> = (0..cache.images() as u32)
        .map(|image| image % CLASSES)
        .collect();
    let load = |rank| -> Vec<Batch> {
        let shard = shard(left, STEP, rank, shares);
        let mut samples = shard.samples.into_iter();
        let counts = shard.local_counts.iter().zip(shard.neighbours);
        let batches = counts.map(|(count, neighbour)| {
            let neighbour = augmentation.mixes().then_some(neighbour).into_iter();
            neighbour
                .chain(samples.by_ref().take(*count as usize))
                .collect()
        });
        let completed = completed as u32;
        let cache = cache.share(threads);
        let augmented = Augmented::new(cache, augmentation, completed, CLASSES);
        let images = Images::Augmented(augmented);
        let labels = crate::Labels::Classes(Arc::clone(&labels));
        let loader = Loader::new(images, labels, batches.collect(), Device::Cpu, Kind::Float);
        loader.unwrap().map(|batch| batch.unwrap()).collect()
    };
    let ranks: Vec<Vec<Batch>> = (0..shares.world_size()).map(load).collect();
    let joined = |step: usize| {
        let of = |tensor: fn(&Batch) -> &Tensor| {
            let slices: Vec<&Tensor> = ranks.iter().map(|rank| tensor(&rank[step])).collect();
            Tensor::cat(&slices, 0)
        };
        Batch::new(of(|batch| &batch.images), of(|batch| &batch.labels))
    };
    (0..ranks[0].len()).map(joined).collect()
}

/// Generates equal batch shares for 1, 2, 3 or 7 ranks, or arbitrary unequal shares.
fn shares() -> impl Strategy<Value = Shares> {
    let counts = prop::collection::vec(0_u32..9, 1..8);
    let counts = counts.prop_filter("a batch", |counts| counts.iter().any(|n| *n > 0));
    prop_oneof![
        prop::sample::select(vec![1, 2, 3, 7]).prop_map(Shares::equal),
        counts.prop_map(|counts| Shares::of_counts(&counts)),
    ]
}

fn augmentation() -> impl Strategy<Value = Augmentation> {
    let kind = prop::sample::select(vec![
        Augment::None,
        Augment::Flip,
        Augment::Standard,
        Augment::Randaugment,
    ]);
    let amount = || prop_oneof![Just(0.0), 0.1..1.0];
    let numbers = (amount(), amount(), amount(), any::<u64>(), 1_u32..9);
    let smaller = prop::option::of(3_u32..8);
    (kind, smaller, numbers).prop_map(|(kind, smaller, (erasing, mixup, cutmix, seed, epoch))| {
        Augmentation {
            kind,
            smaller,
            erasing,
            mixup,
            cutmix,
            seed,
            epoch,
            vflip: 0.3,
            affine_degrees: 15.0,
            ..PLAIN
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn steps_are_the_same_on_any_ranks_and_threads_and_after_a_resume(
        augmentation in augmentation(), images in 1_usize..40, shares in shares(),
        threads in 1_usize..4, completed in 0_usize..4,
    ) {
        let cache = noise(images);
        let all: Vec<u32> = (0..images as u32).collect();
        let order = epoch_order(&all, augmentation.seed, augmentation.epoch);
        let alone = steps(&cache, augmentation, &order, &Shares::equal(1), (0, 1));
        let ranks = steps(&cache, augmentation, &order, &shares, (completed, threads));
        prop_assert_eq!(ranks.len(), alone.len().saturating_sub(completed));
        for (ours, expected) in ranks.iter().zip(alone.iter().skip(completed)) {
            prop_assert_eq!(&ours.images, &expected.images);
            prop_assert_eq!(&ours.labels, &expected.labels);
        }
    }
}

#[test]
fn each_flip_has_its_own_probability() {
    let (cache, samples) = (noise(400), Vec::from_iter(0..400));
    let augmentation = Augmentation {
        kind: Augment::Flip,
        hflip: 0.0,
        vflip: 0.25,
        ..PLAIN
    };
    let augmented = Augmented::new(cache.share(1), augmentation, 0, CLASSES);
    let (batch, plain) = (augmented.batch(&samples), cache.batch(&samples));
    let (batch, plain) = (batch.unwrap(), plain.unwrap());
    let equal = |other: &Tensor| {
        (0..400)
            .filter(|at| batch.get(*at) == other.get(*at))
            .count()
    };
    let upside_down = equal(&plain.flip([1]));
    assert!((60..140).contains(&upside_down), "{upside_down}");
    assert_eq!(upside_down + equal(&plain), 400);
}

#[test]
fn the_crop_scale_is_the_smallest_area_of_a_crop() {
    let area = |sample| {
        let crop = crop::draw(&mut Random::of(1, 1, sample, "crop"), 100, 0.6);
        crop.width * crop.height
    };
    let smallest = (0..500).map(area).min().unwrap();
    assert!((5900..6200).contains(&smallest), "{smallest}");
}

#[test]
fn affine_transforms_apply_from_the_standard_level_on() {
    let cache = noise(4);
    let changes = |kind| {
        let [plain, transformed] = [0.0, 15.0].map(|affine_degrees| {
            let augmentation = Augmentation {
                kind,
                affine_degrees,
                ..PLAIN
            };
            let images = Augmented::new(cache.share(1), augmentation, 0, CLASSES);
            images.batch(&[0, 1, 2, 3]).unwrap()
        });
        plain != transformed
    };
    assert_eq!(
        [Augment::Flip, Augment::Standard].map(changes),
        [false, true]
    );
}

#[test]
fn half_of_the_images_are_mirrored_and_others_in_each_epoch() {
    let cache = noise(400);
    let samples: Vec<u32> = (0..400).collect();
    let plain = cache.batch(&samples).unwrap();
    let mirrored = plain.flip([2]);
    let flipped = |epoch| {
        let augmentation = Augmentation {
            kind: Augment::Flip,
            epoch,
            ..PLAIN
        };
        let augmented = Augmented::new(cache.share(2), augmentation, 0, CLASSES);
        let batch = augmented.batch(&samples).unwrap();
        let same = |other: &Tensor| -> Vec<bool> {
            (0..400).map(|at| batch.get(at) == other.get(at)).collect()
        };
        let (flipped, kept) = (same(&mirrored), same(&plain));
        assert!(
            flipped
                .iter()
                .zip(kept)
                .all(|(flipped, kept)| *flipped != kept)
        );
        flipped
    };
    let (first, second) = (flipped(1), flipped(2));
    for flipped in [&first, &second] {
        let count = flipped.iter().filter(|flipped| **flipped).count();
        assert!((150..250).contains(&count), "{count}");
    }
    assert_ne!(first, second);
}

impl Augmented {
    fn batch(&self, samples: &[u32]) -> Result<Tensor, crate::DataError> {
        let mut batch = Tensor::new();
        self.load(&[samples.to_vec()], Device::Cpu, |_, pixels| {
            batch = pixels;
            Ok(true)
        })?;
        Ok(batch)
    }
}
