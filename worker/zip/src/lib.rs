//! A stand-in for `zip`, substituted through `[patch.crates-io]`. tch and torch-sys request that crate with all
//! features, which would build unused compression libraries and ciphers, twice. This crate offers it without them.
//! Its version is the highest that they accept, so Cargo prefers it. The workspace asks for a lower one, the original.

pub use current::*;
