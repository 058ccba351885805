//! The images of a run directory, which others draw.

use std::panic::{AssertUnwindSafe, catch_unwind};

pub type Render = Box<dyn FnOnce() -> anyhow::Result<Vec<u8>> + Send>;

/// The bytes of an image. Whatever a drawing library does to it, the run's results come first.
pub(super) fn drawn(render: Render) -> anyhow::Result<Vec<u8>> {
    let drawn = catch_unwind(AssertUnwindSafe(render));
    drawn.unwrap_or_else(|_| Err(anyhow::anyhow!("the drawing panicked")))
}
