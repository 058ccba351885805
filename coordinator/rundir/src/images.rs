//! Deferred rendering of the images in a run directory. Callers supply the rendering code.

use std::panic::{AssertUnwindSafe, catch_unwind};

pub type Render = Box<dyn FnOnce() -> anyhow::Result<Vec<u8>> + Send>;

/// Renders an image. A panic in the plotting library becomes an error, so that it cannot cost the run its
/// results.
pub(super) fn drawn(render: Render) -> anyhow::Result<Vec<u8>> {
    let drawn = catch_unwind(AssertUnwindSafe(render));
    drawn.unwrap_or_else(|_| Err(anyhow::anyhow!("rendering panicked")))
}
