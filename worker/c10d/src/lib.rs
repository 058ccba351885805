//! Safe Rust over libtorch's collectives, on [`tch`] tensors: a key-value [`Store`]
//! for rendezvous, a [`ProcessGroup`] over Gloo or NCCL, and DDP's gradient [`Reducer`].
//!
//! There are three layers: `csrc/` is a C interface that lets no C++ exception escape, `ffi` declares it, and
//! the other modules own its handles and provide safe functions. The crate is independent of workers,
//! coordinators, models and data.
//!
//! The lifecycle of a rank in one process group:
//!
//! ```text
//! rank 0:  Store::serve ─ port ─▶ announced to the others
//! others:  Store::connect
//! all:     ProcessGroup::new ─▶ Reducer::new ─▶ { prepare_for_forward, forward, backward, confirm }*
//! failure: abort() from any thread ─▶ the blocked call returns Err ─▶ drop the
//!          Reducer and the group ─▶ a fresh store, a new group, in the same process
//! ```

#![warn(missing_docs)]

pub mod process;

mod abandon;
mod error;
mod ffi;
mod process_group;
mod reducer;
mod store;
mod vote;

pub use error::Error;
pub use process_group::{Backend, GroupOptions, ProcessGroup, collectives_ended};
pub use reducer::{Reducer, ReducerOptions, Timings};
pub use store::Store;
