//! Writes an output file that may be larger than memory. It appears under its name only once it is complete.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};

use atomic_file::AtomicFile;
use coordinator_job::error;
use coordinator_job::exit::Failure;
use rundir::check_output;

/// Returns the header of a file from its number of rows, and the bytes that they take.
type Header = Box<dyn Fn(usize, usize) -> Vec<u8> + Send>;

pub(crate) struct OutputFile {
    path: PathBuf,
    force: bool,
    header: Header,
    /// A file without a name, so that a killed command leaves nothing behind.
    body: BufWriter<File>,
    rows: usize,
    bytes: usize,
}

impl OutputFile {
    pub(crate) fn create(path: &Path, force: bool, header: Header) -> Result<Self, Failure> {
        check_output(path, force)?;
        let body = tempfile::tempfile_in(atomic_file::directory(path))
            .map_err(|error| failed(path, error))?;
        Ok(Self {
            path: path.to_owned(),
            force,
            header,
            body: BufWriter::new(body),
            rows: 0,
            bytes: 0,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// Gives the file another name in its folder, under which it overwrites nothing.
    pub(crate) fn redirect(&mut self, path: PathBuf) {
        (self.path, self.force) = (path, false);
    }

    /// Appends a row. The error wraps a [`rundir::OutputError`].
    pub(crate) fn append(&mut self, row: &[u8]) -> io::Result<()> {
        (self.rows, self.bytes) = (self.rows + 1, self.bytes + row.len());
        let written = self.body.write_all(row);
        written.map_err(|error| io::Error::other(error::unwritable(&self.path, error)))
    }

    /// Writes the header and the body to disk, and returns the function that gives the file its name. Files that belong
    /// together can thus all be written before any is replaced.
    pub(crate) fn finish(
        mut self,
    ) -> Result<impl FnOnce() -> Result<(), Failure> + use<>, Failure> {
        let mut write = || {
            let file = AtomicFile::new_in(atomic_file::directory(&self.path))?;
            file.as_file()
                .write_all(&(self.header)(self.rows, self.bytes))?;
            self.body.rewind()?;
            io::copy(self.body.get_mut(), &mut file.as_file())?;
            file.as_file().sync_all().map(|()| file)
        };
        let file = write().map_err(|error| failed(&self.path, error))?;
        Ok(move || {
            let named = match self.force {
                true => file.commit(&self.path),
                false => file.commit_new(&self.path),
            };
            named.map_err(|error| failed(&self.path, error))
        })
    }
}

/// Refuses an `--output` whose name promises another format.
pub(crate) fn check_extension(output: &Path, extension: &str) -> Result<(), Failure> {
    match output.extension() {
        Some(found) if found.eq_ignore_ascii_case(extension) => Ok(()),
        _ => Err(Failure::usage(format!(
            "--output writes a .{extension} file: give it a name with that extension"
        ))),
    }
}

fn failed(path: &Path, source: io::Error) -> Failure {
    error::unwritable(path, source).into()
}
