//! The infrastructure that both programs need to run as networked processes: authentication, sockets, file transfer,
//! logs, traces, signals, command-line errors and the locations of caches. It also has the messages of the worker's
//! inference commands. Nothing here knows about training.

// This dependency only selects features: see the workspace's Cargo.toml.
use regex_syntax as _;

pub mod blob;
pub mod cache_dirs;
pub mod cache_lock;
pub mod command_line;
pub mod inference;
pub mod keepalive;
pub mod logging;
pub mod marks;
pub mod review;
pub mod signals;
pub mod socket;
pub mod tls;
pub mod token;
pub mod trace;
pub mod weight_caches;
