//! The idle connections to webhooks that run in clusters.

use crate::backends::Location;
use crate::concurrency::budget::{Budgets, Charge, Purpose};
use crate::concurrency::expiring::Expire;
use api::account::owning_account;
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_IDLE_PER_CLUSTER: usize = 16;
const MAX_IDLE_PER_ACCOUNT: usize = 64;
const MAX_IDLE: usize = 1024;
/// The memory of an idle connection: its read buffer, and the buffers of TLS.
const CONNECTION_BYTES: u64 = super::MAX_BUFFER_BYTES as u64 + (32 << 10);

/// The sending half of a connection, which closes when this is dropped.
pub(super) type Sender = SendRequest<Full<Bytes>>;

/// The other end of a connection within one cluster.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) location: Location,
    /// The configuration that verified the peer. It belongs to one webhook, with its server name and CA bundle, so it is
    /// compared by identity. Only the public CAs are shared, and they sign no name of a Service.
    pub(super) tls_config: Arc<ClientConfig>,
}

#[derive(Debug)]
struct IdleConnection {
    peer: Peer,
    sender: Sender,
    idle_since: Instant,
    _charge: Charge,
}

/// The idle connections of each cluster, oldest first. All clusters use the same Pod addresses.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    by_cluster: BTreeMap<String, Vec<IdleConnection>>,
    count: usize,
}

impl Pool {
    /// Takes the most recently used connection to a peer.
    pub(super) fn take(&mut self, cluster: &str, peer: &Peer) -> Option<Sender> {
        let connections = self.by_cluster.get_mut(cluster)?;
        let index = connections.iter().rposition(|idle| {
            let is_same_peer =
                idle.peer.location == peer.location && Arc::ptr_eq(&idle.peer.tls_config, &peer.tls_config);
            is_same_peer && !idle.sender.is_closed()
        })?;
        self.count -= 1;
        Some(connections.remove(index).sender)
    }

    /// Keeps a connection. At a limit, it replaces the cluster's oldest, or is closed if the cluster has none. It is also
    /// closed if the account's memory budget has no room for it.
    pub(super) fn put(&mut self, cluster: &str, peer: Peer, sender: Sender, budgets: &Budgets) {
        let Ok(charge) = budgets.charge(cluster, Purpose::ListCache, CONNECTION_BYTES) else { return };
        let is_full = self.count >= MAX_IDLE || self.count_in_account_of(cluster) >= MAX_IDLE_PER_ACCOUNT;
        let connections = self.by_cluster.entry(cluster.to_owned()).or_default();
        connections.push(IdleConnection { peer, sender, idle_since: Instant::now(), _charge: charge });
        if connections.len() > MAX_IDLE_PER_CLUSTER || is_full {
            connections.remove(0);
        } else {
            self.count += 1;
        }
    }

    /// Counts the connections of the account that owns `cluster`. Returns 0 for the operator's clusters.
    fn count_in_account_of(&self, cluster: &str) -> usize {
        let Some(account) = owning_account(cluster) else { return 0 };
        let own = self.by_cluster.iter().filter(|(name, _)| owning_account(name) == Some(account));
        own.map(|(_, connections)| connections.len()).sum()
    }
}

impl Expire for Pool {
    const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

    fn remove_expired(&mut self) {
        self.by_cluster.retain(|_, connections| {
            connections.retain(|idle| idle.idle_since.elapsed() < IDLE_TIMEOUT && !idle.sender.is_closed());
            !connections.is_empty()
        });
        self.count = self.by_cluster.values().map(Vec::len).sum();
    }

    fn is_empty(&self) -> bool {
        self.by_cluster.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concurrency::expiring::Expiring;
    use tokio::io::AsyncReadExt as _;

    #[tokio::test(start_paused = true)]
    async fn connections_are_limited_kept_apart_and_closed_when_idle() {
        let new_config = || Arc::new(ClientConfig::clone(&super::super::trust::config(&[]).unwrap()));
        let (pool, config) = (Expiring::<Pool>::default(), new_config());
        let peer = |tls_config: &Arc<ClientConfig>| Peer {
            location: Location { node: "n".into(), address: ([10, 1, 0, 7], 443).into() },
            tls_config: Arc::clone(tls_config),
        };
        let mut server_ends = Vec::new();
        for _ in 0..=MAX_IDLE_PER_CLUSTER {
            let (client_end, server_end) = tokio::io::duplex(64);
            let sender = transport::http1::handshake(client_end).await.unwrap();
            pool.with(|pool| pool.put("a", peer(&config), sender, &Budgets::default()));
            server_ends.push(server_end);
        }
        pool.with(|pool| {
            assert_eq!(pool.count, MAX_IDLE_PER_CLUSTER);
            assert!(pool.take("b", &peer(&config)).is_none());
            assert!(pool.take("a", &peer(&new_config())).is_none());
            assert!(pool.take("a", &peer(&config)).is_some());
        });
        tokio::time::sleep(IDLE_TIMEOUT + 2 * Pool::SWEEP_INTERVAL).await;
        assert!(pool.with(|pool| pool.is_empty()));
        for mut server_end in server_ends {
            assert_eq!(server_end.read(&mut [0]).await.unwrap(), 0);
        }
    }

    #[tokio::test]
    async fn one_account_cannot_fill_the_pool() {
        let mut pool = Pool::default();
        let config = super::super::trust::config(&[]).unwrap();
        let peer = || Peer {
            location: Location { node: "n".into(), address: ([10, 1, 0, 7], 443).into() },
            tls_config: Arc::clone(&config),
        };
        let other = "a-00000000000000a2";
        let small = "a-00000000000000a3";
        let budgets = Budgets::default();
        budgets.set_limit("00000000000000a3", CONNECTION_BYTES);
        let mut server_ends = Vec::new();
        for cluster in
            (0..MAX_IDLE).map(|index| format!("c{index}-00000000000000a1")).chain([other, small].map(String::from))
        {
            let (client_end, server_end) = tokio::io::duplex(64);
            pool.put(&cluster, peer(), transport::http1::handshake(client_end).await.unwrap(), &budgets);
            server_ends.push(server_end);
        }
        assert_eq!(pool.count, MAX_IDLE_PER_ACCOUNT + 1);
        assert!(pool.take(other, &peer()).is_some() && pool.take(small, &peer()).is_none());
        assert_eq!(budgets.total(Purpose::ListCache), MAX_IDLE_PER_ACCOUNT as u64 * CONNECTION_BYTES);
    }
}
