//! The infrastructure that both programs need to run as networked processes: authentication, sockets, file transfer,
//! logs, traces, signals and command-line errors. Nothing here knows about training.

pub mod blob;
pub mod command_line;
pub mod logging;
pub mod signals;
pub mod socket;
pub mod tls;
pub mod token;
pub mod trace;
