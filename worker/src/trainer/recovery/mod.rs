//! How a rank starts, and continues after a failure. It [warms up](warm_up), and [joins](form) a generation, whose ranks
//! all receive the same state. A [`checksum`] verifies that state, and a [`snapshot`] of it becomes a [`checkpoint`].

pub(super) mod checkpoint;
pub(super) mod checksum;
pub(super) mod form;
pub(super) mod snapshot;
pub(super) mod warm_up;
