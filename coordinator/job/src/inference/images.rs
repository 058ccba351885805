//! Lists the images that the command line of `predict` or `embed` names.

use std::ffi::OsStr;
use std::io::BufRead;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use coordinator_config::RunConfig;
use dataset::image_file::ImageFile;
use dataset::manifest::{
    Companions, Layout, SkippedFiles, Source, images_below, is_collection, is_list, list_images,
};
use input::file_name::{to_path, to_text};
use input::text::{printable, quoted};
use rundir::Destination;

use crate::error;
use crate::exit::Failure;
use crate::stored::inputs;
use crate::stored::remote::{data_failure, mount_data};

const STANDARD_INPUT: &str = "-";

#[derive(Debug, Clone, clap::Args)]
pub struct ImageArgs {
    /// Image files, folders (searched recursively), archives, shards, parquet files, lists as for training or with one
    /// path per line, or - for paths on standard input
    #[arg(value_name = "PATH")]
    pub paths: Vec<PathBuf>,

    /// A list's column of image paths, by name or number from 1 [default: detected]
    #[arg(long, value_name = "NAME")]
    pub path_column: Option<String>,

    /// Report unreadable images without failing
    #[arg(long)]
    pub allow_unreadable: bool,
}

pub struct Images {
    pub files: Vec<ImageFile>,
    /// One message for each kind of skipped file.
    notes: Vec<String>,
    /// One message for each folder or archive that contains no images.
    pub empty: Vec<String>,
}

impl ImageArgs {
    /// Lists the images in input order, and prints what was skipped. Fails if one of `outputs` is an input, under
    /// any name. The `outputs` will be no more readable than the images and their lists.
    pub fn list(&self, outputs: &[PathBuf], companions: Companions) -> Result<Images, Failure> {
        let images = self.images(companions)?;
        for output in outputs {
            let destination = Destination::at(output);
            destination.protect_images(images.files.iter());
            // The Python package passes paths in a list of its own, in a temporary folder that is also its cache directory.
            let is_users = |path: &&PathBuf| {
                !path.starts_with(std::env::temp_dir())
                    || path.parent() != Some(&RunConfig::cache_dir())
            };
            let lists = self
                .paths
                .iter()
                .filter(|path| is_list(path))
                .filter(is_users);
            lists.for_each(|list| destination.protect(list));
            let files = images.files.iter().map(|file| to_path(file.path()));
            inputs::protect(output, files)?;
            let named = self
                .paths
                .iter()
                .map(|path| match path.as_os_str() == STANDARD_INPUT {
                    true => Path::new("/dev/stdin"),
                    false => path,
                });
            inputs::protect(output, named)?;
        }
        for note in images.empty.iter().chain(&images.notes) {
            eprintln!("{note}");
        }
        Ok(images)
    }

    fn source(&self, data: &Path, companions: Companions) -> Source {
        let layout = Layout {
            path_column: self.path_column.clone(),
            ..Layout::default()
        };
        Source {
            companions,
            ..RunConfig::source_at(data, layout)
        }
    }

    fn images(&self, companions: Companions) -> Result<Images, Failure> {
        let (mut images, mut found, mut empty) = (Vec::new(), SkippedFiles::default(), Vec::new());
        let mut notes = Vec::new();
        let plain = |path: &OsStr| ImageFile::Plain(to_text(path));
        mount_data(self.paths.iter().map(PathBuf::as_path))?;
        for path in &self.paths {
            let before = images.len();
            if path.as_os_str() == STANDARD_INPUT {
                for line in std::io::stdin().lock().split(b'\n') {
                    let mut line = line.map_err(|error| {
                        error::data(format!("standard input cannot be read: {error}"))
                    })?;
                    line.pop_if(|last| *last == b'\r');
                    bucket::check_path_or_url(OsStr::from_bytes(&line).as_ref())
                        .map_err(|error| Failure::usage(format!("standard input: {error}")))?;
                    images.extend((!line.is_empty()).then(|| plain(OsStr::from_bytes(&line))));
                }
                let named = images[before..].iter().map(|image| image.path().into());
                let mounted = bucket::data::mount_objects(named, &RunConfig::cache_dir());
                mounted.map_err(|error| data_failure(error.into()))?;
                continue;
            } else if is_collection(path) {
                images.extend(
                    list_images(&self.source(path, companions), &mut notes).map_err(error::data)?,
                );
            } else if dataset::storage::is_dir(path) {
                let below = images_below(path, companions, &mut found).map_err(error::data)?;
                images.extend(below.iter().map(|path| plain(path.as_os_str())));
            } else {
                // A missing file gets its own error line in the output.
                images.push(plain(path.as_os_str()));
            }
            if images.len() == before && !is_list(path) {
                let name = printable(&quoted(&path.to_string_lossy()));
                empty.push(format!("{name} holds no images"));
            }
        }
        if !images.is_empty() {
            return Ok(Images {
                files: images,
                notes: [notes, found.lines()].concat(),
                empty,
            });
        }
        let lines = [empty, found.lines()].concat();
        Err(error::data(if lines.is_empty() {
            "no image paths were found in standard input or the list".to_owned()
        } else {
            lines.join("; ")
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_and_lists_name_images_and_what_is_left_out_is_said_once() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for file in ["a/1.heic", "a/2.JFIF", "b/3.jpg", "b/4.heic", "c/5.heic"] {
            std::fs::create_dir_all(path(file).parent().unwrap()).unwrap();
            std::fs::write(path(file), "").unwrap();
        }
        let images = |folders: &[&str]| {
            let paths = folders.iter().map(|folder| path(folder)).collect();
            let arguments = ImageArgs {
                paths,
                path_column: None,
                allow_unreadable: false,
            };
            let found = arguments.images(Companions::OfPictures)?;
            let paths = found.files.iter().map(|file| PathBuf::from(file.path()));
            Ok::<_, Failure>((Vec::from_iter(paths), found.notes, found.empty))
        };
        let (found, notes, _) = images(&["a", "b", "a/1.heic"]).unwrap();
        assert_eq!(found, ["a/2.JFIF", "b/3.jpg", "a/1.heic"].map(path));
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].contains(": 2 .heic; convert"), "{notes:?}");
        let list = "id,file\n7,b/3.jpg\n7,a/2.JFIF\n8,b/3.jpg\n";
        std::fs::write(path("list.csv"), list).unwrap();
        let (found, ..) = images(&["list.csv"]).unwrap();
        assert_eq!(found, ["b/3.jpg", "a/2.JFIF", "b/3.jpg"].map(path));
        std::fs::write(path("paths.txt"), "b/3.jpg\r\n\r\na/no, such.jpg\r\n").unwrap();
        let (found, ..) = images(&["paths.txt"]).unwrap();
        assert_eq!(found, ["b/3.jpg", "a/no, such.jpg"].map(path));
        let (found, _, empty) = images(&["c", "b/3.jpg"]).unwrap();
        assert_eq!(found, [path("b/3.jpg")]);
        assert!(empty[0].ends_with("c holds no images"), "{empty:?}");
        let none = images(&["c"]).unwrap_err().message;
        assert!(none.contains("holds no images; "), "{none}");
        assert!(none.contains(": 1 .heic; convert"), "{none}");
    }
}
