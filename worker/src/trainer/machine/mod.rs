//! What this worker runs on: its [`device`], its [`processors`] and [`threads`], and its [place in the network](locality).

pub(super) mod device;
pub(super) mod locality;
pub mod processors;
pub(super) mod threads;
