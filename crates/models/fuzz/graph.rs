//! Fuzzes the reader of an exported model's architecture.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = models::graph::Graph::parse(&String::from_utf8_lossy(bytes));
});
