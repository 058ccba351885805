//! The file of one backbone's cached features. It only grows, by records of one length:
//!
//! ```text
//! key of the file (8 bytes) | key of the input (8) | signature | features (float32) | checksum of all that (8)
//! ```
//!
//! A record that a killed process has left incomplete fails its checksum, and counts as missing. A record of an input
//! whose file is not known has the input's key twice, and zeros for a signature.

use std::collections::HashMap;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use common::cache_dirs::FEATURES;
use dataset::content_id::ContentId;
use protocol::signature::Signature;

const KEY: usize = size_of::<u64>();
/// The size at which a file takes no further records, which is that of about 145,000 images of ConvNeXt-T. The other files
/// in its folder may have as much together.
const MOST_BYTES: u64 = 512 << 20;
/// The time after which a full file starts anew, because its images are then probably no longer those in use.
const FULL_FOR: Duration = Duration::from_hours(7 * 24);

#[derive(Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) signature: Signature,
    pub(crate) features: Vec<f32>,
}

#[derive(Debug)]
pub(crate) struct RecordFile {
    file: File,
    record_bytes: u64,
    /// The size up to which the file may grow.
    limit: u64,
    /// The position of each record that the file had when it was opened.
    by_file: HashMap<u64, u64>,
    by_input: HashMap<u64, u64>,
}

impl RecordFile {
    /// Opens a file whose records have `width` features.
    pub(crate) fn read(path: &Path, width: usize) -> io::Result<Self> {
        Self::indexed(File::open(path)?, width)
    }

    /// Creates the file if it is missing. Features reveal their images, so only the user can read it.
    pub(crate) fn append(path: &Path, width: usize) -> io::Result<Self> {
        let folder = path.parent().unwrap_or(path);
        std::fs::create_dir_all(folder)?;
        make_room(folder, path)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600);
        let opened = Self::indexed(options.truncate(false).open(path)?, width)?;
        // The disk may also hold the checkpoints.
        let disk = rustix::fs::fstatvfs(&opened.file)?;
        let limit = MOST_BYTES.min(opened.end()? + disk.f_bavail * disk.f_frsize / 16);
        Ok(Self { limit, ..opened })
    }

    fn indexed(file: File, width: usize) -> io::Result<Self> {
        let record_bytes = (3 * KEY + Signature::BYTES + width * size_of::<f32>()) as u64;
        let mut opened = Self {
            file,
            record_bytes,
            limit: 0,
            by_file: HashMap::new(),
            by_input: HashMap::new(),
        };
        for position in (0..opened.end()?).step_by(record_bytes as usize) {
            let mut keys = [[0; KEY]; 2];
            opened
                .file
                .read_exact_at(keys.as_flattened_mut(), position)?;
            let [of_file, of_input] = keys.map(u64::from_le_bytes);
            opened.by_file.insert(of_file, position);
            opened.by_input.insert(of_input, position);
        }
        Ok(opened)
    }

    /// Returns the position after the last whole record.
    fn end(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len() / self.record_bytes * self.record_bytes)
    }

    pub(crate) fn of_file(&self, key: u64) -> Option<Record> {
        self.get(*self.by_file.get(&key)?, key)
    }

    pub(crate) fn of_input(&self, key: u64) -> Option<Vec<f32>> {
        Some(self.get(*self.by_input.get(&key)?, key)?.features)
    }

    fn get(&self, position: u64, key: u64) -> Option<Record> {
        let mut bytes = vec![0; self.record_bytes as usize];
        self.file.read_exact_at(&mut bytes, position).ok()?;
        let (record, checksum) = bytes.split_last_chunk()?;
        let (keys, rest) = record.split_at(2 * KEY);
        // Two writers may have chosen the same position, so the key is compared again.
        let has_key = keys.as_chunks().0.contains(&key.to_le_bytes());
        (has_key && ContentId::of(record).checksum == u64::from_le_bytes(*checksum))
            .then_some(())?;
        let (signature, features) = rest.split_at(Signature::BYTES);
        Some(Record {
            signature: Signature::from_bytes(signature)?,
            features: features
                .as_chunks()
                .0
                .iter()
                .copied()
                .map(f32::from_le_bytes)
                .collect(),
        })
    }

    pub(crate) fn put(&self, file_key: u64, input_key: u64, record: &Record) -> io::Result<()> {
        self.write(
            [file_key, input_key],
            record.signature.bytes(),
            &record.features,
        )
    }

    pub(crate) fn put_input(&self, key: u64, features: &[f32]) -> io::Result<()> {
        self.write([key, key], &[0; Signature::BYTES], features)
    }

    fn write(&self, keys: [u64; 2], signature: &[u8], features: &[f32]) -> io::Result<()> {
        let end = self.end()?;
        if end + self.record_bytes > self.limit {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut bytes = keys.map(u64::to_le_bytes).concat();
        bytes.extend(signature);
        bytes.extend(features.iter().flat_map(|value| value.to_le_bytes()));
        bytes.extend(ContentId::of(&bytes).checksum.to_le_bytes());
        self.file.write_all_at(&bytes, end)
    }
}

/// Removes the files in `folder` that were written longest ago, until those beside `own` are within [`MOST_BYTES`]. A process
/// that has one open keeps its records. The others become private, which those of an earlier release are not.
fn make_room(folder: &Path, own: &Path) -> io::Result<()> {
    let described = |entry: std::fs::DirEntry| {
        let (path, about) = (entry.path(), entry.metadata().ok()?);
        let age = about.modified().ok()?.elapsed().unwrap_or_default();
        (path.extension()? == FEATURES).then_some((age, about.len(), path))
    };
    let mut files = Vec::from_iter(std::fs::read_dir(folder)?.flatten().filter_map(described));
    files.sort();
    let mut others = 0;
    for (age, bytes, path) in files {
        let is_surplus = if path == own {
            bytes > MOST_BYTES / 10 * 9 && age > FULL_FOR
        } else {
            others += bytes;
            others > MOST_BYTES
        };
        if is_surplus {
            // Another worker may have been faster.
            let _ = std::fs::remove_file(path);
        } else {
            // Some file systems have no permissions.
            let _ = std::fs::set_permissions(path, Permissions::from_mode(0o600));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn damaged_and_incomplete_records_are_missing_and_later_ones_are_found() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/file");
        let record = |key: u8| Record {
            signature: Signature::from_bytes(&[key; Signature::BYTES]).unwrap(),
            features: vec![key.into(); 3],
        };
        let file = RecordFile::append(&path, 3).unwrap();
        for key in 0..3 {
            file.put(key, 10 + key, &record(key as u8)).unwrap();
        }
        file.file.write_all_at(b"x", 100).unwrap();
        file.file.set_len(3 * file.record_bytes - 1).unwrap();
        RecordFile::append(&path, 3)
            .unwrap()
            .put(3, 13, &record(3))
            .unwrap();

        let file = RecordFile::read(&path, 3).unwrap();
        let expected = [None, Some(record(1)), None, Some(record(3))];
        assert_eq!([0, 1, 2, 3].map(|key| file.of_file(key)), expected);
        let features = expected.map(|record| Some(record?.features));
        assert_eq!([10, 11, 12, 13].map(|key| file.of_input(key)), features);
    }

    #[test]
    fn the_file_is_private_and_stops_growing_at_its_limit() {
        let folder = tempfile::tempdir().unwrap();
        let earlier = File::create(folder.path().join("earlier.features")).unwrap();
        earlier
            .set_permissions(Permissions::from_mode(0o644))
            .unwrap();
        let file = RecordFile::append(&folder.path().join("file"), 1).unwrap();
        assert_eq!(earlier.metadata().unwrap().mode() & 0o077, 0);
        assert_eq!(file.file.metadata().unwrap().mode() & 0o077, 0);
        assert!(file.limit <= MOST_BYTES);
        file.file.set_len(file.limit - file.record_bytes).unwrap();
        assert!(file.put_input(1, &[0.0]).is_ok());
        assert!(file.put_input(2, &[0.0]).is_err());
    }

    #[test]
    fn the_oldest_files_and_one_that_has_long_been_full_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let files = [
            ("new.features", MOST_BYTES / 2, 1, true),
            ("older.features", MOST_BYTES / 2, 2, true),
            ("oldest.features", 1, 3, false),
            ("own.features", MOST_BYTES, 8, false),
            ("users.csv", MOST_BYTES, 9, true),
        ];
        for (name, bytes, days, _) in files {
            let file = File::create(folder.path().join(name)).unwrap();
            file.set_len(bytes).unwrap();
            let age = Duration::from_hours(24 * days);
            file.set_modified(std::time::SystemTime::now() - age)
                .unwrap();
        }
        make_room(folder.path(), &folder.path().join("own.features")).unwrap();
        for (name, .., stays) in files {
            assert_eq!(folder.path().join(name).exists(), stays, "{name}");
        }
    }
}
