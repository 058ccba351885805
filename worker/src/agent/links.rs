//! Checks whether this worker reaches its peers, and lets them check that they reach it. A check opens a TCP connection
//! and closes it; no data is sent or read.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use proto::v1;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// How long a connection may take. In this time, Linux sends its first packet at least three times.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after a connection could not be accepted, as when the process has too many open files.
const PAUSE: Duration = Duration::from_millis(100);

/// The port that peers connect to. It is ephemeral, like those of the collectives, so firewalls treat them alike.
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    _accepting: JoinSet<()>,
}

impl Listener {
    pub(super) async fn bind(ip: IpAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let address = listener.local_addr()?;
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            loop {
                if listener.accept().await.is_err() {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        });
        Ok(Self {
            address,
            _accepting: accepting,
        })
    }
}

/// The checks that are under way.
#[derive(Default)]
pub(super) struct Checks(JoinSet<(u64, bool)>);

impl Checks {
    pub(super) fn start(&mut self, request: v1::CheckLinks) {
        for (worker, address) in request.peers {
            self.0.spawn(async move {
                let connected = tokio::time::timeout(TIMEOUT, TcpStream::connect(address)).await;
                (worker, matches!(connected, Ok(Ok(_))))
            });
        }
    }

    /// Waits for a check to end, and returns all results so far. Returns `None` if no check is under way.
    pub(super) async fn results(&mut self) -> Option<v1::LinksChecked> {
        let first = self.0.join_next().await?;
        let others = std::iter::from_fn(|| self.0.try_join_next());
        let reached = [first].into_iter().chain(others).flatten().collect();
        Some(v1::LinksChecked { reached })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_peer_is_reached_only_if_it_listens() {
        let listener = Listener::bind(Ipv4Addr::LOCALHOST.into()).await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let peers = [(1, listener.address), (2, closed.local_addr().unwrap())];
        let peers = peers.map(|(id, address)| (id, address.to_string())).into();
        let mut checks = Checks::default();
        checks.start(v1::CheckLinks { peers });
        let mut reached = BTreeMap::new();
        while let Some(results) = checks.results().await {
            reached.extend(results.reached);
        }
        assert_eq!(reached, [(1, true), (2, false)].into());
    }
}
