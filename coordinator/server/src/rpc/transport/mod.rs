//! The gRPC server's transports: a Unix socket, TCP, and TLS with certificate reloading.

pub(super) mod acceptor;
pub mod connection;
pub(super) mod tls_reload;
pub(super) mod token_reload;
pub mod uds;
