use super::*;
use protocol::{ImageSize, SplitMix64};

const SIZE: usize = 48;

/// Returns the signature of a square image, given the colour at each index.
fn image(size: usize, pixel: impl FnMut(usize) -> [u8; 3]) -> Option<Signature> {
    let rgb: Vec<u8> = (0..size * size).flat_map(pixel).collect();
    Some(Signature::of(&rgb, (size as u32).into()))
}

/// Returns the signature of the smooth random scene `number`. `view` maps a position in the image to one in the
/// scene, both from 0 to 1.
fn photo(
    number: u64,
    size: usize,
    gain: f32,
    view: fn(f32, f32) -> (f32, f32),
) -> Option<Signature> {
    let mut random = SplitMix64::keyed(&[number]);
    let mut uniform = || random.below(2000) as f32 / 1000.0 - 1.0;
    let waves = [0; 12].map(|_| [14.0 * uniform(), 14.0 * uniform(), 3.0 * uniform()]);
    image(size, |at| {
        let position = |index: usize| (index as f32 + 0.5) / size as f32;
        let (x, y) = view(position(at % size), position(at / size));
        let waves = waves
            .iter()
            .map(|[u, v, phase]| (u * x + v * y + phase).sin());
        [(gain * (120.0 + 14.0 * waves.sum::<f32>())) as u8; 3]
    })
}

fn original(number: u64) -> Option<Signature> {
    photo(number, SIZE, 1.0, |x, y| (x, y))
}

fn groups(signatures: &[Option<Signature>]) -> Vec<u32> {
    let mut groups = Groups::separate(signatures.len());
    groups.join(&find(signatures, &vec![0; signatures.len()]).pairs());
    groups.numbers()
}

#[test]
fn each_kind_of_copy_joins_its_original_and_nothing_else_is_joined() {
    let mut images: Vec<_> = (0..300).map(original).collect();
    images.extend([
        original(0),
        photo(1, 37, 1.0, |x, y| (x, y)),
        photo(2, SIZE, 0.6, |x, y| (x, y)),
        photo(3, SIZE, 1.0, |x, y| (1.0 - x, y)),
        photo(4, SIZE, 1.0, |x, y| (x, 1.0 - y)),
        photo(5, SIZE, 1.0, |x, y| (1.0 - x, 1.0 - y)),
        photo(6, SIZE, 1.0, |x, y| (y, x)),
        photo(7, SIZE, 1.0, |x, y| (1.0 - y, x)),
        photo(8, SIZE, 1.0, |x, y| (y, 1.0 - x)),
        photo(9, SIZE, 1.0, |x, y| (1.0 - y, 1.0 - x)),
        photo(10, SIZE, 1.0, |x, y| (0.05 + 0.9 * x, 0.05 + 0.9 * y)),
        photo(11, SIZE, 1.1, |x, y| (0.95 * y, 1.0 - 0.95 * x)),
    ]);
    assert_eq!(groups(&images), Vec::from_iter((0..300).chain(0..12)));
}

/// Returns 800 images with their labels: scenes of rectangles, some of which recur shifted, mirrored or with noise.
/// A quarter of them share their background, and so look alike.
fn scenes() -> (Vec<Option<Signature>>, Vec<u32>) {
    let mut random = SplitMix64::keyed(&[]);
    let scene = |_| {
        let [number, shift, mirrors, noise] = [600, 3, 2, 4].map(|bound| random.below(bound));
        let mut of_scene = SplitMix64::keyed(&[number]);
        let rectangles = [(); 8].map(|()| [(); 4].map(|()| 2 + of_scene.below(20)));
        let signature = image(32, |at| {
            let (x, y) = (
                (at as u64 % 32) ^ (31 * mirrors),
                at as u64 / 32 + shift / 2,
            );
            let covers = |[left, top, width, height]: &&[u64; 4]| {
                (*left..left + width).contains(&x) && (*top..top + height).contains(&y)
            };
            let layers = rectangles.iter().filter(covers).count() as u64;
            let level = match number % 4 {
                0 => x / 6 % 2 * 150 + 8 * layers,
                _ => 25 * layers,
            };
            [(level + random.below(1 + 2 * noise)) as u8; 3]
        });
        (signature, number as u32 % 5)
    };
    (0..800).map(scene).unzip()
}

/// The pairs decide the split of a new run, so a change of them changes the trained weights.
#[test]
fn the_pairs_are_the_recorded_ones_with_any_number_of_threads() {
    let (images, labels) = scenes();
    for threads in [1, 5] {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(threads);
        let found = pool.build().unwrap().install(|| find(&images, &labels));
        let kinds = [
            &found.identical,
            &found.copies,
            &found.altered,
            &found.look_alikes,
        ];
        let numbers = found.pairs().into_iter().flat_map(<[u32; 2]>::from);
        let digest = SplitMix64::keyed(&Vec::from_iter(numbers.map(u64::from))).next_u64();
        assert_eq!(
            (kinds.map(Vec::len), digest),
            ([9, 124, 136, 49], 0x28e3_0e33_3a0b_4405),
            "{threads}"
        );
    }
}

#[test]
fn many_copies_of_one_image_form_one_group_with_a_pair_for_each() {
    let brightened = |step: u16| photo(0, 24, 0.7 + f32::from(step) / 1000.0, |x, y| (x, y));
    let mut images: Vec<_> = (0..300).map(brightened).collect();
    images.extend(vec![original(1); 3000]);
    assert_eq!(groups(&images), [vec![0; 300], vec![300; 3000]].concat());
    assert_eq!(find(&images, &[0; 3300]).pairs().len(), 299 + 2999);
}

#[test]
fn blank_images_are_duplicates_only_in_the_same_colour() {
    let blank = |rgb: [u8; 3], size: usize| image(size, |_| rgb);
    let images = [
        blank([9, 0, 0], 32),
        None,
        blank([0, 9, 0], 32),
        blank([9, 0, 0], 50),
        None,
    ];
    assert_eq!(groups(&images), [0, 1, 2, 0, 4]);
}

#[test]
fn images_that_all_look_alike_are_not_duplicates() {
    // The same stripes in each image, with faint noise of its own.
    let cell = |number: u64| {
        let mut random = SplitMix64::keyed(&[number]);
        let pixel =
            |at: usize| [(if at / 24 % 8 < 3 { 40 } else { 180 } + random.below(50)) as u8; 3];
        image(24, pixel)
    };
    let mut images: Vec<_> = (0..100).map(cell).collect();
    images.push(cell(7));
    assert_eq!(groups(&images), Vec::from_iter((0..100).chain([7])));
}

#[test]
fn parts_under_a_fixed_camera_are_not_duplicates_across_classes() {
    // A disc in one of two positions, with sensor noise. Half of the discs have a faint scratch.
    let part = |number: usize| {
        let mut random = SplitMix64::keyed(&[number as u64]);
        image(SIZE, |at| {
            let (x, y) = (at % SIZE, at / SIZE);
            let on_disc = x.abs_diff(22 + number % 2).pow(2) + y.abs_diff(24).pow(2) < 300;
            let scratch = number >= 30 && x == number / 2 && (20..26).contains(&y);
            [40 + 140 * u8::from(on_disc) - 10 * u8::from(scratch) + random.below(6) as u8; 3]
        })
    };
    let parts = Vec::from_iter((0..60).chain([59]).map(part));
    let labels = Vec::from_iter((0..61).map(|number| u32::from(number >= 30)));
    let found = find(&parts, &labels).without_chains(&labels);
    assert_eq!(found.identical, [(59, 60)]);
    let pairs = found.pairs();
    let same_class = |(one, other): &Pair| (*one < 30) == (*other < 30);
    assert!(pairs.iter().all(same_class), "{pairs:?}");
    assert!(pairs.len() < 20, "{pairs:?}");
}

#[test]
fn a_copy_of_a_photograph_is_found_under_another_label_but_a_crop_is_not() {
    let mut images: Vec<_> = (0..30).map(original).collect();
    images.push(photo(1, 37, 1.0, |x, y| (x, y)));
    images.push(photo(10, SIZE, 1.0, |x, y| {
        (0.05 + 0.9 * x, 0.05 + 0.9 * y)
    }));
    assert_eq!(find(&images, &Vec::from_iter(0..32)).pairs(), [(1, 30)]);
}

#[test]
fn one_wrong_label_does_not_dissolve_a_set_of_copies() {
    let images = Vec::from_iter((40..46).map(|size| photo(0, size, 1.0, |x, y| (x, y))));
    assert_eq!(find(&images, &[1, 0, 0, 0, 0, 0]).copies.len(), 5);
}

/// Returns the signature of a tile of faint measurements, whose first `margin` columns are missing.
fn tile(number: u64, margin: usize, sign: fn(&[u8], ImageSize) -> Signature) -> Option<Signature> {
    let mut random = SplitMix64::keyed(&[number]);
    let pixel = |at: usize| [u8::from(at % SIZE >= margin) * (120 + random.below(40) as u8); 3];
    let rgb = Vec::from_iter((0..SIZE * SIZE).flat_map(pixel));
    Some(sign(&rgb, (SIZE as u32).into()))
}

#[test]
fn a_shared_margin_of_missing_data_makes_no_duplicates_but_hides_none() {
    for width in [5, 12, 36] {
        let found = |sign| {
            let margin = |number| if number % 6 == 0 { width } else { 0 };
            let numbers = (0..60).chain([0]);
            groups(&Vec::from_iter(
                numbers.map(|number| tile(number, margin(number), sign)),
            ))
        };
        let expected = Vec::from_iter((0..60).chain([0]));
        assert_eq!(found(Signature::of_measurements), expected, "{width}");
        assert_ne!(found(Signature::of), expected, "the margin must matter");
    }
}

#[test]
fn black_corners_that_weigh_less_than_the_content_still_tell_images_apart() {
    let size = (SIZE as u32).into();
    let with_corner = |corner: usize| {
        let pixel = |at: usize| {
            let stripe = if (at % SIZE / 8).is_multiple_of(2) {
                60
            } else {
                250
            };
            [u8::from(at % SIZE + at / SIZE >= corner) * stripe; 3]
        };
        Vec::from_iter((0..SIZE * SIZE).flat_map(pixel))
    };
    for rgb in [12, 20].map(with_corner) {
        assert_eq!(
            Signature::of_measurements(&rgb, size),
            Signature::of(&rgb, size)
        );
    }
}

#[test]
fn measurements_without_missing_data_or_without_other_content_keep_their_signature() {
    assert_eq!(
        tile(1, 0, Signature::of_measurements),
        tile(1, 0, Signature::of)
    );
    let mask = (0..SIZE * SIZE).flat_map(|at| [u8::from(at % SIZE > 20) * 255; 3]);
    let mask = Vec::from_iter(mask);
    let size = (SIZE as u32).into();
    assert_eq!(
        Signature::of_measurements(&mask, size),
        Signature::of(&mask, size)
    );
}
