//! File checksums, which detect that an image has changed since a run recorded it. The algorithm is 64-bit
//! XXH3 with seed 0, as printed by `xxhsum -H3`. It takes a few percent of the time of SHA-256. It is not
//! cryptographic, which suffices for the user's own data.

use std::num::NonZeroU64;

use twox_hash::XxHash3_64;

/// Returns the checksum of `bytes`. It is never 0, which denotes a file that was not read.
pub(crate) fn of(bytes: &[u8]) -> NonZeroU64 {
    NonZeroU64::new(XxHash3_64::oneshot(bytes)).unwrap_or(NonZeroU64::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Run directories store these checksums, so they must not change with the library's version.
    #[test]
    fn the_values_are_those_of_xxh3() {
        let image: Vec<u8> = (0..=255).cycle().take(5000).collect();
        for (bytes, expected) in [
            (&b""[..], 0x2d06_8005_38d3_94c2),
            (b"a", 0xe6c6_32b6_1e96_4e1f),
            (&image, 0x1b74_bda2_c82a_8c7a),
        ] {
            assert_eq!(of(bytes).get(), expected, "{} bytes", bytes.len());
        }
    }
}
