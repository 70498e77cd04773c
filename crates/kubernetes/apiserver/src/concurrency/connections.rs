//! Limits the number of network connections.
//!
//! A connection counts toward the fair share of its account, cluster and user from its first authenticated request. Before that, only its source
//! address is known, and all VMs on a host share one address. A new connection is therefore never rejected. If there
//! are too many unauthenticated connections, the oldest one from the address with the most is closed.

use super::limiter::{ConcurrencyLimiter, FlowKey, Permit};
use super::sessions::ConnectionSessions;
use apimachinery::status::ApiError;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Tracks all open connections. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Connections {
    authenticated: ConcurrencyLimiter,
    unauthenticated: Arc<Mutex<UnauthenticatedConnections>>,
}

#[derive(Debug)]
struct UnauthenticatedConnections {
    capacity: usize,
    last_id: u64,
    /// The source address and the eviction signal of each connection. IDs increase, so the oldest connection comes
    /// first.
    by_id: BTreeMap<u64, (IpAddr, Arc<Notify>)>,
}

impl Connections {
    pub(crate) fn new(max_authenticated: usize, max_unauthenticated: usize) -> Self {
        let unauthenticated =
            UnauthenticatedConnections { capacity: max_unauthenticated.max(1), last_id: 0, by_id: BTreeMap::new() };
        Self {
            authenticated: ConcurrencyLimiter::without_queue(max_authenticated),
            unauthenticated: Arc::new(Mutex::new(unauthenticated)),
        }
    }

    /// Registers a new, unauthenticated connection.
    pub(crate) fn register(&self, address: IpAddr) -> ConnectionSlot {
        let eviction = Arc::new(Notify::new());
        let id = self.unauthenticated().register(address, &eviction);
        ConnectionSlot {
            connections: self.clone(),
            id,
            eviction,
            permit: OnceLock::new(),
            flow: OnceLock::new(),
            sessions: ConnectionSessions::default(),
        }
    }

    fn unauthenticated(&self) -> MutexGuard<'_, UnauthenticatedConnections> {
        self.unauthenticated.lock()
    }
}

impl UnauthenticatedConnections {
    fn register(&mut self, address: IpAddr, eviction: &Arc<Notify>) -> u64 {
        if self.by_id.len() >= self.capacity
            && let Some(oldest) = self.eviction_candidate()
            && let Some((_, victim)) = self.by_id.remove(&oldest)
        {
            victim.notify_one();
        }
        self.last_id += 1;
        self.by_id.insert(self.last_id, (address, Arc::clone(eviction)));
        self.last_id
    }

    fn eviction_candidate(&self) -> Option<u64> {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for (address, _) in self.by_id.values() {
            *counts.entry(*address).or_default() += 1;
        }
        let highest_count = counts.values().max()?;
        self.by_id.iter().find(|(_, (address, _))| counts.get(address) == Some(highest_count)).map(|(id, _)| *id)
    }
}

/// The slot of one connection. It is released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    connections: Connections,
    id: u64,
    eviction: Arc<Notify>,
    /// Set once the connection has authenticated.
    permit: OnceLock<Permit>,
    flow: OnceLock<FlowKey>,
    pub(crate) sessions: ConnectionSessions,
}

impl ConnectionSlot {
    /// Attributes the connection to a user.
    ///
    /// # Errors
    /// 429 if the user has too many connections. The connection then stays unauthenticated.
    pub(crate) async fn assign_to(&self, flow: impl FnOnce() -> FlowKey) -> Result<(), ApiError> {
        if self.permit.get().is_some() {
            return Ok(());
        }
        let flow = flow();
        let permit = self.connections.authenticated.acquire(flow.clone()).await?;
        // A concurrent request on the same connection may have set it already.
        let _ = self.permit.set(permit);
        let _ = self.flow.set(flow);
        self.connections.unauthenticated().by_id.remove(&self.id);
        Ok(())
    }

    /// The user who first authenticated on the connection.
    pub(crate) fn flow(&self) -> Option<&FlowKey> {
        self.flow.get()
    }

    /// Removes a connection from the limits.
    pub(crate) fn exempt(&self) {
        self.connections.unauthenticated().by_id.remove(&self.id);
    }

    /// Completes when the connection is evicted. Never completes for an authenticated connection.
    pub(crate) async fn evicted(&self) {
        self.eviction.notified().await;
        if self.permit.get().is_some() {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.connections.unauthenticated().by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn unauthenticated_floods_evict_only_their_own_connections() {
        let connections = Connections::new(6, 4);
        let [flood_address, quiet_address] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let flow = || FlowKey { cluster: "a".to_owned(), user: "u".to_owned() };
        let authenticated = connections.register(flood_address);
        authenticated.assign_to(flow).await.unwrap();
        let quiet_connection = connections.register(quiet_address);
        let flooding: Vec<ConnectionSlot> = (0..9).map(|_| connections.register(flood_address)).collect();
        let evicted = |slot: &ConnectionSlot| slot.evicted().now_or_never().is_some();
        assert_eq!(flooding.iter().map(evicted).collect::<Vec<_>>(), [[true; 6].as_slice(), &[false; 3]].concat());
        assert!(!evicted(&authenticated) && !evicted(&quiet_connection));

        // One user is limited to a third of the six authenticated connections.
        let second = connections.register(flood_address);
        second.assign_to(flow).await.unwrap();
        let third = connections.register(flood_address);
        assert_eq!(third.assign_to(flow).await.unwrap_err().code, 429);
        drop(second);
        third.assign_to(flow).await.unwrap();
        drop((authenticated, quiet_connection, flooding, third));
        assert!(connections.unauthenticated().by_id.is_empty());
    }
}
