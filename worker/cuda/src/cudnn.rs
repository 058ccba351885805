//! Keeps the libraries of two versions of cuDNN from being mixed, which breaks convolutions.
//!
//! libtorch's run path selects `libcudnn.so.9`, but cuDNN opens its other libraries by name, and the dynamic linker then
//! prefers `LD_LIBRARY_PATH`. A library that is already loaded wins over both.

use std::ffi::{CString, OsStr, c_char, c_int, c_void};
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

const RTLD_LAZY: c_int = 1;
/// The libraries on which the others depend, in the order in which they must be loaded.
const FIRST: [&str; 2] = ["libcudnn_graph.so.9", "libcudnn_ops.so.9"];

unsafe extern "C" {
    fn dlopen(path: *const c_char, flags: c_int) -> *mut c_void;
}

/// Loads the libraries beside the `libcudnn.so.9` of this process, if others would be found in their place.
pub(crate) fn preload() {
    let search_path = std::env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    let maps = fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let libraries = loaded_from(&maps).map(|folder| shadowed(folder, &search_path));
    for library in libraries.unwrap_or_default() {
        if let Ok(path) = CString::new(library.into_os_string().into_vec()) {
            // SAFETY: the path is a C string, and names a library that cuDNN would load itself. It reports a failure then.
            unsafe { dlopen(path.as_ptr(), RTLD_LAZY) };
        }
    }
}

/// Returns the folder of cuDNN, given the memory map of a process.
fn loaded_from(maps: &str) -> Option<&Path> {
    let line = maps.lines().find(|line| line.contains("/libcudnn.so.9"))?;
    Path::new(&line[line.find('/')?..]).parent()
}

/// Returns the libraries of cuDNN in `folder` in the order of loading, unless `search_path` leads to none but these.
fn shadowed(folder: &Path, search_path: &OsStr) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names =
        Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
    names.retain(|name| name.starts_with("libcudnn_") && name.ends_with(".so.9"));
    let is_shadowed = |name: &String| {
        let mut places = std::env::split_paths(search_path);
        let found = places.find_map(|place| place.join(name).canonicalize().ok());
        found.is_some() && found != folder.join(name).canonicalize().ok()
    };
    if !names.iter().any(is_shadowed) {
        return Vec::new();
    }
    names.sort_by_key(|name| {
        FIRST
            .iter()
            .position(|first| first == name)
            .unwrap_or(FIRST.len())
    });
    Vec::from_iter(names.iter().map(|name| folder.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_libraries_are_loaded_first_if_another_cudnn_precedes_them() {
        let root = tempfile::tempdir().unwrap();
        let [own, other] = ["own lib", "other"].map(|name| root.path().join(name));
        let names = [FIRST[0], FIRST[1], "libcudnn_cnn.so.9", "libcudnn.so.9"];
        for folder in [&own, &other] {
            fs::create_dir(folder).unwrap();
            for name in names {
                fs::write(folder.join(name), "").unwrap();
            }
        }
        let maps = format!(
            "7f00-7f01 r-xp 00000000 fe:00 7    {}/libcudnn.so.9\n",
            own.display()
        );
        assert_eq!(loaded_from(&maps), Some(&*own));
        let with = |folders: [&Path; 2]| shadowed(&own, &std::env::join_paths(folders).unwrap());
        assert_eq!(with([&other, &own]), names.map(|name| own.join(name))[..3]);
        assert!(with([&own, &other]).is_empty() && with([root.path(); 2]).is_empty());
    }
}
