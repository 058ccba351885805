//! Binds TCP listeners, with errors that name the flag to change.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::net::TcpListener;

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("{address} is already in use; give {flag} another port, or port 0 for a free one")]
    Taken {
        address: SocketAddr,
        flag: &'static str,
    },
    /// The address does not belong to this machine, or the port is privileged.
    #[error("cannot listen on {address}: {source}; give {flag} an address of this machine")]
    Refused {
        address: SocketAddr,
        flag: &'static str,
        source: io::Error,
    },
    #[error(
        "cannot listen on the socket {path}: {source}; give --run-dir a directory on a file system that supports Unix sockets"
    )]
    Socket { path: PathBuf, source: io::Error },
}

/// Binds a listener to `address`, which is the value of `flag`. Port 0 selects a free port.
pub async fn bind(address: SocketAddr, flag: &'static str) -> Result<TcpListener, BindError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::Taken { address, flag },
            _ => BindError::Refused {
                address,
                flag,
                source,
            },
        })
}

/// Like [`bind`], but falls back to a free port if the default port is in use (`asked` is false), so that two
/// runs on one machine need no flags. The second value is then a notice for the user.
pub async fn bind_or_free(
    address: SocketAddr,
    flag: &'static str,
    asked: bool,
) -> Result<(TcpListener, Option<String>), BindError> {
    match bind(address, flag).await {
        Err(BindError::Taken { .. }) if !asked => {
            let listener = bind(SocketAddr::new(address.ip(), 0), flag).await?;
            Ok((
                listener,
                Some(format!(
                    "{address} is already in use; using a free port instead"
                )),
            ))
        }
        bound => Ok((bound?, None)),
    }
}
