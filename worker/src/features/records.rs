//! The file of one backbone's cached features. It only grows, by records of one length:
//!
//! ```text
//! key of the file (8 bytes) | key of the input (8) | signature | features (float32) | checksum of all that (8)
//! ```
//!
//! A record that a killed process has left incomplete fails its checksum, and counts as missing. A record of an input
//! whose file is not known has the input's key twice, and zeros for a signature.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use dataset::content_id::ContentId;
use protocol::signature::Signature;

const KEY: usize = size_of::<u64>();
/// The size at which a file takes no further records. It holds about 290,000 images of ConvNeXt-T.
const MOST_BYTES: u64 = 1 << 30;

#[derive(Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) signature: Signature,
    pub(crate) features: Vec<f32>,
}

#[derive(Debug)]
pub(crate) struct RecordFile {
    file: File,
    record_bytes: u64,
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
        path.parent().map(std::fs::create_dir_all).transpose()?;
        Self::indexed(
            File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(path)?,
            width,
        )
    }

    fn indexed(file: File, width: usize) -> io::Result<Self> {
        let record_bytes = (3 * KEY + Signature::BYTES + width * size_of::<f32>()) as u64;
        let mut opened = Self {
            file,
            record_bytes,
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
        if end + self.record_bytes > MOST_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut bytes = keys.map(u64::to_le_bytes).concat();
        bytes.extend(signature);
        bytes.extend(features.iter().flat_map(|value| value.to_le_bytes()));
        bytes.extend(ContentId::of(&bytes).checksum.to_le_bytes());
        self.file.write_all_at(&bytes, end)
    }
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
        let file = RecordFile::append(&folder.path().join("file"), 1).unwrap();
        assert_eq!(file.file.metadata().unwrap().mode() & 0o077, 0);
        file.file.set_len(MOST_BYTES - file.record_bytes).unwrap();
        assert!(file.put_input(1, &[0.0]).is_ok());
        assert!(file.put_input(2, &[0.0]).is_err());
    }
}
