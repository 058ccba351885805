//! A worker's control flow as pure state machines, which perform no I/O, read no clock and touch no tensor.
//! The `worker` crate executes their tasks, and the coordinator's simulation runs the same code against
//! seeded faults.
//!
//! ```text
//! messages ─▶ Session ─▶ Inbox ─▶ Control ─▶ Task ─▶ (performed) ─▶ Control ─▶ Report
//! ```

mod inbox;
mod orders;
pub mod restarts;
mod session;
mod task;
mod thread;

pub use inbox::{Grant, Inbox};
pub use orders::{Order, Prepare, TrainError};
pub use session::{Effect, Message, Session};
pub use task::{Best, Done, State, Stepped, Task};
pub use thread::Control;
