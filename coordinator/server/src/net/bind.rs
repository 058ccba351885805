//! Binds TCP listeners, with errors that name the flag to change.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpListener;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BindError(pub(crate) String);

fn refused(address: SocketAddr, flag: &str, error: &io::Error) -> BindError {
    BindError(match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "{address} is already in use; give {flag} another port, or port 0 for a free one"
        ),
        // The address does not belong to this machine, or the port is privileged.
        _ => format!("cannot listen on {address}: {error}; give {flag} an address of this machine"),
    })
}

/// Binds a listener to `address`, which is the value of `flag`. Port 0 selects a free port.
pub async fn bind(address: SocketAddr, flag: &str) -> Result<TcpListener, BindError> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| refused(address, flag, &error))
}

/// Like [`bind`], but falls back to a free port if the default port is in use (`asked` is false), so that two
/// runs on one machine need no flags.
pub async fn bind_or_free(
    address: SocketAddr,
    flag: &str,
    asked: bool,
) -> Result<TcpListener, BindError> {
    match TcpListener::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && !asked => {
            bind(SocketAddr::new(address.ip(), 0), flag).await
        }
        bound => bound.map_err(|error| refused(address, flag, &error)),
    }
}
