//! Charges incoming connections and their receive windows to accounts.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use iroh::endpoint::{Connection, VarInt};
use iroh::{EndpointId, TransportAddr};

use super::{ExpectedNodes, Occupancy};
use crate::stream::{FULL_RECEIVE_WINDOW, INITIAL_RECEIVE_WINDOW};

/// An account with fewer connections may use the last quarter of an endpoint's.
const GUARANTEED_CONNECTIONS: usize = 64;
/// The sum of an account's raised receive windows.
const WINDOW_BUDGET_BYTES: u32 = 128 << 20;
/// At least this many keys of nodes are remembered, and at most twice as many.
const REMEMBERED_NODES: usize = 8192;
/// Collecting the addresses visits every connection, and anyone can cause a lookup.
const ADDRESS_CACHE_LIFETIME: Duration = Duration::from_secs(1);

/// `None` stands for all peers that are not expected and have presented no credential.
type Account = Option<Arc<str>>;

#[derive(Default)]
pub(super) struct Accounts {
    /// Each has a connection.
    peers: HashMap<EndpointId, Peer>,
    peers_by_account: HashMap<Account, HashSet<EndpointId>>,
    /// Outlasts the connections, which all end during an outage of the relay.
    former_accounts: RecentKeys,
    pub(super) expected: ExpectedNodes,
    /// The UDP addresses of the peers' direct paths.
    peers_by_address: HashMap<SocketAddr, EndpointId>,
    addresses_expire_at: Option<Instant>,
}

#[derive(Default)]
struct RecentKeys {
    newer: HashMap<EndpointId, Arc<str>>,
    older: HashMap<EndpointId, Arc<str>>,
}

impl RecentKeys {
    fn insert(&mut self, id: EndpointId, account: Arc<str>) {
        if self.newer.len() >= REMEMBERED_NODES {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(id, account);
    }

    fn get(&self, id: EndpointId) -> Account {
        self.newer.get(&id).or_else(|| self.older.get(&id)).cloned()
    }
}

#[derive(Default)]
struct Peer {
    account: Account,
    links: Vec<Link>,
}

struct Link {
    quic: Connection,
    /// Set once the connection has asked for a larger window.
    raised_window: Option<VarInt>,
}

impl Accounts {
    pub(super) fn account_of(&self, id: EndpointId) -> Account {
        self.peers.get(&id)?.account.clone()
    }

    /// Returns the account of a node that may not be connected. A bidder could report the key of another account's node,
    /// so a charge has precedence.
    pub(super) fn presumed_account_of(&self, id: EndpointId) -> Account {
        self.account_of(id).or_else(|| self.former_accounts.get(id)).or_else(|| self.expected.account_of(id))
    }

    /// Returns the connected peer that has a direct path from `address`. Its further dials use only that path.
    pub(super) fn peer_at(&mut self, address: SocketAddr, now: Instant) -> Option<EndpointId> {
        if self.addresses_expire_at.is_none_or(|expires_at| now >= expires_at) {
            self.addresses_expire_at = Some(now + ADDRESS_CACHE_LIFETIME);
            self.peers_by_address.clear();
            for link in self.peers.values().flat_map(|peer| &peer.links) {
                for path in link.quic.paths().iter() {
                    if let TransportAddr::Ip(address) = path.remote_addr() {
                        self.peers_by_address.insert(*address, link.quic.remote_id());
                    }
                }
            }
        }
        self.peers_by_address.get(&address).copied()
    }

    /// Whether the peer does more than ask for its owner.
    pub(super) fn is_served(&self, id: EndpointId) -> bool {
        let carries_work = |link: &Link| ![crate::http::ALPN, crate::probe::ALPN].contains(&link.quic.alpn());
        self.peers.get(&id).is_some_and(|peer| peer.links.iter().any(carries_work))
    }

    /// Whether the account of a peer may have a further connection. The host of a released node keeps its credentials,
    /// so only the connections of expected nodes count against an expected one.
    pub(super) fn has_room(&self, id: Option<EndpointId>, occupancy: Occupancy) -> bool {
        let account = id.and_then(|id| self.presumed_account_of(id));
        let is_expected = id.is_some_and(|id| self.expected.contains(id));
        let competing_links =
            self.links_of(&account).filter(|link| !is_expected || self.expected.contains(link.quic.remote_id()));
        admits_connection(competing_links.take(GUARANTEED_CONNECTIONS).count(), is_expected, occupancy)
    }

    pub(super) fn insert(&mut self, connection: &Connection) {
        let id = connection.remote_id();
        let peer = self.peers.entry(id).or_default();
        peer.links.push(Link { quic: connection.clone(), raised_window: None });
        self.peers_by_account.entry(peer.account.clone()).or_default().insert(id);
        if let Some(account) = self.presumed_account_of(id) {
            self.charge(id, &account);
        }
    }

    pub(super) fn remove(&mut self, connection: &Connection) {
        let id = connection.remote_id();
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let is_removed = |link: &Link| link.quic.stable_id() == connection.stable_id();
        let Some(index) = peer.links.iter().position(is_removed) else { return };
        let link = peer.links.swap_remove(index);
        let account = peer.account.clone();
        if peer.links.is_empty() {
            self.peers.remove(&id);
            if let Some(account) = &account {
                self.former_accounts.insert(id, account.clone());
            }
            self.remove_from_account(id, &account);
        }
        if link.raised_window.is_some() {
            self.divide_windows(&account);
        }
    }

    pub(super) fn charge(&mut self, id: EndpointId, account: &str) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.account.as_deref() == Some(account) {
            return;
        }
        let account: Account = Some(account.into());
        let former_account = std::mem::replace(&mut peer.account, account.clone());
        let has_raised_window = peer.links.iter().any(|link| link.raised_window.is_some());
        self.remove_from_account(id, &former_account);
        self.peers_by_account.entry(account.clone()).or_default().insert(id);
        if has_raised_window {
            self.divide_windows(&former_account);
            self.divide_windows(&account);
        }
    }

    pub(super) fn raise_receive_window(&mut self, connection: &Connection) {
        let Some(peer) = self.peers.get_mut(&connection.remote_id()) else { return };
        let link = peer.links.iter_mut().find(|link| link.quic.stable_id() == connection.stable_id());
        let Some(link) = link.filter(|link| link.raised_window.is_none()) else { return };
        link.raised_window = Some(INITIAL_RECEIVE_WINDOW);
        let account = peer.account.clone();
        self.divide_windows(&account);
    }

    fn links_of(&self, account: &Account) -> impl Iterator<Item = &Link> {
        let ids = self.peers_by_account.get(account).into_iter().flatten();
        ids.filter_map(|id| self.peers.get(id)).flat_map(|peer| &peer.links)
    }

    fn remove_from_account(&mut self, id: EndpointId, account: &Account) {
        let Some(ids) = self.peers_by_account.get_mut(account) else { return };
        ids.remove(&id);
        if ids.is_empty() {
            self.peers_by_account.remove(account);
        }
    }

    /// QUIC cannot take back credit, so a smaller window applies once the peer has used the former one.
    fn divide_windows(&mut self, account: &Account) {
        let window = window_of_each(self.links_of(account).filter(|link| link.raised_window.is_some()).count());
        for id in self.peers_by_account.get(account).into_iter().flatten() {
            let Some(peer) = self.peers.get_mut(id) else { continue };
            for link in &mut peer.links {
                if link.raised_window.is_some_and(|current| current != window) {
                    link.raised_window = Some(window);
                    link.quic.set_receive_window(window);
                }
            }
        }
    }
}

fn admits_connection(connections_of_account: usize, is_expected: bool, occupancy: Occupancy) -> bool {
    if connections_of_account >= GUARANTEED_CONNECTIONS {
        return occupancy.connections < occupancy.limit / 4 * 3;
    }
    is_expected || occupancy.connections < occupancy.limit - occupancy.limit / 8
}

/// Divides the budget among `connections`. The result is a power of two, so that it rarely changes.
fn window_of_each(connections: usize) -> VarInt {
    let shares = u32::try_from(connections.next_power_of_two()).unwrap_or(u32::MAX);
    VarInt::from_u32(WINDOW_BUDGET_BYTES / shares).clamp(INITIAL_RECEIVE_WINDOW, FULL_RECEIVE_WINDOW)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_quarter_of_the_connections_is_kept_for_small_accounts() {
        for (of_account, connections, expected) in [(749, 749, true), (64, 750, false), (63, 999, true)] {
            assert_eq!(admits_connection(of_account, true, Occupancy { connections, limit: 1000 }), expected);
        }
    }

    #[test]
    fn the_last_eighth_of_the_connections_is_kept_for_expected_nodes() {
        for (connections, expected) in [(874, true), (875, false)] {
            assert_eq!(admits_connection(0, false, Occupancy { connections, limit: 1000 }), expected);
        }
    }

    #[test]
    fn the_connections_of_an_account_share_its_window_budget() {
        let kibibytes = [0, 8, 9, 64, 256, 5000].map(|connections| window_of_each(connections).into_inner() >> 10);
        assert_eq!(kibibytes, [16_384, 16_384, 8192, 2048, 512, 512]);
    }
}
