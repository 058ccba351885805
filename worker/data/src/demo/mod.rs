//! The built-in demo data set: ten classes of synthetic shapes in Caltech101's directory layout. The program
//! generates it, with identical bytes on every machine.
//!
//! This module generates the set once, even if several workers ask at the same time. `shapes` and `canvas`
//! define the images.

mod canvas;
mod random;
mod shapes;

use std::fs::{self, File};
use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use dataset::manifest::CATEGORIES;
use sha2::{Digest, Sha256};

use self::shapes::Shape;
use super::DataError;

/// The version stamp written into the demo set. A set with another stamp is regenerated, so increase the
/// number whenever any byte of an image changes.
const VERSION: &str = "drawn shapes 1\n";
const VERSION_FILE: &str = ".version";
/// The file with the SHA-256, the size and the name of each image, by which `coordinator cache` tells the set from a
/// user's files.
const STAMP: &str = ".stamp";

/// The number of images per class: enough for a randomly initialised ResNet18 to learn the shapes within a
/// few epochs at 48 px.
pub const IMAGES_PER_CLASS: usize = 200;

/// Ensures that the demo set exists at `dir`, and returns `dir`. A missing or outdated set is generated,
/// which takes 1 to 3 seconds; concurrent callers wait for it. An interrupted generation leaves nothing at
/// `dir`.
pub fn ensure(dir: &Path) -> Result<PathBuf, DataError> {
    place(dir, IMAGES_PER_CLASS)
}

fn place(dir: &Path, images_per_class: usize) -> Result<PathBuf, DataError> {
    if is_current(dir) {
        return Ok(dir.to_path_buf());
    }
    let lock_path = sibling(dir, "lock");
    if let Some(parent) = lock_path.parent() {
        fs::create_dir_all(parent).map_err(DataError::io("create the folder", parent))?;
    }
    let lock = File::create(&lock_path).map_err(DataError::io("create the lock", &lock_path))?;
    // Held until the file is closed, at the latest when this process ends.
    lock.lock().map_err(DataError::io("lock", &lock_path))?;
    if is_current(dir) {
        return Ok(dir.to_path_buf());
    }

    let part = sibling(dir, "part");
    remove(&part)?;
    draw_into(&part, images_per_class)?;
    if dir.exists() {
        if !dir.join(VERSION_FILE).is_file() && !is_empty(dir)? {
            return Err(DataError::NotADemoSet(dir.to_path_buf()));
        }
        remove(dir)?;
    }
    fs::rename(&part, dir).map_err(DataError::io("put the demo set at", dir))?;
    Ok(dir.to_path_buf())
}

/// Generates the demo set in `dir` with one thread per class, because the run waits for it.
fn draw_into(dir: &Path, images_per_class: usize) -> Result<(), DataError> {
    let listing: Result<String, DataError> = std::thread::scope(|scope| {
        let spawn = |shape| scope.spawn(move || draw_class(dir, shape, images_per_class));
        let threads = Shape::ALL.map(spawn).into_iter();
        threads
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    });
    let stamp = dir.join(STAMP);
    fs::write(&stamp, listing?).map_err(DataError::io("write", &stamp))?;
    let version = dir.join(VERSION_FILE);
    fs::write(&version, VERSION).map_err(DataError::io("write", &version))
}

/// Writes the images of one class, and returns their lines of the [`STAMP`].
fn draw_class(dir: &Path, shape: Shape, images: usize) -> Result<String, DataError> {
    let class = format!("{CATEGORIES}/{}", shape.name());
    let folder = dir.join(&class);
    fs::create_dir_all(&folder).map_err(DataError::io("create the folder", &folder))?;
    let mut lines = String::new();
    for number in 1..=images as u64 {
        let name = format!("{class}/image_{number:04}.jpg");
        let path = dir.join(&name);
        let jpeg = canvas::draw(shape, number).map_err(|error| DataError::Encode {
            path: path.clone(),
            reason: error.to_string(),
        })?;
        let checksum = HEXLOWER.encode(&Sha256::digest(&jpeg));
        lines += &format!("{checksum} {} {name}\n", jpeg.len());
        fs::write(&path, jpeg).map_err(DataError::io("write", &path))?;
    }
    Ok(lines)
}

fn is_current(dir: &Path) -> bool {
    fs::read(dir.join(VERSION_FILE)).is_ok_and(|stamp| stamp == VERSION.as_bytes())
}

fn is_empty(dir: &Path) -> Result<bool, DataError> {
    let mut entries = fs::read_dir(dir).map_err(DataError::io("read the folder", dir))?;
    Ok(entries.next().is_none())
}

fn remove(dir: &Path) -> Result<(), DataError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(DataError::io("remove", dir)(error))
        }
        _ => Ok(()),
    }
}

/// Maps `data/demo` to `data/.demo.SUFFIX`, on the same file system so that a rename is atomic.
fn sibling(dir: &Path, suffix: &str) -> PathBuf {
    let name = dir.file_name().unwrap_or("demo".as_ref()).to_string_lossy();
    dir.with_file_name(format!(".{name}.{suffix}"))
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::decode::decode_bytes;
    use crate::{Manifest, Transform};

    #[test]
    fn workers_that_come_together_get_one_whole_set_and_old_ones_are_redrawn() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data/demo");
        thread::scope(|scope| {
            let both: Vec<_> = (0..2).map(|_| scope.spawn(|| place(&dir, 2))).collect();
            for one in both {
                assert_eq!(one.join().unwrap().unwrap(), dir);
            }
        });
        let drawn = Manifest::scan(&dir, None).unwrap();
        assert_eq!(drawn.files.len(), 20);
        assert_eq!(drawn.classes, Shape::ALL.map(Shape::name));

        fs::write(dir.join(VERSION_FILE), "drawn shapes 0\n").unwrap();
        fs::remove_file(drawn.location(3).unwrap()).unwrap();
        place(&dir, 2).unwrap();
        assert_eq!(Manifest::scan(&dir, None).unwrap(), drawn);

        let names = Vec::from_iter(fs::read_dir(dir.parent().unwrap()).unwrap());
        assert_eq!(names.len(), 2, "left over: {names:?}");
    }

    #[test]
    fn a_folder_that_is_no_demo_set_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.tex"), "x").unwrap();
        let error = place(dir.path(), 1).unwrap_err();
        assert!(error.to_string().contains("is not a demo set"), "{error}");
        assert!(dir.path().join("thesis.tex").exists());
        remove(&sibling(dir.path(), "part")).unwrap();
        fs::remove_file(sibling(dir.path(), "lock")).unwrap();
    }

    /// Workers on different machines each generate the set and must agree on it. If this digest changes on
    /// purpose, change `VERSION` too.
    #[test]
    fn the_bytes_are_these_on_every_machine() {
        let mut hash = Sha256::new();
        for shape in Shape::ALL {
            for number in 1..=4 {
                let jpeg = canvas::draw(shape, number).unwrap();
                let pixels = decode_bytes(&jpeg, Transform::squash(8)).unwrap();
                assert_eq!(pixels.len(), 8 * 8 * 3);
                hash.update(jpeg);
            }
        }
        assert_eq!(
            format!("{VERSION}{}", HEXLOWER.encode(&hash.finalize())),
            "drawn shapes 1\nb18f163a89328aa2be989497a8e8958b3b321375bca3110d2c826b1f5112533d"
        );
    }
}
