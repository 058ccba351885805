//! Finds the libtorch library that this process has loaded.

use std::path::PathBuf;

/// Returns the path of the libtorch that the dynamic linker loaded. It may come from an environment variable,
/// the binary's run path or an installed package.
pub(super) fn loaded() -> Option<PathBuf> {
    mapped(&std::fs::read_to_string("/proc/self/maps").ok()?)
}

/// Returns the first libtorch in the text of `/proc/self/maps`. No column before the path contains a slash.
fn mapped(maps: &str) -> Option<PathBuf> {
    let mut files = maps.lines().filter_map(|line| line.get(line.find('/')?..));
    let libtorch = files.find(|file| file.ends_with("/libtorch_cpu.so"));
    libtorch.map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loaded_libtorch_is_found() {
        let maps = "7f00-7f01 r-xp 00000000 fe:00 11   /a/libtorch_cpu.so.debug\n\
                    7f01-7f02 rw-p 00000000 00:00 0    [heap]\n\
                    7f02-7f03 r--p 00000000 fe:00 12   /b c/lib/libtorch_cpu.so\n";
        assert_eq!(mapped(maps), Some("/b c/lib/libtorch_cpu.so".into()));
        assert_eq!(mapped(""), None);
        // The test binary is linked against libtorch.
        assert!(loaded().is_some_and(|found| found.exists()));
    }
}
