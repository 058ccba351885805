use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

/// Creates three 16×16 JPEGs with the grey levels 40, 80 and 120. The second is truncated.
fn manifest() -> (tempfile::TempDir, Manifest) {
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
    (dir, manifest)
}

fn levels(batch: &Tensor) -> Vec<i64> {
    let flat = batch.view([batch.size()[0], -1]);
    assert_eq!(flat.amin([1], false), flat.amax([1], false));
    Vec::try_from(flat.select(1, 0).to_kind(Kind::Int64)).unwrap()
}

#[test]
fn fills_reports_bad_files_and_gathers_in_the_order_asked_for() {
    let (_dir, manifest) = manifest();
    let cache = Cache::open(None, 3, Transform::squash(8)).unwrap();
    let heard = AtomicUsize::new(0);
    let filled = cache
        .fill(&manifest, &[2, 1, 0], 2, |done| {
            heard.store(done, Ordering::Relaxed)
        })
        .unwrap();
    assert_eq!(heard.into_inner(), 3);
    let reason = "is truncated: no end-of-image marker".to_owned();
    assert_eq!(
        filled.bad,
        [BadFile {
            index: 1,
            path: "a/2.jpg".into(),
            reason
        }]
    );

    let batch = cache.batch(&[2, 1, 0, 2]).unwrap();
    assert_eq!(batch.size(), [4, 8, 8, 3]);
    assert_eq!(levels(&batch), [120, 0, 40, 120]);
    assert_eq!(cache.batch(&[]).unwrap().size(), [0, 8, 8, 3]);
    assert!(matches!(
        cache.batch(&[0, 3]),
        Err(DataError::IndexOutOfRange {
            index: 3,
            images: 3
        })
    ));
}

#[test]
fn two_caches_on_one_file_see_each_others_images_and_nothing_stale() {
    let (dir, manifest) = manifest();
    let file = dir.path().join("cache.bin");
    fs::write(&file, vec![255u8; bytes_needed(3, [8]) as usize]).unwrap();
    let one = Cache::open(Some(&file), 3, Transform::squash(8)).unwrap();
    let two = Cache::open(Some(&file), 3, Transform::squash(8)).unwrap();
    assert_eq!(
        one.fill(&manifest, &[0, 1], 1, |_| ()).unwrap().bad.len(),
        1
    );
    assert_eq!(two.fill(&manifest, &[2], 1, |_| ()).unwrap().bad, []);
    for cache in [&one, &two.share()] {
        assert_eq!(levels(&cache.batch(&[0, 1, 2]).unwrap()), [40, 0, 120]);
    }
}

#[test]
fn checksums_are_of_the_bytes_and_in_the_order_asked_for() {
    let (_dir, manifest) = manifest();
    let path = |index| manifest.location(index).unwrap();
    let cache = Cache::open(None, 3, Transform::squash(8)).unwrap();
    let read = |indices: &[u32]| cache.fill(&manifest, indices, 2, |_| ()).unwrap().checksums;
    let of = |index| Some(checksum::of(&fs::read(path(index)).unwrap()));
    let before = [of(2), of(0), of(1)];
    // A file that cannot be decoded still has a checksum.
    assert_eq!(read(&[2, 0, 1]), before);
    let mut bytes = fs::read(path(1)).unwrap();
    bytes[0] ^= 1;
    fs::write(path(1), bytes).unwrap();
    fs::remove_file(path(0)).unwrap();
    let after = read(&[2, 0, 1]);
    assert_eq!((after[0], after[1]), (before[0], None));
    assert!(after[2].is_some() && after[2] != before[2]);
}

#[test]
fn larger_copies_lie_behind_the_others_and_are_black_for_a_bad_file() {
    let (dir, manifest) = manifest();
    let file = dir.path().join("cache.bin");
    fs::write(&file, vec![255u8; bytes_needed(3, [8, 9]) as usize]).unwrap();
    let transform = Transform {
        larger: Some(9),
        ..Transform::squash(8)
    };
    let cache = Cache::open(Some(&file), 3, transform).unwrap();
    let _ = cache.fill(&manifest, &[0, 1, 2], 1, |_| ()).unwrap();
    assert_eq!(levels(&cache.batch(&[0, 1, 2]).unwrap()), [40, 0, 120]);
    let mut larger = Vec::new();
    for (index, level) in [(0, 40), (1, 0), (2, 120)] {
        assert_eq!(cache.read_larger(index, &mut larger).unwrap(), 9);
        assert_eq!(larger, [level; 3 * 9 * 9]);
    }
    assert_eq!(fs::metadata(&file).unwrap().len(), 3 * 3 * (64 + 81));
}
