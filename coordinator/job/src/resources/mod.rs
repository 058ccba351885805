//! What a job holds from its start to its end: its addresses, its servers, its caches and its worker processes.

pub(crate) mod job;
pub mod reserved;
pub(crate) mod servers;
