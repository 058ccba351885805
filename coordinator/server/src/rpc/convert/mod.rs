//! Conversions between protobuf messages and the core's types, which keep protobuf types out of the core.
//! Incoming messages have already been checked by [`super::validate`].

mod incoming;
mod outgoing;

pub use incoming::{event, predictions, registration};
pub use outgoing::{CacheRegion, MessageContext, WorkerSharing, message};
