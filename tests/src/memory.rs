//! Flips bits in another process's memory, to simulate silent data corruption.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

/// The number of bytes to read at a time.
const WINDOW: u64 = 64 << 20;

/// Flips the lowest bit of the byte after each occurrence of `pattern` in a process's writable memory, and
/// returns the number of flips. The process is suspended meanwhile.
pub fn flip_after(pid: u32, pattern: &[u8]) -> io::Result<usize> {
    let path = format!("/proc/{pid}/mem");
    let memory = OpenOptions::new().read(true).write(true).open(path)?;
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
    crate::pause(pid);
    let flipped = maps.lines().filter_map(writable).map(|(start, end)| {
        let windows = (start..end).step_by(WINDOW as usize);
        let overlapping = |at: u64| (at, end.min(at + WINDOW + pattern.len() as u64 + 1));
        let found = windows.map(overlapping);
        found
            .map(|(from, to)| flip_in(&memory, from, to, pattern))
            .sum::<usize>()
    });
    let flipped = flipped.sum();
    crate::unpause(pid);
    Ok(flipped)
}

/// Returns the address range of a line of `/proc/PID/maps`, if the mapping is private and writable.
fn writable(line: &str) -> Option<(u64, u64)> {
    let mut fields = line.split(' ');
    let (start, end) = fields.next()?.split_once('-')?;
    let address = |text| u64::from_str_radix(text, 16).ok();
    (fields.next() == Some("rw-p")).then_some((address(start)?, address(end)?))
}

fn flip_in(memory: &File, from: u64, to: u64, pattern: &[u8]) -> usize {
    let mut bytes = vec![0; (to - from) as usize];
    if memory.read_exact_at(&mut bytes, from).is_err() {
        // Some memory, such as a guard page, cannot be read.
        return 0;
    }
    let mut flipped = 0;
    // Tensors are aligned to 64 bytes.
    for at in (0..bytes.len().saturating_sub(pattern.len())).step_by(64) {
        if bytes[at..].starts_with(pattern) {
            let next = at + pattern.len();
            let changed = memory.write_all_at(&[bytes[next] ^ 1], from + next as u64);
            flipped += usize::from(changed.is_ok());
        }
    }
    flipped
}
