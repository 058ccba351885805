mod mixed;
mod pixels;
mod warped;

use coordinator_core::shard::{Shares, epoch_order, shard};
use proptest::prelude::*;
use settings::augment::Augment;
use tch::{Device, Kind, Tensor};

use super::*;
use crate::{Batch, Cache, Labels, Loader, Transform};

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
        larger: Some(9.into()),
        ..Transform::squash(8)
    };
    crate::cache::tests::noise(images, 0, transform)
}

/// Returns an epoch's global batches after `completed` steps, joined from ranks with these `shares`.
fn steps(
    cache: &Cache,
    (augmentation, on_device): (Augmentation, bool),
    order: &[u32],
    shares: &Shares,
    (completed, threads): (usize, usize),
) -> Vec<Batch> {
    let left = order.get(completed * STEP..).unwrap_or_default();
    let labels = Labels::Classes((0..CLASSES).cycle().take(cache.images()).collect());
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
        let images = Augmented::new(
            cache.share(threads),
            augmentation,
            completed as u32,
            CLASSES,
        );
        let images = if on_device {
            images.on_device()
        } else {
            images
        };
        let loader = Loader::new(
            images,
            labels.clone(),
            batches.collect(),
            Device::Cpu,
            Kind::Float,
        );
        loader.unwrap().map(|batch| batch.unwrap()).collect()
    };
    let ranks: Vec<Vec<Batch>> = (0..shares.world_size()).map(load).collect();
    let joined = |step: usize| {
        let concatenated = |tensor: fn(&Batch) -> &Tensor| {
            let slices: Vec<&Tensor> = ranks.iter().map(|rank| tensor(&rank[step])).collect();
            Tensor::cat(&slices, 0)
        };
        Batch::new(
            concatenated(|batch| &batch.images),
            concatenated(|batch| &batch.labels),
        )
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
            smaller: smaller.map(ImageSize::square),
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
        threads in 1_usize..4, completed in 0_usize..4, on_device: bool,
    ) {
        let cache = noise(images);
        let all: Vec<u32> = (0..images as u32).collect();
        let order = epoch_order(&all, augmentation.seed, augmentation.epoch);
        let alone = steps(&cache, (augmentation, on_device), &order, &Shares::equal(1), (0, 1));
        let ranks = steps(&cache, (augmentation, on_device), &order, &shares, (completed, threads));
        prop_assert_eq!(ranks.len(), alone.len().saturating_sub(completed));
        for (ours, expected) in ranks.iter().zip(alone.iter().skip(completed)) {
            prop_assert_eq!(&ours.images, &expected.images);
            prop_assert_eq!(&ours.labels, &expected.labels);
        }
    }
}

/// Returns all images of `cache` with their augmentations, before normalisation.
fn augmented(cache: &Cache, augmentation: Augmentation) -> Tensor {
    let (samples, mut batch) = (Vec::from_iter(0..cache.images() as u32), Tensor::new());
    let images = Augmented::new(cache.share(2), augmentation, 0, CLASSES);
    let loaded = images.load(&[samples], Device::Cpu, |_, pixels| {
        batch = pixels;
        Ok(true)
    });
    loaded.unwrap();
    batch
}

/// Returns which of 400 images are flipped along `axis`, and checks that exactly the others are unchanged.
fn flipped(axis: i64, [hflip, vflip]: [f64; 2], epoch: u32) -> Vec<i64> {
    let augmentation = Augmentation {
        kind: Augment::Flip,
        hflip,
        vflip,
        epoch,
        ..PLAIN
    };
    let cache = noise(400);
    let plain = cache.batch(&Vec::from_iter(0..400)).unwrap();
    let (batch, all_flipped) = (augmented(&cache, augmentation), plain.flip([axis]));
    let flipped = Vec::from_iter((0..400).filter(|at| batch.get(*at) == all_flipped.get(*at)));
    let changed = Vec::from_iter((0..400).filter(|at| batch.get(*at) != plain.get(*at)));
    assert_eq!(flipped, changed);
    flipped
}

#[test]
fn each_flip_has_its_own_probability() {
    let upside_down = flipped(1, [0.0, 0.25], 1).len();
    assert!((60..140).contains(&upside_down), "{upside_down}");
}

#[test]
fn the_crop_scale_is_the_smallest_area_of_a_crop() {
    let area = |sample| {
        let crop = crop::draw(&mut Random::of(1, 1, sample, "crop"), 100.into(), 0.6);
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
            augmented(&cache, augmentation)
        });
        plain != transformed
    };
    assert!(changes(Augment::Standard) && !changes(Augment::Flip));
}

#[test]
fn half_of_the_images_are_flipped_and_others_in_each_epoch() {
    let [first, second] = [1, 2].map(|epoch| flipped(2, [0.5, 0.0], epoch));
    for count in [first.len(), second.len()] {
        assert!((150..250).contains(&count), "{count}");
    }
    assert_ne!(first, second);
}
