use std::fs;

use models::preprocessing::{BitDepth, ExifOrientation, Resize, Transparency};
use tch::Kind;

use super::*;
use crate::DataFile;

/// Records what was fetched and reported.
#[derive(Debug, Clone, Default)]
struct Heard(Arc<Mutex<(Vec<u32>, Vec<Decoded>)>>);

impl OnDemand for Heard {
    fn fetch(&self, samples: &[u32]) -> Result<(), DataError> {
        self.0.lock().unwrap().0.extend(samples);
        Ok(())
    }

    fn decoded(&self, decoded: Decoded) {
        self.0.lock().unwrap().1.push(decoded);
    }
}

impl Heard {
    fn take(&self) -> (Vec<u32>, Vec<Decoded>) {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

const SMALL: Transform = Transform::squash(8);

/// Returns a cache file with room for `images` images.
fn file(images: u64, transform: Transform) -> File {
    let file = tempfile::tempfile().unwrap();
    let record = Records::size(transform.bytes() + CHECKSUM_BYTES);
    file.set_len(images * record).unwrap();
    file
}

fn open(file: &File, run: &str, manifest: &Arc<Manifest>, transform: Transform) -> (Cache, Heard) {
    let (file, heard) = (file.try_clone().unwrap(), Heard::default());
    let on_demand = Box::new(heard.clone());
    let cache = Cache::open(file, run, &[], Arc::clone(manifest), transform, on_demand);
    (cache.share(2), heard)
}

/// Returns a cache of noise images, followed by `bad` images whose files are missing.
pub(crate) fn noise(images: usize, bad: usize, transform: Transform) -> Cache {
    let listed = |number| DataFile {
        path: format!("{number}.jpg"),
        ..DataFile::default()
    };
    let files = (0..images + bad).map(listed).collect();
    let manifest = Manifest::listed(vec!["a".into()], files, |_| "/nonexistent".into());
    let file = file(images as u64, transform);
    let (cache, _) = open(&file, "", &Arc::new(manifest.unwrap()), transform);
    let length = transform.bytes() + CHECKSUM_BYTES;
    for image in 0..images {
        let record = (0..length).map(|at| ((image * length + at) * 37 % 251) as u8);
        let records = &cache.shared.records;
        records
            .put(0, image as u32, &Vec::from_iter(record))
            .unwrap();
    }
    cache
}

/// Creates three 16×16 JPEGs with the grey levels 40, 80 and 120. The second is truncated.
fn manifest() -> (tempfile::TempDir, Arc<Manifest>) {
    let dir = tempfile::tempdir().unwrap();
    for (class, name, level) in [("a", "1.jpg", 40), ("a", "2.jpg", 80), ("b", "3.jpg", 120)] {
        fs::create_dir_all(dir.path().join(class)).unwrap();
        let mut jpeg = Vec::new();
        jpeg_encoder::Encoder::new(&mut jpeg, 100)
            .encode(&[level; 256], 16, 16, jpeg_encoder::ColorType::Luma)
            .unwrap();
        if level == 80 {
            jpeg.truncate(jpeg.len() - 2);
        }
        fs::write(dir.path().join(class).join(name), jpeg).unwrap();
    }
    let manifest = Manifest::scan(dir.path(), None).unwrap();
    (dir, Arc::new(manifest))
}

fn levels(cache: &Cache, samples: &[u32]) -> Vec<i64> {
    let flat = cache.batch(samples).unwrap().flatten(1, -1);
    assert_eq!(flat.amin([1], false), flat.amax([1], false));
    Vec::try_from(flat.select(1, 0).to_kind(Kind::Int64)).unwrap()
}

#[test]
fn filling_and_decoding_on_demand_find_the_same_pixels_checksums_and_bad_files() {
    let (dir, manifest) = manifest();
    let checksum_of = |path| Some(checksum::of(&fs::read(dir.path().join(path)).unwrap()));
    let expected = Decoded {
        samples: vec![2, 1, 0],
        checksums: ["b/3.jpg", "a/2.jpg", "a/1.jpg"].map(checksum_of).into(),
        bad: vec![(1, "is truncated: no end-of-image marker".to_owned())],
    };
    let (filled, heard) = open(&file(3, SMALL), "run", &manifest, SMALL);
    // The second call answers from the cache.
    for _ in 0..2 {
        let (decoded, levels) = filled.fill(&[2, 1, 0], |pixels| pixels[0]).unwrap();
        assert_eq!(decoded, expected);
        assert_eq!(levels, [Some(120), None, Some(40)]);
    }
    assert_eq!(levels(&filled, &[2, 0, 2]), [120, 40, 120]);
    assert_eq!(heard.take(), (vec![2, 1, 0, 1], vec![]));
    // The next coordinator hears of a cached image once, and its file is not needed.
    filled.report_again();
    for reports in [1, 0] {
        assert_eq!(levels(&filled, &[2]), [120]);
        let (fetched, decoded) = heard.take();
        assert_eq!((fetched.len(), decoded.len()), (0, reports));
        let checksums = &expected.checksums[..1];
        assert!(decoded.iter().all(|one| one.checksums == checksums));
    }

    let (empty, heard) = open(&file(3, SMALL), "run", &manifest, SMALL);
    assert!(!empty.is_bad(1));
    assert_eq!(levels(&empty, &[2, 1, 0]), [120, 0, 40]);
    assert_eq!(heard.take(), (vec![2, 1, 0], vec![expected]));
    assert!(empty.is_bad(1) && !empty.is_bad(2));
    assert_eq!(empty.batch(&[]).unwrap().size(), [0, 8, 8, 3]);
    let refused = empty.batch(&[0, 3]).unwrap_err().to_string();
    assert!(refused.contains("index 3 is out of range"), "{refused}");
}

#[test]
fn a_cache_keeps_what_fits_and_decodes_the_rest_each_time() {
    let (_dir, manifest) = manifest();
    let file = file(1, SMALL);
    let limit = file.metadata().unwrap().len();
    let (cache, heard) = open(&file, "run", &manifest, SMALL);
    for _ in 0..2 {
        assert_eq!(levels(&cache, &[2, 0]), [120, 40]);
    }
    assert_eq!(heard.take().0, [2, 0, 2]);
    assert_eq!(file.metadata().unwrap().len(), limit);
}

#[test]
fn workers_share_the_images_of_their_own_run_and_transform_only() {
    let (_dir, manifest) = manifest();
    let file = file(3, SMALL);
    let mut others = [SMALL; 4];
    others[0].preprocessing.resize = Resize::Crop;
    others[1].preprocessing.exif_orientation = ExifOrientation::Apply;
    others[2].preprocessing.transparency = Transparency::White;
    others[3].preprocessing.bit_depth = BitDepth::Auto;
    let decoded = |run, transform| {
        let (cache, heard) = open(&file, run, &manifest, transform);
        assert_eq!(levels(&cache, &[2]), [120]);
        heard.take().0.len()
    };
    assert_eq!([decoded("run", SMALL), decoded("run", SMALL)], [1, 0]);
    for other in others {
        assert_eq!([decoded("other", SMALL), decoded("other", other)], [1, 1]);
    }
}

#[test]
fn a_file_that_has_vanished_is_an_error_and_not_a_corrupt_image() {
    let (dir, manifest) = manifest();
    let (cache, heard) = open(&file(3, SMALL), "run", &manifest, SMALL);
    fs::remove_file(dir.path().join("b/3.jpg")).unwrap();
    let error = cache.batch(&[0, 2]).unwrap_err().to_string();
    assert!(
        error.starts_with("`b/3.jpg` can no longer be read"),
        "{error}"
    );
    assert!(cache.fill(&[0, 2], |_| ()).is_err());
    assert!(heard.take().1.is_empty() && !cache.is_bad(2));
}

#[test]
fn a_file_of_another_size_than_listed_is_reported_as_such_and_not_stored() {
    let (dir, manifest) = manifest();
    let (cache, _) = open(&file(3, SMALL), "run", &manifest, SMALL);
    let path = dir.path().join("b/3.jpg");
    let bytes = fs::read(&path).unwrap();
    for (now, expected) in [
        (&[&bytes[..], &[0]].concat(), RESIZED),
        (&bytes, checksum::of(&bytes)),
    ] {
        fs::write(&path, now).unwrap();
        assert_eq!(
            cache.fill(&[2], |_| ()).unwrap().0.checksums,
            [Some(expected)]
        );
    }
}

#[test]
fn a_larger_copy_follows_its_image_and_is_black_for_a_bad_file() {
    let (_dir, manifest) = manifest();
    let transform = Transform {
        larger: Some(9.into()),
        ..SMALL
    };
    // The first image is stored, and the second pass finds it in the cache.
    let (cache, _) = open(&file(1, transform), "run", &manifest, transform);
    for _ in 0..2 {
        let check = |_: &[u32], images: Vec<Vec<u8>>| {
            assert_eq!(images, [40, 0, 120].map(|level| vec![level; 3 * 81]));
            Ok(true)
        };
        cache
            .load(&[vec![0, 1, 2]], true, |_, pixels| pixels, check)
            .unwrap();
        assert_eq!(levels(&cache, &[0, 1, 2]), [40, 0, 120]);
    }
}
