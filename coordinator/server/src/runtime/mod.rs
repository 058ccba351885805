//! The driver task that owns the run, with its inputs and side effects. It uses only the core's types, and
//! must not depend on protobuf messages or access files directly.

pub mod channels;
mod clock;
mod driver;
mod effects;
pub mod input;

pub use channels::{Mailbox, Outbox};
pub use driver::{Driver, Inputs};
pub use effects::{Effects, GivenUp};
