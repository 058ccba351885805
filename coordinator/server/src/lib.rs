//! Serves one run. `coordinator_core` makes the decisions; this crate connects it to the workers, the local
//! processes, the run directory and the observers.
//!
//! Each log message names its target, because users select those in filters such as `RUST_LOG=coordinator::rpc=debug`.

pub mod admin;
pub mod launcher;
pub mod net;
pub mod observe;
pub mod rpc;
pub mod runtime;

/// Asserts that `text` contains each of `parts`.
#[cfg(test)]
#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
}

/// Polls `condition` until it holds. Only a hang reaches the time limit.
#[cfg(test)]
async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let begun = std::time::Instant::now();
    while !condition() {
        assert!(begun.elapsed().as_secs() < 120, "still waiting for {what}");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}
